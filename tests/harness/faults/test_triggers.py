"""Faults that start or end at an event, and ordered faults, on real processes."""

import asyncio
import json
import sys
import time
from pathlib import Path

import pytest

from seatrial.env import Rng
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.local.machine_faults import machine_lacks, needed_at_start
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.faults.nemesis import run_plan
from seatrial.harness.faults.plan import FaultPlan, parse_kinds
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared

DUMMY = str(Path(__file__).parents[1] / "cluster" / "testdata" / "dummy.toml")
MINUTE_US = 60_000_000
# Each incarnation writes and renames numbered snapshots. Node 2 also logs a line that the others never log.
SNAPSHOTS = """
import itertools, os, socket, sys, time
node, data, host, port = sys.argv[1:]
os.chdir(data)
with open("starts", "a") as starts:
    starts.write("x")
life = os.path.getsize("starts")
listener = socket.create_server((host, int(port)), backlog=1000)
for number in itertools.count(1):
    with open(f"{life}-{number}.tmp", "w") as file:
        file.write("state")
    os.rename(f"{life}-{number}.tmp", f"{life}-{number}.snap")
    print("compacting" if node == "2" else "idle", number, flush=True)
    time.sleep(0.02)
"""
needs_seccomp = pytest.mark.skipif(machine_lacks("calls") is not None, reason="system calls cannot be intercepted")


@pytest.fixture
def snapshots(tmp_path):
    (tmp_path / "node.py").write_text(SNAPSHOTS)
    command = [sys.executable, "-I", "-S", "{here}/node.py", "{node}", "{data_dir}", "{peer_host}", "{peer_port}"]
    (tmp_path / "system.toml").write_text(
        f'name = "snapshots"\ncommand = {json.dumps(command)}\n[ports]\npeer = 7000\n'
    )
    return {"system": str(tmp_path / "system.toml"), "directory": tmp_path / "run", "links": False}


def fault(kind="kill", target="trigger", at_us=0, duration_us=0, **more):
    return {"kind": kind, "target": target, "at_us": at_us, "duration_us": duration_us, **more}


def events_of(*faults, overtime_ns=None, **spec):
    plan, events = FaultPlan.from_data(faults), []

    async def run():
        needs = needed_at_start({need for planned in plan.faults for need in planned.needs})
        async with spawn_cluster(ClusterSpec(**{"system": DUMMY, "needs": needs, **spec})) as cluster:
            await cluster.wait_for_consensus(30)
            began_ns = time.monotonic_ns()
            await run_plan(
                plan,
                cluster,
                events.append,
                now_ns=lambda: time.monotonic_ns() - began_ns,
                rng=Rng(1),
                overtime_ns=overtime_ns,
            )
            assert cluster.running() == cluster.nodes
            assert not cluster.crashes()

    asyncio.run(run())
    return events


@pytest.mark.slow
@needs_seccomp
def test_a_kill_at_a_held_rename_precedes_the_rename(snapshots):
    inject, heal = events_of(fault(when={"syscall": "rename", "files": "*.snap", "on": [3], "nth": 2}), **snapshots)
    assert inject.targets == (3,) and heal.bit
    data = snapshots["directory"] / "nodes" / "3" / "data"
    (left,) = data.glob("1-*.tmp")
    assert left.read_text() == "state" and not left.with_suffix(".snap").exists()
    assert heal.evidence["trigger"] == f"node 3 was held at: rename {left.name} -> {left.stem}.snap"


@pytest.mark.slow
@pytest.mark.full
@needs_seccomp
def test_a_node_is_killed_during_its_recovery_and_restarted(snapshots):
    during_recovery = {"syscall": "write", "files": "starts"}
    events = events_of(
        fault(target=[1], duration_us=20_000, ordered=True),
        fault(target=[1], at_us=10_000, duration_us=20_000, ordered=True, over_budget=True, when=during_recovery),
        **snapshots,
    )
    assert [(event.bit, event.reason) for event in events if event.type == "heal"] == [(True, None)] * 2
    # The second of the three incarnations was killed before it recorded its start.
    assert (snapshots["directory"] / "nodes" / "1" / "data" / "starts").read_text() == "xx"


@pytest.mark.slow
@needs_seccomp
def test_a_held_call_is_released_so_that_the_node_can_be_paused(snapshots):
    _, heal = events_of(fault("pause", when={"syscall": "create", "files": "*.tmp"}), nodes=1, **snapshots)
    assert heal.bit and "held at: create 1-" in heal.evidence["trigger"]


@pytest.mark.slow
def test_a_log_line_starts_a_fault_on_the_node_that_logged_it(snapshots):
    inject, _ = events_of(fault("pause", when={"log": r"compacting \d+", "nth": 3}), **snapshots)
    assert inject.targets == (2,)
    assert inject.evidence["trigger"].startswith("node 2 logged: compacting")
    assert 0 < inject.evidence["triggered_ns"] <= inject.time_ns


