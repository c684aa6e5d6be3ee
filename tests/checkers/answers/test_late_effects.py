"""What a read showed before a fault must survive it, unless a pending change does the same without a fault."""

import pytest
from tests.checkers.answers.logs import Log, rows

from seatrial.checkers.answers import account
from seatrial.checkers.answers.log import Declaration, Failure, Reading, Twinned, TwinPurpose, TwinsEnded

NAMES = Declaration(name="names", reads=True, has_key=False)
ROWS, GONE = {"get: rows"}, {"get is gone"}


def shown_without_fault(log, operation, before, after, key="n3"):
    log.change("create", key)
    log.read({key: before})
    log.queue(operation, key)
    log.read({key: after})


def across_fault(log, operations, before, after, read_after_s=0):
    """Let the object n2 meet a fault while these changes are pending."""
    log.change("create", "n2")
    log.change("add", "n2")
    for operation in operations.split():
        log.queue(operation, "n2")
    log.wait(read_after_s)
    log.read({"n2": before})
    log.fault()
    log.check({"n2": after})
    return log


def try_twin(log, answer, changes=("create", "add", "compact"), first=..., delay_s=0, mirrors=(), **keyless):
    """Add a twin. Until `delay_s` after its last change, it gives the answer `first`, or else n2's before the fault."""
    log.add(Twinned.of("n7", "n2", TwinPurpose.QUEUE))
    for operation in changes[:-1]:
        log.change(operation, "n7")
    of_original = (one for one in log.entries if isinstance(one, Reading) and one.question.key == "n2")
    first = next((one.replies[0].value for one in of_original), rows()) if first is ... else first
    log.read({"n7": first})
    log.change(changes[-1], "n7")
    if delay_s:
        log.wait(delay_s)
        log.read({"n7": first})
    log.read({"n7": answer}, **keyless)
    end_with_mirrors(log, mirrors)


def end_with_mirrors(log, mirrors):
    """Add a mirror of n2 for each series of answers, and end the experiment."""
    for number, answers in enumerate(mirrors, 20):
        log.add(Twinned(key := f"n{number}", "n2", is_for_queue=True, is_mirror=True))
        for change in log.comparison.objects.changes("n2"):
            log.change(change.operation, key)
        for answer in answers:
            log.read({key: answer})
    log.add(TwinsEnded.of(TwinPurpose.QUEUE))


@pytest.mark.parametrize("operation", ["tidy", "compact", ""])
@pytest.mark.parametrize(
    ("before", "after", "suspects"),
    [
        (rows(1, 2), rows(1, 2), set()),
        (rows(1, 2), rows(1), ROWS),
        (rows(1, 2), rows(1, 2, 2), ROWS),
        (rows(1, 2), rows(2, 1), ROWS),
        (rows(1, 2), None, GONE),
        (rows(1, 2), Failure.REFUSED, {"get"}),
        (None, rows(1), {"get"}),
    ],
)
def test_an_operation_that_has_never_changed_an_answer_explains_nothing(operation, before, after, suspects):
    log = Log()
    shown_without_fault(log, "tidy", rows(5), rows(5))
    shown_without_fault(log, "drop", rows(5), None, "n4")
    assert across_fault(log, operation, before, after).suspects == suspects


@pytest.mark.parametrize(
    ("without_fault", "after", "suspects"),
    [
        (rows(5, 6), rows(1, 2, 3), set()),
        (rows(5, 6), rows(2, 1), set()),
        (rows(5, 6), rows(1), ROWS),
        (rows(5, 6), rows(1, 3), ROWS),
        (rows(5, 6), rows(1, 2, name="x"), {"get: name"}),
        (rows(), rows(1), set()),
        (rows(), rows(), set()),
        (rows(), rows(1, 2, 3), ROWS),
        (rows(), None, GONE),
        (None, None, set()),
        (None, rows(9), set()),
        (None, Failure.REFUSED, set()),
    ],
)
def test_an_operation_explains_only_what_it_has_done_without_a_fault(without_fault, after, suspects):
    log = Log()
    shown_without_fault(log, "pop", rows(5), without_fault)
    assert across_fault(log, "pop compact", rows(1, 2), after).suspects == suspects


def test_a_change_that_shows_only_in_a_later_reading_has_that_effect():
    log = Log()
    shown_without_fault(log, "pop", rows(5), rows(5))
    log.change("look", "n3")
    log.read({"n3": rows()})
    assert not across_fault(log, "pop", rows(1, 2), rows(1)).suspects


@pytest.mark.parametrize(("operations", "suspects"), [("tidy", ROWS), ("pop", ROWS), ("tidy pop", set())])
def test_an_effect_of_one_of_two_operations_is_explained_only_by_both(operations, suspects):
    log = Log()
    shown_without_fault(log, "tidy", rows(5), rows(5))
    log.queue("pop", "n3")
    log.read({"n3": rows()})
    assert across_fault(log, operations, rows(1, 2), rows(1)).suspects == suspects


