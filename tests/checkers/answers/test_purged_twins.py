"""An object that differs from its twins is a finding, unless a purge that preceded it can have reached it."""

import pytest
from tests.checkers.answers.logs import Log, rows
from tests.checkers.answers.test_twins import ROWS, Life, add_twins, concluded, live, respond

from seatrial.checkers.answers.log import SurveyKind, Twinned, TwinPurpose, TwinsEnded
from seatrial.checkers.answers.twins import TWINS_MIN

QUICK_S, SLOW_S = 0.1, 2  # The original's fault follows its purge by a second.
EMPTIED = Life(last=rows())


def after_purge(life, twins=TWINS_MIN):
    """Return a log in which n200 was created while a purge was pending, and has got ordinary twins."""
    log = Log()
    log.queue("compact")
    log.wait(1)
    live(log, "n200", life, log.fault, SurveyKind.BASELINE)
    add_twins(log, *[Life()] * twins)
    return log


def repeat_purge(log, left, delay_s, mirror=None):
    """Send the purge to a further twin of n200, which has `left` after `delay_s`."""
    log.add(Twinned.of("n700", "n200", TwinPurpose.QUEUE))
    live(log, "n700", Life())
    log.queue("compact")
    log.wait(delay_s)
    log.read({"n700": left})
    if mirror:
        log.add(Twinned("n701", "n200", is_for_queue=True, is_mirror=True))
        live(log, "n701", Life(last=mirror))
    log.add(TwinsEnded.of(TwinPurpose.QUEUE))


@pytest.mark.parametrize(
    ("left", "delay_s", "mirror", "errors"),
    [
        (rows(), SLOW_S, None, set()),
        (rows(1, 2), SLOW_S, None, ROWS),
        (rows(), QUICK_S, rows(1, 2), ROWS),
        (rows(), QUICK_S, rows(2), set()),
    ],
    ids=["slow", "removes nothing", "too quick", "takes a row from a mirror"],
)
def test_a_loss_is_undecided_if_the_purge_can_have_caused_it_and_otherwise_a_finding(left, delay_s, mirror, errors):
    log = after_purge(EMPTIED)
    repeat_purge(log, left, delay_s, mirror)
    assert concluded(log) == errors
    assert log.comparison.twins.possibly_purged == ([] if errors else ["n200"])


@pytest.mark.parametrize(("left", "errors"), [(rows(1, 2, 2), set()), (rows(1, 2), ROWS), (rows(), ROWS)])
def test_a_gain_is_undecided_only_if_the_queued_change_adds_to_a_twin_too(left, errors):
    log = after_purge(Life(last=rows(1, 2, 2)))
    repeat_purge(log, left, SLOW_S)
    assert concluded(log) == errors
    assert log.comparison.twins.possibly_purged == ([] if errors else ["n200"])


def test_a_loss_that_too_few_twins_have_shown_leaves_no_doubt():
    log = after_purge(EMPTIED, TWINS_MIN - 1)
    repeat_purge(log, rows(), SLOW_S)
    assert not (concluded(log) or log.comparison.twins.possibly_purged)


@pytest.mark.parametrize(
    ("life", "keys"),
    [(EMPTIED, ["n200"]), (Life(), []), (Life(last=rows(1, 2, 2)), ["n200"]), (Life(first=rows(7), last=rows()), [])],
    ids=["a loss", "no difference", "a gain", "unlike its twins before the fault"],
)
def test_a_purge_is_sent_again_only_for_a_credible_difference(life, keys):
    assert [one.question.key for one in after_purge(life).comparison.twins.pending_mismatches()] == keys


def test_a_purge_is_not_sent_again_for_a_loss_that_one_twin_shares():
    log = after_purge(EMPTIED, twins=0)
    add_twins(log, EMPTIED, Life())
    assert not log.comparison.twins.pending_mismatches()


def test_a_purge_is_not_sent_again_for_a_loss_that_has_been_found():
    log = after_purge(EMPTIED)
    assert concluded(log) == ROWS
    live(log, "n201", EMPTIED, log.fault, SurveyKind.BASELINE)
    add_twins(log, Life(), original="n201")
    assert any(log.comparison.twins.originals["n201"].pending.values())
    assert not log.comparison.twins.pending_mismatches()


@pytest.mark.parametrize(
    ("is_changed_again", "left", "is_prevented"),
    [(True, rows(), True), (False, rows(), False), (True, rows(1, 2), False)],
)
def test_a_run_has_a_doubt_if_the_repeated_purge_has_left_later_changes_without_any_twin(
    is_changed_again, left, is_prevented
):
    log = after_purge(EMPTIED)
    repeat_purge(log, left, SLOW_S)
    concluded(log)
    if is_changed_again:
        respond(log, "n200", "add")
    assert log.comparison.twins.were_prevented_by_purge == is_prevented


@pytest.mark.parametrize("was_read", [False, True])
def test_a_run_has_no_such_doubt_if_its_own_purge_would_have_prevented_the_twins_too(was_read):
    log = after_purge(EMPTIED)
    repeat_purge(log, rows(), SLOW_S)
    concluded(log)
    respond(log, "n200", "add")
    if was_read:
        log.read({"n200": rows(3)})
    log.fault()
    log.queue("compact")
    respond(log, "n200", "add")
    assert log.comparison.twins.were_prevented_by_purge == was_read
