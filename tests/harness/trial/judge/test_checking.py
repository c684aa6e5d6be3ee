"""Which checkers the judge chooses, and what it adds to their verdicts."""

import signal
from dataclasses import replace

import pytest

from seatrial.checkers.base import Evidence, Validity, Verdict
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.stops import unspecified
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.cluster.stack_traces import CrashSite
from seatrial.harness.trial.judge.checking import Checks, judge, node_checkers, status_checkers, verdict_of_exits
from seatrial.harness.trial.judge.conditions import Claims
from seatrial.harness.trial.judge.run_record import EnvironmentRecord, Observations, RunRecord, StatusTraits, Wait
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.history import Assertion, FaultEvent, History, Op, OpType, StatusSample

SECOND = 10**9
BOTH = {"last_applied": 1, "digest": "a"}


@pytest.mark.parametrize(
    ("declared", "reported", "nodes", "expected"),
    [
        ("", {}, 2, ""),
        ("tells_leader", {}, 2, "raft-invariants"),
        ("", {"last_applied": 1}, 2, "catch-up"),
        ("", {"last_applied": 1}, 1, ""),
        ("", {"digest": "a"}, 3, "catch-up"),
        ("", BOTH, 2, "replica-equality catch-up"),
        ("status_is_atomic", BOTH, 2, "replica-equality catch-up"),
        ("status_is_atomic gives_digests", {}, 2, "replica-equality catch-up"),
    ],
)
def test_the_checkers_follow_what_the_nodes_report(declared, reported, nodes, expected):
    driver = type("Store", (Driver,), dict.fromkeys(declared.split(), True))()
    statuses = [StatusSample(time_ns=0, node=node + 1, group="g", **reported) for node in range(nodes)]
    assert [one.name for one in Checks.of(driver, statuses=statuses).cluster] == [*expected.split(), "availability"]


def history_of(*operations):
    history = History()
    for second, (f, value) in enumerate(operations, 5):
        op = Op(index=len(history), time_ns=second * SECOND, client=0, type=OpType.INVOKE, f=f, key="kv.0", node=1)
        history.append(replace(op, value=None if f == "read" else value))
        history.append(replace(op, index=len(history), type=OpType.OK, value=value))
    return history


def judged(evidence, **arguments):
    checker = ScopedChecker(Linearizability(), "kv", "kv.", has_final_reads=False)
    result = judge(RunRecord(evidence, observed=Observations(**arguments)), Checks([checker]))
    return {verdict.checker: verdict.validity for verdict in result.verdicts}


SOUND = Evidence(history=history_of(("write", 1), ("read", 1)), nodes=(1,))


def test_the_conditions_have_a_verdict_if_they_are_claimed_or_not_met():
    assert "assumptions" not in judged(SOUND)
    assert judged(SOUND, claims=Claims())["assumptions"] is Validity.VALID
    assert judged(SOUND, claims=Claims(kinds={"kill": ""}))["assumptions"] is Validity.UNKNOWN
    assert judged(SOUND, stops=unspecified(["cut short"]))["assumptions"] is Validity.UNKNOWN
    claimed = RunRecord(SOUND, observed=Observations(claims=Claims()))
    assert [verdict.checker for verdict in judge(claimed, Checks()).verdicts] == ["assumptions"]


def test_a_store_that_never_returned_a_written_value_does_not_pass():
    assert judged(Evidence(history=history_of(("read", None), ("write", 1))))["assumptions"] is Validity.UNKNOWN
    assert "assumptions" not in judged(Evidence(history=history_of(("write", 1), ("read", None))))  # It is INVALID.


@pytest.mark.parametrize(("killed", "expected"), [(1, Validity.UNKNOWN), (2, None)])
def test_an_answer_of_a_killed_node_makes_the_run_unknown(killed, expected):
    injected = FaultEvent(time_ns=SECOND, type="inject", id=0, fault="kill", description="kill", targets=(killed,))
    observed = {"halted_nodes": [killed], "halted_until_ns": 40 * SECOND}
    healed = replace(injected, type="heal", time_ns=41 * SECOND, bit=True, evidence=observed)
    history = history_of(("write", 1), *[("read", 1)] * 20)
    assert judged(replace(SOUND, history=history, faults=[injected, healed])).get("assumptions") is expected


def test_the_systems_own_assertions_count():
    failed = Assertion(name="balanced", outcome="failed", kind="Always", node=1)
    assert judged(replace(SOUND, assertions=[failed]))["assertions"] is Validity.INVALID
    assert "assertions" not in judged(SOUND)


