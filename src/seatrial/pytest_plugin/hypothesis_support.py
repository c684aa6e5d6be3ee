"""Hypothesis support, which gives each example a new cluster and new function-scoped fixtures.

    @given(value=st.integers())
    async def test_any_value(cluster, value): ...

The test's cluster seed also seeds Hypothesis, unless the user has seeded Hypothesis separately. Every example's cluster
uses that same cluster seed, so a failing example is reproducible. If tearing down an example's fixtures fails, the
failure is reported for that example.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Any

import pytest

Wrap = Callable[[Callable[..., Any]], Callable[..., Any]]


def is_given(item: pytest.Function) -> bool:
    """Return whether the test is a Hypothesis test."""
    return bool(getattr(item.obj, "is_hypothesis_test", False)) and hasattr(item.obj, "hypothesis")


@contextmanager
def examples_anew(item: pytest.Function, *, seed: int, on_executor: Wrap) -> Generator[None]:
    """Give each Hypothesis example of the test its own function-scoped fixtures during the block.

    `seed` seeds Hypothesis. `on_executor` wraps the test function so that Hypothesis can call it synchronously.
    """
    function: Any = getattr(item.obj, "__func__", item.obj)
    inner, before = function.hypothesis.inner_test, dict(vars(function))
    function.hypothesis.inner_test = _Examples(item, on_executor(inner)).as_function(inner)
    _settle(function, seed, item.config.getoption("hypothesis_seed", None))
    try:
        yield
    finally:
        function.hypothesis.inner_test = inner
        vars(function).update(before)


def _settle(function: Any, seed: int, given: object) -> None:
    """Adjust the Hypothesis settings of a test function for use with a cluster.

    This disables the default deadline, the explain phase and the health check for function-scoped fixtures. It also
    applies `seed`, unless the test has its own seed, is derandomized, or `given` holds a `--hypothesis-seed`.
    """
    import hypothesis

    settings: Any = function._hypothesis_internal_use_settings
    if function._hypothesis_internal_use_seed is None and given is None and not settings.derandomize:
        hypothesis.seed(seed)(function)
        settings = function._hypothesis_internal_use_settings
    default: Any = hypothesis.settings.default
    function._hypothesis_internal_use_settings = hypothesis.settings(
        settings,
        deadline=None if settings.deadline == default.deadline else settings.deadline,
        suppress_health_check={*settings.suppress_health_check, hypothesis.HealthCheck.function_scoped_fixture},
        # Skip the explain phase, which traces every line and is very slow.
        phases=[phase for phase in settings.phases if phase is not hypothesis.Phase.explain],
    )


class _Examples:
    """Calls the test once per example. The first example uses the fixtures that pytest has already set up."""

    def __init__(self, item: pytest.Function, call: Callable[..., Any]) -> None:
        self._item = item
        self._call = call
        self._is_set_up = True
        self._failed = False

    def as_function(self, inner: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(inner)
        def example(*arguments: Any, **named: Any) -> None:
            __tracebackhide__ = True
            self._set_up()
            # Assume failure until the example passes, so that a failed example's cluster is kept for inspection.
            self._failed = True
            self._call(*arguments, **{name: self._item.funcargs.get(name, value) for name, value in named.items()})
            self._tear_down()
            self._failed = False

        return example

    def _set_up(self) -> None:
        if self._failed:
            with contextlib.suppress(Exception):  # the example has already failed
                self._tear_down()
        if not self._is_set_up:
            self._item._initrequest()
            self._item.session._setupstate.setup(self._item)
        self._is_set_up = True

    def _tear_down(self) -> None:
        self._is_set_up = False
        noted = self._item.stash._storage
        before = dict(noted)
        try:
            self._item.session._setupstate.teardown_exact(self._item.parent)  # type: ignore[arg-type]
        finally:
            noted |= before | noted  # restore stash entries that fixtures such as `tmp_path` remove