@pytest.mark.parametrize(
    "cause",
    [Log.fault, lambda log: log.change("compact"), lambda log: log.change("look", "n3", is_acknowledged=False)],
    ids=["a fault", "a change without a key", "a change in doubt"],
)
def test_an_operation_is_not_credited_with_what_may_have_another_cause(cause):
    log = Log()
    shown_without_fault(log, "tidy", rows(5), rows(5))
    cause(log)
    log.read({"n3": rows()})
    assert across_fault(log, "tidy", rows(1, 2), rows(1)).suspects == ROWS


def test_a_difference_after_no_change_is_the_effect_of_none():
    log = Log()
    log.queue("create", "n3")
    for answer in (rows(5), rows(5), rows()):
        log.read({"n3": answer})
    assert across_fault(log, "tidy", rows(1, 2), rows(1)).suspects == ROWS


def test_a_creation_also_shows_which_values_an_operation_adds():
    log = Log()
    log.queue("add", "n3")
    log.read({"n3": rows(5)})
    assert not across_fault(log, "add", rows(1), rows(1, 2)).suspects


def test_a_pending_change_that_resets_its_object_explains_any_difference():
    assert not across_fault(Log(), "reset", rows(1), None).suspects


@pytest.mark.parametrize(("operations", "suspects"), [("drop", {"get"}), ("reset", {"get"}), ("drop add", set())])
def test_a_deleted_object_may_return_only_after_an_operation_that_creates_objects(operations, suspects):
    log = Log()
    shown_without_fault(log, "drop", rows(5), None)
    log.queue("add", "n3")
    log.read({"n3": rows(5)})
    assert across_fault(log, operations, None, rows(1)).suspects == suspects


def test_an_object_whose_first_change_is_pending_may_appear_but_not_vanish():
    for before, after, suspects in [(None, rows(), set()), (rows(), None, GONE)]:
        log = Log()
        log.queue("create", "n2")
        log.queue("tidy", "n2")
        log.read({"n2": before})
        log.fault()
        log.check({"n2": after})
        assert log.suspects == suspects


def test_without_a_fault_a_pending_change_may_make_any_difference():
    log = Log()
    log.change("create", "n2")
    log.queue("compact")
    log.check({"n2": rows(1)})
    log.check({"n2": None})
    assert not log.suspects


@pytest.mark.parametrize(
    ("after", "twin", "suspects"),
    [
        (rows(1, 2), rows(1, 2, 3), ROWS),
        (rows(1, 2), rows(1, 2), set()),
        (rows(1, 2), rows(1), set()),
        (rows(1, 2), rows(1, 2, id=7), set()),
        (rows(1), rows(1, 2), ROWS),
        (rows(2, 3), rows(1, 2), ROWS),
        (rows(1, 2, 3, 4), rows(1, 2, 3, 4), set()),
        (rows(1, 2, 3, 4), rows(1, 2, 3), ROWS),
        (rows(3, 2, 1), rows(1, 2, 3), ROWS),
        (rows(3, 2, 1), rows(3, 2, 1), set()),
        (None, rows(), GONE),
        (None, None, set()),
        (Failure.REFUSED, rows(), {"get"}),
        (Failure.REFUSED, Failure.REFUSED, set()),
    ],
)
def test_an_object_may_lose_only_what_its_twin_lacks(after, twin, suspects):
    log = across_fault(Log(), "compact", rows(1, 2, 3), after)
    (mismatch,) = log.comparison.decisions.suspects()
    assert log.comparison.pairs.late_effects.lacks_twin(mismatch)
    try_twin(log, twin)
    assert not log.comparison.pairs.late_effects.lacks_twin(mismatch)
    assert log.suspects == suspects


@pytest.mark.parametrize(
    ("first", "last", "suspects"), [(rows(), rows(1), set()), (rows(), None, {"get"}), (None, None, set())]
)
def test_a_deleted_object_must_not_return_if_its_twin_has_come_and_gone(first, last, suspects):
    log = across_fault(Log(), "compact", None, rows(1))
    try_twin(log, last, first=first)
    assert log.suspects == suspects


def test_a_difference_that_a_twin_has_explained_does_not_hide_a_later_loss():
    log = across_fault(Log(), "compact", rows(1, 2, 3), rows(1, 2))
    try_twin(log, rows(1, 2), ("create", "add", "pop"))
    assert not log.suspects
    log.fault()
    log.check({"n2": rows(1)})
    assert log.suspects == ROWS


