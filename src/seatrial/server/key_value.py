"""The key-value service, which accepts writes on any node and serves reads at the requested consistency level.

Invariant: a write is sent at most once unless it has a session, which makes retries safe. A linearizable read waits
until this node has applied everything committed before the read started. Every call has a deadline.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final, TypeAlias

from seatrial.marks import reached
from seatrial.server.errors import DeadlinePassed, NoLeader, OutcomeUnknown, ProposalLost, Refused
from seatrial.server.raft.errors import NotLeader, ProposalDropped
from seatrial.server.raft.ids import Index, Term
from seatrial.server.raft.messages import Entry
from seatrial.server.replication.read_barriers import RETRY_S, until_current
from seatrial.server.replication.replica import Replica
from seatrial.server.state.kv import KeyValueMachine, KvError, KvResult, encode_delete, encode_put
from seatrial.server.state.sessions import Session as MachineSession

CONSISTENCIES: Final = ("linearizable", "lease", "stale")
SESSION_RESEND_S: Final = 0.5  # a write with a session is resent after this time without a result

Precondition: TypeAlias = int | None  # the required version; 0: the key must not exist; None: any
Session: TypeAlias = tuple[bytes, int] | None  # client id, sequence


class KeyValueService:
    """Reads and writes of the key-value group, through this node's replica."""

    def __init__(
        self,
        replica: Replica,
        machine: KeyValueMachine,
        *,
        new_request_id: Callable[[], bytes],
        refusal: Callable[[int], str | None] = lambda size: None,
        unsafe_stale_reads: bool = False,
    ) -> None:
        self._replica = replica
        self._machine = machine
        self._new_request_id = new_request_id
        self._refusal = refusal  # given a size in bytes, returns an error message if the disks are too full for it
        self._unsafe_stale_reads = unsafe_stale_reads
        self._loop = replica.host.loop

    async def get(self, key: bytes, consistency: str, timeout_s: float) -> tuple[bytes, int] | None:
        """Return (value, version), or None if the key does not exist.

        "lease" may be served from the leader's lease and otherwise behaves like "linearizable". "stale" returns the
        locally applied state, however old.

        Raises:
            DeadlinePassed: No leader confirmed the read in time.
        """
        if consistency == "stale" or self._unsafe_stale_reads:
            return self._machine.get(key)
        self._refuse_if_closed()
        try:
            await until_current(self._replica, timeout_s)
        except DeadlinePassed as error:
            if (refusal := self._refusal(0)) is None:
                raise
            raise DeadlinePassed(f"{error}; {refusal}", definite=error.definite) from error
        return self._machine.get(key)

    async def put(
        self, key: bytes, value: bytes, expected: Precondition, session: Session, timeout_s: float
    ) -> KvResult:
        """Set a key if it has the version `expected`. If it does not, the result's `applied` is false.

        An `expected` of 0 requires that the key does not exist, and None accepts any version. `session` is an optional
        (client id, sequence number) pair that makes retries safe.

        Raises:
            NoLeader, ProposalLost: The write was definitely not applied.
            Refused: The write was not applied, because the replicas' disks are nearly full.
            OutcomeUnknown, DeadlinePassed: The write may have been applied.
        """
        if (refusal := self._refusal(len(key) + len(value))) is not None:
            raise Refused(refusal)
        command = encode_put(
            key,
            value,
            request_id=(name := self._new_request_id()),
            expected_version=expected,
            session=MachineSession(*session) if session else None,
        )
        return await self._write(command, name, session is not None, timeout_s)

    async def delete(self, key: bytes, expected: Precondition, session: Session, timeout_s: float) -> KvResult:
        """Delete a key if it has the version `expected`, or unconditionally if that is None.

        Raises:
            NoLeader, ProposalLost: The delete was definitely not applied.
            OutcomeUnknown, DeadlinePassed: The delete may have been applied.
        """
        command = encode_delete(
            key,
            request_id=(name := self._new_request_id()),
            expected_version=expected,
            session=MachineSession(*session) if session else None,
        )
        return await self._write(command, name, session is not None, timeout_s)

    async def _write(self, command: bytes, request_id: bytes, repeatable: bool, timeout_s: float) -> KvResult:
        self._refuse_if_closed()
        deadline = self._loop.time() + timeout_s
        sent = False
        last: Exception | None = None
        while (left := deadline - self._loop.time()) > 0:
            try:
                future = self._replica.submit(command, request_id)
            except (NotLeader, ProposalDropped) as error:
                last = error
                # The wait ends by itself when a leader becomes known. Nothing signals that the leader can accept
                # proposals again, so that case is polled.
                await self._wait_for_change(left if isinstance(error, NotLeader) else min(RETRY_S, left))
                continue
            sent = True
            try:
                patience = min(SESSION_RESEND_S, left) if repeatable else left
                result: KvResult = await asyncio.wait_for(asyncio.shield(future), patience)
            except TimeoutError:
                reached("a write to the key-value store had no outcome in time")
                future.cancel()
                last = None
                continue
            except (ProposalLost, OutcomeUnknown) as error:
                if not repeatable:
                    raise
                reached("a write with a session was sent again after its fate was unknown")
                last = error
                continue
            if result.error == KvError.SESSION_EXPIRED:
                reached("a session was so old that its answer was forgotten")
                raise OutcomeUnknown(
                    "the result for this sequence number is no longer stored; use a higher sequence number"
                )
            return result
        seen = f" (last: {last})" if last else ""
        raise DeadlinePassed(f"the write timed out after {timeout_s:g} s{seen}", definite=not sent)

    def _refuse_if_closed(self) -> None:
        if self._replica.closed:
            raise NoLeader("this node no longer serves the key-value store; send the request to another node")

    async def _wait_for_change(self, at_most_s: float) -> None:
        """Wait up to `at_most_s` for an entry to be applied or the leader to change."""
        await asyncio.wait([self._replica.changed()], timeout=at_most_s)


def predict_result(machine: KeyValueMachine) -> Callable[[bytes, Term, Index], Any]:
    """Return a function that predicts the result of a write by applying it to a copy of `machine`.

    It is used only by the deliberate bug `ack-before-commit`, which responds before a write is committed.
    """

    def predict(command: bytes, term: Term, index: Index) -> KvResult:
        trial = KeyValueMachine()
        trial.restore(machine.snapshot())
        result = trial.apply(Entry(term, Index(trial.applied_index + 1), 0, command))
        assert result is not None
        return result._replace(version=index) if result.applied and result.version else result

    return predict
