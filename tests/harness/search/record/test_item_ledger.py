"""The runs that a search keeps for its items. These are whole searches on simulated workers."""

from dataclasses import replace

import pytest
from msgspec import structs
from tests.harness.search.checklist.test_items import OF_KILLS, names_in, pool_of
from tests.harness.search.simulated import search_in
from tests.harness.search.test_known_outages import pool_with, stalls_after_kill

from seatrial.harness.output.report.summary import Reached
from seatrial.harness.search.checklist.judging import ItemState
from seatrial.harness.search.findings.item_evidence import ItemEvidence, Needs
from seatrial.harness.search.present.summary import format_summary

pytestmark = pytest.mark.slow


def test_a_system_that_only_recovers_slowly_passes_with_the_full_wait(tmp_path):
    pool = pool_with(lambda trial, kinds: stalls_after_kill(trial, kinds) if trial.outage_wait_s else [])
    cut_short = pool.spoils
    slow = Reached(longest_write_outage_s=12)
    pool.spoils = lambda job, run: cut_short(job, replace(run, summary=structs.replace(run.summary, reached=slow)))
    result = search_in(tmp_path / "a", pool, budget_s=10)
    assert result.validity == "VALID" and {*OF_KILLS} <= {*names_in(result, ItemState.PASSED)}
    assert "after a short wait" not in str(result.not_tested)


@pytest.mark.parametrize("needs", Needs)
def test_the_run_of_an_item_is_kept_only_if_it_was_not_tested(needs, tmp_path):
    result = search_in(tmp_path / "a", pool_of(shown=ItemEvidence(needs, "no sign")), budget_s=5)
    first, kept = result.checklist[0], list((tmp_path / "a").glob("retry-*/seed-1000000"))
    assert [str(path) for path in kept] == [first.run_directory] * (needs is Needs.UNMET)
    assert (f"logs: {first.run_directory}/nodes" in format_summary("s", result, verbose=True)) == bool(kept)
