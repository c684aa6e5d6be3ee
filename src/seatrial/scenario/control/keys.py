"""Writes, reads and deletes keys for the control API, and checks the history of the keys that it has written.

Values are text, and are stored unchanged, so that a test's own client sees the same values.

Invariant: a key is checked from its first write or deletion through this API, unless the test has declared it
unchecked. Any other key may have values that are missing from the history, and the verdict lists it.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from fnmatch import fnmatchcase
from typing import Any, Final

from seatrial.checkers.base import Verdict
from seatrial.history import History, OpType
from seatrial.lifetimes.cancellation import finish_all
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.checking import judge
from seatrial.scenario.key_value import KeyValue
from seatrial.scenario.stored_values import TextValues
from seatrial.scenario.system_client import SystemClient

FINAL_READERS: Final = 8
KEYS_LISTED: Final = 5
OWN_CLIENT: Final = "If the test also changes this key with its own client, declare the key as unchecked."


class Keys:
    """The keys that requests to one cluster's control API have used."""

    def __init__(self, cluster: ScenarioCluster) -> None:
        self._cluster = cluster
        client = SystemClient(cluster, cluster._surroundings.open_load_http, TextValues())
        self._kv = KeyValue(cluster, cluster.rng.child("text keys"), system_client=client)
        self._unchecked: list[str] = []  # patterns

    @property
    def are_used(self) -> bool:
        return bool(self._kv.keys)

    async def put(self, key: str, value: str, **how: Any) -> None:
        await self._kv.put(key, value, **how)

    async def delete(self, key: str, **how: Any) -> None:
        await self._kv.delete(key, **how)

    async def get(self, key: str, **how: Any) -> str | None:
        value = await self._kv.get(key, **how)
        return None if value is None else str(value)

    def leave_unchecked(self, patterns: Iterable[str]) -> None:
        """Exclude keys from all checks. In a pattern, `*` stands for any text."""
        self._unchecked += [pattern.replace("[", "[[]").replace("?", "[?]") for pattern in patterns]

    def _checked_history(self) -> History:
        own = {key for key in self._kv.keys if not any(fnmatchcase(key, pattern) for pattern in self._unchecked)}
        written: set[str] = set()
        invoked: set[int] = set()  # the clients whose current operation is checked
        indexes: set[int] = set()
        for op in self._cluster.records.history:
            if op.key not in own:
                continue
            if op.type is OpType.INVOKE and op.f != "read":
                written.add(op.key)
            if op.type is OpType.INVOKE and op.key in written:
                invoked.add(op.client)
            if op.client in invoked:
                indexes.add(op.index)
            if op.type is not OpType.INVOKE:
                invoked.discard(op.client)
        return self._cluster.records.history.select(lambda op: op.index in indexes)

    def _checked(self) -> list[str]:
        return list(dict.fromkeys(op.key for op in self._checked_history() if op.key is not None))

    async def read_back(self, timeout_s: float) -> None:
        """Read each checked key once more, which exposes a lost write. Raises OperationError."""
        keys = iter(self._checked())

        async def read() -> None:
            for key in keys:
                await self._kv.get(key, timeout=timeout_s)

        await finish_all(read() for _ in range(FINAL_READERS))

    def verdicts(self) -> list[Verdict]:
        """Check that the operations on the checked keys are linearizable."""
        history, cluster = self._checked_history(), self._cluster
        if not any(op.type is OpType.OK for op in history):
            return []
        evidence = replace(cluster.records.evidence(cluster.nodes, ()), history=history)
        return judge(evidence, ["linearizability"], driver=cluster.driver, hosts=())

    def warnings(self) -> list[str]:
        checked = set(self._checked())
        others = [key for key in self._kv.keys if key not in checked]
        more = f" and {len(others) - KEYS_LISTED} more" if others[KEYS_LISTED:] else ""
        listed = f"{', '.join(others[:KEYS_LISTED])}{more}"
        return [f"keys that were only read, or declared as unchecked, were not checked: {listed}"] if others else []

    async def close(self) -> None:
        await self._kv.close()