@pytest.mark.parametrize(
    ("after", "first", "last", "is_decided"),
    [
        (rows(), rows(1), rows(), True),
        (rows(), rows(), rows(), False),
        (None, rows(), None, True),
        (None, None, None, False),
        (None, Failure.TIMED_OUT, Failure.TIMED_OUT, False),
        (rows(1, 2), None, None, True),
    ],
)
def test_a_twin_that_never_had_what_was_lost_leaves_that_undecided(after, first, last, is_decided):
    log = across_fault(Log(), "compact", rows(1), after)
    try_twin(log, last, first=first, delay_s=1)
    assert not log.suspects
    assert bool(list(account.doubts(log.comparison, (), ()))) != is_decided


@pytest.mark.parametrize(
    ("after", "suspects"),
    [
        (rows(1, 2, 7, size=3), set()),
        (rows(1, 2, 2, size=3), ROWS | {"get: size"}),
        (rows(7, size=3), ROWS),
        (rows(1, 7, size=2), ROWS),
    ],
)
def test_the_value_of_a_pending_change_explains_all_but_a_loss(after, suspects):
    log = Log()
    log.change("create", "n2")
    log.queue("add", "n2", {"value": 7})
    log.read({"n2": rows(1, 2, size=2)})
    log.fault()
    log.check({"n2": after})
    assert log.suspects == suspects


def unlisted(operation, *declared, after=("n4",)):
    """Return a log in which a list stops naming n2, which still exists."""
    log = Log(NAMES, *declared)
    shown_without_fault(log, "drop", rows(), None)
    for key in ("n2", "n4"):
        log.change("create", key)
    log.queue(operation, "n2")
    log.check({}, names={"all": ["n2", "n4"]})
    log.fault()
    log.check({}, names={"all": list(after)})
    return log


@pytest.mark.parametrize(
    ("operation", "must_stay"), [("compact", True), ("tidy", True), ("drop", False), ("reset", False)]
)
def test_a_list_must_keep_naming_an_object_unless_its_pending_change_deletes(operation, must_stay):
    assert bool(unlisted(operation).suspects) == must_stay


@pytest.mark.parametrize(
    ("names", "suspects"),
    [({"all": ["n4", "n7"]}, {"names: all"}), ({"all": ["n4"]}, set()), (Failure.TIMED_OUT, set())],
)
def test_a_list_may_stop_naming_an_object_if_it_does_not_name_the_twin(names, suspects):
    log = unlisted("tidy")
    try_twin(log, rows(), ("create", "tidy"), names=names)
    assert log.suspects == suspects


def test_another_object_may_push_one_with_a_pending_change_out_of_a_page():
    assert not unlisted("compact", after=("n3", "n4")).suspects


@pytest.mark.parametrize(("twin", "is_suspect"), [(rows(1, 2), True), (rows(1), False)])
def test_an_object_that_may_expire_is_compared_despite_a_pending_change(twin, is_suspect):
    log = Log()
    log.change("lease", "n2")
    try_twin(across_fault(log, "compact", rows(1, 2), rows(1)), twin, ("lease", "create", "add", "compact"))
    log.add(Twinned.of("n8", "n2", TwinPurpose.EXPIRY))
    for operation in ("lease", "create", "add"):
        log.change(operation, "n8")
    for _ in range(2):
        log.read({"n8": rows(1, 2)})
        log.wait(3)
    log.add(TwinsEnded.of(TwinPurpose.EXPIRY))
    assert log.found == (ROWS if is_suspect else set())


def test_an_operation_is_not_credited_with_the_effect_of_an_object_s_first_change():
    log = Log()
    log.change("add", "n3")
    log.queue("tidy", "n3")
    log.read({"n3": rows(5)})
    assert across_fault(log, "tidy", rows(1), rows(1, 1)).suspects == ROWS


def test_an_operation_that_is_sent_again_while_it_is_pending_has_its_effect():
    log = Log()
    shown_without_fault(log, "pop", rows(5), rows(5))
    log.queue("pop", "n3")
    log.read({"n3": rows()})
    assert not across_fault(log, "pop", rows(1, 2), rows(1)).suspects


def test_a_missing_object_whose_first_change_was_done_must_not_appear():
    log = Log()
    log.change("drop", "n2")
    log.queue("tidy", "n2")
    log.read({"n2": None})
    log.fault()
    log.check({"n2": rows()})
    assert log.suspects == {"get"}


def test_the_twin_of_one_object_explains_nothing_about_another():
    log = Log()
    for key in ("n2", "n3"):
        log.change("create", key)
    log.queue("compact")
    log.read({"n2": rows(1), "n3": rows(1)})
    log.fault()
    log.check({"n2": rows(), "n3": rows()})
    try_twin(log, rows(), ["create", "compact"])
    assert [one.question.key for one in log.comparison.decisions.suspects()] == ["n3"]


