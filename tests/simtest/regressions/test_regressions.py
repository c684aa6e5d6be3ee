"""Cases that failed once: each file here says which bug it was, and must be VALID now.

`seatrial sim --seed N --shrink --save tests/simtest/regressions` writes one.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from seatrial.harness.environments.simulated.budget import malformed, over_budget
from seatrial.sim.case import Case
from seatrial.simtest.search.campaign import outcomes, run_quietly

FILES = sorted(Path(__file__).parent.glob("*.toml"))


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_a_bug_that_was_found_once_does_not_come_back(path: Path) -> None:
    case = Case.load_file(path)
    [(_, outcome)] = outcomes([case], case.level, run_quietly, jobs=1)
    violations = outcome.violations
    assert not violations, f"{violations[0].name}: {violations[0].message}"


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_a_regression_says_which_bug_it_was_and_is_within_the_budget(path: Path) -> None:
    text = path.read_text()
    assert text.startswith("# "), f"{path.name}: begin it with a comment that says what went wrong"
    case = Case.from_toml(text)
    assert malformed(case) is None
    assert over_budget(case) is None
