"""The stored record of each planted bug gets its verdict. scripts/record-planted-bugs.py records them again."""

import pytest
from tests.harness.planted.table import ROWS
from tests.harness.planted.trials import RECORDED, assert_search, assert_verdict, stored_record

from seatrial.harness.trial.judge.stored_run import check_run


@pytest.mark.parametrize("bug", RECORDED)
def test_the_judge_and_a_search_give_the_verdict(bug, tmp_path):
    run = stored_record(bug, tmp_path / "run")
    verdict = check_run(run)
    assert_verdict(ROWS[bug], verdict)
    assert_search(ROWS[bug], run, verdict)
