"""The source of changes for a RESP server: its own description of its commands, and a recording if there is one."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any, Final

from seatrial.checkers.replays import ReplayedStep
from seatrial.env import Rng
from seatrial.harness.operations.recorded.library import Library
from seatrial.harness.operations.recorded.resp_slices import resp_slices_of
from seatrial.harness.operations.recorded.step_tally import StepTally
from seatrial.harness.operations.recorded.summary import summary_rows
from seatrial.harness.operations.resp.client import RespClient
from seatrial.harness.operations.resp.commands import (
    BLOCKING,
    NAME,
    RANDOM,
    REGISTER_COMMANDS,
    SETS_DEADLINE,
    Description,
    describe,
)
from seatrial.harness.operations.resp.connection import UNAVAILABLE
from seatrial.harness.operations.resp.framing import is_error
from seatrial.harness.operations.resp.grammar import Grammar
from seatrial.harness.operations.resp.values import TYPE, Read, Result, ValueReader, answer_of, json_of, results_of
from seatrial.harness.operations.resp.words import KEYS, REFERENCE, Word, line_of, words_of
from seatrial.harness.operations.sources import Call, Row, Settings, Source, Supply
from seatrial.harness.workloads.user_client import Failed
from seatrial.history import Json
from seatrial.inputs.plugins import PlainError

RECORDED_CHANCE: Final = 0.6  # for an object, if changes can also be drawn
SHRUNK_WORDS_MAX: Final = 16
PING: Final = "PING"
_Reads = dict[Call, tuple[Read, list[bytes]]]  # with their real arguments


class RespSource(Source):
    def __init__(self, settings: Settings, recording: Path | None = None, omitted: Collection[str] = ()) -> None:
        super().__init__(settings)
        self._recording, self._omitted = recording, frozenset(omitted)
        self._library = Library([])
        self._tally = StepTally(self._library)
        self._commands: dict[str, Description] = {}
        self._grammar = Grammar([])
        self._values = ValueReader([])
        self._is_drawing = self._has_described_reads = False
        self._created: set[str] = set()
        # For each object, the replies to its changes by command, and the recorded reads that it has been sent.
        self._replies: defaultdict[tuple[str, str], list[bytes]] = defaultdict(list)
        self._reads: defaultdict[str, _Reads] = defaultdict(dict)

    def is_change(self, name: str) -> bool:
        return bool(NAME.fullmatch(name))

    def traits(self, name: str) -> dict[str, Any]:
        if (command := self._commands.get(name)) is None:  # The shrinker has no server to ask.
            return {"expires": bool(SETS_DEADLINE.fullmatch(name))}
        if not command.is_change:
            return {"adds_read": command.is_read}
        return {"expires": command.sets_deadline, "ignore": ("*",) if command.has(RANDOM) else ()}

    def load(self) -> None:
        self._is_drawing = True
        if self._recording:
            self._library = resp_slices_of(self._recording, self._omitted).library
            self._tally = StepTally(self._library)

    async def connect(self, client: RespClient) -> None:
        try:
            self._commands = await describe(client.send_reads)
        except ConnectionError:
            if not (isinstance(client, RespClient) and await client.is_closed_by([b"COMMAND"])):
                raise
        if not (self._recording or any(one.can_be_drawn for one in self._commands.values())):
            self._commands |= {one.name: one for one in REGISTER_COMMANDS}
        described = [one for one in self._commands.values() if one.can_be_drawn and one.name not in self._omitted]
        self._grammar = Grammar(one for one in described if one.is_change and self._is_drawing)
        self._values = ValueReader((one for one in described if one.is_read), has_types=TYPE in self._commands)
        self._has_described_reads = any(one.is_read for one in described)

    def summary(self) -> list[Row]:
        return (
            list(summary_rows(self._recording, resp_slices_of(self._recording, self._omitted)))
            if self._recording
            else []
        )

    def replayed(self) -> list[ReplayedStep]:
        return self._tally.steps()

    def note_health(self, *, is_healthy: bool) -> None:
        self._tally.note_health(is_healthy=is_healthy)

    def changes(self) -> list[str]:
        return list(dict.fromkeys([*self._library.kinds, *self._grammar.changes]))

    def supply(self, rng: Rng) -> Supply:
        is_recorded = self._library.kinds and (not self._grammar.changes or rng.chance(RECORDED_CHANCE))
        return (self._library if is_recorded else self._grammar).supply(rng)

    def draw(self, name: str, rng: Rng) -> Json:
        return (self._library if name in self._library.kinds else self._grammar).draw(name, rng).arguments

    def simpler(self, name: str, arguments: Json) -> list[Json]:
        """Return the line without some words. The server rejects those candidates that its grammar does not allow."""
        return list(dict.fromkeys(map(line_of, _shorter(words_of(arguments)))))

    def check(self, name: str, arguments: Json) -> None:
        if not isinstance(arguments, str) or set(KEYS).isdisjoint(words_of(arguments)):
            raise ValueError(f'the arguments must be text that names a key, such as "{{key}} 1", not {arguments!r:.80}')

    async def send(self, client: RespClient, key: str, call: Call) -> Json:
        command = self._commands.get(call.operation)
        if command and command.is_read:
            read = Read(command, ()), [self._resolved(word, key) for word in words_of(call.arguments)]
            await self._recorded_reads(client, key, {call: read})
            self._reads[key][call] = read
            return {}
        with self._tally.changing(key, call, client.node.id):
            if command is None or not command.is_change:
                raise Failed("not sent, because the server does not list it as a safe change or a steady read of keys")
            return await self._send_change(client, key, command, call)

    async def _send_change(self, client: RespClient, key: str, command: Description, call: Call) -> Json:
        arguments = [self._resolved(word, key) for word in words_of(call.arguments)]
        reply = await self._change(client, command, arguments)
        self._grammar.learn(call, is_accepted=not is_error(reply))
        if is_error(reply):
            raise Failed(f"{str(reply).partition(', with args')[0]:.200}")
        if isinstance(reply, bytes):
            self._replies[key, command.name].append(reply)
        if self._grammar.changes and key not in self._created and TYPE in self._commands:
            await self._learn_creator(client, key, command)
        return {"reply": json_of(reply, command)}

    async def _learn_creator(self, client: RespClient, key: str, command: Description) -> None:
        if await client.send_reads([[TYPE.encode(), key.encode()]]) != [b"none"]:
            self._created.add(key)
            self._grammar.add_creator(command)

    async def _change(self, client: RespClient, command: Description, arguments: list[bytes]) -> Any:
        """Send a change and return its reply. Inside a transaction, a command never blocks."""
        request = [*command.words, *arguments]
        requests = [[b"MULTI"], request, [b"EXEC"]] if command.has(BLOCKING) else [request]
        # A surplus reply would be taken for the reply to the next request.
        probe = [[PING.encode()]] if PING in self._commands else []
        replies = await client.send_changes([*requests, *probe])
        if probe and (last := replies.pop()) != b"PONG" and not UNAVAILABLE.match(str(last)):
            raise PlainError(f"the server sent more than one reply to {command.name}")
        if not command.has(BLOCKING):
            return replies[0]
        _, queued, executed = replies
        if is_error(queued) or is_error(executed):
            return queued if is_error(queued) else executed
        return executed[0]

    def _resolved(self, word: Word, key: str) -> bytes:
        if isinstance(word, bytes):
            return word
        if (reference := REFERENCE.fullmatch(word)) is None:
            return word.replace(KEYS[0], key).encode()
        if replies := self._replies[key, reference["command"]][: int(reference["number"])]:
            return replies[-1]
        raise Failed(f"not sent, because {word} has no value")

    async def read(self, client: RespClient, key: str) -> Json:
        keys = [self._resolved(word, key) for word in KEYS]
        results = await self._values.read(client.send_reads, keys) if self._has_described_reads else []
        if results or not self._has_described_reads:
            results += await self._recorded_reads(client, key, dict(self._reads[key]))
        return answer_of(results)

    async def _recorded_reads(self, client: RespClient, key: str, reads: _Reads) -> list[Result]:
        results = await results_of(client.send_reads, list(reads.values()))
        for call, (_, reply) in zip(reads, results, strict=True):
            self._tally.note(key, call, client.node.id, f"{reply!s:.200}" if is_error(reply) else "")
        return results


def _shorter(words: list[Word]) -> Iterator[list[Word]]:
    if len(words) > SHRUNK_WORDS_MAX:
        spans = [(len(words) - len(words) // 4 * 2, len(words)), (len(words) - 2, len(words))]
    else:
        spans = [(at, at + length) for length in (2, 1) for at in range(len(words) - length, -1, -1)]
    for start, end in spans:
        if not set(KEYS).isdisjoint(rest := words[:start] + words[end:]):
            yield rest
