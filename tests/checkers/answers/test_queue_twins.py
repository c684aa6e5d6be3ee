"""A twin gets its original's changes in stages, and is read until it has had time to show them."""

from itertools import chain, count
from types import SimpleNamespace

import pytest
from tests.checkers.answers.logs import Log, rows

from seatrial.checkers.answers import actions
from seatrial.checkers.answers.log import Declaration, TwinsEnded
from seatrial.checkers.answers.planner import Planner
from seatrial.checkers.answers.queue_twins import QueueTwins

SLOW_CHANGE_S = 65


class Experiment:
    """Performs the plan for n2, which has lost its row. Each operation in `delays_s` is queued for that long.

    A number among the `changes` is a pause.
    """

    def __init__(self, changes, delays_s, *declared, age_s=0, began_s=100):
        self.log, self.delays_s, self.sent = Log(*declared), delays_s, []
        self.of_control, self.of_mirrors = [], []  # Each mirror has a list of its own.
        self.log.wait(began_s)
        for operation in changes.split():
            if operation.isdigit():
                self.log.wait(int(operation))
            else:
                self.log.change(operation, "n2", is_queued=operation in delays_s)
        self.log.fault()  # No declared time has settled the changes.
        self.log.wait(max([age_s, *(one.settles_within for one in declared)]))
        self.log.read({"n2": rows(1)})
        self.log.fault()
        self.log.check({"n2": rows()})

    def answer(self):
        return self._answer_after(self.sent)

    def answer_of_mirror(self):
        return self._answer_after(self.of_mirrors[-1])

    def _answer_after(self, sent):
        applied = [name for name, time_s, _ in sent if time_s + self.delays_s.get(name, 0) <= self.now_s()]
        values = []
        for name in applied:
            values = [*values, 1] if name == "add" else [] if name in ("pop", "compact") else values
        return rows(*values) if "create" in applied else None

    def now_s(self):
        return self.log.now_ns / 1e9

    def planner(self):
        keys = (f"n{number}" for number in count(10))
        requests = SimpleNamespace(new_key=keys.__next__, nodes=[1])
        return Planner(self.log.comparison, requests, (), lambda: self.log.now_ns)

    def run(self):
        """Return the operations of each stage, and the time that the plan took."""
        planner, began_s = self.planner(), self.now_s()
        mismatches = [*self.log.comparison.decisions.suspects(), *self.log.comparison.expiries.mismatches()]
        plan = QueueTwins(planner, mismatches, SLOW_CHANGE_S).plan()
        for number, action in enumerate(plan):
            self._perform(action, number)
            assert planner.is_watching_queue_twins() != isinstance(action, TwinsEnded)
        stages = sorted({stage for *_, stage in self.sent})
        return [" ".join(name for name, _, at in self.sent if at == stage) for stage in stages], self.now_s() - began_s

    def _is_control(self, key):
        return key != "n10" and any(getattr(one, "original", None) == "n10" for one in self.log.entries)

    def answer_of_control(self):
        return rows(1)

    def _perform(self, action, stage):
        match action:
            case actions.Experiment([twin]):
                if twin.entry.is_mirror:
                    self.of_mirrors.append([])
                self.log.add(twin.entry)
                self._perform(actions.Send([twin.earlier]), stage)
            case actions.Send(series):
                for key, step, *_ in chain(*series):
                    sent = self.of_control if self._is_control(key) else self.sent
                    (self.of_mirrors[-1] if self.of_mirrors else sent).append((step.operation, self.now_s(), stage))
                    self.log.change(step.operation, key, is_queued=step.operation in self.delays_s)
            case actions.Read(_, [key]):
                answer = self.answer_of_control if self._is_control(key) else self.answer
                self.log.read({key: self.answer_of_mirror() if self.of_mirrors else answer()})
            case actions.Pause(seconds):
                assert 0.1 <= seconds <= 10 or self.of_mirrors
                self.log.wait(seconds)
            case _:
                assert isinstance(action, TwinsEnded)
                self.log.add(action)


NEVER = 1e6


@pytest.mark.parametrize(
    ("changes", "stages"),
    [
        ("create add add tidy", ["create", "add add", "tidy", "tidy"]),
        ("create compact add tidy add compact", ["create", "add", "tidy", "add", "compact", "compact", "tidy compact"]),
        ("create add" + " tidy" * 8, ["create", "add", "tidy tidy", *["tidy"] * 7]),
        ("create add" + " compact" * 30, ["create", "add", "compact", " ".join(["compact"] * 23), "compact"]),
    ],
)
def test_the_first_change_and_each_pending_one_begin_a_stage_and_unshown_ones_are_repeated(changes, stages):
    assert Experiment(changes, {"tidy": NEVER, "compact": NEVER}).run()[0] == stages


