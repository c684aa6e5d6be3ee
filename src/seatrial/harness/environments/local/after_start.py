"""Calls a driver's `after_start` for one start of a node.

Invariant: in a driver without an edition, a method of that name that is not meant as the hook keeps no node from
becoming ready.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import wraps
from typing import Any, Final

from seatrial.assumptions import Check, Edition, given_by
from seatrial.harness.cluster.driver import Driver, NoAnswer
from seatrial.harness.cluster.driver_edition import edition_of, uses_itself
from seatrial.harness.cluster.node import Node
from seatrial.text.terminal import printable

RETRY_S: Final = 0.2
IS_HOOK: Final = Check(
    "that `after_start` succeeds",
    given_by("a method of that name is the hook"),
    edition=Edition.V0_7,
    switch="rename the method",
)


@dataclass(slots=True)
class Preparation:
    """The state of one start. `obstacle` says why the node is not ready, although `ready` may have passed."""

    obstacle: str = ""
    has_passed_ready: bool = False


class AfterStart:
    """The hook of one driver. `is_formed` returns whether its `form` has succeeded."""

    def __init__(self, driver: Driver, is_formed: Callable[[], bool]) -> None:
        self.method = driver.after_start
        self.called_by_driver: set[int] = set()  # the nodes, since they last went down
        self._is_formed = is_formed
        self._is_certain = IS_HOOK.applies_in(edition_of(driver))
        self._is_shared = not self._is_certain and uses_itself(driver, "after_start")
        self._has_warned = False
        if self._is_shared:
            self._record_calls_of(driver)

    def _record_calls_of(self, driver: Driver) -> None:
        @wraps(self.method)
        def recording(*arguments: Any, **keywords: Any) -> Any:
            self.called_by_driver.update(one.id for one in (*arguments, *keywords.values()) if isinstance(one, Node))
            return self.method(*arguments, **keywords)

        vars(driver)["after_start"] = recording

    async def repeat(self, call: Callable[[], Awaitable[None]], node: int, state: Preparation, timeout: float) -> None:
        """Await `call` until it raises no NoAnswer, unless the driver calls the method for this start itself."""
        now = asyncio.get_running_loop().time
        if self._is_shared:
            await self._let_form_go_first(state, now() + timeout / 2)
        deadline = now() + timeout
        while node not in self.called_by_driver and (state.obstacle or now() < deadline):
            is_up = state.has_passed_ready and self._is_formed()
            try:
                await call()
                break
            except NoAnswer as error:
                if is_up and self._may_be_no_hook(error):
                    self._warn(error)
                    state.obstacle = ""
                elif state.obstacle:
                    state.obstacle = f"the step after its start fails: {error}"
                await asyncio.sleep(RETRY_S)
        state.obstacle = ""

    async def _let_form_go_first(self, state: Preparation, deadline: float) -> None:
        """Wait for `form`, unless the node seems to need the hook to pass `ready`."""
        now = asyncio.get_running_loop().time
        while not self._is_formed():
            if not state.has_passed_ready and now() >= deadline:
                return
            await asyncio.sleep(RETRY_S)

    def _may_be_no_hook(self, error: NoAnswer) -> bool:
        expects_other_argument = isinstance(error.__cause__, TypeError | AttributeError)
        return not self._is_certain and (self._is_shared or expects_other_argument)

    def _warn(self, error: NoAnswer) -> None:
        if not self._has_warned:
            advice = f"if it is meant as Seatrial's hook, add {Edition.newest().line}; if not, {IS_HOOK.switch}"
            print(printable(f"warning: ignoring an error of `after_start` ({error}); {advice}"), file=sys.stderr)
        self._has_warned = True
