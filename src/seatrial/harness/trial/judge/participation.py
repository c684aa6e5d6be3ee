"""Finds the nodes that took no part in their cluster, so that a single server does not pass for a replicated one.

A node has joined if it serves clients, stores their keys, or reports their writes in its status. Traffic never
shows that, because a refused request to join is traffic too. Every other node is listed as not tested. An outsider
withholds VALID from its run, and a node that no trial has cleared from a search, unless it is meant to get no writes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, StrEnum, auto
from typing import Final

from seatrial.assumptions import how_to_set
from seatrial.checkers.counts import Count, CountKind
from seatrial.checkers.problems import Omission, OmissionKind
from seatrial.harness.trial.judge.stored_writes import Storage
from seatrial.text.wording import node_names

HOW_TO_JOIN: Final = (
    "check how the nodes join, such as {peers} in their command, or test one node with --nodes 1; "
    "list a node that stores no data in `witnesses`"
)


class Stance(StrEnum):
    """The relation of a node's statuses to those of the nodes that served clients."""

    NONE = "none"
    DISSENTS = "dissents"  # It never named any of their leaders.
    AGREES = "agrees"  # It named one, which it may know from its configuration.
    FOLLOWS = "follows"  # Its position or digest changed too, or it ended with their digest.


class Part(Enum):
    """A node's part in its cluster."""

    MEMBER = auto()  # It served clients, or was seen to follow the writes.
    WITNESS = auto()  # The system says that it gets no writes.
    UNSEEN = auto()  # It may be a witness, a slow copy, or a node whose requests to join are refused.
    UNCLEAR = auto()  # It talked or wrote data, but perhaps only because it was restarted.
    OUTSIDER = auto()  # It is in no cluster with the members.


@dataclass(frozen=True, slots=True, kw_only=True)
class Signs:
    """The observations of one node.

    Attributes:
        expects_writes: False for a declared witness, and for a node whose status has only shards without writes.
        shares_files: Whether it and a node that served clients have one file open for writing.
        peers: The nodes with which it has exchanged data since the load began.
    """

    has_served: bool = False
    storage: Storage = Storage.NOTHING
    stance: Stance = Stance.NONE
    expects_writes: bool = True
    was_restarted: bool = False
    shares_files: bool = False
    peers: Sequence[int] = ()

    @property
    def is_member(self) -> bool:
        return self.has_served or self.storage is Storage.KEYS or self.stance is Stance.FOLLOWS


@dataclass(frozen=True, slots=True, kw_only=True)
class Participation:
    """The observations of a live cluster. `nodes` is empty if it is unknown which nodes served the clients.

    Attributes:
        is_silent: Whether no node has sent anything to another since the load began.
        is_cut_short: Whether the run ended early, so that a node may have had no time to take part.
    """

    nodes: Mapping[int, Signs] = field(default_factory=dict)
    is_traffic_known: bool = True
    is_silent: bool = False
    is_cut_short: bool = False

    def parts(self) -> dict[int, Part]:
        return {node: self._part_of(node) for node in self.nodes}

    def is_worth_waiting(self) -> bool:
        """Return whether a node withholds VALID, and a late message or a late copy of the keys would change that."""
        parts = self.parts().values()
        return Part.OUTSIDER in parts or (self._files_show_keys and Part.UNSEEN in parts)

    def _part_of(self, node: int) -> Part:
        signs = self.nodes[node]
        if not signs.expects_writes:  # It may still forward the requests of clients.
            return Part.WITNESS
        if signs.is_member:
            return Part.MEMBER
        if signs.stance is Stance.DISSENTS:
            return Part.OUTSIDER
        if signs.shares_files or not self.is_traffic_known:
            return Part.UNSEEN
        if node in self._linked_to_members() or self._has_unknown_data(signs):
            return Part.UNCLEAR if signs.was_restarted else Part.UNSEEN
        return Part.OUTSIDER

    def _linked_to_members(self) -> set[int]:
        group = {node for node, signs in self.nodes.items() if signs.is_member or self._may_use_their_files(signs)}
        for _ in self.nodes:
            for node, signs in self.nodes.items():
                if not group.isdisjoint(neighborhood := {node, *signs.peers}):
                    group |= neighborhood
        return group

    def _may_use_their_files(self, signs: Signs) -> bool:
        return signs.shares_files or (self._has_unknown_data(signs) and not signs.was_restarted)

    def _has_unknown_data(self, signs: Signs) -> bool:
        if signs.storage is Storage.TEXT:
            return not self._files_show_keys
        return signs.storage is Storage.OPAQUE

    @property
    def _files_show_keys(self) -> bool:
        """Whether a replica of this system can be recognized by its files."""
        return any(signs.storage is Storage.KEYS for signs in self.nodes.values())


