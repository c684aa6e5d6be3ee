"""A node's outgoing path, which checks messages, passes them through the filters and puts them on the links.

Votes and acknowledgements are checked for durability at the moment that they are sent.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from seatrial.server.raft.messages import AppendEntriesResponse
from seatrial.server.transport.filters import FilterSet
from seatrial.simtest.core.invariants import PROMISES, InvariantChecker, Watch
from seatrial.simtest.core.network import Link


class Outbox:
    """One node's outbox.

    It needs the links of all nodes, keyed by (sender, receiver), because a filter may release another node's messages.
    """

    __slots__ = ("_all_links", "_filters", "_ledger", "_links", "_watch")

    def __init__(
        self, watch: Watch, ledger: InvariantChecker, filters: FilterSet, all_links: Mapping[tuple[int, int], Link]
    ) -> None:
        self._watch = watch
        self._ledger = ledger
        self._filters = filters
        self._all_links = all_links
        self._links = {to: link for (sender, to), link in all_links.items() if sender == watch.node_id}

    def send(self, messages: list[Any], leads: bool) -> None:
        """Send messages, checking that votes and acknowledgements are durable unless the node is the leader.

        The `InvariantChecker` checks a leader's commits separately.
        """
        if not leads:
            for message in messages:
                if type(message) is AppendEntriesResponse:
                    if message.success:
                        self._ledger.acknowledged(self._watch, message.match_index, message.term)
                elif type(message) in PROMISES:
                    self._ledger.promised(self._watch, message)
        if self._filters.sending:
            for message in messages:
                self._filters.send(0, message, self._pass_on)
            return
        links = self._links
        for message in messages:
            link = links.get(message.to)
            if link is not None:
                link.send(message)

    def _pass_on(self, _: int, message: Any) -> None:
        """Put a filter's output on the link of the message's sender."""
        link = self._all_links.get((message.sender, message.to))
        if link is not None:
            link.send(message)
