"""What users bring is taken wherever a name is accepted, judged as what is built in, and blamed by its own lines."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from tests import warm
from tests.harness import in_process

from seatrial.env import Rng
from seatrial.harness.faults.plan import parse_kinds
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve
from seatrial.harness.workloads.base import Endpoint, Request
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.user_client import Session
from seatrial.history import OpType
from seatrial.inputs import plugins

BROUGHT = Path(__file__).with_name("brought.py")
Ran = Callable[..., tuple[int, dict[str, Any], str]]


@pytest.fixture(scope="module")
def ran() -> Iterator[Ran]:
    """A function that returns the exit status, the verdict and the messages of `seatrial run` in the simulator."""

    def run(directory: Path, *words: str) -> tuple[int, dict[str, Any], str]:
        options = ("--env", "sim", "--duration", "3s", "--seed", "4", "--json", "--out", directory / "run")
        done = in_process.run(directory, "run", "--faults", "none", *options, *words)
        return done.returncode, json.loads(done.stdout or "{}"), done.stderr

    with in_process.one_zygote():
        yield run


def judged(verdict: dict[str, Any]) -> dict[str, str]:
    return {checker["checker"]: checker["validity"] for checker in verdict["checkers"]}


@pytest.mark.slow
@pytest.mark.full
def test_a_users_workload_and_fault_are_run_judged_and_kept_for_a_replay(ran: Ran, tmp_path: Path) -> None:
    status, verdict, said = ran(
        tmp_path, "--workload", f"{BROUGHT}:Sets", "--faults", f"{BROUGHT}:Snapshots:leader,kill"
    )
    assert status == 0, said
    assert judged(verdict)["nothing-lost (sets)"] == judged(verdict)["led-all-along (sets)"] == "VALID"
    assert verdict["faults"]["bit"]["snapshots"] >= 1
    # From its own files, in another place.
    moved = (tmp_path / "run").rename(tmp_path / "moved")
    again = warm.run([*warm.SEATRIAL, "run", "moved/trial.toml", "--json", "--out", "again"], cwd=tmp_path, timeout=110)
    assert again.returncode == 0, again.stderr
    assert (tmp_path / "again" / "history.jsonl").read_bytes() == (moved / "history.jsonl").read_bytes()


@pytest.mark.slow
@pytest.mark.full
def test_what_a_users_client_loses_its_checker_finds(ran: Ran, tmp_path: Path) -> None:
    status, verdict, said = ran(
        tmp_path, "--nodes", "1", "--workload", f"{BROUGHT}:Sets", "--client", f"{BROUGHT}:Losing"
    )
    assert status == 1, said
    assert judged(verdict)["nothing-lost (sets)"] == "INVALID"


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("workload", "checker"),
    [("txn", "list-append (txn)"), ("queue", "total-queue (queue)"), ("stream", "partition-log (stream)")],
)
@pytest.mark.sampled(1)
def test_transactions_queues_and_streams_are_lost_where_writers_do_not_compare(
    workload: str, checker: str, ran: Ran, tmp_path: Path
) -> None:
    words = ("--workload", workload, "--client")
    status, verdict, said = ran(tmp_path, "--faults", "kill", *words, f"{BROUGHT}:Documents")
    assert status == 0, said
    assert judged(verdict)[checker] == "VALID"
    (tmp_path / "careless").mkdir()
    status, verdict, said = ran(
        tmp_path / "careless",
        "--nodes",
        "1",
        "--rate",
        "max",
        "--duration",
        "0.5s",
        *words,
        f"{BROUGHT}:CarelessDocuments",
    )
    assert status == 1, said
    assert judged(verdict)[checker] == "INVALID"


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (("--workload", f"{BROUGHT}:Counting"), "brought.py:.*: LookupError: out of numbers"),
        (
            ("--workload", f"{BROUGHT}:Sets", "--faults", f"{BROUGHT}:DoesNothing"),
            "no does-nothing had an observable effect",
        ),
        (("--workload", f"{BROUGHT}:Sets", "--faults", f"{BROUGHT}:Mistyped"), "brought.py:.*no_such_thing"),
        (
            ("--workload", f"{BROUGHT}:Sets", "--faults", f"{BROUGHT}:FailsToUndo"),
            "because a fault was left active; .*could not be undone: .*brought.py:.*no_such_thing",
        ),
        (("--workload", "kv", "--checker", f"{BROUGHT}:broken_checker"), "KeyError: 'x'"),
    ],
)
def test_what_goes_wrong_in_a_users_file_is_unknown_and_names_its_line(
    ran: Ran, tmp_path: Path, words: tuple[str, ...], reason: str
) -> None:
    status, verdict, said = ran(tmp_path, "--nodes", "1", "--rate", "20", *words)
    assert status == 2, said
    reasons = " ".join(checker["reason"] for checker in verdict["checkers"])
    assert re.search(reason, reasons, flags=re.DOTALL), reasons


@pytest.mark.slow
@pytest.mark.full
def test_the_workload_kv_drives_a_users_blocking_client_on_real_processes(tmp_path: Path) -> None:
    words = ["--workload", "kv", "--client", f"{BROUGHT}:Registers", "--duration", "2s", "--seed", "1", "--out", "run"]
    done = warm.run(
        [*warm.SEATRIAL, "run", "--faults", "none", "--nodes", "1", "--rate", "50", *words], cwd=tmp_path, timeout=110
    )
    assert done.returncode == 0, done.stderr


def test_a_system_is_tried_with_its_own_workload_and_client() -> None:
    system = f"{BROUGHT}:Store"
    for named, expected in ({}, "set"), ({"workloads": ("kv",)}, "kv"):
        trial = resolve({"system": system, "seed": 1, **named})
        (workload,) = Prepared.of(trial).workloads
        assert isinstance(workload, KvWorkload) and workload.kind and workload.name == expected


@pytest.mark.slow
@pytest.mark.full
def test_the_workload_kv_judges_a_users_client(ran: Ran, tmp_path: Path) -> None:
    status, verdict, said = ran(tmp_path, "--nodes", "1", "--workload", "kv", "--client", f"{BROUGHT}:Forgetful")
    assert status == 1, said
    assert judged(verdict)["linearizability (kv)"] == "INVALID"


@pytest.mark.slow
@pytest.mark.full
def test_a_blocking_client_is_refused_in_the_simulator_with_the_reason(ran: Ran, tmp_path: Path) -> None:
    status, _, said = ran(tmp_path, "--nodes", "1", "--workload", "kv", "--client", f"{BROUGHT}:Registers")
    assert status == 2
    assert "Registers.read is synchronous, but the simulator runs only `async def`" in said


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("words", "message"),
    [
        (("--workload", "nowhere.py:Sets"), "there is no file"),
        (("--workload", f"{BROUGHT}:Setz"), "did you mean 'Sets'"),
        (("--workload", f"{BROUGHT}:Elements"), "extend seatrial.api.Workload"),
        (("--faults", f"{BROUGHT}:Sets"), "extend seatrial.api.Fault"),
        (("--system", f"{BROUGHT}:Sets"), "extend seatrial.api.Driver"),
        (("--workload", "kv", "--client", "Registers"), "write FILE.py:NAME"),
        (("--workload", "log", "--client", f"{BROUGHT}:Registers"), "--client applies only to the workloads kv, set, "),
        (("--env", "sim", "--faults", "memory"), "requires real processes"),
    ],
)
def test_a_wrong_name_is_refused_before_anything_is_started(
    words: tuple[str, ...], message: str, tmp_path: Path
) -> None:
    done = in_process.run(tmp_path, "run", *words)
    assert done.returncode == 64
    assert message in done.stderr


def test_a_file_that_cannot_be_loaded_is_blamed_with_its_line(tmp_path: Path) -> None:
    (tmp_path / "wrong.py").write_text("import os\nimport no_such_module\n")
    with pytest.raises(plugins.BadExtension, match=r"wrong\.py:2: ModuleNotFoundError: No module named"):
        plugins.find(f"{tmp_path}/wrong.py:Name")


def test_a_file_may_import_what_lies_beside_it(tmp_path: Path) -> None:
    (tmp_path / "beside_mine.py").write_text("value = 5\n")
    (tmp_path / "mine_too.py").write_text("from beside_mine import value as Name\n")
    assert plugins.find(f"{tmp_path}/mine_too.py:Name") == 5


def test_a_target_is_no_reference() -> None:
    assert parse_kinds("kill:leader")[0].kind == "kill"
    for word, message in (("mine.py:X", "there is no file"), ("package.module:X", "cannot be imported")):
        with pytest.raises(ValueError, match=message):
            parse_kinds(word)


def test_a_read_that_failed_changed_nothing() -> None:
    client: Any = plugins.find(f"{BROUGHT}:Registers")

    async def call() -> OpType:
        session = Session(client, [Endpoint(id=1, http="http://127.0.0.1:1")], Rng(1))
        try:
            return (await session.perform(Request("read", "x"))).type
        finally:
            await session.close()

    assert asyncio.run(call()) is OpType.FAIL


@pytest.mark.slow
@pytest.mark.full
def test_a_users_system_is_configured_started_joined_and_asked(tmp_path: Path) -> None:
    from seatrial.harness.cluster.spec import ClusterSpec
    from seatrial.harness.environments.spawn import spawn_cluster

    async def scenario() -> None:
        async with spawn_cluster(ClusterSpec(system=f"{BROUGHT}:Dummy", directory=tmp_path)) as cluster:
            assert await cluster.wait_for_leader(10) == 1
            assert (cluster.data_directory(2) / "configured").read_text() == "2 of 3"
            assert (cluster.data_directory(1) / "formed").read_text() == "xxx"
            await cluster.kill(2)
            await cluster.wipe(2)
            await cluster.start(2)
            assert (cluster.data_directory(2) / "configured").exists()

    asyncio.run(scenario())


def test_a_driver_that_fails_is_blamed_with_its_line(tmp_path: Path) -> None:
    from seatrial.harness.cluster.errors import CannotRunHere
    from seatrial.harness.cluster.spec import ClusterSpec
    from seatrial.harness.environments.spawn import spawn_cluster

    async def scenario() -> None:
        async with spawn_cluster(ClusterSpec(system=f"{BROUGHT}:Broken", directory=tmp_path, links=False)):
            pytest.fail("it cannot have started")

    with pytest.raises(CannotRunHere, match=r"brought\.py:\d+: AttributeError: .*no_such_thing"):
        asyncio.run(scenario())
