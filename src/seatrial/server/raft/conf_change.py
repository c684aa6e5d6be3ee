"""The leader's side of membership changes: start a change, leave joint consensus and drop removed peers (§6).

Invariant: at most one change is in progress, and none starts before an entry of the leader's own term is committed.
Without the second condition, two leaders could each change one member of the same configuration, and the resulting
majorities might not overlap (the single-server change bug that Ongaro announced on raft-dev in 2015).

A node becomes a voter only after it has caught up as a learner (§6, first paragraph on new servers).
"""

from __future__ import annotations

from seatrial.marks import reached
from seatrial.server.raft.core import Core
from seatrial.server.raft.errors import ConfigurationRefused, NotLeader, ProposalDropped
from seatrial.server.raft.ids import EntryId, Index, NodeId, Term
from seatrial.server.raft.leader_state import Leadership
from seatrial.server.raft.membership import ConfigurationChange, encode_configuration, enter, leave
from seatrial.server.raft.messages import CONFIGURATION, Configuration, Entry, TimeoutNow
from seatrial.server.raft.progress import REPLICATE, Progress
from seatrial.server.raft.quorum import is_voter


def propose(core: Core, change: ConfigurationChange) -> EntryId:
    """Append the entry that starts `change`. Raises NotLeader, ProposalDropped or ConfigurationRefused."""
    leadership = _leadership(core)
    _refuse_if_pending(core, leadership)
    configuration = enter(core.configuration, change)
    added = set(configuration.voters) - set(core.configuration.voters)
    for node_id in sorted(added):
        _refuse_unless_caught_up(core, leadership, node_id)
    return _append(core, leadership, configuration)


def leave_joint(core: Core) -> EntryId:
    """Append the entry that leaves joint consensus. Raises NotLeader, ProposalDropped or ConfigurationRefused."""
    leadership = _leadership(core)
    configuration = leave(core.configuration)
    _refuse_if_pending(core, leadership)
    return _append(core, leadership, configuration)


def _leadership(core: Core) -> Leadership:
    leadership = core.leadership
    if leadership is None:
        raise NotLeader(core.leader)
    if leadership.transfer_to is not None:
        raise ProposalDropped(f"leadership is being transferred to node {leadership.transfer_to}")
    return leadership


def _refuse_if_pending(core: Core, leadership: Leadership) -> None:
    commit_index, index = core.log.commit_index, core.log.configurations.latest_index
    if index > commit_index:
        reached("a change of members was refused because another was pending")
        raise ConfigurationRefused(
            "pending",
            f"the change at entry {index} is not committed yet (commit index {commit_index}); try again later",
        )
    if commit_index < leadership.first_index:
        reached("a new leader refused a change of members before its first commit")
        raise ConfigurationRefused(
            "no-own-commit",
            f"no entry of term {core.term} is committed yet, so an earlier leader's change may still be pending; "
            f"try again when entry {leadership.first_index} is committed",
        )


def _refuse_unless_caught_up(core: Core, leadership: Leadership, node_id: NodeId) -> None:
    if node_id not in core.configuration.learners:
        raise ConfigurationRefused(
            "not-a-learner", f"node {node_id} is not a learner; add it as one, and promote it once it has caught up"
        )
    if node_id == core.node_id:
        return  # a demoted leader that is promoted again already has the whole log
    progress = leadership.progress[node_id]
    silent_us = core.now_us - progress.last_response_us
    heard_of = silent_us <= core.config.election_timeout_us
    if not (progress.caught_up and progress.state == REPLICATE and heard_of):
        reached("a learner was refused its promotion because it had not caught up")
        raise ConfigurationRefused(
            "not-caught-up",
            f"learner {node_id} is at index {progress.match_index} (commit index {core.log.commit_index}) and last "
            f"responded {silent_us / 1000:.0f} ms ago; try again when it has caught up",
        )


def _append(core: Core, leadership: Leadership, configuration: Configuration) -> EntryId:
    """Append a configuration entry. It takes effect immediately and is committed by its own quorum."""
    data = encode_configuration(configuration)
    entry_id = EntryId(Term(core.term), Index(core.log.last_index + 1))
    core.log.append(Entry(entry_id.term, entry_id.index, CONFIGURATION, data))
    core.adopt_configuration()
    leadership.uncommitted_bytes += len(data)
    leadership.reconfigure(configuration, index=entry_id.index, now_us=core.now_us)
    if leadership.transfer_to is not None and not is_voter(configuration, leadership.transfer_to):
        leadership.transfer_to = None
    return entry_id


def see_to(core: Core, leadership: Leadership) -> None:
    """Finish a membership change once its configuration entry is committed.

    The leader drops the removed peers, and leaves joint consensus if that is automatic. If it is no longer a voter, it
    resigns, so this call may end its leadership. It is called repeatedly while `leadership.unsettled` is true.
    """
    log = core.log
    if core.leadership is not leadership:
        return
    if log.configurations.latest_index > log.commit_index or log.commit_index < leadership.first_index:
        return
    some_do_not_know = leadership.drop_removed_peers(core.now_us)
    configuration = core.configuration
    if configuration.voters_outgoing:
        if configuration.auto_leave and leadership.transfer_to is None:
            if log.configurations.latest_index < leadership.first_index:
                reached("a new leader left the joint consensus of its predecessor")
            _append(core, leadership, leave(configuration))
    elif is_voter(configuration, core.node_id):
        leadership.unsettled = some_do_not_know
    else:
        _resign(core, leadership)


def _resign(core: Core, leadership: Leadership) -> None:
    """Hand over leadership and step down, because this leader is no longer a voter (dissertation §4.2.2).

    The leader rejects new proposals and waits until its whole log is committed and the most up-to-date voter has all of
    it. After one election timeout, it steps down without a successor.
    """
    transferee = _transferee(leadership)
    if leadership.resign_deadline_us == 0:
        reached("a leader removed itself")
        leadership.resign_deadline_us = core.now_us + core.config.election_timeout_us
    last_index = core.log.last_index
    leadership.transfer_to = transferee.node_id
    leadership.transfer_deadline_us = leadership.resign_deadline_us
    if core.log.commit_index == last_index and transferee.match_index == last_index:
        core.messages.append(TimeoutNow(core.node_id, transferee.node_id, Term(core.term)))
        core.become_follower(core.term, None)
    elif core.now_us >= leadership.resign_deadline_us:
        reached("a removed leader stepped down without a transferee")
        core.become_follower(core.term, None)


def _transferee(leadership: Leadership) -> Progress:
    """Return the voter with the highest match index, breaking ties by lowest id."""
    best = leadership.voters[0]
    for progress in leadership.voters:
        if progress.match_index > best.match_index:
            best = progress
    return best
