"""Writes, reads and deletes keys for the control API, and checks the history of the keys that it has written.

Values are text, and are stored unchanged, so that a test's own client sees the same values.

Invariant: a key is checked from its first write or deletion through this API, unless the test has declared it
unchecked. Any other key may have values that are missing from the history, and the verdict lists it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from fnmatch import fnmatchcase
from functools import partial
from typing import Any, Final

from seatrial.checkers.base import Verdict
from seatrial.checkers.durability import QUIET_NS_MIN
from seatrial.checkers.weak_registers import LINEARIZABLE, Convergence
from seatrial.harness.scripted.errors import Refused, Unavailable
from seatrial.harness.scripted.waiting import PAUSE_S_MAX
from seatrial.harness.trial.settings.resolver import register_level_of
from seatrial.harness.workloads.base import AGREEMENT_S
from seatrial.history import History, OpType
from seatrial.lifetimes.cancellation import finish_all
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.checking import judge
from seatrial.scenario.key_value import KeyValue
from seatrial.scenario.retries import AttemptFailed, until_done
from seatrial.scenario.stored_values import TextValues
from seatrial.scenario.system_client import SystemClient

FINAL_READERS: Final = 8
KEYS_LISTED: Final = 5
WRITE_ATTEMPT_S: Final = 3.0  # It doubles after each attempt that times out.
OWN_CLIENT: Final = "If the test also changes this key with its own client, declare the key as unchecked."


class Keys:
    """The keys that requests to one cluster's control API have used."""

    def __init__(self, cluster: ScenarioCluster) -> None:
        self._cluster = cluster
        client = SystemClient(cluster, cluster._surroundings.open_load_http, TextValues())
        self._kv = KeyValue(cluster, cluster.rng.child("text keys"), system_client=client)
        self._unchecked: list[str] = []  # patterns
        self._last_written: dict[str, str | None] = {}

    @property
    def are_used(self) -> bool:
        return bool(self._kv.keys)

    async def put(self, key: str, value: str, **how: Any) -> None:
        await self._change(f"write of {key}", partial(self._kv.put, key, value), **how)
        self._last_written[key] = value

    async def delete(self, key: str, **how: Any) -> None:
        await self._change(f"delete of {key}", partial(self._kv.delete, key), **how)
        self._last_written[key] = None

    async def _change(
        self, what: str, change: Callable[..., Awaitable[None]], *, via: int | None, timeout: float, retries: bool
    ) -> None:
        """Repeat a change until it is acknowledged. Raises OperationError.

        Around an election, even a correct store may leave an outcome unknown. That attempt stays in the history, and
        the next one is a new operation.
        """

        async def attempt(_: int, seconds: float) -> None:
            try:
                await change(via=via or await self._leader(), timeout=seconds, retries=retries)
            except Unavailable as error:
                raise AttemptFailed(str(error).removeprefix(f"{what}: "), definite=error.definite) from error
            except Refused as error:
                raise Refused(str(error).removeprefix(f"{what}: "), code=error.code) from error

        await until_done(what, attempt, timeout=timeout, attempt_s=WRITE_ATTEMPT_S, retries=retries)

    async def _leader(self) -> int | None:
        """Return the leader if it is known. A node that is cut off could hold a write, and forward it much later."""
        driver = self._cluster.driver
        return await self._cluster.leader(self._kv.group) if driver.tells_leader and not driver.sharded else None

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
        is_linearizable = self._is_linearizable
        if self.are_used and not is_linearizable:
            await asyncio.sleep(QUIET_NS_MIN / 1e9)  # An earlier read would not count as final.
        began = asyncio.get_running_loop().time()

        async def read() -> None:
            for key in keys:
                if is_linearizable:
                    await self._kv.get(key, timeout=timeout_s)
                else:
                    await self._read_until_replicas_agree(key, began, timeout_s)

        await finish_all(read() for _ in range(FINAL_READERS))

    async def _read_until_replicas_agree(self, key: str, began: float, timeout_s: float) -> None:
        """Read a key from each node until all have the same value, or the time is over. The checker judges that."""
        while True:
            waited_s = asyncio.get_running_loop().time() - began
            values = {await self.get(key, via=node, timeout=timeout_s) for node in self._cluster.nodes}
            # An earlier write may rightly win, but the replicas may also all still wait for the last one.
            is_settled = values == {self._last_written.get(key)} or (len(values) == 1 and waited_s >= AGREEMENT_S)
            if is_settled or waited_s >= timeout_s:
                return
            await asyncio.sleep(PAUSE_S_MAX)

    @property
    def _is_linearizable(self) -> bool:
        return register_level_of(self._cluster.driver) in (None, LINEARIZABLE)

    def verdicts(self) -> list[Verdict]:
        """Check that the operations on the checked keys are linearizable, or converge if the system promises less."""
        history, cluster = self._checked_history(), self._cluster
        if not any(op.type is OpType.OK for op in history):
            return []
        evidence = replace(cluster.records.evidence(cluster.nodes, ()), history=history)
        checker = "linearizability" if self._is_linearizable else Convergence()
        return judge(evidence, [checker], driver=cluster.driver, hosts=())

    def warnings(self) -> list[str]:
        checked = set(self._checked())
        others = [key for key in self._kv.keys if key not in checked]
        more = f" and {len(others) - KEYS_LISTED} more" if others[KEYS_LISTED:] else ""
        listed = f"{', '.join(others[:KEYS_LISTED])}{more}"
        return [f"keys that were only read, or declared as unchecked, were not checked: {listed}"] if others else []

    async def close(self) -> None:
        await self._kv.close()
