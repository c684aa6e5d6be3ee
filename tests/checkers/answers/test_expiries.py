"""The mark `expires` excuses only what a twin has lost too, without a fault and at the same age."""

import pytest
from tests.checkers.answers.logs import Log, rows

from seatrial.checkers.answers.log import (
    UNUSED_KEY,
    Declaration,
    Failure,
    Question,
    Reply,
    Sent,
    SurveyKind,
    Twinned,
    TwinPurpose,
    TwinsEnded,
)
from seatrial.checkers.answers.sequences import Step

AGE_S = 5  # of the original, when it is read after the fault
REFUSED, TIMED_OUT, DISCONNECTED = Failure.REFUSED, Failure.TIMED_OUT, Failure.DISCONNECTED
FOUND, EXCUSED, UNDECIDED = "found", "excused", "undecided"


def suspected(before, after, *declared, changes=("lease",), gap_s=0, age_s=AGE_S, **settings):
    """Return a log in which n2, which may expire, gives these answers around a fault."""
    log = Log(*declared, **settings)
    log.wait(10)
    send(log, "n2", changes, gap_s)
    log.read({"n2": before})
    log.fault()
    log.wait(age_s)
    log.check({"n2": after})
    return log


def send(log, key, changes, gap_s=0, **fields):
    for number, operation in enumerate(changes):
        log.wait(gap_s if number else 0)
        log.change(operation, key, **fields)


def add_twin(log, key="n7", changes=("lease",), gap_s=0, **fields):
    log.add(Twinned.of(key, "n2", TwinPurpose.EXPIRY))
    send(log, key, changes, gap_s, **fields)


def age(log, answers_by_age, key="n7", **others):
    """Read a twin at these ages since its last change."""
    for age_s, answer in answers_by_age.items():
        log.now_ns = max(log.now_ns, log.comparison.objects.changed_ns(key) + round(age_s * 1e9))
        log.read({key: answer, **others})


def outcome(log):
    log.add(TwinsEnded.of(TwinPurpose.EXPIRY))
    assert all(one.mismatch.is_beyond_expiry for one in log.comparison.decisions.findings())  # No habit may excuse it.
    return FOUND if log.found else UNDECIDED if log.comparison.expiries.undecided else EXCUSED


def decided(log, answers_by_age, **how):
    add_twin(log, **how)
    age(log, answers_by_age)
    return outcome(log)


def is_compared(log):
    return bool(log.comparison.tally.keys_across([round(10.5e9)], lambda question: False))


@pytest.mark.parametrize(
    ("twin", "expected"),
    [
        ({0: rows(1), 7.1: rows(1)}, FOUND),
        ({0: rows(1), 6.9: rows(1)}, UNDECIDED),
        ({0: rows(1), 3: None}, EXCUSED),
        ({0: rows(1), 6.9: rows(1), 7.1: None}, EXCUSED),
        ({0: rows(1), 7.1: rows(1), 7.2: None}, FOUND),
        ({}, UNDECIDED),
    ],
)
def test_an_object_may_end_only_if_its_twin_does_within_2_s_of_the_same_age(twin, expected):
    assert decided(suspected(rows(1), None), twin) == expected


@pytest.mark.parametrize(("apart_s", "expected"), [(0, UNDECIDED), (0.5, FOUND), (1, UNDECIDED)])
def test_in_a_log_of_other_rules_twins_prove_no_loss_if_one_rounding_may_explain_them_all(apart_s, expected):
    log = suspected(rows(1), None)
    log.comparison.settings.may_lack_evidence = True
    add_twin(log)
    log.wait(apart_s)
    add_twin(log, "n8")
    age(log, {0: rows(1), 7.1: rows(1)}, "n8", n7=rows(1))
    assert outcome(log) == expected


@pytest.mark.parametrize(("age_s", "expected"), [(7.9, UNDECIDED), (8.1, FOUND)])
def test_a_twin_also_gets_the_time_within_which_its_read_settles(age_s, expected):
    log = Log(Declaration(name="get", reads=True, settles_within=1))
    log.change("lease", "n2")
    log.wait(1)
    log.read({"n2": rows(1)})
    log.fault()
    log.wait(AGE_S - 1)
    log.check({"n2": None})
    assert decided(log, {0: rows(1), age_s: rows(1)}) == expected


