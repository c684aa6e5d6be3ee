"""An unfinished history gets only the checks that no continuation could satisfy."""

import pytest

from seatrial.checkers.custom import as_checker
from seatrial.checkers.registry import by_model
from seatrial.harness.trial.judge.prefixes import for_prefix
from seatrial.harness.workloads.key_scope import ScopedChecker


@pytest.mark.parametrize(
    ("checker", "is_kept"),
    [(by_model("kv"), True), (by_model("total-queue"), False), (as_checker(lambda run: ()), False)],
)
def test_a_checker_that_may_need_the_final_reads_is_omitted(checker, is_kept):
    for one in (checker, ScopedChecker(checker, "w", "w.")):
        assert for_prefix(one) is (one if is_kept else None)


def test_the_last_reads_of_transactions_are_not_taken_for_final():
    assert not for_prefix(ScopedChecker(by_model("list-append"), "txn", "txn.")).has_final_reads
