"""`--shard` and `--item` in whole searches on simulated workers."""

import pytest
from msgspec import structs
from tests.harness.search.checklist.test_items import OF_KILLS, names_in, pool_of
from tests.harness.search.simulated import loses_after_kill, ran_in, search_in, sound

from seatrial.cli.parser import run_arguments
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.search.checklist.judging import ItemState
from seatrial.harness.search.checklist.selection import Selection
from seatrial.harness.search.checklist.table import CHECKLIST, FIRST_TRIES
from seatrial.harness.search.merging import journals_to_merge, merge
from seatrial.harness.search.present.summary import format_summary
from seatrial.harness.search.work.purposes import Drawn, Item

pytestmark = pytest.mark.slow
SHARDS = ["1/4", "2/4", "3/4", "4/4"]


def with_status(rule=sound):
    pool = pool_of(rule)
    pool.driver = type("WithStatus", (Driver,), {"tells_leader": True})()
    pool.base = structs.replace(pool.base, nodes=3)
    return pool


def merged(root, *directories):
    root.mkdir()
    reports, problem = merge(journals_to_merge(directories), root)
    return reports.save(problem)


def shards_in(root, rule, **options):
    for shard in SHARDS:
        result = search_in(root / shard[0], with_status(rule), shard=shard, **options)
        assert " ".join(format_summary("s", result).split()).endswith(f"; covers only part {shard[0]} of 4")
    return [root / shard[0] for shard in SHARDS]


def states_of(result):
    return [(item.name, item.state) for item in result.checklist]


def test_each_item_has_one_place_among_the_first_tries():
    assert sorted(FIRST_TRIES) == sorted(CHECKLIST)


@pytest.mark.parametrize("rule", [sound, loses_after_kill])
def test_shards_share_no_work_and_merge_to_the_whole_search_even_in_steps(rule, tmp_path):
    whole, shards = search_in(tmp_path / "whole", with_status(rule), budget_s=6), shards_in(tmp_path, rule, budget_s=6)
    purposes = [ran.purpose for root in shards for ran in ran_in(root) if isinstance(ran.purpose, Item | Drawn)]
    assert len(purposes) == len(set(purposes)) and {*map(Drawn, range(4))} <= set(purposes)
    half = merged(tmp_path / "a", *shards[:2])
    assert half.validity == ("INVALID" if whole.findings else "UNKNOWN") and "2 shards (3/4, 4/4)" in half.reason
    merged(tmp_path / "b", *shards[2:])
    at_once = merged(tmp_path / "c", *shards)
    for shard in shards:
        shard.rename(tmp_path / f"gone-{shard.name}")
    in_steps = merged(tmp_path / "d", tmp_path / "b", tmp_path / "a", tmp_path / "b")
    for result in (at_once, in_steps):
        assert (result.validity, result.reason, states_of(result)) == (whole.validity, "", states_of(whole))
        assert [finding.title for finding in result.findings] == [finding.title for finding in whole.findings]
        assert all((tmp_path / finding.run_directory).is_dir() for finding in result.findings)
        assert (result.trials, result.shard) == (at_once.trials, None)


@pytest.mark.parametrize("order", ["12", "21"])
def test_a_further_merge_chooses_the_run_that_the_first_has_kept(order, tmp_path):
    for name in "12":
        search_in(tmp_path / name, with_status(loses_after_kill), runs=2)
    first = merged(tmp_path / "a", *(tmp_path / name for name in order))
    again = merged(tmp_path / "b", tmp_path / "a")
    for result, root in ((first, "a"), (again, "b")):
        (finding,) = result.findings
        assert (tmp_path / root / finding.run_directory).is_dir()


def test_a_shard_that_was_unknown_stays_so_in_every_merge(tmp_path):
    search_in(tmp_path / "1", with_status(), shard="1/2", budget_s=6)
    search_in(tmp_path / "2", with_status(), shard="2/2", budget_s=3, limit_s=3)
    merged(tmp_path / "a", tmp_path / "2")
    result = merged(tmp_path / "b", tmp_path / "1", tmp_path / "a")
    assert result.validity == "UNKNOWN" and "(shard 2/2): " in result.reason


def test_shards_divide_the_count_of_trials():
    assert [Selection.of(shard, ()).part_of_trials(10) for shard in SHARDS] == [3, 3, 2, 2]


@pytest.mark.parametrize(("pool", "first"), [(with_status, []), (pool_of, ["replication"])])
def test_only_the_chosen_items_run_and_the_one_that_finds_the_leader(pool, first, tmp_path):
    result = search_in(tmp_path / "a", pool(), budget_s=600, items=["restart"])
    assert [ran.purpose for ran in ran_in(tmp_path / "a")] == [*map(Item, [*first, "restart"])]
    assert result.validity == "VALID" and names_in(result, ItemState.PASSED) == [*first, "restart"]
    assert " ".join(format_summary("s", result).split()).endswith("; covers only the item restart")


def test_a_chosen_item_can_fail_and_is_shrunk(tmp_path):
    result = search_in(tmp_path / "a", with_status(loses_after_kill), budget_s=600, items=OF_KILLS[:2])
    assert (result.validity, result.findings[0].is_minimal) == ("INVALID", True)


def test_a_chosen_item_that_was_not_tested_is_no_pass(tmp_path):
    result = search_in(tmp_path / "a", with_status(), budget_s=600, items=["restart,minority"])
    assert (result.validity, result.reason) == (
        "UNKNOWN",
        "the item minority was not tested: add partition to --faults",
    )


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("--item restar", "did you mean 'restart'"),
        ("--item restart --repeat 3", "omit --budget, --repeat and --shard"),
        ("--shard 5/4", "for example 2/4"),
        ("--shard 1/4 --repeat 3", "too few trials for 4 shards"),
    ],
)
def test_a_bad_selection_is_rejected(options, error, capsys):
    assert run_arguments(["search", *options.split()]) == 64
    assert error in capsys.readouterr().err
