"""Endings and relapses on the example's Raft store. Each plan fails with one mistake, and passes without it."""

import shutil
import subprocess
from pathlib import Path

import pytest
import tomli_w

from seatrial.harness.output.report.summary import RunSummary

pytestmark = [pytest.mark.slow, pytest.mark.full]
RAFT = Path(__file__).parents[3] / "examples" / "raft"
RESET = {"mode": "reset"}
WRITES = {"writes": 3, "patient": True, "elsewhere": True, "after_us": 1_000_000}
ENDING = {"kind": "kill", "at_us": 10**7, "duration_us": 8_000_000, "until": WRITES, "ending": True, "load": "served"}
AT_A_VOTE = ENDING | {"target": "trigger", "when": {"syscall": "sync", "nth": 2}, "overlap_us": 1_000_000}
BEFORE = {"target": "all", "at_us": 0, "duration_us": 10**7 - 1000}
ROUNDS = {"rounds": [{"shape": "split", "stranded": 2}]} | RESET
SCRIPT = [{"on": "clock", "wait_ms": [500, 500], "kind": "isolate", "aim": "leader", "duration_ms": 3000}]
STORM = {"script": [step | {"settings": RESET} for step in SCRIPT], "load": 0.1}
TRANSFER = {"kind": "transfer-leadership", "target": "all", "at_us": 10**7 + 1000, "duration_us": 1}
ABSENCE = {"kind": "isolate", "target": "follower", "settings": RESET, "until": {"writes": 70, "delay_us": 400_000}}
FULL_DISK = {"kind": "disk-full", "target": "same", "at_us": 10**7, "duration_us": 500_000, "over_budget": True}
CUT = {"kind": "isolate", "target": "leader", "at_us": 0, "duration_us": 1000, "flood": 2, "settings": RESET}
PLANS = {
    "election": ("prevote-keeps-term", "majority-stalls", [CUT, AT_A_VOTE | {"at_us": 2000}]),
    "storm": ("prevote-keeps-term", "majority-stalls", [BEFORE | {"kind": "storm", "settings": STORM}, AT_A_VOTE]),
    "transfer-after-rounds": (
        "reads-during-transfer",
        "majority-stalls",
        [
            BEFORE | {"kind": "rounds", "settings": ROUNDS},
            ENDING | {"kind": "isolate", "target": "follower", "settings": RESET},
            TRANSFER | {"settings": {"to_stopped": True}},
        ],
    ),
    "relapse": (
        "snapshot-ack-on-receipt",
        "replica-stuck",
        [BEFORE | ABSENCE | {"load": "relapse"}, FULL_DISK | {"load": "relapse"}],
    ),
}


@pytest.mark.parametrize("is_sound", [False, True])
@pytest.mark.parametrize("name", PLANS)
@pytest.mark.sampled(4)
def test_a_mistake_that_a_full_heal_or_more_writes_would_hide(engine, result_of, tmp_path, name, is_sound):
    mistake, anomaly, plan = PLANS[name]
    subprocess.run([shutil.which("cc") or "gcc", "-o", tmp_path / "raftkv", RAFT / "raftkv.c"], check=True)
    shutil.copy(RAFT / "raftkv.toml", tmp_path)
    episode = {"ordered": True, "episode": 0, "purpose": "test"}
    (tmp_path / "plan.toml").write_text(tomli_w.dumps({"plan": [fault | episode for fault in plan]}))
    store = ("--system", "raftkv.toml", "--option", f"mistake={'none' if is_sound else mistake}")
    store += ("--option", "snapshot_every=50", "--env", "exact", "--no-bundle")
    store += ("--convergence-timeout", "6s" if anomaly == "majority-stalls" else "30s")
    trial = ("--plan", "plan.toml", "--duration", "1s", "--load-shape", "bursts", "--rate", 10, "--seed", 1)
    run = RunSummary.of(result_of("run", *store, *trial, "--workload", "kv"))
    assert run.validity == ("VALID" if is_sound else "INVALID"), run.reason
    assert {problem.signature.anomaly for problem in run.problems} == (set() if is_sound else {anomaly})
    if not is_sound and anomaly == "majority-stalls":
        lines = [line.text for line in run.leading_story.lines_of_steps()]
        assert any(" away, and heal all other nodes" in line for line in lines)
