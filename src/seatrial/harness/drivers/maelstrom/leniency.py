"""Notices what Maelstrom would have treated more strictly, so that the output of a run can say so."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from typing import Final

from seatrial.harness.workloads.program import Body

_ALWAYS_ALLOWED: Final = ("type", "msg_id", "in_reply_to")


class Leniency:
    """The requests of one cluster's clients, and the differences from Maelstrom that came into play."""

    def __init__(self) -> None:
        self.requests = Counter[str]()
        self._successes = Counter[str]()
        self._notes: dict[str, None] = {}

    def note(self, text: str) -> None:
        self._notes[text] = None

    def succeeded(self, request: str, reply: Body, fields: Collection[str]) -> None:
        """Count a successful reply, for which Maelstrom's schema has exactly these fields."""
        self._successes[request] += 1
        if request != "init" and reply.keys() - {*fields, *_ALWAYS_ALLOWED}:
            self.note(f"rejects the extra fields of {request}_ok")

    def unanswered(self) -> list[str]:
        """Return the types of request that have never succeeded."""
        return [request for request in self.requests if not self._successes[request]]

    def notes(self) -> list[str]:
        """Return what Maelstrom does differently, as phrases that follow its name."""
        failing = [f"requires some {request} to succeed" for request in self.unanswered()]
        if self._successes["echo"] < self.requests["echo"]:
            failing.append("requires a reply to every echo")
        return [*self._notes, *failing]
