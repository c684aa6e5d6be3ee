"""A difference from twins counts only if all of them show it, and if they equalled the original before the fault."""

from typing import NamedTuple

import pytest
from tests.checkers.answers.logs import Log, rows

from seatrial.checkers.answers.log import (
    ChangeOutcome,
    Declaration,
    Failure,
    Question,
    Responded,
    Retried,
    SurveyKind,
    Twinned,
    TwinsEnded,
    TwinsRead,
)
from seatrial.checkers.answers.sequences import Step, Timing
from seatrial.checkers.answers.twins import TWINS_MIN

ACCEPTED, REJECTED, ERROR, UNKNOWN = (ChangeOutcome[name] for name in ("ACCEPTED", "REJECTED", "ERROR", "UNKNOWN"))
ROWS, REFUSED = {"get: rows after a further change"}, {"a change is refused"}


class Life(NamedTuple):
    """An object that is created and read, meets a fault unless it is a twin, gets a change, and is read again."""

    first: object = rows(1)
    last: object = rows(1, 2)
    outcome: ChangeOutcome | None = ACCEPTED  # None omits the change.
    response: object = None
    created: object = None
    before: tuple = ()  # the arguments of `respond` for each further change before its first read
    after: tuple = ()  # and for each one just after the fault
    timing: Timing = Timing.BEFORE


def respond(log, key, operation, outcome=ACCEPTED, value=None, timing=Timing.BEFORE, **fields):
    if outcome.may_have_effect:
        log.change(operation, key, is_acknowledged=outcome is ACCEPTED, **fields)
    error = "" if outcome is ACCEPTED else "full"
    log.add(Responded(key, Step(operation, None, timing=timing), log.now_ns, outcome, value, error))


def live(log, key, life, between=lambda: None, kind=SurveyKind.UNFAULTED, settling_s=0, **fields):
    respond(log, key, "create", value=life.created, **fields)
    for change in life.before:
        respond(log, key, *change)
    log.wait(settling_s)
    log.read({key: life.first}, kind)
    between()
    for change in life.after:
        respond(log, key, *change)
    if life.outcome:
        respond(log, key, "add", life.outcome, life.response, life.timing)
    log.wait(settling_s)
    log.read({key: life.last}, kind)


def with_original(life, *declared, slows_links=False, **settings):
    log = Log(*declared, **settings)
    live(log, "n200", life, lambda: log.fault(slows_links=slows_links), SurveyKind.BASELINE)
    return log


def add_twins(log, *lives, omitted=(), original="n200"):
    for life in lives:
        key = f"n{300 + len(log.comparison.twins.timelines)}"
        log.add(Twinned(key, original, omitted))
        live(log, key, life)
    log.add(TwinsRead())


def concluded(log):
    log.add(TwinsEnded(is_complete=True))
    return log.found


def omissions(log):
    return {one.subject for one in log.comparison.twins.omissions()}


def errors_of(original, twin=None, *declared, **settings):
    log = with_original(original, *declared, **settings)
    add_twins(log, *[twin or Life()] * TWINS_MIN)
    return concluded(log)


@pytest.mark.parametrize(
    ("original", "twin", "errors"),
    [
        (Life(), Life(), set()),
        (Life(last=rows(2)), Life(), ROWS),
        (Life(last=rows(2), timing=Timing.DURING), Life(), {"get: rows"}),
        (Life(last=None), Life(), {"get is gone after a further change"}),
        (Life(last=Failure.REFUSED), Life(), {"get fails after a further change"}),
        (Life(last=Failure.TIMED_OUT), Life(), set()),
        (Life(last=rows(2)), Life(first=rows(7)), set()),
        (Life(last=rows(2), created={"id": 1}), Life(created={"id": 2}), set()),
        (Life(response={"id": 1}, last=rows(2)), Life(response={"id": 2}), {"the response to add: id"}),
        (Life(response={"id": 9}, last=rows(2)), Life(response={"id": 2}), set()),
        (Life(response={"id": 9}), Life(response={"id": 2}, created={"id": 2}), set()),
        (Life(response={"id": 3}, last=rows(1, 2, 2)), Life(response={"id": 2}), {"the response to add: id"}),
        (Life(response={"id": 1}, last=rows(2), timing=Timing.DURING), Life(response={"id": 2}), set()),
        (Life(response=rows(2, 1)), Life(response=rows(1, 2)), set()),
        (Life(last=rows(2, 1)), Life(), ROWS),
        (Life(outcome=ERROR, last=rows(2)), Life(outcome=ERROR), set()),
        (Life(outcome=REJECTED, last=rows(2)), Life(outcome=REJECTED), ROWS),
        (Life(), Life(outcome=REJECTED), set()),
    ],
)
def test_an_object_must_behave_as_its_twins_do(original, twin, errors):
    assert errors_of(original, twin) == errors


