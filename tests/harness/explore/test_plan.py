"""The order of the experiments, the coverage that they reach, and resuming."""

from itertools import islice

import pytest
from tests.harness.explore.recordings import log_store, recovery_from

from seatrial.cli.explore_command import modes_of
from seatrial.harness.environments.local.persistence import Operation, Tree
from seatrial.harness.explore import damage
from seatrial.harness.explore.coverage import coverage_of, gaps_in
from seatrial.harness.explore.explorer import Limits
from seatrial.harness.explore.omissions import Omissions
from seatrial.harness.explore.plan import NodePlan, unsynced_acknowledgement
from seatrial.harness.explore.records import MODE_GROUPS, ExperimentResult, Injection, Phase, Point

ALL = MODE_GROUPS["all"]


def started(recorded, modes=ALL, earlier=None):
    plan = NodePlan(recorded, modes, earlier or {})
    state = plan.baseline.experiment.state
    plan.complete(plan.baseline, ExperimentResult(state=state, recovery=recovery_from(state)))
    return plan


def run(plan, limit=None, **outcome):
    entries = []
    for entry in islice(iter(plan.pop, None), limit):
        plan.complete(entry, ExperimentResult(**outcome))
        entries.append(entry)
    return entries


@pytest.mark.parametrize("writes", [6, 2000], ids=["small", "planned lazily"])
def test_a_store_that_never_syncs_loses_an_acknowledged_write_in_the_first_experiment(writes):
    recorded = log_store(syncs=False, writes=writes)
    first = started(recorded).pop().experiment
    assert first.mode == "power" and Tree(first.state.operations).content("log") == b""
    assert (unsynced_acknowledgement(recorded), unsynced_acknowledgement(log_store())) == ("log", None)


def test_an_unsynced_file_beside_the_log_does_not_delay_the_one_unsynced_acknowledgement():
    recorded = log_store()
    unsynced = [Operation("create", "info", 9, new=(0, "info")), Operation("write", "info", 9, data=b"started")]
    recorded.operations = [*unsynced, *recorded.operations[:12]]  # The last write is not synced.
    recorded.steps = [one._replace(sent=one.sent + 2, answered=min(one.answered + 2, 14)) for one in recorded.steps]
    first = started(recorded).pop().experiment
    assert (first.mode, first.trail[0].at.label) == ("power", "write log")
    assert [step.ok for step in first.state.steps] == [True] * 6


def test_each_mode_is_tried_before_any_mode_is_tried_again():
    plan = started(log_store())
    run(plan, len(ALL))
    assert coverage_of(plan, (), ())["tried"] == list(ALL)


def test_errors_during_recovery_come_before_kills_at_plain_writes():
    faults = [entry.experiment.trail[-1] for entry in run(started(log_store(), ("kill", "EIO", "EMFILE")))]
    recovery = [index for index, fault in enumerate(faults) if fault.at.phase == Phase.RECOVERY]
    assert {faults[index].at.label for index in recovery} == {"stat log", "open log", "read log"}
    assert max(recovery) < min(n for n, one in enumerate(faults) if (one.mode, one.at.label) == ("kill", "sync log"))


def test_a_result_is_incomplete_until_every_mode_was_tried():
    plan = started(log_store())
    run(plan, 2)
    coverage = coverage_of(plan, (), ())
    assert coverage["sites_reached"] < coverage["sites"] and "posix" in gaps_in(coverage)[0]
    run(plan)
    coverage = coverage_of(plan, (), ())
    assert (coverage["sites_reached"], gaps_in(coverage)) == (coverage["sites"], [])


def test_a_result_is_incomplete_if_most_faults_were_not_injected_or_none_applies():
    plan = started(log_store(), ["ENOSPC"])
    run(plan, 1)
    run(plan, reached=False)
    assert "most faults were not injected" in gaps_in(coverage_of(plan, (), ()))[0]
    assert "applies" in gaps_in(coverage_of(started(log_store(syncs=False), ["EIO+power"]), (), ()))[0]


def test_a_resumed_plan_runs_exactly_the_remaining_experiments():
    everything = {entry.key for entry in run(started(log_store()))}
    plan = started(log_store())
    done = {entry.key for entry in run(plan, 12)}
    assert {entry.key for entry in run(started(log_store(), earlier=plan.settled()))} == everything - done


def test_a_kill_before_a_store_to_mapped_memory_is_not_repeated_on_a_live_node():
    recorded = log_store()
    recorded.operations += [recorded.operations[-1]._replace(kind="write", path="snapshot", data=b"x", mapped=True)]
    kills = [entry.experiment.trail[0] for entry in NodePlan(recorded, ["kill"], {}).entries]
    assert {fault.at.label for fault in kills if not fault.is_live} == {"rename new -> snapshot"}


def test_each_kind_of_file_is_corrupted_within_its_data():
    recorded = log_store()
    recorded.operations += [Operation("truncate", "log", 1, offset=1 << 20, phase="shutdown")]  # Preallocation.
    entries = run(started(recorded, modes_of(["corruption"])))
    found = {(entry.experiment.mode, *damage.differences(entry.experiment.state).popitem()) for entry in entries}
    assert found >= {
        ("flip", "log", "differs from what was written, first at offset 15000"),
        ("cut", "log", f"has 15000 bytes instead of {1 << 20}"),
        ("cut", "snapshot", "has 4 bytes instead of 8"),
    }


def test_only_the_default_workload_of_a_slow_store_is_shortened_to_fit_the_budget():
    limits = Limits(budget_s=60, may_shorten=True)
    assert [limits.operations(60, write_s) for write_s in (0, 0.01, 0.125, 5)] == [60, 60, 24, 12]
    assert Limits(budget_s=60).operations(60, 5) == Limits(may_shorten=True).operations(60, 5) == 60


def test_the_fault_names_of_trials_select_their_modes():
    assert modes_of(["disk-full", "ENOSPC", "kill"]) == ("ENOSPC", "short", "kill")
    assert {"power", "torn", "EIO"} <= set(modes_of(["power-failure", "disk-error"]))


def test_reads_in_the_middle_of_a_file_fail_too():
    recorded = log_store()
    recorded.operations += [Operation("read", "log", 1, phase="command")] * 9
    faults = [entry.experiment.trail[0] for entry in NodePlan(recorded, ["EIO"], {}).entries]
    assert {fault.at.nth for fault in faults if fault.at.kind == "read"} == set(range(1, 10))


def test_a_fault_keeps_its_request_when_others_are_omitted():
    omissions = Omissions(log_store())
    fault = Injection("kill", Point("steady state", "write log", 4), Point("steady state", "sync log", 4))
    moved = omissions.applied(fault, {1, 3, 5})
    assert (omissions.before(fault), moved.at.nth, moved.following.nth) == ([1, 2, 3, 4], 2, 2)
    assert omissions.applied(fault, {1, 2, 3, 4}) is None


def test_only_a_workload_without_a_rotation_is_shortened():
    recorded = log_store(writes=12)
    assert Omissions(recorded).repetitive() == {1, 2, 3}
    recorded.operations[23] = recorded.operations[23]._replace(path="log2")
    assert Omissions(recorded).repetitive() == set()
