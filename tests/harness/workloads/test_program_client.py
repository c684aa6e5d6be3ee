"""Clients that are programs, and the set-up of clients."""

import asyncio
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from seatrial import scenario
from seatrial.api import Address, Client, Node
from seatrial.checkers.base import Evidence, Validity, merge, run_checkers
from seatrial.env import RealClock, Rng
from seatrial.harness.drivers.registry import by_name
from seatrial.harness.environments.local.subreaper import descendants
from seatrial.harness.workloads.base import Endpoint, SetupFailed
from seatrial.harness.workloads.program import ProgramFailed, fill_command
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.registry import by_names
from seatrial.harness.workloads.runner import run_final, run_workload
from seatrial.inputs import plugins
from seatrial.lifetimes import cancellation

EXAMPLES = Path(__file__).parents[3] / "examples" / "clients"
GSON = Path("/usr/share/java/gson.jar")
ONE_NODE = [Endpoint(id=1)]


async def exercise(name, client, endpoints=ONE_NODE, clients=(), **options):
    """Run 150 operations and the final reads. Return the validity and the completed operations."""
    (workload,) = by_names(name, client=client, clients=dict(clients))
    workload.rate, stop = 0, asyncio.Event()
    record = Recorder(RealClock(), lambda op: stop.set() if op.index >= 300 else None)
    await workload.setup(endpoints, timeout=60)
    await run_workload(workload, endpoints, record=record, rng=Rng(1), stop=stop, **options)
    assert not (await run_final(workload, endpoints, record=record, rng=Rng(2), timeout=30)).missing
    verdicts = run_checkers(workload.checkers(), Evidence(history=record.history, nodes=(1,)))
    return merge(verdicts), [op for op in record.history if op.type != "invoke"]


def in_memory(name, defect, **options):
    program = Path(__file__).with_name("memory_client.py")
    return cancellation.run(exercise(name, f"exec:{sys.executable} -IS {program} {defect}", **options))


OTHERS = [pytest.param(name, marks=pytest.mark.full) for name in ("set", "txn", "bank", "queue", "stream")]


@pytest.mark.parametrize("name", ["kv", *OTHERS])
@pytest.mark.parametrize(("defect", "validity"), [("none", Validity.VALID), ("forgets", Validity.INVALID)])
def test_each_workload_runs_through_a_program(name, defect, validity):
    assert in_memory(name, defect)[0] is validity


@pytest.mark.parametrize(
    ("defect", "message"),
    [
        ("exits", "exited with status 1\nits stderr ends:\nout of connections"),
        ("chatters", "printed 'connected to the database' on stdout"),
        ("misnames", 'answered read with .*"result".*expected read_ok with the field value'),
    ],
)
def test_a_broken_program_ends_the_run_with_its_output(defect, message):
    with pytest.raises(ProgramFailed, match=message):
        in_memory("kv", defect)


def test_an_error_without_a_code_is_indefinite():
    _, ops = in_memory("set", "unsure")
    assert [(op.type, op.f) for op in ops if op.type != "ok"] == [("info", "write")]


def test_writes_replace_an_unsupported_cas():
    validity, ops = in_memory("kv", "no-cas")
    assert validity is Validity.VALID
    assert 1 <= sum(op.f == "cas" for op in ops) <= 12  # one for each client at most


def test_init_is_repeated_and_no_process_is_left():
    before = set(descendants(os.getpid()))
    assert in_memory("kv", "not-ready", value_size=100)[0] is Validity.VALID
    assert set(descendants(os.getpid())) <= before


@pytest.mark.parametrize(
    ("client", "message"),
    [
        ("exec:", "has no command"),
        ("exec:client 'open", "No closing quotation"),
        ("exec:no-such-program", "cannot start the program no-such-program: No such file"),
        ("exec:client {htp_address} {nod}", "unknown placeholders: htp_address, nod; choose from node"),
    ],
)
def test_a_bad_command_is_reported_at_once(client, message):
    with pytest.raises(ValueError, match=message):
        cancellation.run(exercise("kv", client))


def test_placeholders_are_filled_and_other_braces_are_kept():
    nodes = [Node(id=n, ports={"sql": Address(f"127.0.0.{n}", 5)}) for n in (1, 2)]
    words = ["{node}", "--at={sql_host}:{sql_port}", "{sql_addresses}", '{"a": 1}', "${home}"]
    assert fill_command(words, nodes[1], nodes) == ["2", "--at=127.0.0.2:5", "127.0.0.1:5,127.0.0.2:5", *words[3:]]
    assert not plugins.is_reference("exec:client") and plugins.file_of("exec:client a.toml") is None


class Tables(Client):
    timeout = 0.05
    created = 0

    async def open(self):
        await asyncio.sleep(0.1)

    async def create_schema(self):
        type(self).created += 1

    async def read(self, key):
        assert self.created

    async def write(self, key, value): ...


def test_open_has_its_own_limit_and_the_schema_is_created_once():
    async def set_up(client, timeout):
        for workload in by_names("kv,set", clients={"kv": client}):
            await workload.setup(ONE_NODE, timeout=timeout)
        return client.created

    assert asyncio.run(set_up(Tables.configured(open_timeout=30, timeout=0.05), 30)) == 1
    with pytest.raises(SetupFailed, match=r"Tables.open exceeded open_timeout \(0.05 s\)"):
        asyncio.run(set_up(Tables, 0.5))


@pytest.mark.external
@pytest.mark.parametrize(
    ("build", "command"),
    [
        pytest.param("", "node {}/client.js", id="javascript"),
        pytest.param("go build client.go", "{}/client", id="go"),
        pytest.param("cargo build", "{}/target/debug/client", id="rust"),
        pytest.param("", f"java -cp {GSON} {{}}/Client.java", id="java"),
    ],
)
@pytest.mark.sampled(2)
def test_the_examples_work(build, command, tmp_path):
    tool = (build or command).split()[0]
    if not shutil.which(tool) or (tool == "java" and not GSON.exists()):
        pytest.skip(f"needs {tool}" + (": apt-get install libgoogle-gson-java" if tool == "java" else ""))
    shutil.copytree(EXAMPLES, tmp_path, dirs_exist_ok=True)
    if build:
        subprocess.run(build.split(), cwd=tmp_path, check=True)

    async def run():
        async with scenario.local(nodes=1) as cluster:
            await cluster.wait_for_leader(30)
            return await exercise("kv", f"exec:{command.format(tmp_path)} {{http_address}}", cluster.endpoints())

    validity, ops = cancellation.run(run())
    assert validity is Validity.VALID
    assert any(op.f == "read" and op.value for op in ops)


def test_a_system_file_names_its_client(tmp_path):
    shutil.copy(Path(__file__).with_name("memory_client.py"), tmp_path)
    command = [sys.executable, "-IS", "memory_client.py", "forgets"]
    text = f'name = "s"\ncommand = ["true"]\n[ports]\npeer = 7000\n[client]\ncommand = {command}\ntimeout = "9s"\n'
    (tmp_path / "s.toml").write_text(text)
    clients = by_name(str(tmp_path / "s.toml"), None, {}).clients
    assert clients["kv"].timeout == 9
    assert cancellation.run(exercise("set", None, clients=clients))[0] is Validity.INVALID