def test_an_id_that_the_twins_repeat_may_not_skip_ahead():
    repeating = Life(response={"id": 2}, created={"id": 2})
    assert errors_of(repeating._replace(response={"id": 9}), repeating) == {"the response to add: id"}


@pytest.mark.parametrize(("fields", "errors"), [(8, 8), (9, 1)])
def test_many_differing_fields_share_one_signature(fields, errors):
    original, twin = (Life(last=dict.fromkeys("abcdefghi"[:fields], value)) for value in (1, 2))
    assert len(errors_of(original, twin)) == errors


@pytest.mark.parametrize(
    ("count", "errors", "omitted"), [(11, set(), {"twins for get: rows after a further change"}), (13, ROWS, set())]
)
def test_a_new_signature_needs_enough_twins(count, errors, omitted):
    log = with_original(Life(last=rows(2)))
    add_twins(log, *[Life()] * count)
    assert (concluded(log), omissions(log)) == (errors, omitted)


@pytest.mark.parametrize("odd", [Life(last=rows(2)), Life(last=rows(3)), Life(first=rows(3))])
def test_a_field_that_differs_between_twins_is_not_compared(odd):
    log = with_original(Life(last=rows(2)))
    add_twins(log, *[Life()] * TWINS_MIN, odd)
    assert (concluded(log), omissions(log)) == (set(), {"get: varying between twins"})


def test_a_difference_counts_only_if_every_twin_shows_it():
    log = with_original(Life(last=None))
    add_twins(log, *[Life()] * TWINS_MIN, Life(last=None))
    assert not concluded(log)


def test_a_twin_whose_change_is_in_doubt_is_left_out():
    log = with_original(Life(last=rows(2)))
    add_twins(log, *[Life()] * TWINS_MIN, Life(outcome=UNKNOWN, last=rows(1)))
    assert concluded(log) == ROWS


def test_a_twin_with_a_longer_key_proves_nothing():
    log = with_original(Life(last=rows(2)))
    add_twins(log, *[Life()] * TWINS_MIN)
    log.add(Twinned("n1000", "n200"))
    live(log, "n1000", Life())
    assert not concluded(log)


@pytest.mark.parametrize(
    "declared",
    [Declaration(name="add", ignore=("rows",)), Declaration(name="get", reads=True, volatile=("rows",))],
)
def test_a_declaration_excuses_a_field(declared):
    assert not errors_of(Life(last=rows(2)), Life(), declared)


@pytest.mark.parametrize(("last", "compared", "omitted"), [(rows(1, 2), 1, set()), (Failure.TIMED_OUT, 0, {"twins"})])
def test_an_object_is_compared_only_if_its_twins_have_answered(last, compared, omitted):
    log = with_original(Life())
    add_twins(log, Life(last=last))
    concluded(log)
    assert (len(log.comparison.twins.compared), omissions(log)) == (compared, omitted)


def test_an_experiment_that_was_cut_short_says_so():
    log = with_original(Life(last=rows(2)))
    add_twins(log, *[Life()] * TWINS_MIN)
    log.add(TwinsEnded(is_complete=False))
    assert (concluded(log), omissions(log)) == (set(), {"twins"})


@pytest.mark.parametrize(
    ("retries", "last", "errors"),
    [
        ([], rows(1), set()),
        (["full"], rows(1), REFUSED),
        (["busy"], rows(1), set()),
        (["busy"], rows(), set()),
        ([""], rows(1), set()),
        ([""], rows(), ROWS),
    ],
)
def test_a_refusal_counts_only_if_a_further_attempt_fails_alike(retries, last, errors):
    log = with_original(Life(outcome=REJECTED, last=last))
    add_twins(log, *[Life()] * TWINS_MIN)
    assert log.comparison.twins.lacks_retry(log.comparison.twins.originals["n200"])
    log.add(*(Retried("n200", error) for error in retries))
    add_twins(log, Life(outcome=None, last=rows(1)), omitted=(1,))
    assert concluded(log) == errors


