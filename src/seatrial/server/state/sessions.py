"""Client sessions: the answers to a client's last commands, so that a retry is answered and not applied again.

Rule: the table is a function of the log's prefix.  Whole sessions are forgotten by log position (least recently used
first, above a fixed number), a session's answers by sequence (lowest first, above a fixed number).  What is too old to
be told apart from a new command is refused as expired (dissertation §6.3), never applied twice.
Knows nothing of what commands and answers mean.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from seatrial.server.state.snapshot_chunks import PartReader

MAX_SESSIONS: Final = 10_000
MAX_ANSWERS: Final = 16  # of one session: how many commands a client may have on their way at once
FIRST_SEQUENCE: Final = 1


class Session(NamedTuple):
    """Whose command it is (1 to 255 bytes), and its number: the client counts up from 1, and repeats it in a retry."""

    client_id: bytes
    sequence: int


class _Answers(NamedTuple):
    """Of one session; never changed, because a snapshot may be reading them."""

    floor: int  # sequences up to this one are forgotten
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
        """The answer to this very command, if it was applied and is remembered; that counts as a use."""
        answers = self._sessions.get(session.client_id)
        if answers is None or session.sequence not in answers.by_sequence:
            return None
        self._sessions[session.client_id] = self._sessions.pop(session.client_id)
        return answers.by_sequence[session.sequence]

    def has_expired(self, session: Session) -> bool:
        """The command is not remembered, but may have been applied: only too much has happened since."""
        answers = self._sessions.get(session.client_id)
        if answers is None:
            # A client that was never seen begins with the first sequence; one that was forgotten does not.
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
        """The table as of this call, in its order, which is part of the state."""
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
        """Replace the table by a packed one, in steps."""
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