@pytest.mark.parametrize(
    ("status", "log", "cause", "validity", "reason"),
    [
        (1, "panic", None, Validity.INVALID, ""),
        (-signal.SIGSEGV, "", None, Validity.INVALID, ""),
        (-signal.SIGKILL, "", None, Validity.UNKNOWN, "SIGKILL"),
        (1, "No space left on device", None, Validity.INVALID, ""),
        (1, "panic", "the harness refused a call", Validity.UNKNOWN, "refused a call"),
    ],
)
def test_an_exit_is_a_violation_unless_its_cause_lies_outside(status, log, cause, validity, reason):
    exited = NodeExited("node 1", status, log)
    exited.cause = cause
    verdict = verdict_of_exits([exited])
    assert verdict.validity is validity
    assert reason in verdict.reason
    assert verdict_of_exits([]).validity is Validity.VALID


def test_a_warning_about_the_host_is_added_only_to_an_unknown_result():
    assert "host" not in judged(SOUND, host_warning="nearly full")
    assert judged(SOUND, host_warning="nearly full", stops=unspecified(["cut short"]))["host"] is Validity.UNKNOWN
    assert "host" not in judged(SOUND, stops=unspecified(["cut short"]))


def test_everything_that_was_observed_has_a_verdict():
    audit, engine = (Verdict(checker=name, validity=Validity.VALID) for name in ("audit", "engine"))
    observed = Observations(claims=Claims(audit=audit), environment=EnvironmentRecord(verdicts=[engine]))
    result = judge(RunRecord(SOUND, [NodeExited("node 1", 1, "")], observed), Checks())
    assert [verdict.checker for verdict in result.verdicts] == ["processes", "engine", "audit", "assumptions"]
    assert result.validity is Validity.INVALID


def test_an_anomaly_that_rests_on_a_wait_names_it():
    statuses = [
        StatusSample(time_ns=second * SECOND, node=node, group="g", role="up", last_applied=node)
        for second in range(30)
        for node in (1, 2)
    ]
    record = RunRecord(
        Evidence(history=History(), statuses=statuses), observed=Observations(wait=Wait(7, "be patient"))
    )
    (verdict,) = judge(record, Checks(cluster=node_checkers(StatusTraits(), statuses))).verdicts
    assert verdict.anomalies[0].message.endswith("(the wait was 7 s: be patient)")


@pytest.mark.parametrize(
    ("applied", "seconds", "expected"), [(1, 30, Validity.INVALID), (1, 5, Validity.UNKNOWN), (2, 30, Validity.VALID)]
)
def test_a_stuck_replica_is_found_in_atomic_statuses_with_digests(applied, seconds, expected):
    statuses = [
        StatusSample(time_ns=second * SECOND, node=node, group="g", role="up", last_applied=index, digest=str(index))
        for second in range(seconds)
        for node, index in [(1, 2), (2, applied)]
    ]
    checks = Checks(cluster=node_checkers(StatusTraits(is_atomic=True, gives_digests=True), statuses))
    assert judge(RunRecord(Evidence(history=History(), statuses=statuses)), checks).validity is expected


def test_only_a_system_with_leaders_is_checked_for_them_during_a_run():
    assert status_checkers(Driver()) == []
    assert len(status_checkers(type("Store", (Driver,), {"tells_leader": True})())) == 1


@pytest.mark.parametrize(
    ("status", "log", "validity", "says"),
    [
        (1, "KeyError: 'x'", Validity.INVALID, ""),
        (-6, "Aborted", Validity.INVALID, ""),
        (-11, "", Validity.INVALID, ""),
        (-9, "", Validity.UNKNOWN, "SIGKILL"),
        (-15, "", Validity.UNKNOWN, "SIGTERM"),
        (1, "panic: write /data/wal: no space left on device\ngoroutine 1", Validity.INVALID, ""),
    ],
)
def test_a_node_that_the_machine_ended_is_not_accused(status: int, log: str, validity: Validity, says: str) -> None:
    verdict = verdict_of_exits([NodeExited("node 2", status, log)])
    assert verdict.validity is validity
    assert says in verdict.reason and (validity is Validity.INVALID or "node 2" in verdict.reason)


@pytest.mark.parametrize(("ends_ns", "dated"), [((5, 9), [5, 9]), ((2, 5, 9), [None, None]), ((), [None, None])])
def test_crashes_are_dated_unless_other_processes_of_the_node_ended_alike(ends_ns, dated) -> None:
    sites = [CrashSite(1, -6, None, 1), *(CrashSite(2, -6, None, time_ns) for time_ns in ends_ns)]
    verdict = verdict_of_exits([NodeExited("node 2", -6, ""), NodeExited("node 2", -6, "")], sites)
    assert [anomaly.time_ns for anomaly in verdict.anomalies] == dated


def test_a_crash_beside_a_killed_node_is_still_found() -> None:
    verdict = verdict_of_exits([NodeExited("node 2", -9, ""), NodeExited("node 3", 1, "a bug")])
    assert verdict.validity is Validity.INVALID
    assert [anomaly.message for anomaly in verdict.anomalies] == ["node 3 exited with status 1: a bug"]