@pytest.mark.parametrize(
    ("last", "delay_s", "is_explained", "seconds"),
    [
        ("pop", 1, True, (1, 2)),
        ("pop", 15, True, (36, 46)),
        ("pop", 60, True, (120, 150)),
        ("pop", NEVER, False, (68, 78)),
        ("compact", 1, True, (4, 6)),
        ("compact", 15, True, (36, 46)),
        ("compact", 60, True, (120, 150)),
        ("compact", NEVER, False, (65, 75)),
    ],
)
def test_a_change_gets_a_minute_to_show(last, delay_s, is_explained, seconds):
    experiment = Experiment(f"create add {last}", {last: delay_s})
    shortest_s, longest_s = seconds
    assert shortest_s <= experiment.run()[1] <= longest_s
    assert bool(experiment.log.suspects) != is_explained


@pytest.mark.parametrize(("settles_within", "is_explained"), [(0, False), (100, True)])
def test_a_change_may_take_longer_if_the_read_declares_that(settles_within, is_explained):
    experiment = Experiment(
        "create add pop", {"pop": 90}, Declaration(name="get", reads=True, settles_within=settles_within)
    )
    experiment.run()
    assert bool(experiment.log.suspects) != is_explained


@pytest.mark.parametrize("delay_s", [2, 4, 10])
def test_a_twin_that_merely_lags_in_a_slow_queue_explains_no_loss(delay_s):
    experiment = Experiment("create add add compact", {"create": delay_s, "add": 1.5 * delay_s - 3, "compact": NEVER})
    experiment.run()
    assert experiment.log.suspects


def test_a_twin_that_keeps_changing_is_given_up():
    experiment = Experiment("create add compact", {"compact": NEVER})
    experiment.answer = lambda: rows(1, time=experiment.now_s())
    assert 100 <= experiment.run()[1] <= 103


@pytest.mark.parametrize("operation", ["tidy", "compact"])
@pytest.mark.parametrize(("age_s", "is_explained"), [(9, False), (11, True)])
def test_a_change_that_removes_only_old_rows_meets_the_twin_at_its_original_s_age(operation, age_s, is_explained):
    experiment = Experiment(f"create add {operation}", {operation: 0}, age_s=age_s)

    def answer():
        names, times_s, _ = zip(*experiment.sent, strict=True)
        return rows() if "add" not in names or times_s[-1] - times_s[names.index("add")] > 10 else rows(1)

    experiment.answer = answer
    experiment.run()
    assert bool(experiment.log.suspects) != is_explained


@pytest.mark.parametrize(("ttl_s", "is_explained"), [(40, False), (60, True)])
def test_a_control_without_the_pending_changes_shows_whether_the_twin_has_merely_expired(ttl_s, is_explained):
    experiment = Experiment("create add tidy add pop", {"tidy": NEVER, "pop": 35})
    experiment.answer_of_control = lambda: rows(1) if experiment.now_s() < experiment.of_control[0][1] + ttl_s else None
    experiment.run()
    assert [name for name, *_ in experiment.of_control] == ["create", "add", "add"]
    assert bool(experiment.log.suspects) != is_explained


def test_a_control_is_read_two_seconds_after_each_age_at_which_a_twin_has_lost_something():
    experiment = Experiment("create add tidy", {"tidy": NEVER})
    twins = QueueTwins(experiment.planner(), experiment.log.comparison.decisions.suspects(), SLOW_CHANGE_S)
    ages_s = []
    for stage, action in enumerate(twins._watch_controls([("n2", 50 * 10**9), ("n2", 31 * 10**9)])):
        experiment._perform(action, stage)
        if isinstance(action, actions.Read):
            ages_s.append(round(experiment.now_s() - experiment.of_control[0][1], 1))
    assert {33, 52} <= set(ages_s)


def test_a_control_also_gets_the_first_change_and_a_deadline_that_were_pending():
    experiment = Experiment("create lease add pop", {"create": 0, "lease": 0, "pop": 15})
    experiment.run()
    assert [name for name, *_ in experiment.of_control] == ["create", "lease", "add"]


