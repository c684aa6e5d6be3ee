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
    """The component through which one simulated node sends its messages.

    `all_links` holds the links of every node, keyed by (sender, receiver). All are needed because a message filter may
    release a message that it had held back from another node.
    """

    def __init__(
        self, watch: Watch, ledger: InvariantChecker, filters: FilterSet, all_links: Mapping[tuple[int, int], Link]
    ) -> None:
        self._watch = watch
        self._ledger = ledger
        self._filters = filters
        self._all_links = all_links
        self._links = {to: link for (sender, to), link in all_links.items() if sender == watch.node_id}

    def send(self, messages: list[Any], leads: bool) -> None:
        """Send the messages, after checking that the votes and acknowledgements among them are durable.

        The check is skipped if `leads` is true, meaning that this node is the leader. The `InvariantChecker` checks a
        leader's commits separately.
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
        """Send a message that a message filter emitted, on the link from its sender to its receiver."""
        link = self._all_links.get((message.sender, message.to))
        if link is not None:
            link.send(message)