@pytest.mark.parametrize(("of_others", "errors"), [(ACCEPTED, {"a change is no longer refused"}), (REJECTED, set())])
def test_a_change_that_only_the_original_accepts_counts_if_other_objects_can_accept_it(of_others, errors):
    log = with_original(Life())
    add_twins(log, *[Life(outcome=REJECTED, last=rows(1))] * TWINS_MIN)
    twins = log.comparison.twins
    assert twins.missing_partial_twins(twins.originals["n200"]) == [(0,), (0,)]
    for key in ("n401", "n402"):
        log.add(Twinned(key, "n200", (0,)))
        respond(log, key, "add", of_others)
    assert concluded(log) == errors


@pytest.mark.parametrize(
    ("last", "has_partial_twin", "slows_links", "is_found"),
    [
        (rows(1), True, False, False),
        (rows(1, 2), True, False, False),
        (rows(), True, False, True),
        (rows(), False, False, False),
        (None, True, False, True),
        (rows(1, 2, 2), True, False, False),
        (rows(1, 2, 2), True, True, True),
    ],
)
def test_a_change_in_doubt_may_have_either_outcome(last, has_partial_twin, slows_links, is_found):
    log = with_original(Life(outcome=UNKNOWN, last=last, timing=Timing.DURING), slows_links=slows_links)
    add_twins(log, *[Life()] * TWINS_MIN)
    if has_partial_twin:
        add_twins(log, Life(outcome=None, last=rows(1)), omitted=(1,))
    assert bool(concluded(log)) == is_found


@pytest.mark.parametrize(("timing", "is_found"), [(Timing.DURING, True), (Timing.RACING, False)])
def test_slow_links_excuse_no_other_response(timing, is_found):
    original = Life(response={"id": 9}, timing=timing)
    assert bool(errors_of(original, Life(response={"id": 2}), slows_links=True)) == is_found


def test_a_field_that_a_check_has_reported_is_not_reported_again():
    log = Log()
    respond(log, "n200", "create")
    log.read({"n200": rows(1, name="a")})
    log.fault()
    log.check({"n200": rows(1, name="?")})
    respond(log, "n200", "add")
    log.read({"n200": rows(2, name="?")})
    add_twins(log, *[Life(rows(1, name="a"), rows(1, 2, name="a"))] * TWINS_MIN)
    assert concluded(log) == ROWS


@pytest.mark.parametrize(("of_reference", "errors"), [("a", {"get: term after a further change"}), ("old", set())])
def test_a_field_that_differs_between_a_twin_and_an_older_object_is_not_compared(of_reference, errors):
    log = Log()
    respond(log, "n199", "create")
    log.read({"n199": {"term": of_reference}})
    live(log, "n200", Life(last={"term": "b"}), log.fault, SurveyKind.BASELINE)
    add_twins(log, *[Life(last={"term": "a"})] * TWINS_MIN)
    log.add(Twinned("n500", "n199", is_reference=True))
    respond(log, "n500", "create")
    log.read({"n500": {"term": "a"}})
    log.add(TwinsRead())
    assert concluded(log) == errors


def test_only_an_object_that_was_read_before_any_fault_is_a_reference():
    log = Log(Declaration(name="create", deferred=True))
    for key, outcome in [("n2", ACCEPTED), ("n3", ACCEPTED), ("n4", UNKNOWN)]:
        respond(log, key, "create", outcome)
    log.read({"n2": rows(), "n4": rows()})
    log.fault()
    respond(log, "n5", "create")
    log.read({"n3": rows(), "n5": rows()})
    respond(log, "n6", "create")
    assert [key for key in ("n2", "n3", "n4", "n5", "n6") if log.comparison.twins.as_reference(key)] == ["n2"]


@pytest.mark.parametrize(
    ("is_queued", "settles_within", "timing", "gets_twin"),
    [
        (False, 0, Timing.DURING, True),
        (True, 0, Timing.BEFORE, False),
        (True, 1, Timing.BEFORE, True),
        (True, 1, Timing.DURING, False),
    ],
)
def test_an_object_with_a_queued_change_gets_a_twin_only_if_no_fault_has_met_that(
    is_queued, settles_within, timing, gets_twin
):
    log = Log(Declaration(name="get", reads=True, settles_within=settles_within))
    live(log, "n200", Life(timing=timing), log.fault, SurveyKind.BASELINE, settles_within, is_queued=is_queued)
    assert bool(log.comparison.twins.as_original("n200")) == gets_twin


