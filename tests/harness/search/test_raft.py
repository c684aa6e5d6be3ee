"""Storms find the classic mistakes in a small Raft, and nothing in its sound variants."""

import json
import shutil
import subprocess
from collections import Counter
from pathlib import Path

import pytest
import tomli_w

from seatrial.cli.doctor.checklist import run_checklist
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.checklist.items import Checklist
from seatrial.harness.search.checklist.opening import planned_items
from seatrial.harness.search.checklist.table import CHECKLIST
from seatrial.harness.search.draw.facts import Facts
from seatrial.harness.search.draw.trials import Space
from seatrial.history import OpType

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
RAFT = Path(__file__).parents[3] / "examples" / "raft"


@pytest.fixture(scope="module")
def raft(engine, tmp_path_factory):
    """Build the store, and return a function that gives the options for it with some mistakes."""
    program = tmp_path_factory.mktemp("raft") / "raftkv"
    subprocess.run([shutil.which("cc") or "gcc", "-O1", "-o", program, RAFT / "raftkv.c"], check=True)
    system = shutil.copy(RAFT / "raftkv.toml", program.parent)

    def options(mistakes):
        return "--system", system, "--option", f"mistake={mistakes}", "--nodes", 3, "--seed", 1

    return options


def anomalies_of(verdict):
    return {anomaly["name"] for checker in verdict["checkers"] for anomaly in checker["anomalies"]}


@pytest.mark.full
@pytest.mark.parametrize(("mistakes", "validity"), [("old-term-commit", "INVALID"), ("none", "VALID")])
@pytest.mark.sampled(1)
def test_cutting_off_each_new_leader_leads_to_figure_8(raft, result_of, tmp_path, mistakes, validity):
    cut = {"kind": "isolate", "settings": {"mode": "reset"}}
    reactions = [
        {"on": "start", "aim": "leader", "duration_ms": [700, 700], **cut},
        {"on": "election", "delay_ms": [5, 20], "duration_ms": [3000, 3000], **cut},
    ]
    settings = {"reactions": reactions, "patience": 6, "standstill": 0.05, "load": 0.5}
    storm = {"kind": "storm", "target": "all", "at_us": 500_000, "duration_us": 30_000_000, "settings": settings}
    (tmp_path / "storm.toml").write_text(tomli_w.dumps({"plan": [storm]}))
    options = ("--env", "exact", "--no-bundle", "--plan", "storm.toml", "--duration", "31s", "--rate", 10)
    verdict = result_of("run", *raft(mistakes), *options, "--option", "snapshot_every=1000")
    assert verdict["validity"] == validity
    assert verdict["faults"]["injected"]["isolate"] > 5


@pytest.mark.full
def test_requests_reach_a_successor_while_the_clients_wait_for_the_old_leader(raft, result_of, tmp_path):
    cuts = [
        {"kind": "isolate", "target": "leader", "at_us": (1 + 3 * turn) * 10**6, "duration_us": 2 * 10**6}
        for turn in range(3)
    ]
    (tmp_path / "cuts.toml").write_text(tomli_w.dumps({"plan": cuts}))
    options = ("--env", "exact", "--no-bundle", "--plan", "cuts.toml", "--duration", "10s", "--rate", 50)
    assert "nonlinearizable" in anomalies_of(result_of("run", *raft("long-lease"), *options))
    assert result_of("run", *raft("none"), *options, "--unavailability-max", "1400ms")["validity"] == "VALID"


@pytest.mark.full
def test_the_preemption_of_a_single_threaded_program_is_not_retried(raft, result_of, tmp_path):
    preempt = {"kind": "preempt", "target": "all", "at_us": 500_000, "duration_us": 500_000}
    (tmp_path / "plan.toml").write_text(tomli_w.dumps({"plan": [preempt]}))
    options = ("--env", "exact", "--no-bundle", "--plan", "plan.toml", "--duration", "2s", "--rate", 50)
    verdict = result_of("run", *raft("none"), *options)
    assert (verdict["validity"], verdict["faults"]["injected"]["preempt"]) == ("UNKNOWN", 1)


