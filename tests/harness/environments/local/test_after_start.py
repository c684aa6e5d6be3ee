"""`after_start` works as a hook, and an older driver's own method of that name does not block a node."""

import asyncio
from functools import partial

import pytest

from seatrial.api import Driver, Node
from seatrial.harness.cluster.driver_calls import ask
from seatrial.harness.environments.local.after_start import AfterStart, Preparation
from seatrial.sim import simulate

NODE = Node(id=1)


class Hook(Driver):
    calls, error = 0, None

    async def after_start(self, node):
        self.calls += 1
        if self.error:
            raise self.error


class Shared(Hook):
    async def form(self, nodes):
        await self.after_start(nodes[0])


def becomes_ready(driver, *, is_first_start=False):
    state, formed = Preparation("not finished", has_passed_ready=True), [not is_first_start]

    async def main(*_):
        hook = AfterStart(driver, lambda: formed[-1])
        task = asyncio.ensure_future(hook.repeat(partial(ask, None, hook.method, NODE), 1, state, 20))
        await asyncio.sleep(1)
        if is_first_start:
            await driver.form([NODE])
            formed.append(True)
        await asyncio.sleep(1)
        task.cancel()

    simulate(main, seed=1)
    return not state.obstacle


@pytest.mark.parametrize("is_first_start", [True, False])
@pytest.mark.parametrize("kind", [Hook, Shared])
def test_it_is_called_once_for_each_start(kind, is_first_start):
    driver = kind()
    assert becomes_ready(driver, is_first_start=is_first_start)
    assert driver.calls == 1


@pytest.mark.parametrize(
    ("kind", "error", "edition", "is_ignored"),
    [
        (Hook, OSError, None, False),
        (Hook, TypeError, None, True),
        (Shared, OSError, None, True),
        (Hook, TypeError, "0.7", False),
        (Shared, OSError, "0.7", False),
    ],
)
def test_an_error_is_ignored_only_if_the_method_may_be_no_hook(kind, error, edition, is_ignored, capsys):
    driver = kind()
    driver.error, driver.edition = error, edition
    assert becomes_ready(driver) is is_ignored
    assert capsys.readouterr().err.count('add edition = "0.9"') == is_ignored
