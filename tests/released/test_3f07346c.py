"""The stored runs and searches of release 0.10.0 work.

found/ is a search whose two findings have plans of rounds, and accepted.toml accepts both. flaky/ is a result of
`stress` on shop/tickets, whose second failure needs a delay. failed/ has the directory of a Go test that lost a write.
The other runs test the systems in stores/. warned/ passed with a warning, because its system had no edition. learned/
and unlisted/ compared answers by the policy `learned`; the first store is sound, and the second loses its list.
In hung/, four threads wait for a condition.
"""

import shutil

import pytest
from tests.released.archives import (
    NEEDS_ENGINE,
    assert_merges_as_before,
    assert_replays_exactly,
    build,
    expect,
    fail_with,
    injected,
    record_with,
    restore_variables,
    result_of,
    seatrial,
    unpack,
)

pytestmark = [pytest.mark.slow, pytest.mark.full]
COMMIT = "3f07346c"
RUN = "retry-14/seed-1400011"
GO_TEST = "failed/20270109-172517-TestPowerFailure-074de117"


@pytest.fixture
def stored(tmp_path):
    return build(unpack(COMMIT, tmp_path, {"found/1": RUN, "found/2": RUN}), "examples/raftkv")


@pytest.mark.parametrize(("run", "status"), [("found/1", 1), (GO_TEST, 1), ("learned", 0)])
def test_a_stored_run_is_reported_and_keeps_its_verdict(stored, run, status):
    expect(stored, 0, f"report {run}")
    expect(stored, status, f"check {run}")


def test_a_former_warning_is_shown_with_both_verdicts(stored):
    expect(stored, 0, "report warned")
    output = " ".join(expect(stored, 1, "check warned").split())
    assert "rules have changed" in output and " VALID" in output and "spins without a system call" in output


def test_a_difference_that_an_earlier_policy_did_not_examine_is_no_pass(stored):
    expect(stored, 0, "report unlisted")
    assert seatrial(stored, "check", "unlisted")[0] in (1, 2)


def test_the_trial_of_a_system_without_an_edition_gets_every_check_and_the_same_faults(stored):
    expect(stored, 1, "run unlisted/trial.toml --out again")
    assert injected(stored / "again") == injected(stored / "unlisted")


def test_the_stuck_threads_of_a_stored_hang_are_shown(stored):
    expect(stored, 0, "report hung")
    assert "4 threads of node 1 wait for a condition in await_journal" in expect(stored, 1, "check hung")


def test_the_stored_search_merges_as_before(stored):
    assert_merges_as_before(stored, "found")


@NEEDS_ENGINE
def test_the_stored_search_is_resumed_with_its_findings_accepted(stored):
    shutil.copytree(stored / "found", stored / "copy", symlinks=True)
    search = "search --system examples/raftkv.toml --option mistake=empty-log-term --faults partition --nodes 3"
    expect(stored, 0, f"{search} --jobs 1 --budget 1s --repeat 1 --findings accepted.toml --resume copy --out again")
    result = result_of(stored / "again")
    assert result["earlier_trials"] == result_of(stored / "found")["trials"]
    assert {"lost-write", "replica-stuck"} <= {finding["anomaly"] for finding in result["accepted"]}


@NEEDS_ENGINE
def test_the_stored_rounds_still_fail_their_verification(stored):
    assert "lost-write" in expect(stored, 1, "verify found/1 --jobs 1")


@NEEDS_ENGINE
def test_a_recorded_finding_replays_exactly(stored):
    shutil.copy(stored / "found/1/trial.toml", stored / "copy.toml")
    record_with(COMMIT, stored, "copy.toml")
    (stored / "examples/raftkv").unlink()
    assert_replays_exactly(stored)


@NEEDS_ENGINE
def test_a_failure_that_stress_recorded_replays_exactly(stored):
    build(stored, "commit_test", "-pthread", "examples/flaky/commit_test.c")
    fail_with(COMMIT, stored, "stress -x --seed 1 --jobs 1 --out held -- ./commit_test")
    (stored / "commit_test").unlink()
    assert "replayed exactly" in expect(stored, 1, "run held/1 --allow-code")


@NEEDS_ENGINE
@pytest.mark.external
@pytest.mark.skipif(shutil.which("go") is None, reason="the stored tests require Go")
def test_the_stored_failures_of_stress_still_fail_until_they_are_fixed(stored):
    expect(stored, 1, "verify flaky/1 --jobs 1")
    expect(stored, 1, "verify flaky/2 --jobs 1")
    source = stored / "shop/tickets/tickets_test.go"
    source.write_text(source.read_text().replace("next.Store(ticket + 1)", "next.Add(1)"))
    restore_variables(stored / "flaky/1")
    expect(stored, 0, "verify flaky/1 --jobs 1")
