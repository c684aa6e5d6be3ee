"""The checker of declared operations, on logs that are written out here."""

import msgspec
import pytest
from tests.harness.trial.judge.records import fault, history

from seatrial.checkers.answers.log import (
    Change,
    Declaration,
    Failure,
    Faulted,
    Question,
    Reading,
    Repetition,
    Reply,
    Role,
    Survey,
    Surveyed,
    SurveyKind,
    TwinsEnded,
)
from seatrial.checkers.answers.surveys import ATTEMPTS
from seatrial.checkers.base import Evidence
from seatrial.checkers.operations import POLICY, ComparedObjects, Operations, OperationsRecord
from seatrial.checkers.problems import Omission
from seatrial.history import FaultEvent, History

DECLARED = (
    Declaration(name="put"),
    Declaration(name="compact", has_key=False),
    Declaration(name="get", reads=True),
)
PATIENCE = 10
OLD, NEW = {"size": 1}, {"size": 2}
REFUSED, DISCONNECTED = Failure.REFUSED, Failure.DISCONNECTED
KILL = FaultEvent(time_ns=50, type="inject", id=0, fault="kill", description="")
BROKEN = object()  # an error that no standby gives, such as the status 500
HANGS_UP = object()
LEADER, FOLLOWER, EITHER = (
    Role.LEADER,
    Role.FOLLOWER,
    Role.UNKNOWN,
)  # a refusal in this role, if only the leader must serve


def reply(node, value):
    if isinstance(value, Role):
        return Reply((node,), failure=REFUSED, error="no", role=value)
    if value is HANGS_UP:
        return Reply((node,), failure=DISCONNECTED, error="closed", is_broken=True)
    if value is BROKEN:
        return Reply((node,), failure=REFUSED, error="HTTP 500", is_broken=True)
    return Reply((node,), failure=value, error="no") if isinstance(value, Failure) else Reply((node,), value)


def reading(key, time, values, read="get"):
    replies = (reply(node, value) for node, value in enumerate(values, 1))
    return Reading(Question(read, key), time, tuple(replies))


def survey(*values, at=100, lasting=PATIENCE, unused=(None, None), purpose=SurveyKind.CHECK, attempts=ATTEMPTS):
    """Return a survey in which two nodes give these replies about one object for some time."""
    is_refused = any(reply(1, value).failure is REFUSED for value in (*values, *unused))
    rounds = [(reading("n2", time, values), reading("n1", time, unused)) for time in (at, at + lasting)]
    return [Survey(purpose, at, PATIENCE), *rounds[0] * (attempts if is_refused else 1), *rounds[1], Surveyed()]


def confirmed(*values, **how):
    return [*survey(*values, **how), *survey(*values, at=200, **how), TwinsEnded(True, ("n2",))]


def checker_of(log, first=(OLD, OLD), survives=("kill",), declared=DECLARED, policy=POLICY, **fields):
    log = [Change("put", "n2"), *survey(*first, at=0, purpose=SurveyKind.CALIBRATION), *log]
    return Operations(OperationsRecord(declared=declared, log=log, survives=survives, policy=policy, **fields))


def judged(log, **fields):
    """Return the names of the anomalies, and the text of the omissions."""
    checker, evidence = checker_of(log, **fields), Evidence(history=History(), faults=[KILL])
    verdict = checker.check(evidence)
    omissions = (entry.text for entry in checker.account(evidence, verdict) if isinstance(entry, Omission))
    return [anomaly.name for anomaly in verdict.anomalies], "\n".join(omissions)


@pytest.mark.parametrize(
    ("log", "anomaly"),
    [
        (survey(OLD, NEW), "different-answers"),
        (survey(OLD, None), "different-answers"),
        (survey(OLD, REFUSED), "unreadable-object"),
        (survey(OLD, DISCONNECTED), "unreadable-object"),
        (confirmed(REFUSED, REFUSED), "unreadable-object"),
        (confirmed(REFUSED, REFUSED, unused=(REFUSED, REFUSED)), "unreadable-object"),
        (confirmed(NEW, NEW), "answer-changed"),
        ([Change("put", "n2"), *survey(OLD, REFUSED)], "unreplicated-change"),
    ],
)
def test_a_lasting_mismatch_is_an_anomaly(log, anomaly):
    assert judged(log)[0] == [anomaly]


