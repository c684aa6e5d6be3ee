"""`seatrial merge` combines the directories of several searches."""

import json
import shutil

import pytest
from msgspec import structs
from tests.harness.search.simulated import SimulatedPool, accepted_loss, begun, loses_after_kill, search_in

from seatrial.cli.parser import run_arguments
from seatrial.harness.search.record.directory import Listing

SYSTEM = 'name = "store"\ncommand = ["true"]\nports.peer = 7000\nendpoints.http = "http://{peer_address}"\n'


@pytest.fixture
def merged(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def run(*names):
        status = run_arguments(["merge", *names, "--out", "all", "--json"])
        output = capsys.readouterr()
        return status, json.loads(output.out) if output.out else output.err

    return run


@pytest.mark.slow
def test_moved_directories_give_one_finding_and_each_trial_counts_once(merged, tmp_path):
    search_in(tmp_path / "base", SimulatedPool(), runs=1)
    for name, seed in (("a", 0), ("b", 100)):
        cache = shutil.copytree(tmp_path / "base", tmp_path / f"cache-{name}")
        search_in(tmp_path / "out", SimulatedPool(loses_after_kill), runs=3, seed=seed, resume=cache)
        (tmp_path / "out").rename(name)
    before = sorted(tmp_path.glob("[ab]/**/*"))
    status, result = merged("a", "b", "a", "base")
    (finding,) = result["findings"]
    assert (status, result["trials"], finding["seeds"], finding["is_minimal"]) == (1, 7, [1, 101], True)
    assert Listing.of(tmp_path / "all").reported[0].run_in(tmp_path / "all").root.is_dir()
    assert sorted(tmp_path.glob("[ab]/**/*")) == before


def test_a_search_that_was_killed_is_no_pass(merged, tmp_path):
    search_in(tmp_path / "a", SimulatedPool(), runs=1)
    begun(tmp_path / "b", SimulatedPool(), runs=1).run()
    status, result = merged("a", "b")
    assert (status, result["reason"]) == (2, "b: the search has not finished")


def test_one_searchs_acceptance_does_not_hide_anothers_finding(merged, tmp_path):
    search_in(tmp_path / "b", SimulatedPool(loses_after_kill), runs=1, findings=accepted_loss(tmp_path / "a"))
    status, error = merged("a", "b")
    assert status == 64 and "accepted different findings" in error


def test_a_directory_without_a_journal_is_rejected(merged):
    status, error = merged(".")
    assert status == 64 and "has no journal.jsonl" in error


def test_a_search_without_a_verdict_is_not_made_up_for_by_another(merged, tmp_path):
    search_in(tmp_path / "a", SimulatedPool(), runs=1)
    search_in(tmp_path / "b", SimulatedPool(hangs=lambda job: True), runs=1, limit_s=5)
    status, result = merged("a", "b")
    assert status == 2 and result["reason"].startswith("b: no random trial ended in time")


def test_equal_trials_count_once_and_the_result_resumes_with_new_seeds(merged, tmp_path):
    search_in(tmp_path / "a", SimulatedPool(), runs=2)
    search_in(tmp_path / "b", SimulatedPool(), runs=3)
    assert merged("a", "b")[1]["trials"] == 3
    pool = SimulatedPool()
    assert search_in(tmp_path / "next", pool, runs=1, resume=tmp_path / "all").trials == 4
    assert [job.seed for job in pool.started] == [3]


@pytest.mark.parametrize(("line", "status"), [("", 0), ("majority_serves = false", 64)])
def test_two_files_with_one_name_are_different_systems_unless_they_are_copies(line, status, merged, tmp_path):
    for name, last_line in (("a", ""), ("b", line)):
        (file := tmp_path / f"{name}.toml").write_text(f"{SYSTEM}{last_line}")
        pool = SimulatedPool()
        pool.base = structs.replace(pool.base, system=str(file))
        search_in(tmp_path / name, pool, runs=1)
    assert merged("a", "b")[0] == status
