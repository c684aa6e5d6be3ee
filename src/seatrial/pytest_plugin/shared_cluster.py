"""Share one cluster between several tests, with `@pytest.mark.cluster(scope="module")`.

pytest manages the cluster as a fixture of that scope, so other fixtures of the same scope can depend on it. Between
tests it is healed and checked, and if that fails the next test gets a new cluster.

Only real clusters are shared. A simulated cluster is determined by the test's seed and is almost free to create.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Any, Final

import pytest
from _pytest.scope import Scope

from seatrial.pytest_plugin.executors import Executor, Running
from seatrial.pytest_plugin.settings import ClusterRequest

SETTLE_TIMEOUT_S: Final = 60.0
COLLECTORS: Final[dict[str, type[pytest.Item | pytest.Collector]]] = {
    "class": pytest.Class,
    "module": pytest.Module,
    "package": pytest.Package,
    "session": pytest.Session,
}


@dataclass(slots=True, eq=False)
class SharedCluster:
    """A cluster that several tests share.

    `is_over` is true if the cluster must be replaced before the next test. `has_failed` is true if one of its tests
    failed.
    """

    fixture: pytest.FixtureDef[Any]
    executor: Executor | None = None
    is_over: bool = False
    has_failed: bool = False

    def set_up(self, item: pytest.Item, running: Running) -> None:
        """Prepare the shared cluster for a test, before the test's fixtures are set up.

        If healing or checking the cluster failed after the previous test, it is torn down so that pytest creates a new
        one. A finalizer is added that heals and checks the cluster after this test.
        """
        if self.is_over:
            # Also finishes the fixtures that depend on it.
            self.fixture.finish(item._request)  # type: ignore[attr-defined]
        self.is_over = False
        if self.executor is not None:
            cluster = self.executor.cluster
            cluster.records.verdicts.clear()  # They belong to the previous test.
            cluster.applications.requests.is_checked = True  # So do its requests.
            cluster.node_checks.expected.clear()
            cluster._loads[:] = [one for one in cluster._loads if one.ended_ns is None]
        item.addfinalizer(lambda: self._settle(running))

    def _settle(self, running: Running) -> None:
        """Heal and check the cluster after the test's fixtures have been torn down."""
        if self.executor is None:
            return
        cluster, self.is_over = self.executor.cluster, True
        if cluster.node_checks.have_failed:
            return
        has_failed, self.has_failed = self.has_failed, True  # After an error, the nodes' files must be kept.
        if running.awaits_check:
            running.check_at_end()
        self.executor.run(cluster.settle, timeout_s=SETTLE_TIMEOUT_S)
        cluster.node_checks.demand_at_end()
        # The test's own patterns must not exclude the keys and topics of later tests.
        matched = [name for name in (*cluster.kv.keys, *cluster._logs) if not cluster.records.is_checked(name)]
        patterns = cluster.records.unchecked
        patterns[:] = dict.fromkeys([*patterns[: running.unchecked_by_fixtures], *matched])
        self.is_over, self.has_failed = False, has_failed


SHARED: Final = pytest.StashKey[SharedCluster]()


def share(items: Iterable[tuple[pytest.Function, ClusterRequest]], is_ours: Callable[[Any], bool]) -> None:
    """Make the tests that request identical clusters within one scope, such as a module, share a `cluster` fixture.

    `is_ours` returns whether a fixture definition is this plugin's `cluster` rather than a user's override.
    """
    found: dict[object, SharedCluster] = {}
    for item, wanted in items:
        if wanted.scope == "function" or wanted.runs_in.is_simulated:
            continue
        holder = item.getparent(COLLECTORS[wanted.scope]) or item
        info = item._fixtureinfo
        definitions = info.name2fixturedefs["cluster"]
        place = next(place for place, definition in enumerate(definitions) if is_ours(definition))
        key = (holder, repr(replace(wanted, seed=0, timeout_s=0)))
        if key not in found:
            fixture = copy.copy(definitions[place])
            vars(fixture).update(_scope=Scope(wanted.scope), _finalizers=[], cached_result=None)
            found[key] = SharedCluster(fixture)
        item.stash[SHARED] = found[key]
        ours = (*definitions[:place], found[key].fixture, *definitions[place + 1 :])
        item._fixtureinfo = replace(info, name2fixturedefs={**info.name2fixturedefs, "cluster": ours})
        item._initrequest()
