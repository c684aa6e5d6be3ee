"""A finding keeps its number while its run changes, and its link leads to that run."""

from functools import partial

import pytest
from msgspec import structs
from tests.harness.search.made_up import failure, finished, searched
from tests.harness.search.simulated import SimulatedPool, loses_after_kill, search_in

from seatrial.cli.check_command import report_command
from seatrial.harness.search.present.short_names import ShortNames
from seatrial.harness.search.record.directory import Listing, only_run_in
from seatrial.harness.trial.settings.model import BadTrial


@pytest.fixture(autouse=True)
def elsewhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def finding(anomaly, seed, **fields):
    (made,) = searched(finished(failure("kill", name=anomaly))).result().findings
    return structs.replace(made, **{"seeds": [seed], "first_cpu_s": seed, "run_directory": f"seed-{seed}"} | fields)


def numbers(names, *findings):
    return [one.number for one in names.numbered(findings)]


def test_a_more_harmful_finding_comes_first_but_takes_no_number_away():
    names, crash = ShortNames(), finding("process-crashed", 1)
    assert numbers(names, crash) == [1]
    assert numbers(names, finding("lost-write", 2), crash) == [2, 1]


def test_a_cohorts_finding_passes_its_number_to_the_first_of_its_sequences():
    names, other = ShortNames(), finding("lost-write", 9)
    assert numbers(names, finding("answer-changed", 1), other) == [1, 2]
    sequences = [finding("answer-changed", 1, place=place, first_cpu_s=50) for place in ("create", "seal")]
    assert numbers(names, other, *sequences) == [2, 1, 3]
    assert numbers(names, *reversed(sequences), other) == [3, 1, 2]


def test_findings_that_join_keep_the_lower_number_and_the_other_link_goes(tmp_path):
    names, first, second = ShortNames(), finding("lost-write", 1), finding("nonlinearizable", 2)
    names.given_to([first, second], tmp_path)
    joined = structs.replace(second, related=[first], run_directory="retry-4/seed-2")
    named = names.given_to([joined, finding("process-crashed", 3)], tmp_path)
    assert [one.short_name for one in named] == [str(tmp_path / "1"), str(tmp_path / "3")]
    assert {link.name: str(link.readlink()) for link in tmp_path.iterdir()} == {"1": "retry-4/seed-2", "3": "seed-3"}


def test_a_finding_has_no_short_name_if_its_link_cannot_be_made(tmp_path):
    (tmp_path / "1").write_text("mine")
    (named,) = ShortNames().given_to([finding("lost-write", 1)], tmp_path)
    assert (named.number, named.short_name, (tmp_path / "1").read_text()) == (1, "", "mine")


def test_after_a_search_the_name_leads_to_the_shrunk_run(tmp_path):
    (found,) = search_in(tmp_path / "found", SimulatedPool(loses_after_kill), runs=2).findings
    assert found.short_name == str(tmp_path / "found/1") and "retry-" in found.run_directory
    assert (tmp_path / "found/1").samefile(found.run_directory)


def test_commands_resolve_the_name_after_the_search_has_moved_and_lost_its_links(tmp_path):
    (found,) = search_in(tmp_path / "found", SimulatedPool(loses_after_kill), runs=2).findings
    moved = (tmp_path / "found").rename(tmp_path / "moved")
    run = (moved / "1").resolve(strict=True)
    (moved / "1").unlink()
    assert only_run_in(moved / "1", "debug").root == run and Listing.finding_called(moved / "1").title == found.title
    assert only_run_in(run, "debug") is None
    for command in (partial(only_run_in, command="debug"), report_command):
        with pytest.raises(BadTrial, match="has no finding 2; choose from 1"):
            command(moved / "2")
