"""The settings of one toxic, and the connections and commits to which it applies."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from seatrial.env import Rng
from seatrial.harness.proxy.counters import ToxicCounters, count_name

STREAMS = ("upstream", "downstream")


@dataclass(eq=False, kw_only=True)
class Toxic:
    """One toxic of one proxy.

    `ordinal` is a serial number that is part of the toxic's random seed. A toxic that is removed and added again gets a
    new number, and so makes different random choices.
    """

    name: str
    type_name: str
    stream: str
    toxicity: float
    attributes: dict[str, Any]
    caller: str | None
    ordinal: int = 0
    offers: Counter[str] = field(default_factory=Counter)  # the commits that it could have hit, by name if `each`
    counters: ToxicCounters = field(default_factory=ToxicCounters)

    @property
    def holds_all_connects(self) -> bool:
        """Whether it keeps every new connection from reaching the server."""
        return self.type_name == "hold" and self.stream == "upstream" and self.caller is None and self.toxicity >= 1

    def acts_on(self, *, rng: Rng, connection: int, caller: str | None) -> bool:
        """Return whether the toxic applies to this connection, which the node `caller` has opened.

        It applies if a random number is below its `toxicity`. That number is fixed for each connection, so an update of
        the toxicity does not draw it again.
        """
        if self.caller is not None and self.caller != caller:
            return False
        # Skip the random number for the usual toxicity of 1, because it costs a few microseconds.
        return self.toxicity >= 1 or self.rng_for(rng, connection).child("toxicity").random() < self.toxicity

    def waits_for(self, transaction: str) -> bool:
        """Return whether the toxic has yet to hit the transaction of this name."""
        if self.attributes["transaction"] not in ("", transaction):
            return False
        turns = self._turns()
        return bool(turns) and self.offers[self._key(transaction)] <= turns[-1]

    def claims(self, transaction: str) -> bool:
        """Offer the toxic a commit, and return whether it hits it.

        It lets `skip` commits pass and then hits `count`. With `each`, it does that for each name, and spares the
        commit that follows a hit, which is usually the retry. `transaction` restricts it to one name.
        """
        if not self.waits_for(transaction):
            return False
        key = self._key(transaction)
        self.offers[key] += 1
        if self.offers[key] - 1 not in self._turns():
            return False
        self.counters.requests_affected += 1
        count_name(self.counters.transactions, transaction)
        return True

    def _key(self, transaction: str) -> str:
        return transaction if self.attributes["each"] else ""

    def _turns(self) -> range:
        step = 2 if self.attributes["each"] else 1
        first = self.attributes["skip"]
        return range(first, first + step * self.attributes["count"], step)

    def rng_for(self, rng: Rng, connection: int) -> Rng:
        return rng.child(f"{self.name}/{self.ordinal}/{connection}")

    def as_json(self) -> dict[str, Any]:
        return {
            "attributes": self.attributes,
            "name": self.name,
            "type": self.type_name,
            "stream": self.stream,
            "toxicity": self.toxicity,
            **({} if self.caller is None else {"caller": self.caller}),
        }