@pytest.mark.parametrize(
    ("after", "last", "suspects"),
    [
        (rows("a", "b", id=3), rows("x", "y", id=7), {"get: id"}),
        (rows("b", id=2), rows("x", "y", id=7), ROWS),
        (rows("b", id=2), rows("y", id=7), set()),
        (rows(id=2), rows("y", id=7), ROWS),
        (rows("a", "b", id=3), rows("x", "y", id=8), set()),
    ],
)
def test_values_that_the_server_chooses_may_change_only_as_those_of_the_twin_do(after, last, suspects):
    log = across_fault(Log(), "compact", rows("a", "b", id=2), after)
    try_twin(log, last, first=rows("x", "y", id=7))
    assert log.suspects == suspects


def test_a_twin_that_has_not_caught_up_proves_no_loss():
    log = across_fault(Log(), "compact", rows(1, 2, 3), rows(3))
    try_twin(log, rows(1, 2), first=rows(1, 2))
    assert not log.suspects


@pytest.mark.parametrize(
    ("operation", "after", "delay_s", "mirror", "is_decided"),
    [
        ("compact", rows(3), 0.9, rows(3), True),
        ("compact", rows(3), 0.9, rows(1, 2, 3), False),
        ("compact", rows(2, 3), 0.9, rows(1, 2, 3), False),
        ("compact", rows(2, 3), 1.1, rows(1, 2, 3), True),
        ("tidy", rows(2, 3), 0.9, rows(1, 2, 3), True),
    ],
)
def test_a_change_without_a_key_explains_a_loss_if_slow_or_mirrored(operation, after, delay_s, mirror, is_decided):
    log = Log()
    log.wait(10)
    across_fault(log, operation, rows(1, 2, 3), after, read_after_s=1)
    try_twin(log, rows(3), ("create", "add", operation), delay_s=delay_s, mirrors=[[mirror]])
    assert not log.suspects
    assert bool(list(account.doubts(log.comparison, (), ()))) != is_decided


@pytest.mark.parametrize(("after", "is_compared"), [(rows(1, 2), True), (rows(1), False)])
def test_an_object_that_an_earlier_change_without_a_key_may_have_altered_is_not_compared(after, is_compared):
    log = Log()
    log.queue("compact")
    comparison = across_fault(log, "", rows(1, 2), after).comparison
    assert (account.totals(comparison)[1], bool(comparison.pairs.queued.uncompared)) == (is_compared, not is_compared)


def test_a_later_change_that_was_done_explains_nothing_by_its_effect_on_the_twin():
    log = Log()
    log.change("create", "n2")
    log.queue("tidy", "n2")
    log.change("add", "n2")
    log.read({"n2": rows(1)})
    log.fault()
    log.check({"n2": rows(1, 1)})
    try_twin(log, rows(1), ("create", "tidy", "add"), first=rows())
    assert log.suspects == ROWS


@pytest.mark.parametrize(("deletes", "suspects"), [(("get",), set()), (("other",), GONE), ((), GONE)])
def test_a_pending_request_to_delete_an_object_explains_its_loss(deletes, suspects):
    log = Log(Declaration(name="drop", deletes=deletes))
    assert across_fault(log, "drop", rows(1), None).suspects == suspects
    assert across_fault(Log(Declaration(name="drop", deletes=deletes)), "tidy", rows(1), None).suspects == GONE


def test_a_list_may_stop_naming_an_object_that_a_pending_request_deletes():
    assert not unlisted("tidy", Declaration(name="tidy", deletes=("get",))).suspects


def test_a_twin_may_lose_some_rows_before_it_has_got_the_others():
    log = across_fault(Log(), "tidy", rows(1, 2), rows())
    log.add(Twinned.of("n7", "n2", TwinPurpose.QUEUE))
    for operation, answer in [("add", rows(1)), ("tidy", rows()), ("add", rows(2)), ("tidy", rows())]:
        log.change(operation, "n7")
        log.read({"n7": answer})
    log.add(TwinsEnded.of(TwinPurpose.QUEUE))
    assert not (log.suspects or log.comparison.pairs.late_effects.undecided)


def with_aged_twin(first_change, age_s, after, twin, control):
    """Return a log in which n2 changes at the age of 5 s, and its twin between 1 s before `age_s` and that age."""
    log = Log()
    log.wait(100)
    log.change(first_change, "n2")
    across_fault(log, "tidy", rows(1, 2), after, read_after_s=5)
    log.add(Twinned.of("n7", "n2", TwinPurpose.QUEUE))
    for operation in (first_change, "create", "add"):
        log.change(operation, "n7")
    log.read({"n7": rows(1, 2)})
    log.queue("tidy", "n7")
    for pause_s, answer in [(age_s - 1, rows(1, 2)), (1, twin), (50, twin)]:
        log.wait(pause_s)
        log.read({"n7": answer})
    log.add(Twinned.of("n8", "n7", TwinPurpose.QUEUE))
    born_ns = log.change(first_change, "n8").time_ns
    for control_age_s, answer in control.items():
        log.now_ns = born_ns + round(control_age_s * 1e9)
        log.read({"n8": answer})
    log.add(TwinsEnded.of(TwinPurpose.QUEUE))
    return log