@pytest.mark.parametrize(
    ("log", "omission"),
    [
        (survey(OLD, NEW, lasting=PATIENCE - 1), "not decided: get n2: size differs (1 and 2)"),
        (survey(OLD, NEW)[:-1], "not decided"),
        (survey(NEW, NEW), "not decided"),
        ([*survey(NEW, NEW), TwinsEnded(True, ("n2",))], "not decided"),
        ([*survey(NEW, NEW)[:-1], Change("compact", "n3"), *survey(NEW, NEW, at=200)], "not decided"),
        (survey(OLD, REFUSED, unused=(None, REFUSED)), "get where node 2 gave no answer"),
        (survey(OLD, Failure.TIMED_OUT), "get where node 2 gave no answer"),
        (confirmed(DISCONNECTED, DISCONNECTED, unused=(DISCONNECTED, DISCONNECTED)), "nodes 1, 2 gave no answer"),
        ([Change("put", "n2"), *confirmed(NEW, NEW)], "get survive a restart"),
        ([Change("compact", "n3"), *confirmed(NEW, NEW)], "get survive a restart"),
        (survey(OLD, OLD), "the operation put, which the load of this seed left out"),
    ],
)
def test_what_is_neither_wrong_nor_established_is_named(log, omission):
    anomalies, omissions = judged(log)
    assert not anomalies
    assert omission in omissions


@pytest.mark.parametrize("before", [survey(OLD, NEW)[:-1], survey(NEW, NEW), []])
def test_a_mismatch_that_disappears_leaves_nothing_open(before):
    anomalies, omissions = judged([*before, *survey(OLD, OLD, at=200), TwinsEnded(True, ("n2",))])
    assert not anomalies
    assert all("left out" in line for line in omissions.splitlines())


@pytest.mark.parametrize(("survives", "validity"), [(["kill"], "UNKNOWN"), ([], "VALID")])
def test_a_changed_answer_that_a_whole_check_cannot_decide_is_no_pass(survives, validity):
    log = [*survey(NEW, NEW)[:-1], Change("compact", "n3"), *survey(NEW, NEW, at=200)]
    assert checker_of(log, survives=survives).check(Evidence(history=History())).validity.name == validity


@pytest.mark.parametrize(("later", "validity"), [([], "UNKNOWN"), (survey(OLD, OLD, at=200), "VALID")])
def test_a_refusal_that_has_not_had_its_time_passes_only_once_it_has_ended(later, validity):
    log = [Change("put", "n2"), *survey(OLD, REFUSED, lasting=1), *later]
    assert checker_of(log).check(Evidence(history=History())).validity.name == validity


def test_a_change_with_an_unknown_outcome_may_arrive_at_any_time():
    log = [Change("put", "n2", is_acknowledged=False), *survey(OLD, OLD, at=20), *confirmed(NEW, NEW)]
    assert not judged(log)[0]


def test_an_object_that_comes_and_goes_is_named():
    readings = [reading("n2", 100 + step, (OLD, value)) for step, value in enumerate((None, OLD, None, OLD))]
    assert "came and went" in judged([Survey(SurveyKind.CHECK, 100, PATIENCE), *readings, Surveyed()])[1]
    assert "came and went" not in judged([Survey(SurveyKind.CHECK, 100, PATIENCE), *readings[:2], Surveyed()])[1]


WITH_LIST = (*DECLARED, Declaration(name="list", reads=True, has_key=False))


@pytest.mark.parametrize(("at_first", "anomalies"), [(OLD, ["unreadable-object"]), (REFUSED, [])])
def test_a_read_without_a_key_must_keep_working_if_it_worked_from_the_start(at_first, anomalies):
    log = [Survey(SurveyKind.UNTOUCHED, 0), reading("n1", 0, [at_first], "list"), Surveyed(), Change("put", "n2")]
    failures = [reading("n1", time, [REFUSED], "list") for time in (*[100] * ATTEMPTS, 110)]
    log += [Survey(SurveyKind.CHECK, 100, PATIENCE), *failures, Surveyed()]
    found, omissions = judged(log, declared=WITH_LIST)
    assert found == anomalies
    assert "list survive a restart, because it names no key" in omissions


