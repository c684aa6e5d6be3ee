"""Client sessions, which cache the results of recent commands so that a retry is not applied twice.

Sessions are evicted by log position (least recently used first, above a fixed count), and a session's results by
sequence number (lowest first, above a fixed count).

Invariant: the table depends only on the log prefix. A command too old to be distinguished from a new one is rejected as
expired (dissertation §6.3) and is never applied twice.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from seatrial.server.state.snapshot_chunks import PartReader

MAX_SESSIONS: Final = 10_000
MAX_ANSWERS: Final = 16  # per session, which limits how many commands a client may have in flight
FIRST_SEQUENCE: Final = 1


class Session(NamedTuple):
    """A command's client id (1 to 255 bytes) and sequence number. Numbers start at 1, and a retry reuses its number."""

    client_id: bytes
    sequence: int


class _Answers(NamedTuple):
    """The cached results of one session. They are immutable because a snapshot may be reading them."""

    floor: int  # sequences up to this one have been evicted
    by_sequence: dict[int, bytes]


class SessionTable:
    """All sessions, least recently used first."""

    __slots__ = ("_forgotten", "_limit", "_sessions")

    _HEAD = struct.Struct(">IB")
    _SESSION = struct.Struct(">BqB")  # client id length, floor, number of answers
    _ANSWER = struct.Struct(">qI")  # sequence, length

    def __init__(self, limit: int = MAX_SESSIONS) -> None:
        self._limit = limit
        self._sessions: dict[bytes, _Answers] = {}
        self._forgotten = False

    def __len__(self) -> int:
        return len(self._sessions)

    def find(self, session: Session) -> bytes | None:
        """Return the cached result of this command, if any, and mark the session as recently used."""
        answers = self._sessions.get(session.client_id)
        if answers is None or session.sequence not in answers.by_sequence:
            return None
        self._sessions[session.client_id] = self._sessions.pop(session.client_id)
        return answers.by_sequence[session.sequence]

    def has_expired(self, session: Session) -> bool:
        """Return whether a command is too old to tell if it has already been applied.

        This happens when its session, or the cached result for its sequence number, may have been evicted.
        """
        answers = self._sessions.get(session.client_id)
        if answers is None:
            # An unknown session that does not start at the first sequence number may have been evicted.
            return self._forgotten and session.sequence != FIRST_SEQUENCE
        return session.sequence <= answers.floor

    def remember(self, session: Session, answer: bytes) -> None:
        floor, known = self._sessions.pop(session.client_id, (-1, {}))
        by_sequence = {**known, session.sequence: answer}
        if len(by_sequence) > MAX_ANSWERS:
            floor = min(by_sequence)
            del by_sequence[floor]
        self._sessions[session.client_id] = _Answers(floor, by_sequence)
        if len(self._sessions) > self._limit:
            del self._sessions[next(iter(self._sessions))]
            self._forgotten = True

    def parts(self) -> Iterator[bytes]:
        """Serialize the table as it is at the time of this call, in chunks.

        The order of the sessions is preserved, because it determines which one is evicted next.
        """
        return self._packed(list(self._sessions.items()), self._forgotten)

    @classmethod
    def _packed(cls, sessions: list[tuple[bytes, _Answers]], forgotten: bool) -> Iterator[bytes]:
        yield cls._HEAD.pack(len(sessions), forgotten)
        for client_id, (floor, by_sequence) in sessions:
            yield cls._SESSION.pack(len(client_id), floor, len(by_sequence)) + client_id
            for sequence in sorted(by_sequence):
                answer = by_sequence[sequence]
                yield cls._ANSWER.pack(sequence, len(answer)) + answer

    def restoring(self, reader: PartReader) -> Iterator[None]:
        """Restore the table from a snapshot, yielding periodically so that other tasks can run."""
        count, forgotten = self._HEAD.unpack(reader.take(self._HEAD.size))
        self._sessions, self._forgotten = {}, bool(forgotten)
        for _ in range(count):
            length, floor, answers = self._SESSION.unpack(reader.take(self._SESSION.size))
            client_id = reader.take(length)
            by_sequence: dict[int, bytes] = {}
            for _ in range(answers):
                sequence, size = self._ANSWER.unpack(reader.take(self._ANSWER.size))
                by_sequence[sequence] = reader.take(size)
                if reader.ends_step():
                    yield
            self._sessions[client_id] = _Answers(floor, by_sequence)
