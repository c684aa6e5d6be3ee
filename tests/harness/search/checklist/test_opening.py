"""The checklist respects the options of its search and the claims of its system."""

import asyncio
import dataclasses

import pytest
from msgspec import structs
from tests.harness.search.simulated import BASE, PlainSpace

from seatrial.env import Rng
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.faults.targets import NEED_LEADER
from seatrial.harness.search.checklist.item_runs import ItemRun
from seatrial.harness.search.checklist.items import Checklist
from seatrial.harness.search.checklist.opening import Opening, lost_items, planned_items, shows_snapshots, trial_of
from seatrial.harness.search.checklist.table import ItemName
from seatrial.harness.search.draw.facts import Facts
from seatrial.harness.search.draw.trials import Space, similar_trials
from seatrial.harness.search.findings.item_evidence import ItemEvidence, Needs
from seatrial.harness.search.record.campaign import Campaign
from seatrial.harness.search.record.journal import Moved
from seatrial.harness.search.record.memory import Memory
from seatrial.harness.search.schedule import next_trial
from seatrial.harness.trial.settings.episode_load import load_shape_of
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.history import FaultEvent

STATUS = 'status = { url = "http://{peer_address}/", leader = "leader" }'
OF_LEADERS = "three-leaders large-value"


def space_of(tmp_path, faults, nodes=3, line=""):
    (file := tmp_path / "s.toml").write_text(f'name = "s"\ncommand = ["true"]\nports.peer = 7000\n{line}')
    return Space.of({"system": str(file), "faults": (faults,), "nodes": nodes, "environment": "local", "seed": 1})


@pytest.mark.parametrize(
    ("faults", "nodes", "line", "names"),
    [
        ("kill", 3, "", f"follower-down leader-killed restart snapshot quorum-lost leader-and-follower {OF_LEADERS}"),
        ("kill", 1, "", "restart snapshot"),
        ("terminate", 3, STATUS, "follower-down restart snapshot"),
        ("kill:leader", 3, STATUS, f"leader-killed {OF_LEADERS}"),
        ("isolate", 5, STATUS, "leader-partitioned minority snapshot"),
        ("latency", 3, "", "late-replies"),
        ("kill", 3, "majority_serves = false", "restart snapshot"),
        ("kill", 3, "survives_on_all_nodes = []", f"follower-down leader-killed snapshot {OF_LEADERS}"),
    ],
)
def test_only_what_is_requested_and_claimed_is_tried(tmp_path, faults, nodes, line, names):
    space = space_of(tmp_path, faults, nodes, line)
    items = [item for item in planned_items(space, 1) if not item.obstacle]
    assert [item.name for item in items] == ["replication", *names.split()]
    planned = [fault for item in items for fault in Prepared.of(trial_of(item, space)).plan.faults]
    assert {fault.kind for fault in planned} <= {faults.partition(":")[0]}
    assert any(fault.target == "all" for fault in planned) == ("restart" in names)


@pytest.mark.parametrize(("observed_s", "storm_ms"), [(0.3, 1000), (1.6, 1000), (5.2, 6000)])
def test_storms_slow_down_to_the_observed_failover(tmp_path, observed_s, storm_ms):
    space, campaign = space_of(tmp_path, "kill"), Campaign(kinds=["kill"])
    campaign.facts.add_failover(observed_s)
    plan = next_trial(space, campaign, Memory(system="s")).plan
    assert {fault["settings"]["failover_ms"] for fault in plan if fault["kind"] == "storm"} == {storm_ms}


def test_the_clients_send_during_the_restart_that_follows_a_snapshot(tmp_path):
    """Otherwise the trial has no verdict."""
    space = space_of(tmp_path, "kill", nodes=1)
    trial = trial_of(next(item for item in planned_items(space, 1) if item.name == "snapshot"), space)

    async def restart():
        shape = load_shape_of(trial, Prepared.of(trial).plan, 1, Rng(1))
        assert shape.is_quiet(0)
        shape.on_fault(FaultEvent(time_ns=0, type="inject", id=0, fault="kill", description="", targets=(1,)))
        assert not shape.is_quiet(0)

    asyncio.run(restart())


