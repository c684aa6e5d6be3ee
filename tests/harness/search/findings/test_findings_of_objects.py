"""The rules by which the failed objects of cohorts and their shrunk sequences become findings, on made-up runs."""

import pytest
from msgspec import structs
from tests.harness.search.made_up import BASE

from seatrial.checkers.answers.sequences import ChangeSequence, FailedObject, Step
from seatrial.checkers.problems import Problem, Signature
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.findings.examination import Failure
from seatrial.harness.search.findings.finding_set import FindingSet
from seatrial.harness.search.findings.identity import Cause
from seatrial.harness.search.findings.stored_findings import StoredCause, StoredFinding
from seatrial.harness.trial.shrinking.attempts import Attempt
from seatrial.harness.trial.shrinking.reproduction import Reproduction


def sequence(words, size=1):
    return ChangeSequence(tuple(Step(word, {"size": size} if word == "add" else {}) for word in words.split()))


def damage(*sequences, field="items", place="", has_lost=True, anomaly="answer-changed", first_key=0):
    objects = tuple(FailedObject(str(key), one, has_lost) for key, one in enumerate(sequences, first_key))
    keys = tuple(one.key for one in objects)
    signature = Signature(anomaly, f"show: {field}", place)
    return Problem(signature=signature, message="", objects=objects, keys=keys, lost_keys=keys * has_lost)


def add(findings, trial, *problems):
    attempt = Attempt(trial, RunSummary(problems=problems))
    first, *_ = [findings.add(Failure(problem=problem), attempt, 0) for problem in problems]
    return first


def cohort(findings, *words, **fields):
    return add(findings, structs.replace(BASE, objects=40), damage(*map(sequence, words), **fields))


def shrunk(findings, words, size=1, **fields):
    one = sequence(words, size)
    return add(findings, structs.replace(BASE, sequences=(one,)), damage(one, place=one.name, **fields))


def entry_for(words, accepted="known", **fields):
    finding = shrunk(FindingSet(), words, **fields)
    cause = StoredCause.of(finding.failure, (), is_minimal=True, has_lost=finding.has_lost)
    entry = StoredFinding.of(words, cause, finding.example.trial, BASE, Reproduction())
    return structs.replace(entry, accepted=accepted)


def places(findings):
    return sorted(finding.signature.place for finding in findings.reported())


@pytest.mark.parametrize("is_cohort_first", [True, False])
@pytest.mark.parametrize(("other", "reported"), [("create lock seal", []), ("create seal", [""])])
def test_a_cohort_stays_reported_until_sequences_explain_all_its_objects(is_cohort_first, other, reported):
    findings = FindingSet()
    if not is_cohort_first:
        shrunk(findings, "create lock")
    of_cohort = cohort(findings, "create lock lock", other)
    if is_cohort_first:
        assert findings.reported() == [of_cohort] and len(of_cohort.unexplained) == 2
        shrunk(findings, "create lock")
    assert places(findings) == [*reported, "create + lock"]
    assert [case.sequence for case in of_cohort.unexplained] == [sequence(other)] * len(reported)
    assert findings.of_cohorts() == [of_cohort]


@pytest.mark.parametrize(("words", "reported"), [("create lock seal", []), ("create seal", [""])])
def test_an_object_of_an_ordinary_trial_is_reported_unless_a_sequence_explains_it(words, reported):
    findings = FindingSet()
    shrunk(findings, "create lock")
    assert not add(findings, BASE, damage(sequence(words))).cohorts
    assert places(findings) == [*reported, "create + lock"]


def test_a_problem_without_objects_needs_no_shrinking_of_objects():
    findings = FindingSet()
    crash = add(
        findings, structs.replace(BASE, objects=40), Problem(signature=Signature("process-crashed"), message="")
    )
    assert (findings.reported(), findings.of_cohorts()) == ([crash], [])
    assert findings.is_new(crash.signature) and not findings.is_new(cohort(findings, "create").signature)


def test_a_sequence_that_contains_a_reported_one_is_not_reported_again():
    findings = FindingSet()
    for words in ("create lock seal", "create lock", "create seal seal"):
        shrunk(findings, words)
    assert places(findings) == ["create + lock", "create + seal"]


@pytest.mark.parametrize("sizes", [(1, 5), (5, 1)])
def test_the_sequence_with_the_smaller_arguments_is_kept(sizes):
    findings = FindingSet()
    for size in sizes:
        shrunk(findings, "create add", size)
    assert [finding.case.sequence for finding in findings] == [sequence("create add", 1)]


def test_a_loss_and_other_damage_after_the_same_changes_are_two_findings():
    findings = FindingSet()
    both = [shrunk(findings, "create", has_lost=has_lost) for has_lost in (True, False)]
    assert [finding.has_lost for finding in both] == [True, False]
    assert len(findings.reported()) == 2
    assert shrunk(findings, "create", anomaly="different-answers").has_lost is None
    assert cohort(findings, "create").has_lost is None


def test_each_object_of_a_cohort_needs_an_accepted_sequence():
    entries = [entry_for("create lock"), entry_for("create seal")]
    findings = FindingSet(entries)
    cohort(findings, "create lock", "create seal seal")
    assert (findings.reported(), findings.of_cohorts()) == ([], [])
    mixed = cohort(findings, "create lock", "create add")
    assert findings.reported() == findings.of_cohorts() == [mixed]
    assert [case.sequence for case in mixed.unexplained] == [sequence("create add")]


@pytest.mark.parametrize(
    ("seen", "has_recurred"),
    [({}, True), ({"has_lost": False}, False), ({"field": "total"}, False)],
)
def test_an_open_entry_recurs_only_with_its_field_and_its_kind_of_damage(seen, has_recurred):
    entry = entry_for("create lock", accepted="")
    findings = FindingSet([entry])
    finding = shrunk(findings, "create lock", **seen)
    assert findings.has_seen(entry) is has_recurred
    assert findings.entry_of(finding) is (entry if has_recurred else None)


@pytest.mark.parametrize(
    ("second", "groups"), [({}, 1), ({"first_key": 1}, 2), ({"has_lost": False}, 2)], ids=["same", "keys", "gain"]
)
@pytest.mark.parametrize("order", [1, -1])
def test_two_fields_are_one_finding_only_if_the_same_objects_have_the_same_kind_of_damage(second, groups, order):
    findings, one = FindingSet(), sequence("create")
    first_field, second_field = ["items", "total"][::order]
    problems = damage(one, field=first_field, place=one.name), damage(one, field=second_field, place=one.name, **second)
    add(findings, structs.replace(BASE, sequences=(one,)), *problems)
    assert len(findings.grouped()) == groups


def test_an_object_is_listed_under_the_sequence_that_explains_it():
    findings = FindingSet()
    locked, sealed = shrunk(findings, "create lock"), shrunk(findings, "create seal")

    def reported_for(words):
        return findings.reported_for(Cause.of(Failure(problem=damage(sequence(words))), 3))

    assert [reported_for(words) for words in ("create add lock", "create seal", "create")] == [locked, sealed, None]