@pytest.mark.parametrize("lost", [None, rows(2)])
@pytest.mark.parametrize(
    ("first_change", "age_s", "control_ages_s", "outcome"),
    [
        ("create", 40, (1, 42.5, 43), "explained"),
        ("create", 40, (1, 41.5, 43), "suspect"),
        ("create", 40, (43,), "explained"),
        ("create", 24, (1, 2, 3), "undecided"),
        ("create", 24, (1, 26.5, 27), "explained"),
        ("lease", 40, (1, 41.5, 43), "suspect"),
        ("lease", 24, (1, 25.5, 27), "undecided"),
        ("lease", 24, (1, 26.5, 27), "explained"),
        ("lease", 8.5, (1, 2, 3), "undecided"),
        ("lease", 7.5, (1, 2, 3), "explained"),
    ],
)
def test_an_older_twin_explains_nothing_if_its_control_expires_too(first_change, age_s, control_ages_s, outcome, lost):
    *intact, last = control_ages_s
    log = with_aged_twin(first_change, age_s, lost, lost, {**dict.fromkeys(intact, rows(1, 2)), last: lost})
    comparison = log.comparison
    (mismatch,) = comparison.expiries.mismatches() or [None]
    is_suspect = not comparison.pairs.late_effects.explain(mismatch) if mismatch else bool(log.suspects)
    is_undecided = bool(comparison.pairs.late_effects.undecided)
    assert (is_suspect, is_undecided) == (outcome == "suspect", outcome == "undecided")


@pytest.mark.parametrize(("control", "is_explained"), [(rows(1, 2), True), (None, False)])
def test_the_end_of_a_twin_counts_for_other_objects_unless_it_has_merely_expired(control, is_explained):
    log = with_aged_twin("create", 40, None, None, {1: rows(1, 2), 43: control})
    log.change("create", "n3")
    log.queue("tidy", "n3")
    log.read({"n3": rows(1)})
    log.fault()
    log.check({"n3": None})
    assert ("n3" not in {one.question.key for one in log.comparison.decisions.suspects()}) == is_explained


@pytest.mark.parametrize("lost", [rows(), None])
@pytest.mark.parametrize(("delay_s", "is_decided"), [(0.9, False), (1.1, True)])
def test_a_past_change_without_a_key_does_not_explain_the_loss_of_a_newer_object(lost, delay_s, is_decided):
    log = Log()
    log.queue("compact")
    try_twin(across_fault(log, "", rows(1), lost, read_after_s=1), lost, delay_s=delay_s)
    assert not log.suspects
    assert bool(log.comparison.pairs.late_effects.undecided) != is_decided


def follow_twin(log, steps, mirrors=()):
    """Add a twin, which gets each change unless that is "", and gives each answer 0.4 s later."""
    log.add(Twinned.of("n7", "n2", TwinPurpose.QUEUE))
    for operation, answer in steps:
        if operation:
            log.change(operation, "n7")
        log.wait(0.4)
        log.read({"n7": answer})
    end_with_mirrors(log, mirrors)


def test_a_twin_shows_the_effects_of_all_pending_changes_and_no_more():
    log = across_fault(Log(), "compact tidy tidy", rows(1, 2), rows(1))
    follow_twin(
        log, [("create", rows()), ("add", rows(1, 2)), ("compact", rows(1, 2)), ("tidy", rows(2)), ("tidy", rows(2))]
    )
    assert log.suspects == ROWS


@pytest.mark.parametrize(
    ("after", "later", "is_decided"),
    [
        (rows(2, 3), [rows(1, 2, 3), rows(3)], False),
        (rows(2, 3), [*[rows(1, 2, 3)] * 2, rows(3)], True),
        (rows(2, 3), [*[rows(1, 2, 3)] * 3, rows(3)], True),
        (rows(2, 3), [*[rows(2, 3)] * 3, rows(3)], True),
        (rows(3), [*[rows(2, 3)] * 3, rows(3)], True),
        (rows(3), [*[rows(3)] * 3, None], False),
        (rows(2, 3), [rows(1, 2, 3, 4), *[rows(1, 2, 3)] * 2, rows(3)], True),
    ],
)
def test_a_change_without_a_key_may_have_lasted_until_the_reading_of_its_last_removal(after, later, is_decided):
    log = across_fault(Log(), "compact", rows(1, 2, 3), after, read_after_s=1)
    first, *rest = later
    follow_twin(log, [("create", rows()), ("add", rows(1, 2, 3)), ("compact", first), *(("", one) for one in rest)])
    assert not log.suspects
    assert bool(log.comparison.pairs.late_effects.undecided) != is_decided


