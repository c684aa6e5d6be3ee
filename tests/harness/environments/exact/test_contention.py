"""Volleys under the fault `preempt` find the thread bugs of a store in C++, and its sound twin passes.

benchmarks/planted.py measures how often the bugs are found if the store does not force them.
"""

import json
import re
import shutil
import subprocess
from pathlib import Path

import msgspec
import pytest
from tests.harness import in_process

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Scope, Setting, plan_of
from seatrial.harness.faults.generators.contention import draw_contention
from seatrial.harness.faults.plan import parse_kinds

pytestmark = [
    pytest.mark.slow,
    pytest.mark.full,
    pytest.mark.timeout(900),
    pytest.mark.usefixtures("one_template"),
    pytest.mark.skipif(not shutil.which("g++"), reason="g++ is not installed"),
]

SYSTEM = """
name = "cabinet"
command = ["{here}/cabinet", "{peer_host}", "{peer_port}", "{data_dir}", "{mode}"]
node_count = 1
ports = { peer = 7320 }
endpoints = { http = "http://{peer_address}", sessions = true }
tunables = { mode = ["sound"] }
"""
TRIAL = "run --env exact --system cabinet.toml --workload kv --plan plan.toml --load-shape bursts --no-bundle --json"


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """A function that runs four episodes of contention on one node, and returns the verdict."""
    directory = tmp_path_factory.mktemp("cabinet")
    source = Path(__file__).with_name("programs") / "cabinet.cpp"
    subprocess.run(["g++", "-O1", "-g", "-pthread", "-o", directory / "cabinet", source], check=True)
    (directory / "cabinet.toml").write_text(SYSTEM)
    setting = Setting(nodes=1, duration_range_us=(1, 3), has_engine=True)

    def verdict_of(mode):
        rng = Rng(1)
        plan = plan_of([draw_contention(Scope(parse_kinds("preempt,kill"), setting), rng) for _ in range(4)])
        (directory / "plan.toml").write_bytes(msgspec.toml.encode({"plan": plan.to_data()}))
        options = [f"--option=mode={mode}", "--seed=1", f"--duration={plan.faults[-1].at_us // 10**6 + 1}s"]
        return json.loads(in_process.run(directory, *TRIAL.split(), *options).stdout)

    return verdict_of


def test_a_race_between_the_requests_of_a_volley_is_a_violation(run):
    failed = [one["checker"] for one in run("forced-compare")["checkers"] if one["validity"] == "INVALID"]
    assert "linearizability (kv)" in failed


def test_a_request_that_hangs_is_reported_even_if_the_next_one_would_free_it(run):
    verdict = run("forced-wake")
    assert "a thread may be deadlocked or have missed a wake-up" in json.dumps(verdict["checkers"])
    (explanation,) = verdict["explanations"]
    assert re.search(r"began to hang, the engine last held threads in .+ \(cabinet\.cpp:\d+\)", explanation["sentence"])


def test_the_sound_twin_passes(run):
    verdict = run("sound")
    assert (verdict["validity"], verdict["faults"]["bit"]["preempt"]) == ("VALID", 4)
    assert 0 < verdict["faults"]["bit"]["kill"] < 4