@pytest.mark.parametrize(("after_change", "anomalies"), [(OLD, ["unreadable-object"]), (REFUSED, [])])
def test_a_read_without_a_key_need_not_work_if_it_has_stopped_before_any_fault(after_change, anomalies):
    log = [Survey(SurveyKind.UNTOUCHED, 0), reading("n1", 0, [OLD], "list"), Surveyed(), Change("put", "n2")]
    log += [Survey(SurveyKind.CALIBRATION, 20), *[reading("n1", 20, [after_change], "list")] * ATTEMPTS, Surveyed()]
    failures = [reading("n1", time, [REFUSED], "list") for time in (*[100] * ATTEMPTS, 110)]
    log += [Change("put", "n2"), Survey(SurveyKind.CHECK, 100, PATIENCE), *failures, Surveyed()]
    assert judged(log, declared=WITH_LIST)[0] == anomalies


@pytest.mark.parametrize(
    ("log", "has_seen"),
    [(survey(OLD, OLD), False), (survey(OLD, NEW)[:-1], True), (survey(OLD, NEW), True)],
    ids=["none", "undecided", "confirmed"],
)
def test_a_difference_has_been_seen_whether_or_not_it_is_confirmed(log, has_seen):
    assert checker_of(log).comparison.has_seen_difference() is has_seen


def test_a_node_that_refuses_one_read_for_every_key_fails():
    log = [*survey(OLD, REFUSED, unused=(None, REFUSED))[:-1], reading("n1", 110, (OLD, OLD), "list"), Surveyed()]
    assert judged(log, declared=WITH_LIST)[0] == ["unreplicated-change"]


def test_a_field_that_is_always_empty_is_not_counted():
    answer = {"size": 1, "next": None}
    checker, evidence = checker_of(survey(answer, answer), first=(answer, answer)), Evidence(history=History())
    fields = [one for one in checker.account(evidence, checker.check(evidence)) if one.kind == "answer-fields"]
    assert [one.subject for one in fields if one.count] == ["size of get"]


@pytest.mark.parametrize("last", ["ok", "fail"])
def test_a_change_that_is_no_longer_accepted_after_a_fault_is_named(last):
    outcomes = {1: "ok", 5: "fail", 6: "fail", 7: last}
    ops = history(*((second, "do:put", "operations.n2", 1, outcome, 1) for second, outcome in outcomes.items()))
    checker, evidence = checker_of([]), Evidence(history=ops, faults=fault("kill", 0))
    subjects = [one.subject for one in checker.account(evidence, checker.check(evidence))]
    assert ("do:put after a fault" in subjects) == (last == "fail")


@pytest.mark.parametrize(
    ("before", "after", "anomaly"),
    [
        ([(0, 10), (1, 20)], [(0, 20), (1, 10)], "answer-changed"),
        ([("a", 10), ("b", 20)], [("a", 20), ("b", 10)], "answer-changed"),
        ([(0, "a", 10), (1, "b", 20)], [(0, "a", 20), (1, "b", 10)], "answer-changed"),
        ([(0, "a", 10), (1, "b", 20)], [(0, "b", 20), (1, "a", 10)], "list-rearranged"),
        ([(1, "a"), (2, "b")], [(1, "b"), (2, "a")], "list-rearranged"),
        ([(7, True), (9, False)], [(7, False), (9, True)], "list-rearranged"),
        ([(7, "leads"), (8, "no"), (9, "no")], [(7, "no"), (8, "leads"), (9, "no")], "list-rearranged"),
    ],
)
def test_row_numbers_and_roles_that_move_within_a_list_have_their_own_anomaly(before, after, anomaly):
    old, new = ({"rows": [dict(zip("xyz", row, strict=False)) for row in rows]} for rows in (before, after))
    assert judged(confirmed(new, new), first=(old, old))[0] == [anomaly]


def messages_of(log, **fields):
    return [one.message for one in checker_of(log, **fields).check(Evidence(history=History())).anomalies]


@pytest.mark.parametrize(("error", "anomalies"), [(BROKEN, ["unreadable-object"]), (REFUSED, [])])
def test_a_node_that_answers_for_no_key_must_decline_the_read(error, anomalies):
    assert judged(survey(OLD, error, unused=(None, error)))[0] == anomalies


def test_a_node_may_not_begin_to_fail_for_every_key_during_a_check():
    start, *rest = survey(OLD, BROKEN, unused=(None, BROKEN))
    assert judged([start, reading("n1", 99, (None, None)), *rest])[0] == ["unreadable-object"]


def test_the_failure_of_one_node_does_not_name_a_standby_beside_it():
    (message,) = messages_of(survey(OLD, REFUSED, BROKEN, unused=(None, REFUSED, BROKEN)), first=(OLD, OLD, OLD))
    assert "node 3 failed to answer (HTTP 500)" in message