@pytest.mark.full
def test_an_absence_a_tail_and_a_stall_end_when_they_have_been_observed(raft, result_of, tmp_path):
    """The fixed plan has an absence, a flood, and an absence of a majority, in which no write can succeed."""
    backlog = {"kind": "kill", "load": "backlog-then-quiet", "until": {"writes": 200, "delay_us": 500_000}}
    cut = {"kind": "isolate", "target": "leader", "settings": {"mode": "reset"}, "until": {"leader_change": True}}
    faults = [backlog | {"target": [1]}, cut | {"load": "steady", "flood": 150}]
    faults.append(backlog | {"target": [1, 2], "over_budget": True})
    planned = {"duration_us": 10**8, "ordered": True, "purpose": "test"}
    plan = [fault | planned | {"episode": n, "at_us": 1 + n * (10**8 + 1)} for n, fault in enumerate(faults)]
    (tmp_path / "plan.toml").write_text(tomli_w.dumps({"plan": plan}))
    options = ("--env", "exact", "--no-bundle", "--plan", "plan.toml", "--duration", "1s", "--load-shape", "bursts")
    verdict = result_of("run", *raft("none"), *options, "--workload", "set", "--out", "out")
    assert not anomalies_of(verdict)
    run = RunDirectory(tmp_path / "out")
    absent, back, cut_off, rejoined, stalled, relieved = run.load_faults()[:6]

    def outcomes(begin_ns, end_ns):
        return Counter(op.type for op in run.load_history() if op.f == "write" and begin_ns < op.time_ns <= end_ns)

    assert 200 <= outcomes(absent.time_ns, back.time_ns)[OpType.OK] < 250
    assert not outcomes(back.time_ns - 200_000_000, back.time_ns + 1)[OpType.INVOKE]
    assert outcomes(cut_off.time_ns, rejoined.time_ns)[OpType.INFO] >= 150
    assert ["not_tested" in event.evidence for event in (back, rejoined, relieved)] == [False, False, True]
    assert relieved.time_ns - stalled.time_ns < 5e9
    assert "the whole backlog" in json.dumps(verdict)


@pytest.mark.full
def test_an_episode_keeps_its_execution_when_the_later_ones_are_cut_off(raft, result_of, tmp_path):
    """The shrinker depends on this to end a run where its damage was done."""
    planned = {"kind": "isolate", "target": "leader", "duration_us": 1_500_000, "ordered": True}
    plan = [planned | {"episode": n, "at_us": 10_000 + n * 2_000_000} for n in range(2)]

    def first_episode(episodes, duration):
        (tmp_path / "plan.toml").write_text(tomli_w.dumps({"plan": plan[:episodes]}))
        options = ("--env", "exact", "--no-bundle", "--plan", "plan.toml", "--load-shape", "bursts", "--rate", 10)
        result_of("run", *raft("none"), *options, "--duration", duration, "--out", f"out-{episodes}")
        run = RunDirectory(tmp_path / f"out-{episodes}")
        return [op for op in run.load_history() if op.time_ns < 1.5e9], run.load_faults()[0].time_ns

    assert first_episode(2, "2011ms") == first_episode(1, "11ms")


@pytest.mark.full
@pytest.mark.parametrize("variant", ["none", "late-noop"])
@pytest.mark.sampled(1)
def test_a_default_search_passes_a_sound_raft(raft, result_of, variant):
    assert result_of("search", *raft(variant), "--repeat", 12)["validity"] == "VALID"


@pytest.mark.full
@pytest.mark.parametrize(("has_mistake", "snapshot"), [(False, "passed"), (True, "failed")])
def test_the_checklist_reads_the_receiver_of_a_snapshot(engine, tmp_path, has_mistake, snapshot):
    """The status has no digest, and the mistake empties a received snapshot, which a new member also gets."""
    source, call = (RAFT / "raftkv.c").read_text(), "on_snapshot(m, body)"
    emptied = "on_snapshot(&(Message){.index = m->index, .index_term = m->index_term}, body)"
    assert call in source
    (tmp_path / "raftkv.c").write_text(source.replace(call, emptied) if has_mistake else source)
    subprocess.run([shutil.which("cc") or "gcc", "-o", "raftkv", "raftkv.c"], cwd=tmp_path, check=True)
    (system := tmp_path / "raftkv.toml").write_text((RAFT / "raftkv.toml").read_text().replace('digest = "digest"', ""))
    space = Space.of({"system": str(system), "environment": "exact", "seed": 1, "bundle": False, "deletions": "never"})
    items = run_checklist(Checklist(planned_items(space, 1)), Facts(), space, tmp_path / "runs")
    states = {item.name: item.state for item in items}
    assert states == dict.fromkeys(CHECKLIST, "passed") | {"snapshot": snapshot, "member-replaced": snapshot}


@pytest.mark.slow
@pytest.mark.full
def test_followers_that_never_take_over_fail_the_checklist(engine, tmp_path):
    """The status has no commit index, and only a node without a leader campaigns."""
    source, timeout = (RAFT / "raftkv.c").read_text(), "now >= election_at) campaign"
    assert timeout in source
    (tmp_path / "raftkv.c").write_text(source.replace(timeout, f"!leader && {timeout}"))
    subprocess.run([shutil.which("cc") or "gcc", "-o", "raftkv", "raftkv.c"], cwd=tmp_path, check=True)
    description = (RAFT / "raftkv.toml").read_text().replace("commit_index =", "#")
    (system := tmp_path / "raftkv.toml").write_text(description)
    space = Space.of({"system": str(system), "environment": "exact", "seed": 1, "bundle": False, "deletions": "never"})
    checklist = Checklist(one for one in planned_items(space, 1) if one.name == "leader-killed")
    (result,) = run_checklist(checklist, Facts(), space, tmp_path / "runs")
    assert result.detail.startswith("majority-stalls")