@pytest.mark.parametrize(
    ("before", "after", "young", "old", "expected"),
    [
        (rows(1, 2, 3), rows(3), rows(1, 2, 3), rows(3), EXCUSED),
        (rows(1, 2, 3), rows(2, 3), rows(1, 2, 3), rows(3), EXCUSED),
        (rows(1, 2, 3), rows(3), rows(1, 2, 3), rows(2, 3), FOUND),
        (rows(1, 2, 3), rows(3), rows(1, 2, 3), rows(1, 2, 3), FOUND),
        (rows(1, 2, 3), rows(2, 3), rows(2, 3), rows(2, 3), EXCUSED),
        (rows(1, 2, 3), rows(2, 3), rows(3), rows(3), EXCUSED),
        (rows(1, 2, 3), rows(1, 2, 9), rows(1, 2, 3), rows(1, 2, 3), FOUND),
        (rows(1, 2, 3), rows(1, 2, 9), rows(1, 2, 9), rows(1, 2, 9), EXCUSED),
        (rows(1, 2), rows(2), rows(1, 2, 3, 4), rows(2, 3, 4), EXCUSED),
        (rows(1, 2, 3), rows(3), rows(1, 2, 3, 4), rows(2, 3, 4), FOUND),
        (rows(1, 2), rows(1, 2, 2), rows(1, 2), rows(2), FOUND),
        (rows(1, 2), rows(1, 2, 2), rows(1, 2), rows(1, 2, 2), EXCUSED),
        (rows(1, 2), rows(1, 1), rows(1, 2), rows(2), EXCUSED),
        (rows(1, 2, 3), rows(2, 9), rows(1, 2, 3), rows(2, 3), FOUND),
        (rows(1, 2, 3), rows(2, 9), rows(1, 2, 3), rows(2, 8), EXCUSED),
        (rows(1, 2, 3), rows(2, 9), rows(1, 2, 3), rows(3), EXCUSED),
        (rows(1, 2), rows(2, 1), rows(1, 2), rows(1, 2), FOUND),
        (rows(1, 2), rows(2, 1), rows(1, 2), rows(2, 1), EXCUSED),
        ({"ttl": 60}, {"ttl": 55}, {"ttl": 60}, {"ttl": 53}, EXCUSED),
        ({"ttl": 60}, {"ttl": 40}, {"ttl": 60}, {"ttl": 53}, FOUND),
        ({"ttl": 50}, {"ttl": 58}, {"ttl": 60}, {"ttl": 53}, FOUND),
        ({"age": 1}, {"age": 5}, {"age": 0}, {"age": 7}, EXCUSED),
        ({"age": 1}, {"age": 0}, {"age": 0}, {"age": 7}, FOUND),
        (None, rows(1), None, None, FOUND),
        (rows(1), REFUSED, rows(1), rows(1), FOUND),
        (rows(1, 2), rows(1, 9), rows(1, 2), rows(1, 9, 3), EXCUSED),
        (None, rows(1), None, rows(1), EXCUSED),
    ],
)
def test_a_field_may_change_only_as_that_of_a_twin_does(before, after, young, old, expected):
    assert decided(suspected(before, after), {0: young, 7.1: old}) == expected


@pytest.mark.parametrize(
    ("after", "twin", "expected"),
    [
        (rows(1, name="x"), {0: rows(1, name="a"), 5.1: rows(1, name="a"), 7.1: None}, FOUND),
        (rows(1, name="x"), {0: rows(1, name="a"), 4.9: rows(1, name="a"), 7.1: None}, EXCUSED),
        (rows(1, name="x"), {0: rows(1, name="a"), 5.1: rows(1, name="x"), 7.1: None}, EXCUSED),
        (rows(name="a"), {0: rows(1, name="a"), 5.1: rows(1, name="a"), 7.1: None}, EXCUSED),
    ],
)
def test_the_end_of_a_twin_does_not_excuse_an_alteration_that_it_outlived(after, twin, expected):
    log = suspected(rows(1, name="a"), after)
    assert decided(log, twin) == expected


@pytest.mark.parametrize(("ignore", "expected"), [((), FOUND), (("name",), EXCUSED)])
def test_a_field_that_a_change_does_not_determine_is_not_compared_with_a_twin(ignore, expected):
    log = suspected({"name": "a"}, {"name": "x"}, Declaration(name="lease", expires=True, ignore=ignore))
    assert decided(log, {0: {"name": "a"}, 7.1: {"name": "a"}}) == expected


