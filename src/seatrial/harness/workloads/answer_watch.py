"""Compares the answers of a quiet cluster to the declared reads: between its nodes, and with those before a fault.

A field is unstable if it differs between nodes after sequential changes without any fault, or if it keeps changing on
one node. An answer expires if the same changes to a new key, without any fault, also lead to an answer that changes.

Invariant: everything that is not compared is listed in `ignored`. These requests are not part of the history.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import combinations
from typing import Final, NamedTuple

from seatrial.checkers.answers import (
    Fields,
    counter_at,
    describe_difference,
    differing_paths,
    fields_of,
    reordered_paths,
)
from seatrial.checkers.base import Anomaly
from seatrial.checkers.operations import ANSWER_CHANGED, DIFFERENT_ANSWERS
from seatrial.env import Rng
from seatrial.harness.workloads.base import Client, Completion, Request
from seatrial.harness.workloads.operation_requests import PREFIX, OperationRequests
from seatrial.harness.workloads.operations import Operation
from seatrial.history import Json, OpType

CALIBRATION_S: Final = 5.0
PAUSE_S_MIN: Final = 0.05
PAUSE_S_MAX: Final = 2.0
CHANGES_MAX: Final = 3  # A field that changes more often on one node is not merely catching up.
EXPIRY_S_MAX: Final = 120.0
KEPT_KEYS: Final = 6
AGE: Final = "age_s"  # In an anomaly's detail, the seconds since the earlier of its two answers.


class Question(NamedTuple):
    f: str
    key: str


@dataclass(frozen=True, slots=True)
class Answer:
    node: int | None
    value: Json
    fields: Fields
    seen_s: float  # by the clock of the event loop

    @property
    def speaker(self) -> str:
        return "the system" if self.node is None else f"node {self.node}"

    @property
    def text(self) -> str:
        return f"{json.dumps(self.value):.200}"


Answers = Mapping[Question, Sequence[Answer]]


class AnswerWatch:
    """The comparisons of one run.

    Attributes:
        compared, recalled: The numbers of comparisons between nodes, and with earlier answers.
        outcomes: For each operation, a completion of it: a successful one, if there was any.
    """

    def __init__(self, requests: OperationRequests, new_client: Callable[[], Client]) -> None:
        self.compared = self.recalled = 0
        self.outcomes: dict[str, Completion] = {}
        self._requests = requests
        self._new_client = new_client
        self._rng = Rng(0)
        self._now = asyncio.get_running_loop().time
        # The next three hold paths, by the name of the read.
        self._unstable: defaultdict[str, set[str]] = defaultdict(set)
        self._expiring: defaultdict[str, set[str]] = defaultdict(set)
        self._unordered: defaultdict[str, set[str]] = defaultdict(set)
        self._remembered: dict[Question, Answer] = {}
        self._discarded = 0  # the number of the oldest keys
        self._began = self._now()

    @property
    def ignored(self) -> list[str]:
        """A sentence for each part of the answers that has not been compared."""
        sentences = []
        for read in self._requests.reads:
            reasons = {
                "{} of {}, as declared": read.ignore,
                "{} of {}, which differed without a fault": self._unstable[read.f],
                "whether {} of {} survives a restart, because it changed without one": self._expiring[read.f],
                "the order of {} of {}, which varied": self._unordered[read.f],
            }
            sentences += [text.format(", ".join(sorted(paths)), read.name) for text, paths in reasons.items() if paths]
            outcome = self.outcomes.get(read.f)
            if outcome is not None and outcome.type is not OpType.OK:
                sentences.append(f"{read.name}, which was never answered (last error: {outcome.error})")
        return sentences

    async def calibrate(self) -> None:
        """Try every operation, one at a time, and learn which fields are unstable. No other request may be sent."""
        requests = self._requests
        keys = [requests.new_key()]
        for change in requests.changes:
            keys.append(key := requests.new_key())
            for step in dict.fromkeys((requests.changes[0].f, change.f)):
                await self._send_to_any(requests.request(requests.operations[step], key, self._rng))
        answers = await self._settled(self._questions(keys), CALIBRATION_S)
        again = await self._ask(list(answers))
        for question, of_nodes in answers.items():
            if requests.keys[question.key].is_final:
                for one, other in combinations([*of_nodes, *again[question]], 2):
                    self._unstable[question.f].update(self._difference(question, one, other))
        self._remember(answers)
        await self.discard_old_keys()

    async def discard_old_keys(self) -> None:
        """Reset all but the newest keys, if a change can. Each may have a log and a leader, which cost CPU time."""
        requests = self._requests
        resets = [change for change in requests.changes if change.resets and change.has_key]
        old = list(requests.keys)[self._discarded : -KEPT_KEYS] if resets else []
        self._discarded += len(old)
        for key in old:
            await self._send_to_any(requests.request(resets[-1], key, self._rng))
        self._remembered = {asked: answer for asked, answer in self._remembered.items() if asked.key not in old}

    async def check(self, keys: Sequence[str], timeout: float) -> list[Anomaly]:
        """Compare the answers about these retired keys. The replicas get `timeout` seconds to agree."""
        answers = await self._settled(self._questions(keys), timeout)
        self.compared += sum(len(of_nodes) > 1 for of_nodes in answers.values())
        for question, of_nodes in answers.items():
            if pair := self._disagreement(question, of_nodes):
                return [self._different_answers(question, *pair, timeout)]
        anomalies = await self._fallen_counters(answers, timeout) or await self._changed_answers(answers, timeout)
        self._remember(answers)
        return anomalies

    def _questions(self, keys: Sequence[str]) -> list[Question]:
        reads = self._requests.reads
        return [Question(read.f, key) for read in reads for key in (keys if read.has_key else keys[:1])]

    def _remember(self, answers: Answers) -> None:
        for question, of_nodes in answers.items():
            if of_nodes and self._read_of(question).has_key:
                self._remembered[question] = of_nodes[0]

    def _read_of(self, question: Question) -> Operation:
        return self._requests.operations[question.f]

    def _difference(self, question: Question, one: Answer, other: Answer, more: Collection[str] = ()) -> list[str]:
        """Return the paths at which two answers differ, apart from unstable ones and `more`."""
        self._unordered[question.f].update(reordered_paths(one.fields, other.fields))
        ignored = {*self._read_of(question).ignore, *self._unstable[question.f], *more}
        return differing_paths(one.fields, other.fields, ignored)

    def _disagreement(self, question: Question, answers: Sequence[Answer]) -> tuple[Answer, Answer] | None:
        return next((pair for pair in combinations(answers, 2) if self._difference(question, *pair)), None)

    async def _settled(self, questions: Sequence[Question], timeout: float) -> Answers:
        """Repeat each question until the nodes agree on it, or the time is up. Return their last answers."""
        began = self._now()
        answers = dict(await self._ask(questions))
        changes: Counter[tuple[Question, int | None, str]] = Counter()
        while self._now() - began < timeout:
            disputed = [question for question in questions if self._disagreement(question, answers[question])]
            if not disputed:
                break
            await asyncio.sleep(min(max(self._now() - began, PAUSE_S_MIN), PAUSE_S_MAX))
            for question, newer in (await self._ask(disputed)).items():
                changes.update(self._changes(question, answers[question], newer))
                answers[question] = newer
            for (question, _, path), count in changes.items():
                if count > CHANGES_MAX:
                    self._unstable[question.f].add(path)
        return answers

    def _changes(
        self, question: Question, older: Sequence[Answer], newer: Sequence[Answer]
    ) -> Iterable[tuple[Question, int | None, str]]:
        """Yield each path whose value has changed on a node."""
        before = {answer.node: answer for answer in older}
        for answer in newer:
            for path in self._difference(question, before.get(answer.node, answer), answer):
                yield question, answer.node, path

    async def _fallen_counters(self, answers: Answers, timeout: float) -> list[Anomaly]:
        """Report a counter that stays below its peak. Unlike a whole answer, that holds after an interrupted change."""
        self.recalled += sum(bool(of_nodes and self._floors(question)) for question, of_nodes in answers.items())
        deadline = self._now() + timeout
        while low := [question for question, of_nodes in answers.items() if self._fallen(question, of_nodes)]:
            if self._now() >= deadline and (fallen := self._fallen(low[0], answers[low[0]])):
                return [self._changed_answer(low[0], *fallen, "no change that resets it was sent")]
            await asyncio.sleep(PAUSE_S_MAX)
            answers = await self._ask(low)
        return []

    def _floors(self, question: Question) -> dict[str, Answer]:
        """Return an answer with the highest value of each counter of a read, by the counter's path."""
        read, record = self._read_of(question), self._requests.keys[question.key]
        if record.was_reset or not read.has_key:
            return {}
        peaks = {path: peak for path, peak in record.peaks.items() if path in read.grows}
        return {path: Answer(None, {path: top}, {path: [str(top)]}, seen_s) for path, (top, seen_s) in peaks.items()}

    def _fallen(self, question: Question, answers: Sequence[Answer]) -> tuple[Answer, Answer, list[str]] | None:
        """Return an earlier answer, one of these whose counter is lower or absent, and the path of that counter."""
        for path, floor in self._floors(question).items():
            for answer in answers:
                value = counter_at(answer.fields, path)
                if value is None or value < floor.value[path]:
                    return floor, answer, [path]
        return None

    async def _changed_answers(self, answers: Answers, timeout: float) -> list[Anomaly]:
        for question, of_nodes in answers.items():
            earlier = self._remembered.get(question)
            if earlier is None or not of_nodes or not self._requests.keys[question.key].is_final:
                continue
            self.recalled += 1
            if not self._difference(question, earlier, of_nodes[0], self._expiring[question.f]):
                continue
            await self._observe_expiry(question, timeout)
            # All nodes may have been replaying their logs, so they are asked again.
            for latest in (await self._settled([question], timeout))[question][:1]:
                if paths := self._difference(question, earlier, latest, self._expiring[question.f]):
                    return [self._changed_answer(question, earlier, latest, paths, "no change was sent in between")]
        return []

    async def _observe_expiry(self, question: Question, timeout: float) -> None:
        """Repeat a key's changes on a new key, and note the fields that change by themselves in as much time."""
        control = Question(question.f, self._requests.new_key())
        for change in self._requests.keys[question.key].accepted:
            await self._send_to_any(replace(change, key=control.key))
        before = (await self._settled([control], timeout))[control]
        await asyncio.sleep(min(self._now() - self._began, EXPIRY_S_MAX))
        after = (await self._settled([control], timeout))[control]
        if before and after:
            self._expiring[question.f].update(self._difference(control, before[0], after[0]))

    async def _send_to_any(self, request: Request) -> None:
        """Send a change to one node after another until one accepts it, because only a leader may do so."""
        for node in self._requests.nodes:
            (completion,) = await self._send([replace(request, node=node)])
            if completion.type is OpType.OK:
                return

    async def _ask(self, questions: Sequence[Question]) -> Answers:
        """Ask every node once. A node that gives no answer is omitted."""
        nodes, asked_s = self._requests.nodes, self._now()
        series = ([Request(f, key, node=node) for f, key in questions] for node in nodes)
        answers: dict[Question, dict[int | None, Answer]] = {question: {} for question in questions}
        for completions in await asyncio.gather(*map(self._send, series)):
            for question, completion in zip(questions, completions, strict=False):
                if completion.type is OpType.OK:
                    fields = fields_of(completion.value, question.key.removeprefix(PREFIX))
                    answers[question][completion.node] = Answer(completion.node, completion.value, fields, asked_s)
        return {question: list(by_node.values()) for question, by_node in answers.items()}

    async def _send(self, requests: Sequence[Request]) -> list[Completion]:
        """Send the requests in order, up to the first that times out."""
        client = self._new_client()
        completions = []
        try:
            for request in requests:
                completions.append(completion := await client.perform(request))
                self._requests.completed(request, completion)
                if completion.type is OpType.OK or request.f not in self.outcomes:
                    self.outcomes[request.f] = completion
                if completion.timed_out:
                    break
        finally:
            await client.close()
        return completions

    def _different_answers(self, question: Question, one: Answer, other: Answer, timeout: float) -> Anomaly:
        paths = self._difference(question, one, other)
        text = (
            f"after {timeout:g} s without changes or faults, {one.speaker} answered {one.text} and {other.speaker} "
            f"{other.text}"
        )
        return self._anomaly(DIFFERENT_ANSWERS, question, text, (one, other), paths)

    def _changed_answer(
        self, question: Question, earlier: Answer, latest: Answer, paths: list[str], although: str
    ) -> Anomaly:
        text = f"the answer was {earlier.text}, and later {latest.text}, although {although}"
        anomaly = self._anomaly(ANSWER_CHANGED, question, text, (earlier, latest), paths)
        # A lost object and a wrong value are different problems, so their signatures must differ.
        is_gone = not any(path in latest.fields for path in paths)
        error = f"{anomaly.detail['error']} is gone" if is_gone else anomaly.detail["error"]
        return replace(anomaly, detail={**anomaly.detail, "error": error, AGE: self._now() - earlier.seen_s})

    def _anomaly(
        self, name: str, question: Question, text: str, pair: tuple[Answer, Answer], paths: list[str]
    ) -> Anomaly:
        one, other = pair
        read = self._read_of(question).name
        changes = [self._requests.operations[change.f].name for change in self._requests.keys[question.key].accepted]
        difference = describe_difference(one.fields, other.fields, paths)
        return Anomaly(
            name=name,
            message=f"{read} {question.key.removeprefix(PREFIX)}: {difference}: {text}; the accepted changes were: "
            f"{', '.join(changes) or 'none'}",
            key=question.key,
            detail={
                "error": read,
                "answers": [one.value, other.value],
                "nodes": [one.node, other.node],
                "paths": paths,
            },
        )