def test_an_object_may_lose_fewer_of_the_server_s_ids_than_its_twin():
    log = across_fault(Log(), "compact", rows("a", "b"), rows("b"))
    try_twin(log, rows(), first=rows("x", "y"))
    assert not log.suspects


def test_the_start_of_a_generated_text_identifies_the_value_of_a_pending_change():
    log = Log()
    log.change("create", "n2")
    log.queue("add", "n2", {"value": "text 16"}, texts=("abcdefgh",))
    log.read({"n2": rows()})
    log.fault()
    log.check({"n2": rows("abcdefghijklmnop")})
    assert not log.suspects


def test_a_list_that_has_stopped_naming_the_twin_explains_the_loss_of_its_original():
    log = unlisted("tidy")
    log.add(Twinned.of("n7", "n2", TwinPurpose.QUEUE))
    for operation, names in [("create", ["n4", "n7"]), ("tidy", ["n4"])]:
        log.change(operation, "n7")
        log.read({"n7": rows()}, names={"all": names})
    log.add(TwinsEnded.of(TwinPurpose.QUEUE))
    assert not (log.suspects or log.comparison.pairs.late_effects.undecided)


def test_a_twin_that_lagged_also_shows_that_a_change_without_a_key_is_past():
    log = across_fault(Log(), "compact", rows(1, 2, 3), rows(2, 3), read_after_s=1)
    follow_twin(log, [("create", rows()), ("add", rows(1)), ("compact", rows(1, 2, 3)), ("", rows(3))])
    assert log.comparison.pairs.late_effects.undecided


@pytest.mark.parametrize(("removing", "is_decided"), [("purge", False), ("compact", True)])
def test_a_recent_change_without_a_key_does_not_make_a_past_one_of_another_operation_recent(removing, is_decided):
    log = Log(Declaration(name="purge", has_key=False))
    log.queue("purge")
    log.wait(5)
    across_fault(log, "compact", rows(1, 2), rows())
    purged = rows() if removing == "purge" else rows(1, 2)
    follow_twin(log, [("create", rows()), ("add", rows(1, 2)), ("purge", purged), ("compact", purged), ("", rows())])
    assert not log.suspects
    assert bool(log.comparison.pairs.late_effects.undecided) != is_decided


@pytest.mark.parametrize(("changes", "is_decided"), [("create add compact", True), ("create compact add", False)])
def test_a_past_change_without_a_key_does_not_explain_the_loss_of_what_an_older_object_got_later(changes, is_decided):
    log = Log()
    for operation in changes.split():
        log.change(operation, "n2", is_queued=operation == "compact")
        log.wait(1)
    log.read({"n2": rows(1)})
    log.fault()
    log.check({"n2": rows()})
    try_twin(log, rows(), delay_s=0.5, mirrors=[[rows() if changes.endswith("compact") else rows(1)]])
    assert not log.suspects
    assert bool(log.comparison.pairs.late_effects.undecided) != is_decided


@pytest.mark.parametrize(
    ("mirrors", "is_decided"),
    [
        ([], False),
        ([[rows(2)]], True),
        ([[rows()]], True),
        ([[rows(1, 2)]], False),
        ([[Failure.TIMED_OUT]], False),
        ([[rows(1, 2)], [rows(1, 2), rows(2)]], True),
        ([[rows(), rows(1, 2)]], False),
        ([[rows(1, 2), None]], False),
        ([[rows(1, 2), rows(2), None]], True),
    ],
)
def test_a_quick_change_without_a_key_explains_a_loss_if_a_living_mirror_keeps_no_more(mirrors, is_decided):
    log = across_fault(Log(), "compact", rows(1, 2), rows(2), read_after_s=1)
    try_twin(log, rows(), mirrors=mirrors)
    assert not log.suspects
    assert bool(log.comparison.pairs.late_effects.undecided) != is_decided


def test_a_mirror_that_has_refused_a_change_explains_nothing():
    log = across_fault(Log(), "compact", rows(1), rows(), read_after_s=1)
    for key, steps in [("n7", [("create", rows()), ("add", rows(1))]), ("n8", [("create", rows())])]:
        log.add(Twinned(key, "n2", is_for_queue=True, is_mirror=key == "n8"))
        for operation, answer in [*steps, ("compact", rows())]:
            log.change(operation, key)
            log.read({key: answer})
    log.add(TwinsEnded.of(TwinPurpose.QUEUE))
    assert log.comparison.pairs.late_effects.undecided


@pytest.mark.parametrize(("delay_s", "is_decided"), [(1.5, False), (2.1, True)])
def test_a_change_without_a_key_is_slow_only_if_it_lasts_until_the_fault(delay_s, is_decided):
    log = Log()
    log.wait(10)
    for operation in ("create", "add", "compact"):
        log.change(operation, "n2", is_queued=operation == "compact")
    log.wait(1)
    log.read({"n2": rows(1)})
    log.wait(1)
    log.fault()
    log.check({"n2": rows()})
    try_twin(log, rows(), delay_s=delay_s)
    assert bool(log.comparison.pairs.late_effects.undecided) != is_decided


