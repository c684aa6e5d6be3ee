"""Distinct types for Raft's identifiers, so that they cannot be confused."""

from __future__ import annotations

from typing import NamedTuple, NewType

NodeId = NewType("NodeId", int)  # 1-based; 0 means "none" on the wire only
GroupId = NewType("GroupId", int)  # identifies a Raft group on a multi-Raft node
Term = NewType("Term", int)  # 0 before the first election
Index = NewType("Index", int)  # Raft log position, 1-based; 0 is the position before the first entry


class EntryId(NamedTuple):
    """The term and index that uniquely identify an entry (Log Matching Property, Raft §5.3)."""

    term: Term
    index: Index  # type: ignore[assignment]  # shadows the unused tuple.index
