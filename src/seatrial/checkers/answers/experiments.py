"""Plans the experiments with twins: new objects that get the changes of others, but no fault.

Two answers alone cannot show whether a fault caused their difference. `size` may have fallen from 3 to 0 because the
kill lost data, or because the rows were due to expire. A twin is the control: if it does the same without a fault, the
fault is not to blame. Each public method here plans the experiment for one question:

- `check`: would an answer that has changed in a fault also have changed without it?
- `comparison`: does an object that was changed during or after a fault behave like one that met none?
- `begin_ageing` and `end_ageing`: has an object merely expired?
- `before_repeated_fault` and `after_repeated_fault`: does an answer change again if its fault is repeated?
- `watch_for_habits`: which answers change by themselves within a minute?
- `await_late_data`: has a field stayed empty only because the faults came before its data showed?

A plan is a generator of `actions`. The sender performs each one, and logs the results, before it asks for the next. So
a plan can depend on what the comparison has concluded by then, and this package sends nothing itself.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Generator, Iterator, Sequence
from itertools import compress, islice
from typing import Final, NamedTuple, TypeAlias

from seatrial.checkers.answers import twin_choice
from seatrial.checkers.answers.actions import (
    AGREEMENT_S,
    PAUSE_S_MAX,
    POLL_S_MIN,
    Action,
    Experiment,
    Pause,
    PlannedChange,
    Read,
    Retry,
    Schedule,
    Send,
    TimedExperiment,
    Twin,
    Watch,
)
from seatrial.checkers.answers.expiries import ROUNDING_NS
from seatrial.checkers.answers.habits import EXISTENCE
from seatrial.checkers.answers.learning import SETTLING_S_MAX
from seatrial.checkers.answers.log import (
    UNUSED_KEY,
    ChangeOutcome,
    Question,
    Responded,
    SurveyKind,
    Twinned,
    TwinPurpose,
    TwinsEnded,
)
from seatrial.checkers.answers.originals import Original
from seatrial.checkers.answers.planner import WIDESPREAD_SHARE, Planner
from seatrial.checkers.answers.rules import Finding, Mismatch
from seatrial.checkers.answers.sequences import Step, Timing
from seatrial.checkers.answers.surveys import ATTEMPTS
from seatrial.checkers.answers.timelines import UNREADABLE
from seatrial.checkers.answers.twins import TWINS_MIN
from seatrial.checkers.problems import Signature
from seatrial.env import Rng

SENDING_S_MAX: Final = 60.0
AGEINGS_MAX: Final = 3
RETRIES: Final = 4
SUSPECTS_PER_SIGNATURE: Final = 4
SUSPECTS_IN_COHORT: Final = 2
PHASES: Final = 2  # A frequent periodic task may reach one batch of twins before it is first read.
MANY_OBJECTS: Final = 5
TWINNINGS_MAX: Final = 3  # A twin is useless if one of its changes has an unknown outcome.
# The times for which twins are watched.
WATCH_S_MIN: Final = 2.0  # A clock that counts whole seconds must move.
WATCH_S_MAX: Final = 4.0  # for a periodic task. `doctor` looks for slower ones.
LATE_DATA_S: Final = 8.0  # With the time for sending and reading, this stays below SETTLING_S_MAX.
SWEEP_S: Final = 65.0  # Many periodic tasks run once a minute.
Plan: TypeAlias = Iterator[Action]
PlanOfTwins: TypeAlias = Generator[Action, None, list[str]]  # It returns their keys.


class FaultRepetition(NamedTuple):
    """An episode, by its index in the plan, whose faults must be repeated for fresh twins to confirm its findings."""

    episode: int
    findings: Sequence[Finding]


class Experiments:
    """The plans of one run. An object may refuse requests for `timeout` seconds while it recovers."""

    def __init__(self, planner: Planner, rng: Rng, timeout: float, *, has_script: bool) -> None:
        self._planner = planner
        self._requests = planner.requests
        self._comparison = comparison = planner.comparison
        self._settings = comparison.settings
        self._objects = comparison.objects
        self._decisions = comparison.decisions
        self._twins = comparison.twins
        self._rng = rng
        self._timeout = timeout
        self._has_script = has_script
        self._ageing: list[str] = []  # the originals of the experiment on expiry
        self._recurring: list[str] = []  # the twins that meet a repeated fault

    def _now_s(self) -> float:
        return self._planner.now_ns() / 1e9

    def _twin_of(self, original: str, purpose: TwinPurpose | None = None) -> Twin:
        """Return a twin with all changes of an object. Without a purpose, it is only watched for habits."""
        key = self._requests.new_key()
        entry = Twinned.of(key, original, purpose) if purpose else None
        return Twin(key, self._planner.changes_of(original, key), entry=entry)

    def _watch_s(self, age_s: float) -> float:
        """Return for how long to watch the twins of objects of this age."""
        return 0 if self._requests.skips_waits else max(WATCH_S_MIN, min(age_s, WATCH_S_MAX))

    # -- answers that have changed although no change was sent

    def check(self, keys: Sequence[str]) -> Plan:
        """Read these objects. Decide each changed answer by twins, and by reading it again."""
        deadline_s, is_first = self._now_s() + self._timeout, True
        yield self._check_of(keys)
        while suspects := self._simplest_changed():
            if not all(self._settings.declared[one.question.read].has_key for one in self._decisions.suspects()):
                yield Pause(self._watch_s(0))  # A twin would change a read without a key, so that is repeated first.
                yield self._check_of([])
            known = set(self._open_differences())
            yield from self._watch_twins(suspects)
            if is_first:
                yield from self._await_objects(len(keys), deadline_s)
                is_first = False
            yield from self._watch_keyless_changes(suspects)
            # The present twins are too young for a difference that has appeared meanwhile, so the next round decides
            # it. A later round does not read the originals while it watches twins, so the loop ends.
            later = [one for one in self._open_differences() if one not in known]
            yield TwinsEnded(is_complete=True, keys=tuple(suspects), postponed=tuple(later))

    def _open_differences(self) -> list[tuple[Question, Signature]]:
        return [(one.question, one.signature) for one in self._decisions.suspects()]

    def _check_of(self, keys: Sequence[str]) -> Read:
        return Read(SurveyKind.CHECK, [*self._planner.undecided_keys(), *keys], self._timeout)

    def _simplest_changed(self) -> list[str]:
        """Return a few keys for each signature.

        What is learned from few operations applies to the most objects, and the youngest object needs the least wait.
        """
        by_signature: defaultdict[Signature, list[str]] = defaultdict(list)
        for suspect in self._decisions.suspects():
            by_signature[suspect.signature].append(suspect.question.key)
        simplest = []
        for keys in by_signature.values():
            keys.sort(key=lambda key: len(self._objects.operations(key)))
            simplest += keys[: SUSPECTS_IN_COHORT if self._settings.has_cohort else SUSPECTS_PER_SIGNATURE]
            simplest.append(max(keys, key=self._objects.created_ns))
        return list(dict.fromkeys(simplest))

    def _new_suspects(self) -> list[Mismatch]:
        """Return the mismatches of the objects that have none of the signatures that have been found."""
        suspects = self._decisions.suspects()
        known = {one.question.key for one in suspects if one.signature in self._decisions.found}
        return [one for one in suspects if one.question.key not in known]

    def _watch_twins(self, keys: Sequence[str], keyless: Collection[Step] = ()) -> Plan:
        """Make twins of some objects, send these changes without a key, and watch the twins."""
        if self._requests.skips_waits:
            return
        batches, watch_s = self._batches_and_watch(keys, self._now_s())
        twins: list[str] = []
        for originals in batches:
            yield Experiment(batch := [self._twin_of(key) for key in originals])
            twins += [twin.key for twin in batch]
        created_s = self._now_s()
        for step in keyless:
            yield Send([[PlannedChange(self._requests.new_key(), step, self._requests.nodes)]])
            yield Read(SurveyKind.UNFAULTED, twins, AGREEMENT_S)
        yield Watch(twins, min(watch_s, WATCH_S_MIN))
        yield Watch(twins, watch_s - WATCH_S_MIN, is_wanted=lambda: bool(self._decisions.suspects()))
        # A change may have set a deadline without declaring that, so a twin must get as old as its original was.
        while not keyless and (age_s := self._now_s() - created_s) < (wanted_s := self._age_to_reach_s(keys)):
            yield Pause(max(POLL_S_MIN, min(age_s, wanted_s - age_s)))
            yield Read(SurveyKind.UNFAULTED, twins, AGREEMENT_S)

    def _age_to_reach_s(self, keys: Collection[str]) -> float:
        """Return the least age by which one of these objects had shown each new signature."""
        ages_ns: defaultdict[Signature, list[int]] = defaultdict(list)
        for suspect in self._new_suspects():
            key = suspect.question.key
            if key in keys and self._objects.changes(key):
                ages_ns[suspect.signature].append(suspect.replies.ended_ns - self._objects.created_ns(key))
        return max(map(min, ages_ns.values()), default=0) / 1e9

    def _batches_and_watch(self, keys: Sequence[str], now_s: float) -> tuple[list[list[str]], float]:
        """Return the originals of each batch of twins, and the time for which to watch them all."""
        new = [one.question.key for one in self._new_suspects() if one.question.key in keys]
        age_s = now_s - min((self._objects.changed_ns(key) / 1e9 for key in new), default=now_s)
        if not self._settings.has_cohort:
            return [[key] for key in keys], self._watch_s(age_s)
        originals = [key for key in keys if key != UNUSED_KEY]
        if UNUSED_KEY in keys:  # Some recent objects stand for all that a read without a key may concern.
            originals += islice(filter(self._planner.remembers, reversed(self._requests.keys)), SUSPECTS_IN_COHORT)
        if not new:  # The twins of an earlier episode have been watched for these signatures.
            return [originals], 0
        phases = 1 if self._has_script else PHASES
        return [originals] * phases, self._watch_s(age_s)

    def _watch_keyless_changes(self, keys: Sequence[str]) -> Plan:
        """Repeat the experiment with the changes without a key that the suspects have met, which may act late."""
        remaining = [one.question.key for one in self._decisions.suspects() if one.question.key in keys]
        changes = (one for key in remaining for one in self._objects.keyless_changes(key))
        if keyless := {one.operation: Step(one.operation, one.value) for one in changes}:
            yield from self._watch_twins(list(dict.fromkeys(remaining)), keyless.values())

    def _await_objects(self, objects: int, deadline_s: float) -> Plan:
        """Read the undecided objects again, because all nodes may have been replaying their logs.

        No other load shows when the nodes of a cohort serve again. So they get more time while objects return, or while
        most objects are missing.
        """
        while True:
            undecided = self._planner.undecided_keys()
            yield self._check_of([])
            remaining = self._new_suspects()
            is_returning = bool(remaining) and len(self._planner.undecided_keys()) < len(undecided)
            missing = {one.question.key for one in remaining if one.actual is None or EXISTENCE in one.differences}
            is_widespread = objects >= MANY_OBJECTS and len(missing) > WIDESPREAD_SHARE * objects
            has_time = self._settings.has_cohort and self._now_s() < deadline_s
            if not (has_time and (is_returning or is_widespread)):
                return
            yield Pause(max(PAUSE_S_MAX, self._timeout / 6))

    # -- findings that a slow periodic task could explain

    def faults_to_repeat(self) -> list[FaultRepetition]:
        by_episodes = sorted(self._comparison.recurrences.originals().items())
        return [FaultRepetition(episodes - 1, list(findings.values())) for episodes, findings in by_episodes]

    def before_repeated_fault(self, repetition: FaultRepetition) -> Plan:
        """Make a twin for each finding, with the changes that its object had got by then."""
        twins = []
        for finding in repetition.findings:
            twin = self._twin_of(finding.mismatch.question.key, TwinPurpose.RECURRENCE)
            twins.append(twin._replace(earlier=twin.earlier[: len(finding.changes)]))
        yield Experiment(twins)
        self._recurring = [twin.key for twin in twins]

    def after_repeated_fault(self) -> Plan:
        if twins := self._recurring:
            self._recurring = []
            yield Read(SurveyKind.BASELINE, twins, self._timeout)
            yield TwinsEnded.of(TwinPurpose.RECURRENCE)

    # -- the habits that `doctor` looks for, and data that no read has shown

    def watch_for_habits(self, keys: Sequence[str], seconds: float) -> Plan:
        """Watch these objects, and a short twin for each of their operations.

        A deadline passes only once, but a periodic task returns. So if an object that may expire changes by itself, it
        gets its changes again, except those that set a deadline.
        """
        twins = yield from self._repeat_first_uses(keys)
        keys, end_s = [*twins, *keys], self._now_s() + seconds
        rest_s = SETTLING_S_MAX  # An earlier change would hide how late a read without a key shows the first ones.
        while (remaining_s := end_s - self._now_s()) > 2 * rest_s:
            yield Watch(keys, rest_s, self._timeout)
            if changed := [key for key in self._planner.keys_changed_by_themselves() if key in keys]:
                yield Send([self._without_deadlines(key) for key in changed])
                yield Read(SurveyKind.UNFAULTED, keys, self._timeout)
            rest_s *= 2
        yield Watch(keys, remaining_s, self._timeout)

    def _without_deadlines(self, key: str) -> list[PlannedChange]:
        changes = self._planner.changes_of(key, key)
        return [one for one in changes if not self._settings.declared[one.step.operation].expires]

    def await_late_data(self) -> Plan:
        """Watch a twin for each operation, if a fault may have destroyed data before it showed."""
        is_known = self._requests.skips_late_data or self._requests.watch_s  # to the search, or to `doctor`
        if self._has_script or is_known or not self._may_hide_data():
            return
        if twins := (yield from self._repeat_first_uses(self._requests.keys)):
            yield Watch(twins, LATE_DATA_S, is_wanted=self._may_hide_data)

    def _repeat_first_uses(self, keys: Sequence[str]) -> PlanOfTwins:
        """Make a short twin for each operation of these objects, which is read soon after it."""
        twins = []
        for original, count in twin_choice.first_uses(self._objects, keys):
            twin = self._twin_of(original)
            are_acknowledged = (one.is_acknowledged for one in self._objects.changes(original))
            twins.append(twin._replace(earlier=list(compress(twin.earlier[:count], are_acknowledged))))
        yield Experiment(twins)
        return [twin.key for twin in twins]

    def _may_hide_data(self) -> bool:
        """Return whether a read may not have shown some data, and it is unknown how soon it shows a change."""
        reads = (one for one in self._comparison.habits.values() if not one.settling_ns)
        return any(map(self._comparison.tally.seen.may_lack_data, reads))

    # -- objects that may have expired

    def begin_ageing(self) -> Plan:
        """Make twins of the objects that may have expired, and let them age. No fault may follow until `end_ageing`."""
        expiries = self._comparison.expiries
        self._ageing = sorted(expiries.keys, key=lambda key: len(self._objects.changes(key)))
        for _ in range(TWINNINGS_MAX):
            if originals := expiries.lacking_twins():
                yield self._at_same_ages(originals)
            yield from self._await_ages()

    def end_ageing(self) -> Plan:
        if self._ageing:
            yield from self._await_ages()
            yield Read(SurveyKind.BASELINE, self._ageing)
            yield TwinsEnded.of(TwinPurpose.EXPIRY)

    def _await_ages(self) -> Plan:
        """Wait until each twin has lost what its original has, or is as old as that was."""
        expiries, pause_s = self._comparison.expiries, 0.0
        while waiting := expiries.too_young():
            yield Pause(pause_s)
            resting, pause_s = expiries.resting(self._planner.now_ns()), POLL_S_MIN
            yield Read(SurveyKind.UNFAULTED, [key for key in waiting if key not in resting], AGREEMENT_S)

    def _at_same_ages(self, originals: Sequence[str]) -> TimedExperiment:
        """Return twins whose changes meet the same deadlines as those of their originals. All of them end together.

        A system may round a deadline. So further twins begin in another part of a second, and get the changes after a
        pause sooner or later.
        """
        schedules: list[tuple[str, Schedule]] = []
        for original in originals:
            schedules.append((original, exact := self._schedule_of(original)))
            _, after_pause = exact.split()
            for shift_ns in (-ROUNDING_NS, ROUNDING_NS) if after_pause else (0,):
                schedules.append((original, self._schedule_of(original, -ROUNDING_NS // 2).shifted(shift_ns)))
        end_ns = self._planner.now_ns() - min(one.start_ns for _, one in schedules)
        entries = [Twinned.of(one.changes[0].key, original, TwinPurpose.EXPIRY) for original, one in schedules]
        return TimedExperiment(entries, [one._replace(start_ns=end_ns + one.start_ns) for _, one in schedules])

    def _schedule_of(self, original: str, end_ns: int = 0) -> Schedule:
        """Return the changes of a new twin, at the same ages as those of its original, so that they end at `end_ns`."""
        delays_ns = self._objects.ages_ns(original)
        pairs = zip(self._twin_of(original).earlier, delays_ns, strict=True)
        return Schedule(end_ns - delays_ns[-1], [change._replace(delay_ns=delay_ns) for change, delay_ns in pairs])

    # -- objects that were changed during or after a fault

    def comparison(self, scripted: Sequence[str], drawn: Sequence[str]) -> Plan | None:
        """Give twins to the scripted objects that need one, and to some of the drawn ones. All have just been read.

        Return None if no object gets one. Otherwise, the sender must log `TwinsEnded` however the plan ends.
        """
        originals = list(twin_choice.candidates(self._twins, scripted))
        originals += twin_choice.sample(self._twins, list(twin_choice.candidates(self._twins, drawn)), self._rng)
        return self._compare(originals) if originals else None

    def _compare(self, originals: Sequence[Original]) -> Plan:
        """Begin with one twin each, and add more only for the objects that still differ."""
        yield self._imitating(originals)
        yield self._partial_twins()
        yield self._imitating(self._differing())
        yield from self._await_recovery()
        yield self._partial_twins()
        yield self._imitating(twin_choice.references(self._twins, self._differing()))
        for _ in range(AGEINGS_MAX):
            if suspects := self._simplest_differing():
                yield from self._add_older_twins(suspects)
        yield self._partial_twins()  # A field that has since turned out to vary may have hidden another difference.
        if any(map(self._twins.lacks_retry, self._differing())):
            yield from self._await_recovery()

    def _imitating(self, originals: Sequence[Original], watch_s: float = 0) -> Experiment:
        return Experiment([self._imitation_of(one) for one in originals], watch_s, SENDING_S_MAX)

    def _partial_twins(self) -> Experiment:
        missing = self._twins.missing_partial_twins
        twins = [self._imitation_of(one, omitted) for one in self._differing() for omitted in missing(one)]
        return Experiment(twins, sending_s_max=SENDING_S_MAX)

    def _differing(self) -> list[Original]:
        """Return the objects that differ from their twins so far."""
        originals = (one for one in self._twins.originals.values() if not one.is_reference)
        return list(filter(self._twins.differences, originals))

    def _simplest_differing(self) -> list[Original]:
        """Return an object for each signature that has not had the whole experiment."""
        suspects = filter(self._twins.is_credible, self._differing())
        covered, simplest = set(self._twins.established), []
        for suspect in sorted(suspects, key=lambda one: (-len(one.twins), len(one.responses))):
            signatures = {one.signature for one in self._twins.mismatches(suspect)}
            if len(suspect.twins) < TWINS_MIN and not signatures <= covered:
                simplest.append(suspect)
            covered |= signatures
        return simplest

    def _add_older_twins(self, suspects: Sequence[Original]) -> Plan:
        """Add twins that grow older, in case the difference is due to time or to chance."""
        age_s = max(one.age_ns for one in suspects) / 1e9
        watch_s = self._watch_s(age_s)
        yield self._imitating([one for one in suspects for _ in range(TWINS_MIN - len(one.twins))], watch_s)
        yield Read(SurveyKind.UNFAULTED, [one.twins[0].key for one in suspects], AGREEMENT_S)
        if differing := self._differing():
            yield Read(SurveyKind.BASELINE, [one.key for one in differing])

    def _await_recovery(self) -> Plan:
        """Repeat the changes and the reads that only the originals refuse."""
        for attempt in range(RETRIES + 1):
            found = [(one, difference) for one in self._differing() for difference in self._twins.differences(one)]
            refused = [one.response for _, one in found if one.response and one.is_refusal]
            unreadable = [one.key for one, difference in found if difference.actual is UNREADABLE]
            if not (refused or unreadable):
                return
            yield Pause(self._timeout / RETRIES if attempt else 0)
            if unreadable:
                yield Read(SurveyKind.BASELINE, unreadable)
            yield from map(self._retry_of, refused)

    def _retry_of(self, refused: Responded) -> Retry:
        other_nodes_first = sorted(self._requests.nodes, key=lambda node: node == refused.node)
        return Retry(PlannedChange(refused.key, refused.step, other_nodes_first))

    def _imitation_of(self, original: Original, omitted: tuple[int, ...] = ()) -> Twin:
        """Return a twin that gets an object's requests, even the rejected ones, apart from those that are `omitted`."""
        key = self._requests.new_key()
        earlier: list[PlannedChange] = []
        later: list[PlannedChange] = []
        for index, response in enumerate(original.responses):
            if index not in omitted:
                insists = response.outcome is ChangeOutcome.ACCEPTED
                change = PlannedChange(key, response.step, self._nodes_for(response), ATTEMPTS if insists else 1)
                (earlier if index < original.baseline.changes else later).append(change)
        return Twin(key, earlier, later, Twinned(key, original.key, omitted, original.is_reference))

    def _nodes_for(self, response: Responded) -> list[int | None]:
        """Return the node that the original used, and then the others, in case the leader has changed."""
        nodes = sorted(self._requests.nodes, key=lambda node: node != response.node)
        is_plain_rejection = response.outcome is ChangeOutcome.REJECTED and response.step.timing is Timing.BEFORE
        return nodes[:1] if is_plain_rejection else nodes