@pytest.mark.parametrize(("shown_s", "is_decided"), [(0.32, False), (0.37, True), (0.42, True)])
def test_a_change_without_a_key_is_past_only_if_a_twin_has_shown_its_end_well_before_the_fault(shown_s, is_decided):
    log = across_fault(Log(), "compact", rows(1), rows(), read_after_s=0.39)
    log.add(Twinned.of("n7", "n2", TwinPurpose.QUEUE))
    log.change("create", "n7")
    log.change("add", "n7")
    log.read({"n7": rows(1)})
    log.queue("compact")
    log.wait(shown_s)
    log.read({"n7": rows()})
    log.add(TwinsEnded.of(TwinPurpose.QUEUE))
    assert not log.suspects
    assert bool(log.comparison.pairs.late_effects.undecided) != is_decided


@pytest.mark.parametrize(
    ("earlier", "left", "after", "is_decided"),
    [
        ("compact", rows(), rows(), False),
        ("compact", None, None, False),
        ("compact", rows(2), rows(), False),
        ("compact", rows(2), rows(3), True),
        ("compact", rows(1, 2), rows(), True),
        ("compact compact", rows(), rows(), True),
        ("pop compact", rows(), rows(), True),
    ],
)
def test_a_slow_change_explains_no_loss_of_what_was_written_after_its_effect(earlier, left, after, is_decided):
    log = Log()
    log.change("create", "n2")
    log.read({"n2": rows(1, 2)})
    for operation in earlier.split():
        log.change(operation, "n2", is_queued=operation == "compact")
    log.read({"n2": left})
    log.change("add", "n2")
    log.read({"n2": rows(2, 3)})
    log.fault()
    log.check({"n2": after})
    try_twin(log, after, (*(one.operation for one in log.comparison.objects.changes("n2")), "compact"), rows(2, 3), 5)
    assert not log.suspects
    assert bool(log.comparison.pairs.late_effects.undecided) != is_decided


@pytest.mark.parametrize("declared", [{"resets": True}, {"deletes": ("get",)}])
@pytest.mark.parametrize(("twin", "delay_s", "is_decided"), [(None, 0.9, False), (None, 1.1, True), (rows(1), 0, True)])
def test_a_change_without_a_key_is_timed_even_if_it_is_declared_to_remove_data(declared, twin, delay_s, is_decided):
    log = Log(Declaration(name="compact", has_key=False, **declared))
    assert across_fault(log, "compact", rows(1), None, read_after_s=1).suspects == GONE
    try_twin(log, twin, delay_s=delay_s)
    assert not log.suspects
    assert bool(log.comparison.pairs.late_effects.undecided) != is_decided


def test_an_object_that_a_list_may_stop_naming_counts_as_not_compared():
    assert unlisted("reset").comparison.pairs.queued.uncompared == {"n2"}


def test_an_emptied_object_has_kept_no_fewer_rows_than_a_mirror_that_is_deleted():
    log = across_fault(Log(), "compact", rows(1, 2), rows(), read_after_s=1)
    follow_twin(log, [("create", rows()), ("add", rows(1, 2)), ("compact", None)], [[None]])
    assert not (log.suspects or log.comparison.pairs.late_effects.undecided)


def test_a_twin_that_explains_nothing_needs_no_control():
    log = across_fault(Log(), "tidy", rows(1, 2), rows())
    log.add(Twinned.of("n7", "n2", TwinPurpose.QUEUE))
    log.change("create", "n7")
    for _ in range(3):
        log.read({"n7": rows(1, 2)})
        log.wait(20)
    (mismatch,) = log.comparison.decisions.suspects()
    assert not log.comparison.pairs.late_effects.ages_for_controls(mismatch)


def test_the_growth_of_a_twin_is_not_its_first_loss():
    log = across_fault(Log(), "compact", rows(1, 2, 3, 4), rows(2, 3, 4), read_after_s=1)
    later = [("", rows(1, 2, 3, 4)), ("", rows(1, 2, 3, 4)), ("", rows(3, 4))]
    follow_twin(log, [("create", rows()), ("add", rows(1)), ("compact", rows(1)), *later])
    assert not (log.suspects or log.comparison.pairs.late_effects.undecided)


@pytest.mark.parametrize(("lagging", "purged"), [("a", "b"), ("b", "a")])
def test_a_past_change_without_a_key_is_noticed_at_any_path_that_has_shrunk(lagging, purged):
    def answer(of_lagging, of_purged):
        return rows(dict(sorted({lagging: of_lagging, purged: of_purged}.items())))

    log = across_fault(Log(), "compact", answer([1, 2], [1, 2, 3]), answer([2], [2, 3]), read_after_s=1)
    log.add(Twinned.of("n7", "n2", TwinPurpose.QUEUE))
    steps = [("create", answer([1, 2], [1])), ("add", answer([2], [1, 2, 3])), ("compact", answer([2], [3]))]
    for operation, of_twin in steps:
        log.change(operation, "n7")
        log.read({"n7": of_twin})
    log.add(TwinsEnded.of(TwinPurpose.QUEUE))
    assert log.comparison.pairs.late_effects.undecided