@pytest.mark.parametrize(
    ("changes", "delays_s", "repeated"),
    [
        ("create add tidy drop", {"tidy": NEVER}, "tidy"),
        ("create drop tidy" + " add" * 6, {"drop": NEVER, "tidy": NEVER, "add": 0}, "tidy"),
    ],
)
def test_only_the_last_queued_change_that_has_altered_nothing_is_repeated(changes, delays_s, repeated):
    assert Experiment(changes, delays_s).run()[0][-1] == repeated


def test_an_unshown_change_gets_its_time_although_a_later_one_has_shown():
    add = Declaration(name="add", constants=(("last", "7"),))
    experiment = Experiment("create tidy add", {"tidy": NEVER, "add": 0}, add)
    experiment.answer = lambda: rows(1, last=7) if len(experiment.sent) > 2 else rows()
    assert experiment.run()[0][-1] == "tidy"


@pytest.mark.parametrize(("delay_s", "stage_s"), [(1, (3, 3.2)), (4, (8, 10)), (10, (12.5, 12.7))])
@pytest.mark.parametrize("began_s", [1, 100])
def test_a_stage_gets_twice_the_time_of_the_first_change_within_limits(delay_s, stage_s, began_s):
    experiment = Experiment("create add tidy drop", {"create": delay_s, "tidy": NEVER}, began_s=began_s)
    experiment.run()
    (_, tidied_s, _), (_, dropped_s, _) = experiment.sent[2:4]
    assert stage_s[0] <= dropped_s - tidied_s <= stage_s[1]


def test_each_operation_without_a_key_is_sent_alone_and_the_most_recent_one_last():
    purge = Declaration(name="purge", has_key=False)
    experiment = Experiment("create add compact purge compact", {"compact": NEVER, "purge": NEVER}, purge)
    assert experiment.run()[0] == ["create", "add", "purge", "compact", "compact", "purge compact"]


def test_a_repeated_change_without_a_key_does_not_reach_the_control():
    experiment = Experiment("create add compact", {"compact": 40}, age_s=20)

    def answer_of_control():
        applied_s = [time_s + 40 for name, time_s, _ in experiment.sent if name == "compact"]
        is_purged = any(experiment.of_control[0][1] < time_s <= experiment.now_s() for time_s in applied_s)
        return rows() if is_purged else rows(1)

    experiment.answer_of_control = answer_of_control
    experiment.run()
    assert experiment.of_control
    assert not (experiment.log.suspects or experiment.log.comparison.pairs.late_effects.undecided)


@pytest.mark.parametrize(("delay_s", "stages"), [(1, ["compact"]), (NEVER, ["compact", "purge"])])
def test_an_operation_that_preceded_the_object_is_sent_only_if_the_others_explain_too_little(delay_s, stages):
    purge = Declaration(name="purge", has_key=False)
    experiment = Experiment("purge create add compact", {"compact": delay_s, "purge": NEVER}, purge)
    assert list(dict.fromkeys(experiment.run()[0])) == ["create", "add", *stages]


def purged_if_old(experiment, sent, age_s, delay_s):
    """Return the answer of a store whose purge removes the row after `delay_s`, if it is `age_s` old by then."""
    added_s = [time_s for name, time_s, _ in sent if name == "add"]
    purged_s = [time_s + delay_s for name, time_s, _ in sent if name == "compact"]
    is_purged = not added_s or any(added_s[-1] + age_s <= time_s <= experiment.now_s() for time_s in purged_s)
    return rows() if is_purged else rows(1)


def retention(changes, row_age_s, delay_s, age_s):
    """Return a finished experiment, whose original met its fault `age_s` after its last change."""
    experiment = Experiment(changes, {"compact": delay_s}, age_s=age_s)
    experiment.answer = lambda: purged_if_old(experiment, experiment.sent, row_age_s, delay_s)
    experiment.answer_of_mirror = lambda: purged_if_old(experiment, experiment.of_mirrors[-1], row_age_s, delay_s)
    experiment.run()
    assert not experiment.log.suspects
    return experiment