@pytest.mark.parametrize(
    ("log", "anomalies"),
    [
        (survey(OLD, FOLLOWER), []),
        (survey(LEADER, OLD), ["unreadable-object"]),
        (survey(LEADER, OLD, unused=(LEADER, None)), ["unreplicated-change"]),
        (confirmed(LEADER, FOLLOWER), ["unreadable-object"]),
        (confirmed(EITHER, EITHER), ["unreadable-object"]),
    ],
    ids=["a follower", "the leader", "the leader for every key", "every node", "every node without a leader"],
)
def test_if_only_the_leader_serves_only_a_follower_may_decline_a_read(log, anomalies):
    assert judged(log)[0] == anomalies


@pytest.mark.parametrize(
    ("log", "validity"),
    [
        (survey(OLD, EITHER), "UNKNOWN"),
        ([Change("put", "n2"), *survey(OLD, EITHER)], "UNKNOWN"),
        (survey(OLD, EITHER, unused=(None, EITHER)), "VALID"),
        ([*survey(OLD, EITHER), *survey(OLD, FOLLOWER, at=200)], "VALID"),
        ([*survey(OLD, EITHER), *survey(OLD, LEADER, at=200)], "INVALID"),
    ],
    ids=["an old object", "a changed object", "every key", "later a follower", "later the leader"],
)
def test_a_refusal_is_undecided_while_no_leader_is_known(log, validity):
    verdict = checker_of(log).check(Evidence(history=History()))
    assert verdict.validity.name == validity
    assert ("set leader under [status]" in verdict.reason) == (validity == "UNKNOWN")


@pytest.mark.parametrize(("error", "keys"), [(REFUSED, ["--option 'serves="]), (BROKEN, ["refused"]), (LEADER, [])])
def test_a_refusal_by_one_node_names_the_key_that_describes_a_standby(error, keys):
    (message,) = messages_of(survey(OLD, error))
    assert [key for key in ("--option 'serves=", "refused") if key in message] == keys


@pytest.mark.parametrize("policy", ["", "learned", "named", "declared"])
@pytest.mark.parametrize(
    ("log", "validity"),
    [
        (survey(OLD, OLD), "VALID"),
        (survey(NEW, NEW), "UNKNOWN"),
        ([Change("put", "n2"), *survey(OLD, REFUSED, lasting=1, attempts=1)], "UNKNOWN"),
        (confirmed(NEW, NEW), "INVALID"),
        (survey(OLD, BROKEN, attempts=1), "INVALID"),
    ],
    ids=["no difference", "no twin", "no wait", "with a twin", "a lasting error"],
)
def test_a_log_of_other_rules_is_unknown_if_it_lacks_the_evidence_for_a_difference(policy, log, validity):
    verdict = checker_of(log, policy=policy).check(Evidence(history=History()))
    assert verdict.validity.name == validity
    assert ("the stored run lacks the evidence" in verdict.reason) == (validity == "UNKNOWN")


@pytest.mark.parametrize(
    ("racing", "validity"), [([], "VALID"), ([Change("put", "n3", is_acknowledged=False)], "UNKNOWN")]
)
def test_a_log_of_other_rules_is_unknown_if_a_racing_change_kept_a_total_from_being_compared(racing, validity):
    def check(at):
        return [Survey(SurveyKind.CHECK, at, PATIENCE), reading("n1", at, [{"count": 1}], "list"), Surveyed()]

    log = [*check(20), *racing, Faulted(1), *check(100)]
    checker = checker_of(log, declared=WITH_LIST, policy="learned", has_cohort=True, is_alone=True)
    assert checker.check(Evidence(history=History())).validity.name == validity


@pytest.mark.parametrize("missing", ["fails too", "is answered"])
@pytest.mark.parametrize(("error", "validity"), [(BROKEN, "INVALID"), (REFUSED, "VALID")])
def test_a_node_may_decline_a_read_from_the_start_but_not_fail_at_it(error, validity, missing):
    how = {"unused": (None, error if missing == "fails too" else None)}
    log = [Change("put", "n2"), *survey(OLD, error, at=0, purpose=SurveyKind.CALIBRATION, **how)]
    record = OperationsRecord(declared=DECLARED, log=[*log, *survey(OLD, error, **how)], policy=POLICY)
    assert Operations(record).check(Evidence(history=History())).validity.name == validity


