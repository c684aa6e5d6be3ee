"""The engine's rules select the same calls as the seccomp supervisor's, on generated sequences of file operations."""

import json
import re
import string
import sys
from pathlib import Path

import pytest
from tests import warm

from seatrial.engine import control
from seatrial.engine.execution import Settings, execute
from seatrial.harness.environments.local.machine_faults import machine_lacks
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared

NODE = Path(__file__).with_name("programs") / "random_file_calls.py"
CASES = 100
RULES = """
import asyncio, collections, json, random, pytest

async def operate(cluster, seed):
    reader, writer = await asyncio.open_connection(*cluster.addresses(1).address())
    writer.write(b"%d" % seed)
    answer = await reader.read()
    writer.close()
    return json.loads(answer)

@pytest.mark.cluster(system="{system}", nodes=1, needs=["calls"], timeout=300)
async def test_rules(cluster):
    results = []
    for seed in range({cases}):
        rng = random.Random(seed)
        selector = dict(files=rng.choice(("*", "*", "*.log", "sub/*", "[ce].*")), nth=rng.randint(1, 3))
        if seed % 2:
            on, counted = rng.choice(("write", "sync", "fsync", "fdatasync", "ftruncate")), collections.Counter()
            async with cluster.machines.hit_calls(1, on, counted, times=rng.randint(0, 2), error="EIO", **selector):
                results.append(await operate(cluster, seed))
            assert counted["calls_failed"] == len(results[-1])
            continue
        call = rng.choice(("write", "sync", "create", "rename", "unlink", "truncate", "mkdir", "link", "any"))
        async with cluster.machines.held_call(1, call, **selector) as held:
            answer = asyncio.ensure_future(operate(cluster, seed))
            while not (await held() or answer.done()):
                await asyncio.sleep(0.001)
            results.append(await held())
            assert answer.done() == (results[-1] is None)
        await answer
    pytest.fail("RESULTS " + json.dumps(results), pytrace=False)
"""


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.usefixtures("engine")
@pytest.mark.skipif(machine_lacks("calls") is not None, reason="system calls cannot be intercepted")
def test_the_engine_holds_and_fails_the_same_calls_as_the_supervisor(tmp_path):
    command = [sys.executable, "-IS", str(NODE), "{peer_host}", "{peer_port}", "{data_dir}"]
    (tmp_path / "system.toml").write_text(f'name = "calls"\ncommand = {json.dumps(command)}\n[ports]\npeer = 7000\n')
    (tmp_path / "test_rules.py").write_text(RULES.format(system=tmp_path / "system.toml", cases=CASES))

    def results(environment):
        arguments = [*warm.PYTEST, f"--cluster-env={environment}"]
        output = warm.run(arguments, cwd=tmp_path, timeout=280).stdout
        found = re.search(r"RESULTS (\[.*\])", output)
        assert found, output
        return json.loads(found[1])

    expected = results("local")
    assert CASES // 4 < sum(map(bool, expected)) < CASES
    assert results("exact") == expected


# A node creates 52 files in turn, and each is a site. The first pass makes them known.
LONG_PATH = """
import ctypes, os, string, time
from control import Request, control

for _ in range(6):
    watch = control(Request.ARM_SITES, 0, 1 << 1, 0, 0)
    control(Request.SET_NEXT_NODE, 1)
    if not os.fork():
        for name in string.ascii_letters:
            os.open(name, os.O_CREAT | os.O_WRONLY | os.O_TRUNC)
        os._exit(0)
    time.sleep(1)
    site = ctypes.create_string_buffer(512)
    control(Request.HELD_SITE, 0, watch, ctypes.addressof(site), len(site))
    print(site.value.decode()[-1:], flush=True)
    control(Request.RELEASE_SITE, 0, watch, 0)
    os.wait()
"""


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.usefixtures("engine")
def test_holds_reach_the_late_sites_of_a_long_path():
    package = str(Path(control.__file__).parent)
    shares = [sys.prefix, sys.base_prefix, package]
    script = f"import sys; sys.path.append({package!r})\n{LONG_PATH}"
    late = 0
    for seed in range(30):
        lines = []
        settings = Settings(seed=seed, shares=shares)
        execution = execute([sys.executable, "-IS", "-c", script], settings, output=lines.append)
        assert (execution.failure, execution.status, len(lines)) == ("", 0, 6)
        late += sum(line.strip().decode() in set(string.ascii_letters[10:]) for line in lines)
    assert late >= 30  # of 180


@pytest.mark.parametrize(
    ("triggers", "message"),
    [
        ({"when": {"site": "disk"}}, "give one of file, send"),
        ({"when": {"site": "file:12"}}, "KIND:ID"),
        ({"when": {"site": "file", "nth": 2}}, "do not apply to site"),
        ({"when": {"log": "x", "hold_us": 1}}, "requires the key 'site'"),
        ({"until": {"site": "file"}}, "only to `when`"),
    ],
)
def test_an_invalid_site_trigger_is_rejected(triggers, message):
    with pytest.raises(ValueError, match=message):
        FaultPlan.from_data([{"at_us": 0, "duration_us": 1, "kind": "kill", "target": "one", **triggers}])


def test_a_site_trigger_never_becomes_a_timed_fault_outside_the_engine():
    when = {"site": "file", "otherwise": "inject"}
    with pytest.raises(BadTrial, match="requires --env exact"):
        Prepared.of(Trial(plan=({"at_us": 0, "duration_us": 1, "kind": "kill", "target": "one", "when": when},)))
