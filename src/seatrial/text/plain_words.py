"""Plain words for the stored names that are Seatrial's own terms. Summaries and reports show these instead."""

from __future__ import annotations

from typing import Final

# The faults that only enclose others, by kind.
FAULT_GROUPS: Final = {"storm": "overlapping faults", "rounds": "fault-and-write steps"}
COUNT_KINDS: Final = {
    "cues": "events that triggered a fault",
    "rounds": "fault-and-write steps with a leader and all writes",
    "rounds-missed": "fault-and-write steps that lacked a leader, a write or a fault",
    "twins-compared": "objects compared with a copy that got no fault",
}
EVIDENCE: Final = {"ending": "continued while the other faults were healed"}


def fault_label(kind: str) -> str:
    return FAULT_GROUPS.get(kind, kind)


def fault_description(kind: str, stored: str) -> str:
    return FAULT_GROUPS.get(kind, stored)


def count_label(kind: str) -> str:
    return COUNT_KINDS.get(kind, kind.replace("-", " "))


def evidence_label(key: str) -> str:
    return EVIDENCE.get(key, key.replace("_", " "))