@pytest.mark.parametrize(
    ("twin", "expected", "lacking"),
    [
        ({"gap_s": 2}, FOUND, 0),
        ({"gap_s": 2.4}, FOUND, 0),
        ({"gap_s": 2.6}, UNDECIDED, 1),
        ({"gap_s": 1.4}, UNDECIDED, 1),
        ({"gap_s": 2, "changes": ("lease", "pop")}, UNDECIDED, 1),
        ({"gap_s": 2, "is_acknowledged": False}, UNDECIDED, 2),
    ],
)
def test_only_a_twin_with_the_same_changes_at_the_same_ages_proves_a_loss(twin, expected, lacking):
    log = suspected(rows(1), None, changes=("lease", "add"), gap_s=2)
    add_twin(log, **{"changes": ("lease", "add"), **twin})
    age(log, {0: rows(1), 7.1: rows(1)})
    assert log.comparison.expiries.lacking_twins() == ["n2"] * lacking
    assert outcome(log) == expected


def test_a_twin_proves_nothing_once_the_original_has_got_a_further_change():
    log = suspected(rows(1), None)
    log.change("add", "n2")
    assert decided(log, {0: rows(1), 7.1: rows(1)}, changes=("lease", "add"), gap_s=AGE_S) == UNDECIDED


def test_a_twin_proves_nothing_if_the_order_of_the_original_s_changes_is_unknown():
    log = suspected(rows(1), None)
    log.add(Sent("n2", Step("lease", None, overlaps=True)))
    assert decided(log, {0: rows(1), 7.1: rows(1)}) == UNDECIDED


@pytest.mark.parametrize(("second", "expected"), [(rows(1), FOUND), (None, EXCUSED)])
def test_any_twin_that_ends_excuses_the_end(second, expected):
    log = suspected(rows(1), None)
    add_twin(log, "n8")
    add_twin(log)
    age(log, {0: rows(1)}, n8=rows(1))
    age(log, {7.1: rows(1)}, n8=second)
    assert outcome(log) == expected


@pytest.mark.parametrize("failure", [TIMED_OUT, DISCONNECTED, REFUSED])
@pytest.mark.parametrize(
    ("outages", "last", "expected"), [(2, rows(1), FOUND), (2, None, EXCUSED), (3, ..., UNDECIDED)]
)
def test_a_read_that_fails_is_not_the_end_of_a_twin(failure, outages, last, expected):
    log = suspected(rows(1), None)
    add_twin(log)
    age(log, {0: rows(1)})
    for number in range(1, outages + 1):
        age(log, {7 + number: failure})
        assert ("n7" in log.comparison.expiries.too_young()) == (number < 3)
    if last is not ...:
        age(log, {11: last})
    assert outcome(log) == expected


@pytest.mark.parametrize(
    ("error", "expected"),
    [(REFUSED, EXCUSED), (Reply((1,), failure=REFUSED, error="busy"), UNDECIDED), (TIMED_OUT, UNDECIDED)],
)
def test_a_read_that_fails_for_missing_objects_shows_an_end_only_by_that_error(error, expected):
    log = suspected(rows(1), REFUSED, missing=REFUSED)
    assert decided(log, {0: rows(1), 8: error, 9: error, 10: error}) == expected


@pytest.mark.parametrize(("later", "is_suspect"), [(rows(1), False), (None, True), (TIMED_OUT, True)])
def test_an_object_that_returns_was_only_loading(later, is_suspect):
    log = suspected(rows(1), None)
    log.check({"n2": later})
    assert log.comparison.expiries.keys == ["n2"] * is_suspect
    assert bool(log.comparison.expiries.undecided) == is_suspect


def test_a_change_does_not_refute_an_earlier_loss():
    log = suspected(rows(1), None)
    log.change("add", "n2")
    log.check({"n2": rows(1)})
    assert log.comparison.expiries.keys == ["n2"]


@pytest.mark.parametrize(("answers", "keys"), [((rows(1), REFUSED), ["n2"]), ((rows(1), rows(1)), [])])
def test_after_a_further_fault_only_the_answers_of_all_nodes_refute_a_loss(answers, keys):
    log = suspected(rows(1), rows())
    log.fault()
    log.read({"n2": answers})
    assert log.comparison.expiries.keys == keys


