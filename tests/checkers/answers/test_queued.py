"""A change that was answered with 202 is pending until a read has shown it, or `settles_within` has passed."""

import pytest
from tests.checkers.answers.logs import Log, rows

from seatrial.checkers.answers.log import UNUSED_KEY, Declaration, Failure

SETTLING = Declaration(name="get", reads=True, settles_within=2)
NAMES = Declaration(name="names", reads=True, has_key=False)


def pending(log, answer, key="n2"):
    """Return the names of the changes that are pending after two readings, the first of which may show them."""
    log.read({key: answer})
    replies, queued = log.read({key: answer}), log.comparison.pairs.queued
    names = [change.operation for change in queued.pending(key, replies)]
    assert queued.is_done(key, replies) or names
    return names


def created(*declared, answer=None):
    log = Log(*declared)
    log.change("create", "n2")
    log.read({"n2": answer or rows()})
    return log


@pytest.mark.parametrize("reads", [0, 1])
@pytest.mark.parametrize(("answer", "expected"), [(None, ["create"]), (Failure.REFUSED, ["create"]), (rows(), [])])
def test_a_first_change_is_shown_by_the_existence_of_its_object(answer, expected, reads):
    log = Log()
    log.queue("create", "n2")
    for _ in range(reads):
        log.change("look", "n2")
    assert pending(log, answer) == expected


def test_an_object_s_existence_does_not_show_its_second_change():
    log = Log()
    log.queue("create", "n2")
    log.queue("pop", "n2")
    assert pending(log, rows()) == ["create", "pop"]


@pytest.mark.parametrize(("answer", "expected"), [(rows(1), ["pop"]), (rows(), []), ((rows(), rows(1)), ["pop"])])
def test_a_single_change_is_shown_by_any_difference_on_all_nodes(answer, expected):
    log = created(answer=rows(1))
    log.queue("pop", "n2")
    assert pending(log, answer) == expected


def test_a_difference_does_not_show_the_last_of_two_changes():
    log = created(answer=rows(1, 2))
    log.queue("pop", "n2")
    log.queue("pop", "n2")
    assert pending(log, rows(1)) == ["pop", "pop"]


def test_an_object_is_awaited_only_until_its_answer_changes():
    log = created(answer=rows(1, 2, 3))
    is_awaited = log.comparison.pairs.queued.is_worth_awaiting
    assert not is_awaited("n2")
    for before, after in [(rows(1, 2, 3), rows(1)), (rows(1), rows())]:
        log.queue("pop", "n2")
        log.queue("pop", "n2")
        log.read({"n2": before})
        assert is_awaited("n2")
        log.read({"n2": after})
        assert not is_awaited("n2")


def test_a_change_that_was_shown_is_not_pending_again_with_the_next():
    log = created(answer=rows(1))
    log.queue("pop", "n2")
    assert pending(log, rows()) == []
    log.queue("tidy", "n2")
    assert pending(log, rows()) == ["tidy"]


def add_text(log, text, send=Log.queue):
    send(log, "add", "n2", texts=(text[:8],))


@pytest.mark.parametrize(("texts", "expected"), [(["aaaaaaaaa"], ["add", "add"]), (["aaaaaaaaa", "bbbbbbbbb"], [])])
def test_a_value_of_its_own_shows_the_last_change_and_all_earlier_ones(texts, expected):
    log = created()
    add_text(log, "aaaaaaaaa")
    add_text(log, "bbbbbbbbb")
    assert pending(log, rows(*texts)) == expected


@pytest.mark.parametrize("senders", [(Log.change, Log.queue), (Log.queue, Log.change)])
def test_a_value_that_another_change_has_too_shows_nothing(senders):
    log = created()
    for send in senders:
        add_text(log, "aaaaaaaaa", send)
    assert pending(log, rows("aaaaaaaaa")) == ["add"]


def test_a_later_change_with_other_values_leaves_a_change_its_own():
    log = created()
    add_text(log, "aaaaaaaaa")
    add_text(log, "bbbbbbbbb", Log.change)
    assert pending(log, rows("aaaaaaaaa")) == []


