"""The objects that fail in a cohort become one finding for each sequence that they shrink to."""

from itertools import count

import pytest
from msgspec import structs
from tests.harness.search.made_up import BASE
from tests.harness.trial.live.carts import Store, counts_loads, drops_wrapped_items_if_locked, keeps_16_items, trial_of

from seatrial.checkers.answers.sequences import ChangeSequence, Step
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.findings.examination import Failure
from seatrial.harness.search.findings.failed_objects import FailedObjects
from seatrial.harness.search.findings.finding_set import FindingSet
from seatrial.harness.search.findings.stored_findings import StoredCause, StoredFinding
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench
from seatrial.harness.trial.shrinking.reproduction import Reproduction
from seatrial.harness.trial.shrinking.sequences import shrink_sequences

pytestmark = [pytest.mark.slow, pytest.mark.full]
COHORT = trial_of("kill", "terminate", objects=40)
MISTAKES = (counts_loads, keeps_16_items, drops_wrapped_items_if_locked)
LONG, WRAPPED = "create + many add(price)", "create + add(price, wrapped) + lock"


def search(store, stored=()):
    """Return the reported findings by their sequences' names, and the number of runs."""
    findings, runs = all_findings(store, stored)
    return {finding.signature.place: finding for finding in findings}, runs


def all_findings(store, stored=()):
    findings, numbers = FindingSet(stored), count()

    def run(trials):
        (trial,) = trials
        problems = tuple(store.run(trial).problems.values())
        attempt = Attempt(trial, RunSummary(problems=problems, run_directory=str(next(numbers))))
        for problem in () if trial.is_hasty else problems:
            findings.add(Failure(problem=problem), attempt, 0)
        return [attempt]

    run([COHORT])
    failed = FailedObjects(findings)
    while failed.has_open():
        batch = failed.take_batch()
        shrink_sequences(batch.trial, batch.cases, Bench(run=run), "local", findings.known_sequences())
    return [group[0] for group in findings.grouped()], next(numbers)


@pytest.fixture(scope="module")
def found():
    return search(Store(*MISTAKES))


def accepting(finding):
    cause = StoredCause.of(finding.failure, (), is_minimal=True, has_lost=finding.has_lost)
    return structs.replace(StoredFinding.of("", cause, finding.example.trial, BASE, Reproduction()), accepted="known")


def test_two_bugs_in_one_field_and_a_counter_are_three_findings_after_few_runs(found):
    findings, runs = found
    lengths = {name: len(finding.case.sequence.changes) for name, finding in findings.items()}
    assert lengths == {"create": 1, LONG: 18, WRAPPED: 3}
    assert {step.arguments["price"] for step in findings[LONG].case.sequence.changes[1:]} == {1}
    assert [fault["kind"] for fault in findings[WRAPPED].example.trial.plan] == ["terminate"]
    assert runs <= 20


def test_an_accepted_sequence_excuses_its_objects_without_any_shrinking(found):
    assert search(Store(*MISTAKES), [*map(accepting, found[0].values())]) == ({}, 1)


def test_an_accepted_sequence_does_not_excuse_another_in_the_same_field(found):
    findings, _ = search(Store(*MISTAKES), [accepting(found[0]["create"]), accepting(found[0][LONG])])
    assert list(findings) == [WRAPPED]


@pytest.mark.parametrize(
    ("kind", "kept", "is_excused"), [("kill", 16, True), ("kill", 8, False), ("terminate", 16, False)]
)
def test_an_accepted_sequence_excuses_neither_a_shorter_one_nor_a_milder_fault(kind, kept, is_excused):
    def truncating(after, length):
        return Store(lambda cart, kind: cart.update(items=cart["items"][: length if kind == after else None]))

    accepted = accepting(search(truncating("kill", 16))[0][LONG])
    assert list(search(truncating(kind, kept), [accepted])[0]) == ([] if is_excused else [LONG])


def test_objects_that_have_had_no_turn_stay_reported_beside_a_sequence_for_their_field(found):
    findings = FindingSet()
    for attempt in Store(keeps_16_items, drops_wrapped_items_if_locked).attempts(
        [COHORT, found[0][LONG].example.trial]
    ):
        for problem in attempt.problems:
            findings.add(Failure(problem=problem), attempt, 0)
    assert {finding.signature.place for finding in findings.reported()} == {"", LONG}


def marks_by_price(cart, kind):
    for item in cart["items"]:
        cart["paid" if item["price"] == 1 else "seen"] = True


def drops_or_doubles_by_price(cart, kind):
    cart["items"] = [item for item in cart["items"] if item["price"] != 1] * 2


def findings_of(store, *scripts, stored=()):
    findings = FindingSet(stored)
    for attempt in store.attempts([trial_of("kill", sequences=(ChangeSequence(steps),)) for steps in scripts]):
        for problem in attempt.problems:
            findings.add(Failure(problem=problem), attempt, 0)
    return findings


@pytest.mark.parametrize("mistake", [marks_by_price, drops_or_doubles_by_price])
def test_different_damage_after_the_same_operations_is_two_findings(mistake):
    scripts = [(Step("create", {}), Step("add", {"price": price})) for price in (1, 2)]
    first, second = (group[0] for group in findings_of(Store(mistake), *scripts).grouped())
    assert first.title == second.title
    for accepted, other in ((first, second), (second, first)):
        (group,) = findings_of(Store(mistake), *scripts, stored=[accepting(accepted)]).grouped()
        assert group[0].example.trial == other.example.trial


def test_damage_that_needs_fewer_changes_is_not_listed_again_with_a_longer_sequence():
    scripts = [(Step("create", {}), Step("add", {"price": 1})), (Step("create", {}),)]
    groups = findings_of(Store(counts_loads, marks_by_price), *scripts).grouped()
    assert sorted([one.signature.place for one in group] for group in groups) == [["create"], ["create + add(price)"]]


def drops_cheap_items(cart, kind):
    cart["items"] = [item for item in cart["items"] if item["price"] > 300]


def repeats_a_dear_item(cart, kind):
    cart["items"] += [item for item in cart["items"] if item["price"] > 700][:1]


def test_data_that_returns_does_not_shrink_into_a_loss():
    findings, _ = all_findings(Store(drops_cheap_items, repeats_a_dear_item))
    name = "create + add(price)"
    assert {(one.signature.place, one.has_lost) for one in findings} == {(name, True), (name, False)}


def test_a_loss_and_a_gain_in_two_fields_of_one_object_are_two_findings():
    def drops_wrapped_items(cart, kind):
        cart["items"] = [item for item in cart["items"] if not item["wrapped"]]

    store = Store(drops_wrapped_items, lambda cart, kind: cart.update(loads=cart["loads"] + cart["locked"]))
    findings, _ = all_findings(store)
    assert sorted(one.signature.place for one in findings) == ["create + add(price, wrapped)", "create + lock"]
    assert all_findings(store, [*map(accepting, findings)]) == ([], 1)