@pytest.mark.parametrize(
    ("changes", "mirrors", "offsets_s"),
    [
        ("create add 2 compact", 1, [0, 0, 2]),
        ("create 2 add compact", 3, [0, 2, 2]),
        ("compact 1 create add", 3, [0, 1, 1]),
        ("compact 1 create add 2 compact", 1, [0, 0, 2]),
        ("create compact 100 add compact", 3, [0, 65, 65]),
    ],
)
def test_a_mirror_gets_its_changes_at_the_original_s_intervals_until_one_loses_as_much(changes, mirrors, offsets_s):
    experiment = retention(changes, row_age_s=1.5, delay_s=0.3, age_s=2)
    assert len(experiment.of_mirrors) == mirrors
    times_s = [time_s for _, time_s, _ in experiment.of_mirrors[0]]
    assert [time_s - times_s[0] for time_s in times_s] == pytest.approx(offsets_s, abs=0.05)
    assert bool(experiment.log.comparison.pairs.late_effects.undecided) == (mirrors == 3)


@pytest.mark.parametrize("changes", ["create add compact", "create add compact compact"])
@pytest.mark.parametrize("age_s", [1.2, 1.3, 1.4, 1.7])
@pytest.mark.parametrize(("margin_s", "is_slow"), [(-0.12, False), (-0.02, True), (0.02, True)])
def test_a_twin_is_read_just_before_its_request_is_as_old_as_the_original_s_at_the_fault(
    changes, age_s, margin_s, is_slow
):
    experiment = retention(changes, row_age_s=age_s + 0.5, delay_s=age_s + margin_s, age_s=age_s)
    assert bool(experiment.of_mirrors) != is_slow
    assert bool(experiment.log.comparison.pairs.late_effects.undecided) != is_slow


def test_a_mirror_s_late_change_does_not_shorten_the_next_interval():
    class SlowToCreate(Experiment):
        def _perform(self, action, stage):
            super()._perform(action, stage)
            if self.of_mirrors and isinstance(action, actions.Send) and len(self.of_mirrors[-1]) == 1:
                self.log.wait(0.5)

    experiment = SlowToCreate("create add 2 compact", {"compact": 0.3}, age_s=2)
    experiment.run()
    _, (_, added_s, _), (_, purged_s, _) = experiment.of_mirrors[0]
    assert purged_s - added_s == pytest.approx(2, abs=0.05)


def test_later_mirrors_follow_at_growing_intervals():
    experiment = retention("create add compact", row_age_s=1.5, delay_s=0.3, age_s=2)
    first_s, second_s, third_s = (sent[0][1] for sent in experiment.of_mirrors)
    assert 3 <= second_s - first_s < third_s - second_s - 0.4 < 6


def test_a_change_that_was_done_does_not_share_the_stage_of_a_pending_one():
    assert Experiment("create tidy add", {"tidy": NEVER}).run()[0][:3] == ["create", "tidy", "add"]


def test_an_operation_that_followed_an_object_s_creation_is_sent_at_once():
    purge = Declaration(name="purge", has_key=False)
    experiment = Experiment("create purge add compact", {"compact": 1, "purge": NEVER}, purge)
    assert experiment.run()[0][:4] == ["create", "add", "purge", "compact"]


def test_a_change_is_not_repeated_before_a_twin_is_as_old_as_a_young_original():
    experiment = retention("create add compact", row_age_s=0.8, delay_s=0, age_s=0.9)
    assert experiment.sent[-1][1] - experiment.sent[1][1] >= 0.9


@pytest.mark.parametrize(("row_age_s", "delay_s", "has_mirror"), [(10, 0.3, True), (0, 40, False)])
def test_a_control_or_a_mirror_is_made_only_once_the_repeated_change_has_had_its_time(row_age_s, delay_s, has_mirror):
    experiment = retention("create add compact", row_age_s, delay_s, age_s=12 if has_mirror else 15)
    assert bool(experiment.of_mirrors) == has_mirror != bool(experiment.of_control)
    first_s, repeated_s = (time_s for name, time_s, _ in experiment.sent if name == "compact")
    _, made_s, _ = (experiment.of_mirrors[0] if has_mirror else experiment.of_control)[0]
    read_s = (
        max(one.time_ns for one in experiment.log.entries if getattr(one, "question", None) == ("get", "n10")) / 1e9
    )
    lost_s = repeated_s + delay_s if has_mirror else first_s + delay_s
    assert made_s >= read_s >= lost_s + repeated_s - first_s


def test_a_mirror_is_watched_for_as_long_as_it_loses_rows():
    experiment = Experiment("create add compact", {"compact": 0}, age_s=2)
    experiment.answer_of_mirror = lambda: rows(*range(20 - int(experiment.now_s() - experiment.of_mirrors[-1][0][1])))
    experiment.run()
    assert len(experiment.of_mirrors) == 1
    assert not (experiment.log.suspects or experiment.log.comparison.pairs.late_effects.undecided)
