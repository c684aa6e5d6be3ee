"""Append proposed commands to the leader's log, subject to a limit on uncommitted bytes.

Invariant: a leader holds at most `max_uncommitted_bytes` of commands that are not yet committed and handed to the
driver, so that a leader without a quorum cannot exhaust its memory. A single command is accepted at any size.
"""

from __future__ import annotations

from seatrial.marks import reached
from seatrial.server.raft.core import Core
from seatrial.server.raft.errors import NotLeader, ProposalDropped
from seatrial.server.raft.ids import EntryId, Term
from seatrial.server.raft.leader_state import Leadership
from seatrial.server.raft.messages import COMMAND, Entry, ForwardProposal


def propose(core: Core, data: bytes) -> EntryId:
    """Append a command. Raises NotLeader, or ProposalDropped during a transfer or while too much is uncommitted."""
    entry = _append(core, data)
    return EntryId(entry.term, entry.index)


def _append(core: Core, data: bytes) -> Entry:
    leadership = core.leadership
    if leadership is None:
        raise NotLeader(core.leader)
    if leadership.transfer_to is not None:
        reached("a proposal was dropped during a transfer")
        raise ProposalDropped(f"leadership is being transferred to node {leadership.transfer_to}")
    waiting, limit = leadership.uncommitted_bytes, core.config.max_uncommitted_bytes
    if waiting and waiting + len(data) > limit:
        reached("a proposal was dropped because too much is uncommitted")
        raise ProposalDropped(
            f"{waiting} bytes are not yet committed and applied, and this proposal would exceed the limit of {limit} "
            "bytes"
        )
    leadership.uncommitted_bytes = waiting + len(data)
    leadership.dirty = True
    log = core.log
    entry = Entry(core.term, log.last_index + 1, COMMAND, data)
    log.append(entry)
    return entry


def forward(core: Core, data: bytes) -> None:
    """Propose locally or forward to the leader. Raises NotLeader(None), or ProposalDropped as `propose` does."""
    if core.leadership is not None:
        _append(core, data)
    elif core.leader is None:
        raise NotLeader(None)
    else:
        core.messages.append(ForwardProposal(core.node_id, core.leader, Term(core.term), data))


def on_forward_proposal(core: Core, message: ForwardProposal) -> None:
    """Append a forwarded command if possible. Otherwise drop it, which the sender must tolerate."""
    if core.leadership is None or core.leadership.transfer_to is not None:
        reached("a forwarded proposal was lost")
        return
    try:
        _append(core, message.data)
    except ProposalDropped:
        return


def handed_out(leadership: Leadership, committed: list[Entry]) -> None:
    """Reduce the leader's count of uncommitted bytes by the size of the `committed` entries.

    Call this when the entries are handed to the state machine. Entries from earlier leaders were never counted, so they
    are skipped.
    """
    for entry in committed:
        if entry.index > leadership.first_index:
            leadership.uncommitted_bytes -= len(entry.data)
