"""Writes, reads and deletes keys for the control API.

Values are text, and are stored unchanged, so that a test's own client sees the same values.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from seatrial.harness.scripted.errors import Refused, Unavailable
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.retries import AttemptFailed, until_done
from seatrial.scenario.stored_values import TextValues

WRITE_ATTEMPT_S: Final = 3.0  # It doubles after each attempt that times out.


class Keys:
    """The requests for keys to one cluster's control API. It makes `cluster.kv` store text."""

    def __init__(self, cluster: ScenarioCluster) -> None:
        self._cluster = cluster
        self._kv = cluster.kv
        self._kv._system_client.values = TextValues()

    async def put(self, key: str, value: str, **how: Any) -> None:
        await self._kv._read_before_change(key, **how)  # An attempt's time may be too short for it.
        await self._change(f"write of {key}", partial(self._kv.put, key, value), **how)

    async def delete(self, key: str, **how: Any) -> None:
        await self._kv._read_before_change(key, **how)
        await self._change(f"delete of {key}", partial(self._kv.delete, key), **how)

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