def account_of_nodes(seen: Participation) -> Iterator[Count | Omission]:
    """Yield what each node has shown, and what it has not."""
    for node, part in seen.parts().items():
        if part is Part.MEMBER:
            yield Count(CountKind.PARTICIPANTS, str(node), 1)
            yield Count(CountKind.MEMBERS, str(node), 1)
        elif seen.is_cut_short:
            continue
        elif part is Part.OUTSIDER:
            text = f"not tested: node {node}, which never served a request and did not follow the nodes that did"
            yield Omission(text, OmissionKind.NODE, str(node))
        else:
            yield _omission_of(node, part)
            if part is Part.UNSEEN:
                yield Count(CountKind.PARTICIPANTS, str(node), 1)
    if seen.is_silent and not seen.is_cut_short:
        text = "not tested: the network, because no traffic between the nodes was seen"
        yield Omission(text, OmissionKind.TRAFFIC)


def _omission_of(node: int, part: Part) -> Omission:
    whether = f"not tested: whether node {node} has joined"
    if part is Part.WITNESS:
        text = f"{whether}, because it is a witness or its shards got no writes"
        return Omission(text, OmissionKind.WITNESS, str(node))
    text = f"{whether}, because it served no request and no write was seen on it"
    return Omission(text, OmissionKind.REPLICA, str(node))


@dataclass(slots=True)
class Attendance:
    """The evidence of several runs on each node. One run can clear a node, since a standby acts only after a fault."""

    _missed: set[tuple[OmissionKind, str]] = field(default_factory=set)
    _shown: set[tuple[CountKind, str]] = field(default_factory=set)

    def add(self, omissions: Iterable[Omission], counts: Iterable[Count]) -> None:
        self._missed.update(omission.identity for omission in omissions)
        self._shown.update(count.identity for count in counts)

    def missing(self) -> set[int]:
        """Return the nodes that withhold VALID."""
        return self._outsiders() | self._lacking(OmissionKind.REPLICA, CountKind.MEMBERS)

    def shortcoming(self) -> str:
        """Return why they do, or "" if there are none."""
        if outsiders := self._outsiders():
            return describe_outsiders(outsiders)
        if unseen := sorted(self.missing()):
            return (
                f"{node_names(unseen)} never served a request, and showed no sign of the writes: check how the nodes "
                f"join, or add last_applied or digest to the status; if a node stores no data, "
                f"{how_to_set('witnesses', str(unseen[-1:]))}"
            )
        return ""

    def _outsiders(self) -> set[int]:
        """Return the nodes that no run has shown to take part."""
        return self._lacking(OmissionKind.NODE, CountKind.PARTICIPANTS)

    def _lacking(self, omitted: OmissionKind, proof: CountKind) -> set[int]:
        nodes = (node for kind, node in self._missed if kind is omitted)
        return {int(node) for node in nodes if (proof, node) not in self._shown}


def outsiders_in(omissions: Iterable[Omission]) -> set[int]:
    """Return the nodes that took no part in a run with these omissions."""
    return {int(one.subject) for one in omissions if one.kind is OmissionKind.NODE}


def witnesses_in(omissions: Iterable[Omission]) -> set[int]:
    """Return the nodes that were not meant to get the writes of a run with these omissions."""
    return {int(one.subject) for one in omissions if one.kind is OmissionKind.WITNESS}


def describe_outsiders(nodes: Iterable[int]) -> str:
    names = node_names(sorted(nodes))
    return f"{names} never served a request, and did not follow the nodes that did: {HOW_TO_JOIN}"