@pytest.mark.parametrize(
    "event",
    [
        lambda log: log.change("compact"),
        lambda log: log.change("add", "n200"),
        lambda log: respond(log, "n200", "add"),
        Log.fault,
    ],
    ids=["a change without a key", "a change that is not logged", "an unread change", "an unread fault"],
)
def test_an_object_gets_no_twin_unless_its_whole_life_is_known(event):
    log = with_original(Life())
    assert log.comparison.twins.as_original("n200")
    event(log)
    assert not log.comparison.twins.as_original("n200")


def test_a_later_response_is_compared_after_an_equal_one():
    twin = Life(response={"id": 2}, after=[("tidy",)])
    assert errors_of(twin._replace(response={"id": 1}), twin) == {"the response to add: id"}


def test_another_result_during_the_fault_excuses_an_object_even_after_a_change_in_doubt():
    during = {"timing": Timing.DURING, "after": [("tidy", UNKNOWN, None, Timing.DURING)]}
    log = with_original(Life(response={"id": 1}, last=rows(), **during))
    add_twins(log, Life(response={"id": 2}, after=[("tidy",)]))
    assert not log.comparison.twins.differences(log.comparison.twins.originals["n200"])


def test_a_single_twin_shows_that_an_object_with_a_change_in_doubt_needs_more():
    log = with_original(Life(outcome=UNKNOWN, last=rows(), timing=Timing.DURING))
    add_twins(log, Life())
    assert log.comparison.twins.differences(log.comparison.twins.originals["n200"])


@pytest.mark.parametrize(("response", "is_credible"), [(1, True), (2, False)])
def test_a_twin_need_not_repeat_the_outcome_of_an_early_change_in_doubt(response, is_credible):
    log = with_original(Life(before=[("tidy", UNKNOWN), ("pop", ACCEPTED, 1)], timing=Timing.DURING))
    add_twins(log, Life(before=[("tidy",), ("pop", ACCEPTED, response)]))
    assert log.comparison.twins.is_credible(log.comparison.twins.originals["n200"]) == is_credible


def test_a_run_says_that_it_stopped_comparing_at_a_skipped_id():
    log = with_original(Life(response={"id": 9}))
    add_twins(log, Life(response={"id": 2}))
    assert (concluded(log), omissions(log)) == (set(), {"add: skipping"})


def test_an_object_that_is_found_to_be_lost_gets_no_further_twins():
    log = with_original(Life(last=None))
    add_twins(log, *[Life()] * TWINS_MIN)
    assert concluded(log)
    assert not log.comparison.twins.as_original("n200")


@pytest.mark.parametrize(
    ("last", "expires", "is_found"),
    [(None, True, False), (None, False, True), (rows(1, 2), True, True), (Failure.TIMED_OUT, True, False)],
)
def test_only_an_object_that_is_gone_may_respond_otherwise_because_it_has_expired(last, expires, is_found):
    log = with_original(Life(response={"id": 1}, last=last))
    if expires:
        log.comparison.habits["get"].learn_expiry(frozenset({"create"}), "")
    add_twins(log, *[Life(response={"id": 2})] * TWINS_MIN)
    assert bool(concluded(log)) == is_found


@pytest.mark.parametrize(("size", "errors"), [(2, set()), (9, {"size: . after a further change"})])
def test_a_read_in_which_objects_expire_is_left_out_but_no_other(size, errors):
    log = with_original(Life(last=None), Declaration(name="size", reads=True))
    log.comparison.habits["get"].learn_expiry(frozenset({"create"}), "")
    log.read({Question("size", "n200"): size})
    for number in range(TWINS_MIN):
        log.add(Twinned(key := f"n{300 + number}", "n200"))
        live(log, key, Life())
        log.read({Question("size", key): 2})
    assert concluded(log) == errors


def test_a_change_whose_result_is_declared_unpredictable_may_be_refused():
    log = with_original(Life(outcome=REJECTED), Declaration(name="add", ignore=("*",)))
    add_twins(log, *[Life()] * TWINS_MIN)
    log.add(Retried("n200", "full"))
    assert not concluded(log)
