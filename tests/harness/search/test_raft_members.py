"""Changes of the members last through restarts and partitions of a small Raft, and show a node that forgets them."""

import math

import pytest
import tomli_w
from tests.harness.search.test_raft import anomalies_of, raft  # noqa: F401

from seatrial.history import FaultEvent, load_records, membership_at
from seatrial.membership import Membership

pytestmark = [pytest.mark.slow, pytest.mark.full]


def planned(kind, target, at_s, duration_s, **more):
    return {"kind": kind, "target": target, "at_us": round(at_s * 1e6), "duration_us": round(duration_s * 1e6), **more}


@pytest.fixture
def run(raft, result_of, tmp_path):  # noqa: F811
    """Return a function that runs a plan on five nodes, and returns the verdict and the fault events."""

    def run_plan(plan, mistake="none", duration="1s"):
        (tmp_path / "plan.toml").write_text(tomli_w.dumps({"plan": plan}))
        options = ("--env", "exact", "--no-bundle", "--plan", "plan.toml", "--duration", duration, "--rate", 20)
        verdict = result_of("run", *raft(mistake), *options, "--nodes", 5, "--workload", "set", "--out", "run")
        return verdict, load_records(tmp_path / "run" / "faults.jsonl", FaultEvent)

    return run_plan


@pytest.mark.parametrize("mistake", ["members-from-arguments", "none"])
def test_a_restarted_member_must_not_form_a_majority_with_removed_nodes(run, mistake):
    removal = {"change": "remove-follower", "served": 1}
    rounds = [removal, removal, {"shape": "split", "pivot": "behind", "restart": "pivot", "served": 3}]
    verdict, events = run([planned("rounds", "all", 0, 60, settings={"rounds": rounds})], mistake)
    assert len(membership_at(events, math.inf, range(1, 6)).voters) == 3
    assert verdict["validity"] == ("VALID" if mistake == "none" else "INVALID")
    assert ("lost-write" in anomalies_of(verdict)) == (mistake != "none")


def test_targets_and_budgets_count_the_current_members(run):
    plan = [
        planned("remove-member", [5], 0.5, 0.5),
        planned("remove-member", [4], 1.5, 0.5),
        planned("remove-member", [3], 2.5, 0.5),
        planned("kill", [5], 3, 0.1),
        planned("pause", "half", 3.5, 0.2),
        planned("kill", "all", 4.5, 0.2, over_budget=True),
        planned("add-member", [5], 7, 0.5),
    ]
    verdict, events = run(plan, duration="9s")
    skipped = [event.reason for event in events if event.type == "skip"]
    assert skipped == ["no removal may leave fewer than 3 members", "node 5 had been removed from the members"]
    targets = {event.fault: event.targets for event in events if event.type == "inject"}
    assert (len(targets["pause"]), targets["kill"]) == (1, (1, 2, 3))
    assert events[0].membership == Membership((1, 2, 3, 4), undecided=(5,))
    assert events[-1].membership == Membership((1, 2, 3, 5), removed=(4,))
    assert verdict["validity"] == "VALID"