def test_what_has_expired_in_one_fault_does_not_hide_a_loss_in_the_next():
    log = suspected(rows(1, 2), rows(2))
    log.fault()
    log.check({"n2": rows()})
    log.check({"n2": rows()})
    assert decided(log, {0: rows(1, 2), 7.1: rows(2)}) == FOUND


@pytest.mark.parametrize(
    ("after", "twin", "expected"),
    [(rows(1), rows(1), True), (rows(), rows(), True), (None, rows(1), True), (None, None, False)],
)
def test_an_object_counts_as_compared_unless_it_has_merely_expired(after, twin, expected):
    log = Log()
    log.wait(10)
    log.change("lease", "n2")
    log.read({"n2": rows(1)})
    log.wait(1)
    log.fault()
    log.check({"n2": after})
    decided(log, {0: rows(1), 7.1: twin})
    assert is_compared(log) == expected


@pytest.mark.parametrize(("has_fault", "after"), [(False, None), (True, TIMED_OUT)])
def test_only_an_answer_after_a_fault_is_suspected(has_fault, after):
    log = Log()
    log.change("lease", "n2")
    log.read({"n2": rows(1)})
    if has_fault:
        log.fault()
    log.check({"n2": after})
    assert not log.comparison.expiries.keys


def do_nothing(log):
    pass


@pytest.mark.parametrize(
    ("before", "between", "after", "is_suspect"),
    [
        (rows(1), do_nothing, None, True),
        (rows(1), do_nothing, rows(), False),
        (rows(1), do_nothing, TIMED_OUT, False),
        (None, do_nothing, None, False),
        (rows(1), lambda log: log.change("compact"), None, False),
        (rows(1), lambda log: log.queue("drop", "n2"), None, False),
        (rows(1), lambda log: log.change("flush", "n2"), None, False),
    ],
)
def test_an_object_that_was_changed_after_its_last_answer_must_still_exist(before, between, after, is_suspect):
    log = Log(Declaration(name="flush", deferred=True))
    log.change("lease", "n2")
    log.read({"n2": before})
    log.change("add", "n2")
    between(log)
    log.fault()
    log.check({"n2": after})
    assert log.comparison.expiries.keys == ["n2"] * is_suspect


def test_twins_are_read_until_they_are_old_enough_or_explain_the_loss():
    for last, expected in [({3: rows(1)}, ["n7"]), ({3: None}, []), ({7.1: rows(1)}, [])]:
        log = suspected(rows(1), None)
        add_twin(log)
        age(log, {0: rows(1), **last})
        assert log.comparison.expiries.too_young() == expected


@pytest.mark.parametrize(
    ("after", "age_s", "rests"),
    [(None, 2.9, False), (None, 3.1, True), (None, 6.9, True), (None, 7.1, False), (rows(), 4, False)],
)
def test_a_twin_is_not_read_while_its_lost_original_was_not(after, age_s, rests):
    log = Log()
    log.wait(10)
    log.change("lease", "n2")
    log.wait(3)
    log.read({"n2": rows(1)})
    log.fault()
    log.wait(2)
    log.check({"n2": after})
    add_twin(log)
    age(log, {0: rows(1)})
    assert log.comparison.expiries.resting(log.now_ns + round(age_s * 1e9)) == ({"n7"} if rests else set())


@pytest.mark.parametrize(("twin_error", "is_excused"), [("no", True), ("other", False)])
def test_only_the_same_error_of_a_twin_excuses_errors_before_an_expiry(twin_error, is_excused):
    log = suspected(rows(1), REFUSED)
    (suspicion,) = log.comparison.expiries._suspicions[Question("get", "n2")]
    mismatch = suspicion.findings[0].mismatch
    add_twin(log)
    age(log, {0: rows(1), 3: Reply((1,), failure=REFUSED, error=twin_error)})
    assert log.comparison.expiries.excuses_errors(mismatch) == is_excused


@pytest.mark.parametrize(
    ("twin", "expected"),
    [
        ({0: rows(1), 1: None, 7.1: None}, FOUND),
        ({0: rows(1), 7.1: rows(1)}, FOUND),
        ({0: rows(1)}, UNDECIDED),
        ({0: None, 4: rows(1)}, EXCUSED),
    ],
)
def test_an_object_that_was_gone_may_return_only_if_its_twin_appears_by_itself(twin, expected):
    assert decided(suspected(None, rows(1)), twin) == expected