@pytest.mark.slow
@pytest.mark.full
def test_a_line_that_was_logged_before_the_trigger_was_armed_does_not_count():
    when = {"log": "listening", "within_us": 100_000}
    skip, inject, _ = events_of(
        fault(ordered=True, when=when), fault(at_us=1, ordered=True, when=when | {"otherwise": "inject"})
    )
    assert skip.type == "skip" and "there was no log line that matches 'listening'" in skip.reason
    assert inject.type == "inject" and "trigger_missed" in inject.evidence


@pytest.mark.slow
@pytest.mark.full
def test_a_leader_change_ends_one_fault_and_starts_another():
    after_the_election = {"leader_change": True, "delay_us": 2_000_000}
    events = events_of(
        fault("latency", duration_us=10, ordered=True, when={"leader_change": True}),
        fault(target=[1], at_us=1, duration_us=MINUTE_US, ordered=True, until=after_the_election),
    )
    healed = {event.fault: event for event in events if event.type == "heal"}
    assert healed["kill"].evidence["ended_by"] == "node 2 became the leader in term 1"
    assert healed["latency"].targets == (2,)


@pytest.mark.slow
@pytest.mark.full
def test_ordered_faults_keep_their_order_although_restarts_take_longer_than_planned():
    events = events_of(
        fault(target=[1], duration_us=40, ordered=True),
        fault(target=[2], at_us=10, duration_us=5, ordered=True, over_budget=True),
        fault(target=[3], at_us=20, duration_us=5, ordered=True, over_budget=True),
    )
    steps = [(event.type, *event.targets) for event in events]
    assert steps == [("inject", 1), ("inject", 2), ("heal", 2), ("inject", 3), ("heal", 3), ("heal", 1)]


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("overtime_ns", "injected"), [(0, ["kill", "terminate"]), (1000 * MINUTE_US, ["kill", "kill", "terminate"])]
)
def test_in_overtime_only_the_kinds_that_have_not_taken_effect_are_injected(overtime_ns, injected):
    faults = [
        fault(kind, target=[1], at_us=10 * number, duration_us=5, ordered=True)
        for number, kind in enumerate(["kill", "kill", "terminate"])
    ]
    assert [event.fault for event in events_of(*faults, overtime_ns=overtime_ns) if event.type == "inject"] == injected


def test_triggers_survive_a_trial_file(tmp_path):
    written = fault(when={"syscall": "sync", "on": [2]}, until={"log": "ready", "on": "leader"}, ordered=True)
    plan = FaultPlan.from_data([written])
    assert plan.to_data() == [written | {"settings": {}, "over_budget": False}]
    Trial(plan=tuple(plan.to_data())).save(tmp_path / "trial.toml")
    assert FaultPlan.from_data(Trial.load(tmp_path / "trial.toml").plan) == plan


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ({}, "the target `trigger` requires the key `when`"),
        ({"when": {}}, "when: a trigger needs exactly one of"),
        ({"when": "rename"}, "when: Expected"),
        ({"when": {"log": "a", "syscall": "write"}}, "exactly one of"),
        ({"when": {"writes": 3, "nth": 2}}, "do not apply to writes"),
        ({"when": {"log": "("}}, "not a valid regular expression"),
        ({"when": {"syscall": "renamed"}}, "rename"),
        ({"when": {"syscal": "rename"}}, "syscall"),
        ({"when": {"log": "a", "files": "../x"}}, "relative to the node's data directory"),
        ({"when": {"log": "a", "nth": 0}}, "nth"),
        ({"when": {"log": "a", "on": []}}, "'on' requires"),
        ({"when": {"log": "a", "on": "leder"}}, "leder"),
        ({"target": "one", "until": {"syscall": "write"}}, "apply only to `when`"),
    ],
)
def test_an_invalid_trigger_is_rejected(more, message):
    with pytest.raises(ValueError, match=message):
        FaultPlan.from_data([fault(**more)])


def test_a_trigger_that_the_trial_cannot_observe_is_rejected_before_the_run(snapshots):
    for fields, when, message in [
        ({"environment": "sim"}, {"log": "a"}, "real processes"),
        ({"environment": "sim"}, {"syscall": "write"}, "real processes"),
        ({}, {"log": "a", "on": [4]}, "there is no node 4"),
    ]:
        with pytest.raises(BadTrial, match=message):
            Prepared.of(Trial(plan=(fault(when=when),), **fields))
    with pytest.raises(BadTrial, match="does not report its leader"):
        Prepared.of(Trial(system=snapshots["system"], workloads=("kv",), plan=(fault(when={"leader_change": True}),)))
    with pytest.raises(ValueError, match="requires a plan"):
        parse_kinds("kill:trigger")