def test_a_value_that_the_previous_answer_had_shows_nothing():
    log = created(answer=rows("aaaaaaaaa"))
    log.queue("tidy", "n2")
    add_text(log, "aaaaaaaaa")
    assert pending(log, rows("aaaaaaaaa")) == ["tidy", "add"]


@pytest.mark.parametrize(("default", "expected"), [("blue", []), ("red", ["tidy", "add"])])
def test_a_field_of_a_body_shows_a_change_unless_other_objects_have_it_by_default(default, expected):
    log = Log(Declaration(name="add", constants=(("colour", '"red"'),)))
    log.queue("create", "n3")
    log.read({"n3": rows(colour=default)})
    log.queue("tidy", "n2")
    log.queue("add", "n2")
    assert pending(log, rows(colour="red")) == expected


@pytest.mark.parametrize(("objects", "expected"), [(1, ["tidy", "add"]), (4, [])])
def test_a_number_shows_a_change_only_in_a_field_that_returns_arguments(objects, expected):
    log = Log()
    for number in range(objects):
        log.change("add", f"n1{number}", {"size": number})
        log.read({f"n1{number}": rows(number)})
    log.queue("tidy", "n2")
    log.queue("add", "n2", {"size": 77})
    assert pending(log, rows(77)) == expected


def test_the_reading_that_first_shows_a_change_needs_another():
    log = created()
    log.queue("add", "n2")
    queued = log.comparison.pairs.queued
    stale, first, second = (log.read({"n2": answer}) for answer in (rows(), rows(1), rows(1)))
    assert [queued.needs_another_reading(one) for one in (first, second)] == [True, False]
    assert [queued.has_shown_since(one) for one in (stale, second)] == [True, False]


@pytest.mark.parametrize("operation", ["tidy", "compact"])
@pytest.mark.parametrize(("seconds", "has_fault", "is_done"), [(1.9, False, False), (2, False, True), (3, True, False)])
def test_a_change_is_done_once_its_time_has_passed_without_a_fault(operation, seconds, has_fault, is_done):
    log = created(SETTLING)
    log.fault()
    log.queue(operation, "n2")
    log.wait(seconds)
    if has_fault:
        log.fault()
    assert pending(log, rows()) == ([] if is_done else [operation])


@pytest.mark.parametrize(("first", "second"), [("pop", "tidy"), ("compact", "compact")])
def test_only_the_changes_that_have_not_had_their_time_are_pending(first, second):
    log = created(SETTLING)
    log.queue(first, "n2")
    log.wait(3)
    log.queue(second, "n2")
    assert pending(log, rows()) == [second]


@pytest.mark.parametrize(("is_older", "seconds", "expected"), [(True, 60, 1), (False, 24, 1), (False, 26, 0)])
def test_a_change_without_a_key_may_reach_a_newer_object_only_for_a_while(is_older, seconds, expected):
    log = created() if is_older else Log()
    log.wait(100)
    log.change("compact")
    log.queue("compact")
    log.change("add", "n2")
    log.wait(seconds)
    assert pending(log, rows(1)) == ["compact"] * expected


def test_a_pending_change_without_a_key_does_not_keep_others_from_being_shown():
    log = created()
    log.queue("compact")
    for count in (1, 2):
        log.queue("add", "n2")
        assert pending(log, rows(*[1] * count)) == ["compact"]


@pytest.mark.parametrize("operation", ["tidy", "compact"])
def test_a_read_without_a_key_awaits_the_changes_of_every_object(operation):
    log = created(NAMES)
    log.change("create", "n3")
    queued = log.comparison.pairs.queued
    assert queued.are_all_done(log.read({}, names=["n2"]))
    log.queue(operation, "n2")
    assert not queued.are_all_done(log.read({}, names=["n2"]))
    assert queued.are_all_done(log.read({"n3": rows()})) == (operation == "tidy")
    assert not queued.is_awaited(UNUSED_KEY)


@pytest.mark.parametrize("is_older", [False, True])
def test_an_object_is_not_done_until_the_last_change_without_a_key_has_had_its_time(is_older):
    log = created(SETTLING) if is_older else Log(SETTLING)
    log.queue("compact")
    log.wait(3)
    log.change("add", "n2")
    log.queue("compact")
    assert not log.comparison.pairs.queued.is_done("n2", log.read({"n2": rows(1)}))
