"""Selects the subtests of a Go test alone, so that each gets holds from its own start."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace

from seatrial.stress.suites import go_tests
from seatrial.stress.suites.model import Case


def subtests_of(case: Case, names: Sequence[str]) -> list[Case]:
    """Return a case for each direct subtest, if there are several below the case. `names` are those that have run."""
    below = dict.fromkeys(name for name in names if name.startswith(f"{case.title}/"))
    if len(below) <= 1 or len(go_tests.alternatives_of(go_tests.flag_of(case.invocation, "run"))) > 1:
        return []
    if not go_tests.is_started_by_go(case.invocation.arguments) or not case.is_one_test:
        return []
    # A slash may also be part of a name.
    direct = [name for name in below if not any(name[: slash.start()] in below for slash in re.finditer("/", name))]
    return [narrowed(case, name) for name in direct]


def narrowed(case: Case, subtest: str) -> Case:
    """Return the case that runs only one subtest of a test. The user's filter still applies to deeper levels."""
    levels = [f"^{re.escape(level)}$" for level in subtest.split("/")]
    deeper = go_tests.alternatives_of(go_tests.flag_of(case.invocation, "run"))[0][len(levels) :]
    arguments = [f"-test.run={'/'.join([*levels, *deeper])}", *go_tests.without_flags(case.invocation, "run")]
    whole_test = case.whole_test or case.invocation
    return replace(case, subtest=subtest, whole_test=whole_test, invocation=case.invocation.with_arguments(arguments))
