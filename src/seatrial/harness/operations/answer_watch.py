"""Asks every node the declared reads, and performs the experiments that `checkers.answers` plans. It logs each result.

Invariant: every method may be cancelled, and the log then shows how far it got. These requests are not in the history.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, compress
from typing import Final

from msgspec import structs

from seatrial.checkers.access import DECLARED_READ
from seatrial.checkers.answers import actions
from seatrial.checkers.answers.actions import AGREEMENT_S, PAUSE_S_MAX, PAUSE_S_MIN, POLL_S_MIN, PlannedChange
from seatrial.checkers.answers.log import (
    PREFIX,
    UNUSED_KEY,
    Failure,
    Question,
    Reading,
    Reply,
    Retried,
    Role,
    Survey,
    Surveyed,
    SurveyKind,
    TwinsEnded,
    TwinsRead,
)
from seatrial.checkers.answers.planner import SETTLE_S, Planner
from seatrial.checkers.answers.sequences import ChangeSequence, Step
from seatrial.env import Rng
from seatrial.harness.operations.change_sender import ChangeSender
from seatrial.harness.operations.declaration import Operation
from seatrial.harness.operations.operation_log import OperationLog
from seatrial.harness.operations.operation_requests import OperationRequests
from seatrial.harness.workloads.base import Client, Completion, Request
from seatrial.history import OpType

CALIBRATION_S: Final = 5.0
UNTOUCHED_S: Final = 0.2
SURVEY_PATIENCES_MAX: Final = 3  # A node may need all of its time to recover, and only then show a difference.
ROUND_S_MAX: Final = 60.0  # for one node's answers to all questions
POLL_S_MAX: Final = 5.0
REFRESH_S: Final = 1.0  # Many indexes show a change within this time.
SUPPLIED_OBJECTS: Final = 12  # for the calibration, if the changes come from a source
KEPT_KEYS: Final = 6
WIDTH: Final = 4  # twins at a time
WATCHED_MAX: Final = 24  # While the nodes differ on more questions than this, only so many are repeated.


class AnswerWatch:
    """The surveys of one run. `new_client` receives a timeout, and `request_s` is the usual one.

    Attributes:
        find_leader: Returns the leader, or None. It is set if the system declares that only its leader serves.
    """

    def __init__(
        self, requests: OperationRequests, log: OperationLog, new_client: Callable[[float], Client], request_s: float
    ) -> None:
        self._requests = requests
        self._log = log
        self._settings = log.settings
        self.planner = Planner(log.comparison, requests, log.accepting, log.now_ns)
        self._new_client = new_client
        self._request_s = request_s
        self._rng = Rng(0)
        self._now = asyncio.get_running_loop().time
        self._sender = ChangeSender(log, partial(new_client, request_s))
        self._discarded: set[str] = set()
        self.find_leader: Callable[[], Awaitable[int | None]] | None = None

    async def calibrate(self, sequences: Sequence[ChangeSequence] = ()) -> None:
        """Try every operation, or those of a trial's sequences, and read the results. No other request may be sent."""
        requests = self._requests
        scripted = {requests.new_key() for _ in sequences}
        used = {step.operation for sequence in sequences for step in sequence.changes}
        changes = [change for change in requests.changes if change.name in used] or requests.changes
        await self._survey(SurveyKind.UNTOUCHED, [], UNTOUCHED_S)
        first = changes[:1]
        if first and requests.reads:
            await self._await_service(first)
        if self._settings.has_cohort and (creators := await self._creators_among(changes)):
            requests.choice.creators, first = creators, creators[:1]
        # A change without a key comes first, because it could erase the results of the others.
        ordered = sorted(changes, key=lambda change: change.has_key)
        keys = await self._new_objects([self._after_needs([*first, change]) for change in ordered])
        if requests.source and not sequences:
            keys += (supplied := [requests.new_key() for _ in range(SUPPLIED_OBJECTS)])
            await self._send(chain.from_iterable(requests.for_supplied_object(key, self._rng) for key in supplied))
        await self._survey(SurveyKind.CALIBRATION, keys, CALIBRATION_S)
        if disputed := self.planner.undecided_keys():  # Only a second object shows whether a field names its node.
            twins = [requests.new_key() for _ in disputed]
            await self._sender.send([self.planner.changes_of(*pair) for pair in zip(disputed, twins, strict=True)])
            await self._survey(SurveyKind.CALIBRATION, [*disputed, *twins], CALIBRATION_S)
        await self._survey(SurveyKind.REPETITION, keys)
        if changed := self.planner.keys_changed_by_themselves():
            await self._survey(SurveyKind.REPETITION, changed)
        if self._may_show_changes_late() and not sequences:
            await self._watch(actions.Watch(keys, REFRESH_S, CALIBRATION_S))
        await self.discard_old_keys(scripted)

    async def _await_service(self, changes: Sequence[Operation]) -> None:
        """Wait while a system that has just started refuses everything.

        Reads may fail for every missing object, so only a change can show that the system serves.
        """
        deadline, key = self._now() + CALIBRATION_S, None
        while not self.planner.has_answered_for_missing_object() and self._now() < deadline:
            key = key or self._requests.new_key()
            await self._send(self._requests.for_new_object(key, changes, self._rng))
            if self._log.accepting:
                return
            await self._log.pause(POLL_S_MIN)
            await self._survey(SurveyKind.UNTOUCHED, [], UNTOUCHED_S)

    def _may_show_changes_late(self) -> bool:
        """Return whether the run must look for that. A fault could otherwise destroy data that no read has shown."""
        is_undeclared = not all(read.settles_within for read in self._requests.reads)
        return is_undeclared and not self._requests.skips_late_data

    async def _send(self, requests: Iterable[Request]) -> None:
        """Send these requests one at a time, each to the first node that accepts it."""

        def changes() -> Iterator[PlannedChange]:
            for request in requests:
                step = Step(self._requests.operations[request.f].name, request.value)
                yield PlannedChange((request.key or "").removeprefix(PREFIX), step, self._requests.nodes)

        await self._sender.send([changes()])

    async def _creators_among(self, changes: Sequence[Operation]) -> list[Operation]:
        """Return the changes after which a new object exists."""
        lasting = [change for change in changes if change.has_key and not change.expires]
        candidates = [change for change in lasting if not change.needs]
        keys = await self._new_objects([[change] for change in candidates])
        await self.take_baseline(keys)
        exists = map(self.planner.remembers, keys)
        return list(compress(candidates, exists))

    def _after_needs(self, changes: Iterable[Operation]) -> list[Operation]:
        """Return each change once, after those to whose responses it refers."""
        ordered: dict[str, Operation] = {}
        for change in changes:
            needed = [other for other in self._requests.changes if other.name in change.needs]
            ordered |= {one.name: one for one in (*self._after_needs(needed), change)}
        return list(ordered.values())

    async def _new_objects(self, sequences: Sequence[Sequence[Operation]]) -> list[str]:
        """Send each sequence to a new key, and return the keys."""
        requests = self._requests
        keys = [requests.new_key() for _ in sequences]
        of_objects = (requests.for_new_object(*pair, self._rng) for pair in zip(keys, sequences, strict=True))
        await self._send(chain.from_iterable(of_objects))
        return keys

    async def discard_old_keys(self, living: Collection[str]) -> None:
        """Reset all but the newest keys, if a change can. Each may have a log and a leader, which cost CPU time."""
        requests = self._requests
        resets = [change for change in requests.operations.values() if change.resets and change.has_key]
        if not resets or requests.skips_waits:
            return
        kept = {*living, *self.planner.undecided_keys(), *self.planner.keys_awaiting_twins(), *self._discarded}
        old = [key for key in requests.keys[:-KEPT_KEYS] if key not in kept and self.planner.is_changed(key)]
        self._discarded.update(old)
        with suppress(TimeoutError):
            async with asyncio.timeout(ROUND_S_MAX):
                await self._send(requests.request(resets[-1], key, self._rng) for key in old)

    async def take_baseline(self, keys: Sequence[str]) -> None:
        """Read these retired keys once, so that the next check has answers to compare with. The load may go on."""
        if not self._settings.has_cohort:  # The load's last requests may still be in flight.
            await asyncio.sleep(SETTLE_S)
        await self._survey(SurveyKind.BASELINE, keys)

    # -- experiments

    async def read_once(self, keys: Sequence[str]) -> None:
        """Read these objects at once, even if their last changes need not show yet."""
        await self._survey(SurveyKind.BASELINE, keys, settles=False)

    async def perform(self, plan: Iterable[actions.Action], sender: ChangeSender) -> None:
        """Perform each action of a plan before asking for the next."""
        for action in plan:
            match action:
                case actions.Experiment() if action.twins:
                    await self._make_twins(action, sender)
                case actions.TimedExperiment(entries, schedules):
                    for entry in entries:
                        self._log.add(entry)
                    self._log.flush()
                    await sender.send_on_time(schedules, WIDTH)
                    await self._survey(SurveyKind.UNFAULTED, [entry.key for entry in entries], AGREEMENT_S)
                case actions.Send(series):
                    await sender.send(series, WIDTH)
                case actions.Retry(change):
                    self._log.add(Retried(change.key, (await sender.retry(change)).error or ""))
                case actions.Read(purpose, keys, patience_s):
                    await self._survey(purpose, keys, patience_s)
                    if purpose is SurveyKind.CHECK:
                        self._log.flush()
                case actions.Watch():
                    await self._watch(action)
                case actions.Pause(seconds):
                    await self._log.pause(seconds)
                case TwinsEnded():
                    self._log.add(action)
                    self._log.flush()

    async def _make_twins(self, experiment: actions.Experiment, sender: ChangeSender) -> None:
        """Log the twins, send their changes in two parts, and read them after each."""

        async def change_and_read(changes: dict[str, Sequence[PlannedChange]]) -> None:
            await asyncio.wait_for(sender.send(list(changes.values()), WIDTH), experiment.sending_s_max)
            await self._survey(SurveyKind.UNFAULTED, list(changes), AGREEMENT_S)

        twins = experiment.twins
        for entry in filter(None, (twin.entry for twin in twins)):
            self._log.add(entry)
        await change_and_read({twin.key: twin.earlier for twin in twins})
        await self._watch(actions.Watch([twin.key for twin in twins], experiment.watch_s))
        if later := {twin.key: twin.later for twin in twins if twin.later}:
            await change_and_read(later)
        self._log.add(TwinsRead())

    async def _watch(self, watch: actions.Watch) -> None:
        """Read the objects at growing intervals."""
        began_s = self._now()
        while (remaining_s := began_s + watch.seconds - self._now()) > 0 and watch.is_wanted():
            pause_s = min(max(POLL_S_MIN, (self._now() - began_s) / 3), POLL_S_MAX)
            await self._log.pause(min(pause_s, remaining_s))
            await self._survey(SurveyKind.UNFAULTED, watch.keys, watch.patience_s)
            if pause_s >= remaining_s:
                return

    # -- surveys

    async def _survey(
        self, purpose: SurveyKind, keys: Sequence[str], patience_s: float = 0, *, settles: bool = True
    ) -> None:
        """Read these keys, and repeat each question for as long as that could change its outcome."""
        reads, began, request_s = self._requests.reads, self._now(), self._request_s
        # Each round ends with the unused key, which shows whether a node serves reads at all.
        closing = [Question(read.name, UNUSED_KEY) for read in reads]
        questions = [Question(read.name, key) for read in reads if read.has_key for key in dict.fromkeys(keys)]
        if purpose is not SurveyKind.UNTOUCHED:
            questions, closing = list(filter(self._applies, questions)), list(filter(self._applies, closing))
        if settles and purpose not in (SurveyKind.UNTOUCHED, SurveyKind.REPETITION):
            await self._await_settling([*questions, *closing])
        slow: set[Question] = set()
        self._log.add(Survey(purpose, self._log.now_ns(), round(patience_s * 1e9)))
        # A node that is catching up may agree only because it still lacks an object, so a check then reads all again.
        second_look = questions if purpose is SurveyKind.CHECK else []
        rounds = 0
        watched: list[Question] = []
        while True:
            questions = [*(one for one in questions if one.key != UNUSED_KEY), *closing]
            questions.sort(key=slow.__contains__)  # A read that hangs must not keep the others from being asked.
            if timed_out := await self._ask(questions, request_s):
                slow |= timed_out
                request_s = max(request_s, min(2 * request_s, patience_s))
            await self._repeat_refused(closing, request_s)
            rounds += 1
            questions, waited_s = self.planner.pending(), self._now() - began
            if is_second_look := rounds > 1 and not questions:
                questions, second_look = second_look, []
            is_overdue = waited_s > SURVEY_PATIENCES_MAX * patience_s and rounds > 1
            if is_overdue or not questions:
                break
            # Once the watched questions are settled, the others have had the same time, and are all asked again.
            watched = list(filter(set(questions).__contains__, watched)) if watched else questions[:WATCHED_MAX]
            if watched and not is_second_look:
                questions = watched
            await self._log.pause(max(PAUSE_S_MIN, min(waited_s, patience_s / 4, PAUSE_S_MAX)))
        self._log.add(Surveyed())

    async def _await_settling(self, questions: Sequence[Question]) -> None:
        """Wait until the answers must show the last changes."""
        if (remaining_ns := self.planner.settled_ns(questions) - self._log.now_ns()) > 0:
            await self._log.pause(remaining_ns / 1e9 + 0.001)

    async def _repeat_refused(self, closing: Sequence[Question], request_s: float) -> None:
        while refused := self.planner.refused():
            await asyncio.sleep(PAUSE_S_MIN)
            await self._ask([*(one for one in refused if one.key != UNUSED_KEY), *closing], request_s)

    def _applies(self, question: Question) -> bool:
        """Return whether the object has had the changes that a read needs. If not, no request would be sent."""
        needs = self._requests.operations[DECLARED_READ + question.read].needs
        return not needs or self.planner.has_received(question.key, needs)

    async def _ask(self, questions: Sequence[Question], request_s: float) -> set[Question]:
        """Ask every node once, and log the readings. Return the questions that timed out."""
        nodes, asked_ns = self._requests.nodes, self._log.now_ns()
        series = ([Request(DECLARED_READ + read, PREFIX + key, node=node) for read, key in questions] for node in nodes)
        ended_ns = [asked_ns] * len(questions)
        completions = await asyncio.gather(*(self._read(requests, request_s, ended_ns) for requests in series))
        by_node = dict(zip(nodes, map(iter, completions), strict=True))
        roles = await self._roles(chain.from_iterable(completions))
        timed_out = set()
        for question, time_ns in zip(questions, ended_ns, strict=True):
            replies = [_reply(node, next(remaining, None), roles.get(node)) for node, remaining in by_node.items()]
            self._log.add(Reading(question, asked_ns, _merged(replies), time_ns - asked_ns))
            if any(reply.failure is Failure.TIMED_OUT for reply in replies):
                timed_out.add(question)
            await asyncio.sleep(0)  # Comparing many large answers must not stall the event loop.
        return timed_out

    async def _roles(self, completions: Iterable[Completion]) -> dict[int | None, Role]:
        """Return the role of each node, if only the leader must serve and some node has declined a read."""
        if self.find_leader is None or not any(one.is_declined for one in completions):
            return {}
        leader = await self.find_leader()
        nodes = (node for node in self._requests.nodes if node is not None)
        if leader is None:
            return dict.fromkeys(nodes, Role.UNKNOWN)
        return {node: Role.LEADER if node == leader else Role.FOLLOWER for node in nodes}

    async def _read(self, requests: Sequence[Request], request_s: float, ended_ns: list[int]) -> list[Completion]:
        """Send the requests in order, up to the first that times out. Put the time of each one's end in `ended_ns`."""
        client, deadline = self._new_client(request_s), self._now() + ROUND_S_MAX
        completions = []
        try:
            for index, request in enumerate(requests):
                completions.append(completion := await client.perform(request))
                ended_ns[index] = self._log.now_ns()
                if completion.timed_out or self._now() > deadline:
                    break
        finally:
            await client.close()
        return completions


def _reply(node: int | None, completion: Completion | None, role: Role | None) -> Reply:
    """Return a node's completion as a reply of the log. Without one, the node was not asked."""
    if completion is None:
        return Reply((node,), failure=Failure.NOT_ASKED, error="earlier reads took too long")
    if completion.type is OpType.OK:
        return Reply((node,), completion.value, served_by=None if completion.node == node else completion.node)
    if completion.timed_out:
        return Reply((node,), failure=Failure.TIMED_OUT, error=completion.error or "")
    if completion.is_declined:
        return Reply((node,), failure=Failure.REFUSED, error=completion.error or "", role=role)
    failure = Failure.REFUSED if completion.is_refusal else Failure.DISCONNECTED
    return Reply((node,), failure=failure, error=completion.error or "", is_broken=True)


def _merged(replies: Iterable[Reply]) -> tuple[Reply, ...]:
    """Return one reply for all nodes that gave the same one."""
    merged: dict[str, Reply] = {}
    for reply in replies:
        content = repr(structs.replace(reply, nodes=()))
        earlier = merged[content].nodes if content in merged else ()
        merged[content] = structs.replace(reply, nodes=(*earlier, *reply.nodes))
    return tuple(merged.values())
