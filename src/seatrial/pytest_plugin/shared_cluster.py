"""One cluster for several tests: `@pytest.mark.cluster(scope="module")`.

pytest itself keeps it, as it does fixtures of that scope, so that others of the same scope can be made of it.  Between
two tests it is healed and judged; where it cannot be, who comes next gets a new one.
Rule: only real processes are shared; a simulated cluster is part of what a seed decides, and costs next to nothing.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Any, Final

import pytest
from _pytest.scope import Scope

from seatrial.pytest_plugin.executors import Stage
from seatrial.pytest_plugin.settings import Wanted

SETTLE_TIMEOUT_S: Final = 60.0
COLLECTORS: Final[dict[str, type[pytest.Item | pytest.Collector]]] = {
    "class": pytest.Class,
    "module": pytest.Module,
    "package": pytest.Package,
    "session": pytest.Session,
}


@dataclass(slots=True, eq=False)
class Shared:
    """Theirs.  is_over: nothing more can be asked of this cluster.  has_failed: one of its tests has."""

    fixture: pytest.FixtureDef[Any]
    stage: Stage | None = None
    is_over: bool = False
    has_failed: bool = False

    def set_up(self, item: pytest.Item) -> None:
        """Before anything of the test is."""
        if self.is_over:
            self.fixture.finish(item._request)  # type: ignore[attr-defined]  # and with it what was made of it
        self.is_over = False
        item.addfinalizer(self._settle)

    def _settle(self) -> None:
        """After everything of the test was torn down."""
        if self.stage is None:
            return
        self.is_over = True
        self.stage.run(self.stage.cluster.settle, timeout_s=SETTLE_TIMEOUT_S)
        self.is_over = False


SHARED: Final = pytest.StashKey[Shared]()


def share(items: Iterable[tuple[pytest.Function, Wanted]], is_ours: Callable[[Any], bool]) -> None:
    """Have tests that ask for the same cluster of one scope get it from one fixture.  is_ours: of the plugin's own."""
    found: dict[object, Shared] = {}
    for item, wanted in items:
        if wanted.scope == "function" or wanted.environment == "sim":
            continue
        holder = item.getparent(COLLECTORS[wanted.scope]) or item
        info = item._fixtureinfo
        definitions = info.name2fixturedefs["cluster"]
        place = next(place for place, definition in enumerate(definitions) if is_ours(definition))
        key = (holder, repr(replace(wanted, seed=0, timeout_s=0)))
        if key not in found:
            fixture = copy.copy(definitions[place])
            vars(fixture).update(_scope=Scope(wanted.scope), _finalizers=[], cached_result=None)
            found[key] = Shared(fixture)
        item.stash[SHARED] = found[key]
        ours = (*definitions[:place], found[key].fixture, *definitions[place + 1 :])
        item._fixtureinfo = replace(info, name2fixturedefs={**info.name2fixturedefs, "cluster": ours})
        item._initrequest()