@pytest.mark.parametrize("line", ["", 'edition = "0.7"'])
def test_every_system_gets_all_items_and_the_short_write(tmp_path, line):
    (file := tmp_path / "s.toml").write_text(f'name = "s"\ncommand = ["true"]\nports.peer = 7000\n{line}')
    space = Space.of({"system": str(file), "environment": "local", "seed": 1})
    assert [item.name for item in planned_items(space, 1)] == list(ItemName)
    assert ("short-write" in space.kinds) == ("fail-call" in space.kinds)


@pytest.mark.parametrize(("line", "probes"), [("", True), ("leaderless = true", False)])
def test_writes_find_the_leader_of_a_system_without_a_status(tmp_path, line, probes):
    space = space_of(tmp_path, "kill", line=line)
    trials = [trial_of(item, space, has_sole_writer=True) for item in planned_items(space, 1) if not item.obstacle]
    targets = {fault.target for trial in trials for fault in Prepared.of(trial).plan.faults}
    assert (not targets.isdisjoint(NEED_LEADER)) == probes


def test_writes_that_were_in_flight_do_not_end_the_outage_of_one_of_three_leaders(tmp_path):
    space = space_of(tmp_path, "kill", line=STATUS)
    trial = trial_of(next(item for item in planned_items(space, 1) if item.name == "three-leaders"), space)
    assert [fault.until.after_us > 0 for fault in Prepared.of(trial).plan.faults] == 3 * [True]


@pytest.mark.parametrize(("workloads", "is_tried"), [(("operations",), False), (("kv", "operations"), True)])
def test_no_item_expects_writes_without_a_node_from_a_client_that_waits_for_all(workloads, is_tried):
    pytest.importorskip("redis")
    options = {"system": "redis", "workloads": workloads, "faults": ("kill",), "environment": "local", "seed": 1}
    obstacles = {item.name: item.obstacle for item in planned_items(Space.of(options), 1)}
    assert not obstacles["restart"] and not obstacles["snapshot"]
    for name in ("follower-down", "leader-killed", "three-leaders"):
        assert not obstacles[name] if is_tried else "add kv to --workload" in obstacles[name]


def first_trials(tmp_path, lines, **options):
    """Return the first trial of each item that applies, in the order in which they start."""
    (file := tmp_path / "s.toml").write_text(f'name = "s"\ncommand = ["true"]\nports.peer = 7000\n{STATUS}\n{lines}')
    space = Space.of({"system": str(file), "environment": "local", "seed": 1, **options})
    opening = Opening(Checklist(planned_items(space, 1)), Facts())
    return dict(iter(lambda: opening.next_first_try(space), None))


TRANSFERS = """
tunables.snapshot_every = [10000, {threshold}]
operations.add_member = "http://{{peer_address}}/add"
operations.remove_member = "http://{{peer_address}}/remove"
"""


@pytest.mark.parametrize(("threshold", "writes_max"), [(50, 250), (2000, 2200), (9000, 1200)])
def test_each_transfer_of_state_waits_for_a_snapshot(tmp_path, threshold, writes_max):
    trials = first_trials(tmp_path, TRANSFERS.format(threshold=threshold))
    assert list(trials).index("follower-down") < list(trials).index("snapshot")
    assert [name for name, trial in trials.items() if trial.tunables] == ["snapshot", "member-replaced"]
    for name in ("snapshot", "member-replaced"):
        waits = [fault.snapshot_wait for fault in FaultPlan.from_data(trials[name].plan).faults if fault.snapshot_wait]
        assert trials[name].tunables == {"snapshot_every": str(threshold)} and waits[0].writes_max == writes_max