def test_an_object_that_was_gone_may_return_if_that_is_declared():
    assert not suspected(None, rows(1), Declaration(name="lease", expires=True, deferred=True)).comparison.expiries.keys


@pytest.mark.parametrize(("volatile", "was_read"), [(("*",), True), ((), False)])
def test_a_changed_object_may_be_missing_if_no_twin_could_show_a_loss(volatile, was_read):
    log = Log(Declaration(name="get", reads=True, volatile=volatile))
    log.change("lease", "n2")
    if was_read:
        log.read({"n2": rows(1)})
    log.change("add", "n2")
    log.fault()
    log.check({"n2": None})
    assert not log.comparison.expiries.keys


def test_an_error_that_a_missing_object_gets_only_after_a_fault_is_no_end():
    busy = Reply((1,), failure=REFUSED, error="busy")
    log = suspected(rows(1), REFUSED, missing=REFUSED)
    log.read({UNUSED_KEY: busy})
    assert decided(log, {0: rows(1), 8: busy, 9: busy, 10: busy}) == UNDECIDED


def test_a_follower_s_usual_refusal_is_no_end_of_a_twin():
    log = suspected(rows(1), None, missing=(None, REFUSED))
    assert decided(log, {0: rows(1), 8: REFUSED, 9: REFUSED, 10: REFUSED}) == UNDECIDED


def test_the_end_of_a_twin_excuses_any_value_in_a_field_that_age_changes():
    log = suspected({"ttl": 7}, {"ttl": 1})
    assert decided(log, {0: {"ttl": 7}, 5.1: {"ttl": 3}, 7.1: None}) == EXCUSED


def test_only_the_last_twin_of_each_unexplained_loss_rests():
    log = Log()
    log.wait(10)
    for key in ("n2", "n3", "n4"):
        log.change("lease", key)
    log.read(dict.fromkeys(("n2", "n3", "n4"), rows(1)))
    log.fault()
    log.wait(AGE_S)
    log.check(dict.fromkeys(("n2", "n3", "n4")))
    for twin, original, answer in [("n6", "n3", None), ("n7", "n4", rows(1)), ("n8", "n4", rows(1))]:
        log.add(Twinned.of(twin, original, TwinPurpose.EXPIRY))
        log.change("lease", twin)
        log.read({twin: rows(1)})
        log.read({twin: answer})
    assert log.comparison.expiries.resting(log.now_ns + round(1e9)) == {"n8"}


@pytest.mark.parametrize(("read_s", "resting"), [(1, set()), (7.1, {"n7"})])
def test_a_twin_does_not_rest_while_an_earlier_difference_needs_its_answers(read_s, resting):
    log = suspected(rows(1, 2), rows(2))
    log.fault()
    log.wait(AGE_S)
    log.check({"n2": None})
    add_twin(log)
    age(log, {0: rows(1, 2), read_s: rows(1, 2)})
    assert log.comparison.expiries.resting(log.now_ns) == resting


@pytest.mark.parametrize(
    ("twin", "expected"),
    [
        ({0: rows(1, 2), 12.1: rows(1, 2)}, FOUND),
        ({0: rows(1, 2), 7.1: rows(1, 2)}, UNDECIDED),
        ({0: rows(1, 2), 7.1: rows(1, 2), 11: rows(2)}, EXCUSED),
    ],
)
@pytest.mark.parametrize("missing", [None, REFUSED])
def test_an_object_that_returns_may_lack_only_what_its_twin_lacks_at_that_age(missing, twin, expected):
    log = suspected(rows(1, 2), missing)
    log.wait(5)
    log.check({"n2": rows(2)})
    assert decided(log, twin) == expected


def test_an_object_that_returns_bit_by_bit_was_only_loading():
    log = suspected(rows(1, 2), None)
    for answer in (rows(), rows(1), rows(1, 2)):
        log.read({"n2": answer})
    assert not (log.comparison.expiries.keys or log.comparison.expiries.undecided)


@pytest.mark.parametrize(("deadlines", "drifts"), [(1, True), (2, False)])
def test_each_deadline_may_change_a_field_once(deadlines, drifts):
    log = Log()
    send(log, "n7", ["lease"] * deadlines)
    for names in ("a b", "b", ""):
        log.read({"n7": {"names": names}}, SurveyKind.UNFAULTED)
        log.wait(3)
    assert log.comparison.habits["get"].is_ignored_over_time("names") == drifts