def test_the_rows_of_a_twin_on_two_nodes_do_not_add_up_to_what_was_lost():
    log = across_fault(Log(), "compact", rows(1, 2), rows())
    follow_twin(log, [("create", rows()), ("add", (rows(1), rows())), ("compact", rows(1)), ("", rows())])
    assert log.comparison.pairs.late_effects.undecided


@pytest.mark.parametrize(("before", "after", "suspects"), [(rows(), rows("a"), set()), (rows("a"), rows(), ROWS)])
def test_the_first_answer_of_a_twin_is_a_gain_if_its_first_change_was_pending(before, after, suspects):
    log = Log()
    log.queue("create", "n2")
    log.queue("tidy", "n2")
    log.read({"n2": before})
    log.fault()
    log.check({"n2": after})
    try_twin(log, rows("x"), ("create", "tidy"), first=rows("x"))
    assert log.suspects == suspects


def test_the_removal_by_an_earlier_change_that_was_done_explains_no_loss():
    log = Log()
    log.change("create", "n2")
    log.change("add", "n2")
    log.change("pop", "n2")
    log.queue("tidy", "n2")
    log.read({"n2": rows("a")})
    log.fault()
    log.check({"n2": rows()})
    follow_twin(log, [("create", rows()), ("add", rows("x", "y")), ("pop", rows("x")), ("tidy", rows("x"))])
    assert log.suspects == ROWS


def test_an_old_twin_needs_a_control_even_if_only_its_first_reading_had_the_object():
    log = across_fault(Log(), "tidy", rows(1), None)
    log.add(Twinned.of("n7", "n2", TwinPurpose.QUEUE))
    log.change("create", "n7")
    for answer in (rows(1), None):
        log.wait(20)
        log.read({"n7": answer})
    (mismatch,) = log.comparison.decisions.suspects()
    assert log.comparison.pairs.late_effects.ages_for_controls(mismatch).keys() == {"n2"}


@pytest.mark.parametrize(("earlier", "is_decided"), [(rows(1, 2, 3), False), (rows(1), True)])
def test_only_a_loss_shows_how_many_values_a_change_without_a_key_has_left(earlier, is_decided):
    log = Log()
    log.change("create", "n2")
    log.read({"n2": earlier})
    log.queue("compact")
    log.read({"n2": rows(1, 2)})
    log.change("add", "n2")
    log.read({"n2": rows(1, 2, 4, 5)})
    log.fault()
    log.check({"n2": rows(5)})
    try_twin(log, rows(5), first=rows(1, 2, 4, 5), delay_s=5)
    assert not log.suspects
    assert bool(log.comparison.pairs.late_effects.undecided) != is_decided


def test_a_loss_is_timed_by_the_operation_that_began_it_and_ends_with_its_last_removal():
    log = Log(Declaration(name="purge", has_key=False))
    log.queue("purge")
    log.wait(5)
    across_fault(log, "compact", rows(1, 2), rows())
    log.add(Twinned.of("n7", "n2", TwinPurpose.QUEUE))
    for operation, answer in [("create", rows()), ("add", rows(1, 2)), ("purge", rows(2)), ("compact", rows())]:
        log.change(operation, "n7")
        last = log.read({"n7": answer})
    (loss,) = log.comparison.pairs.late_effects.losses_after_past_changes(log.comparison.decisions.suspects())
    assert (loss.change.operation, loss.ended_ns) == ("purge", last.time_ns)


def test_the_late_growth_of_a_twin_does_not_make_a_change_without_a_key_slow():
    log = across_fault(Log(), "compact", rows(1, 2), rows(), read_after_s=1)
    later = [*[("", rows())] * 3, ("", rows(3))]
    follow_twin(log, [("create", rows()), ("add", rows(1, 2)), ("compact", rows()), *later])
    assert log.comparison.pairs.late_effects.undecided


def test_a_twin_that_is_first_read_after_a_change_without_a_key_has_gained_its_values():
    log = Log()
    log.queue("create", "n2")
    log.queue("compact")
    log.read({"n2": rows()})
    log.fault()
    log.check({"n2": rows("a")})
    log.add(Twinned.of("n7", "n2", TwinPurpose.QUEUE))
    log.queue("create", "n7")
    log.queue("compact")
    log.read({"n7": rows("x")})
    log.add(TwinsEnded.of(TwinPurpose.QUEUE))
    assert not log.suspects