@pytest.mark.parametrize(("at_first", "validity"), [(HANGS_UP, "UNKNOWN"), (OLD, "VALID")])
def test_a_node_that_closes_the_connection_counts_as_down_only_if_it_has_ever_responded(at_first, validity):
    log = [Change("put", "n2"), *survey(OLD, at_first, at=0, purpose=SurveyKind.CALIBRATION, unused=(None, HANGS_UP))]
    log += survey(OLD, HANGS_UP, unused=(None, HANGS_UP))
    verdict = Operations(OperationsRecord(declared=DECLARED, log=log, policy=POLICY)).check(Evidence(history=History()))
    assert verdict.validity.name == validity
    assert ("node 2 failed at every request of get" in verdict.reason) == (validity == "UNKNOWN")


@pytest.mark.parametrize(
    ("change", "validity"),
    [(Change("put", "n3"), "VALID"), (Change("put", "n2"), "UNKNOWN"), (Change("compact", "n3"), "UNKNOWN")],
)
def test_a_run_must_compare_some_object_across_its_faults(change, validity):
    checker = ComparedObjects(checker_of([change, Faulted(0), *survey(OLD, OLD)]))
    assert checker.check(Evidence(history=History(), faults=[KILL])).validity.name == validity


def test_a_run_in_which_a_read_has_always_failed_is_no_pass():
    failures = [reading("n1", 110, [BROKEN, BROKEN], "list")] * ATTEMPTS
    checker = ComparedObjects(checker_of([*survey(OLD, OLD)[:-1], *failures, Surveyed()], declared=WITH_LIST))
    assert "nodes 1, 2 failed at every request of list" in checker.check(Evidence(history=History())).reason


def test_the_node_that_serves_an_object_may_change():
    assert not judged(survey(REFUSED, OLD), first=(OLD, REFUSED))[0]


@pytest.mark.parametrize(("has_ended", "anomalies"), [(True, []), (False, ["request-hangs"]), (None, [])])
def test_a_repetition_without_an_outcome_is_named(has_ended, anomalies):
    found, omissions = judged([], repetitions=[Repetition(operation="put", node=1, has_ended=has_ended)])
    assert (found, "put timed out" in omissions) == (anomalies, has_ended is None)


def test_the_conclusions_that_an_earlier_release_stored_still_count():
    stored = {"anomalies": [{"name": "answer-changed", "message": "lost"}], "recalled": 3, "ignored": ["age of get"]}
    checker, evidence = Operations(msgspec.convert(stored, OperationsRecord)), Evidence(history=History())
    verdict = checker.check(evidence)
    assert (verdict.anomalies[0].message, verdict.examined) == ("lost", 3)
    assert [entry.text for entry in checker.account(evidence, verdict)] == ["not compared: age of get"]
    assert "does not claim to survive" in checker.checks(evidence)[-1].obstacle()


@pytest.mark.parametrize(("later", "is_checked"), [([], False), ([Faulted(1)], False), (survey(OLD, OLD), True)])
def test_the_answers_count_as_checked_only_if_they_were_read_after_a_fault(later, is_checked):
    checker = checker_of([*survey(OLD, OLD, at=20), *later])
    assert bool(checker.check(Evidence(history=History(), faults=[KILL])).not_checked) != is_checked


@pytest.mark.parametrize(
    ("first", "changes", "is_listed"),
    [
        ((OLD, OLD), [Change("put", "n2", is_acknowledged=False)], True),
        ((OLD, OLD), [Change("put", "n2")], False),
        ((REFUSED, REFUSED), [Change("put", "n2", is_acknowledged=False)], False),
    ],
    ids=["in doubt", "certain", "never read"],
)
def test_an_object_that_is_gone_after_a_change_in_doubt_is_listed_as_undecided(first, changes, is_listed):
    checker = checker_of([*changes, Faulted(1), *survey(None, None)], first=first, has_cohort=True)
    evidence = Evidence(history=History(), faults=[KILL])
    subjects = [one.subject for one in checker.account(evidence, checker.check(evidence))]
    assert ("vanished objects of get" in subjects) == is_listed


@pytest.mark.parametrize("mark", [{"resets": True}, {"expires": True}, {"volatile": ("*",)}], ids=str)
def test_an_object_may_be_gone_after_a_change_that_can_end_it(mark):
    declared = (*DECLARED, Declaration(name="end", **mark))
    log = [Change("end", "n2", is_acknowledged=False), Faulted(1), *survey(None, None)]
    assert "lost its object" not in judged(log, declared=declared, has_cohort=True)[1]