@pytest.mark.parametrize(
    ("line", "logged", "is_shown"),
    [
        ("tunables.batch = [64, 4]", ["snapshots are disabled", "elected leader"], False),
        ("tunables.snapshot_every = [1000, 50]", [], True),
        ('operations.compact = "http://{peer_address}/compact"', [], True),
        ('log_events.snapshot-installed = "restored"', [], True),
        ("", ["took a snapshot at index #"], True),
    ],
)
def test_a_tunable_an_operation_or_a_log_shows_that_a_system_takes_snapshots(tmp_path, line, logged, is_shown):
    assert shows_snapshots(space_of(tmp_path, "all", line=line), logged) is is_shown


def test_an_item_whose_fault_is_lost_with_the_engine_prevents_valid_whatever_its_trial_shows(tmp_path):
    before = dataclasses.replace(space_of(tmp_path, "kill"), base=structs.replace(BASE, faults=("kill", "fail-call")))
    after = space_of(tmp_path, "kill")
    checklist = Checklist(planned_items(before, 1))
    campaign = Campaign(kinds=before.kinds, checklist=checklist)
    campaign.apply(Moved(environment="local", reason="slow", lost_items=lost_items(checklist.items, before, after)))
    for name in ("restart", "write-failed"):
        checklist.add(name, ItemRun(evidence=ItemEvidence(Needs.MET)))
    assert [checklist.result_of(name).state for name in ("restart", "write-failed")] == ["passed", "not tested"]
    assert campaign.shortcoming().endswith("pass --env exact, or --faults all,-fail-call")


def test_the_trial_of_each_item_is_valid(tmp_path):
    trials = first_trials(tmp_path, TRANSFERS.format(threshold=50))
    assert {"stale-log", "even-split"} <= {name for name, trial in trials.items() if Prepared.of(trial).plan.faults}


@pytest.mark.parametrize(
    ("line", "options", "nodes"),
    [("", {}, 4), ("", {"nodes": 4}, 4), ("", {"nodes": 3}, None), ("node_count = 3", {}, None)],
)
def test_the_even_split_has_four_nodes_unless_the_size_is_fixed(tmp_path, line, options, nodes):
    trial = first_trials(tmp_path, line, **options).get("even-split")
    assert (trial and trial.nodes) == nodes


@pytest.mark.parametrize("reports_coverage", [True, False])
def test_only_the_first_item_lacks_holds_and_all_lack_coverage_that_nobody_reads(reports_coverage):
    space = PlainSpace(base=BASE, driver=Driver(), fixed=(), reports_coverage=reports_coverage)
    first, *others = (trial_of(item, space) for item in planned_items(space, 1) if not item.obstacle)
    assert (first.holds, {trial.holds for trial in others}) == (False, {None})
    assert {trial.coverage for trial in (first, *others)} == {None if reports_coverage else False}


def test_trials_that_are_drawn_beside_the_first_item_have_holds_and_coverage():
    item = structs.replace(BASE, system="etcd", holds=False, coverage=False)
    drawn = similar_trials(item, ["kill"])(1)
    assert (drawn.holds, drawn.coverage) == (None, None)


@pytest.mark.parametrize(("survives", "prevents_valid"), [("kill,power-failure", True), ("kill", False)])
def test_a_host_without_the_fault_of_an_item_that_applies_prevents_valid(survives, prevents_valid):
    options = {"faults": ("all", "-power-failure"), "options": {"survives_on_all_nodes": survives}}
    chosen = Space.of({"environment": "local", **options})
    assert "faults" not in chosen.fixed and "power-failure" not in chosen.unavailable_faults
    lacking = dataclasses.replace(chosen, unavailable_faults={"power-failure": "no filter"})
    assert Checklist(planned_items(lacking, 1)).shortcoming().endswith("--faults all,-power-failure") is prevents_valid
