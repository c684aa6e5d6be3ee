"""Ranked schedules find the races that hide among many places, and their holds repeat them."""

import json
import shutil
import subprocess

import msgspec
import pytest
from tests.engine.short_races import SOURCE, build, command_of, first_failure, has_failed, schedules

from seatrial.engine.command import run
from seatrial.engine.explanation import Explanation
from seatrial.engine.schedules import TIGHT_SPREAD, Hold, Planner, Ranking, Schedule, Where
from seatrial.engine.stored import Stored

pytestmark = pytest.mark.full
RACES = SOURCE.with_name("ranked_races.c")
NEEDS_GO = pytest.mark.skipif(not shutil.which("go"), reason="Go is not installed")


@pytest.fixture(scope="module")
def racy(engine, tmp_path_factory):
    return build(tmp_path_factory.mktemp("racy"), source=RACES)


@pytest.fixture(scope="module")
def sound(engine, tmp_path_factory):
    return build(tmp_path_factory.mktemp("sound"), "-DFIXED", source=RACES)


def assert_repeats(command, schedule, outcome):
    again = run(command, Schedule(schedule.seed, outcome.holds))
    assert (again.digest, again.holds) == (outcome.digest, outcome.holds)


@pytest.mark.parametrize(("case", "count"), [("early_signal", 2), ("late_round", 11), ("page", 16)])
def test_a_race_is_found_in_a_few_schedules_and_its_fix_passes(racy, sound, case, count):
    for seed in (1, 2, 3):
        command = command_of(racy, case)
        assert_repeats(command, *first_failure(command, count, Planner(seed)))
    assert not any(has_failed(outcome) for _, outcome in schedules(command_of(sound, case), count))


def test_lockstep_comes_between_a_check_and_an_action_and_fixed_ranks_do_not(engine, tmp_path):
    command = command_of(build(tmp_path, source=SOURCE.parents[3] / "examples/flaky/commit_test.c"), "")
    fixed = [Schedule(seed, ranking=Ranking(seed)) for seed in range(4)]
    assert not any(has_failed(run(command, schedule)) for schedule in fixed)
    in_lockstep = (Schedule(seed, ranking=Ranking(seed, spread=TIGHT_SPREAD)) for seed in range(40))
    runs = ((schedule, run(command, schedule)) for schedule in in_lockstep)
    assert_repeats(command, *next(pair for pair in runs if has_failed(pair[1])))


def test_only_the_files_that_a_test_changes_are_places(racy):
    outcome = run(command_of(racy, "page"), Schedule(1, ranking=Ranking(1)))
    assert outcome.execution.call_visits["read"] >= 100
    assert {hold.place.name for hold in outcome.holds} <= {"openat", "write", "newfstatat"}
    assert len({hold.place.offset for hold in outcome.holds}) == 1
    assert all(visits.is_shared for visits in outcome.execution.object_visits)


def test_a_ranking_ends_if_a_thread_stays_busy_and_keeps_its_holds(sound):
    command = command_of(sound, "churn")
    for is_reversed in (False, True):
        schedule = Schedule(1, ranking=Ranking(1, is_reversed=is_reversed))
        outcome = run(command, schedule)
        assert outcome.holds and not has_failed(outcome)
        assert outcome.elapsed_ns < 50_000_000  # Each of its 256 places would take 4 ms.


def test_a_ranked_failure_is_stored_and_replayed(racy, tmp_path):
    command = command_of(racy, "early_signal")
    schedule, outcome = first_failure(command, 2)
    assert all(held.frame for held in Explanation(outcome).holds)
    Stored.create(tmp_path, command, schedule)
    stored = Stored.open(tmp_path)
    replayed = stored.replay()
    assert stored.is_own and stored.is_exact(replayed) and has_failed(replayed)


def test_a_stored_hold_without_a_rank_keeps_the_encoding_that_marks_it_as_trusted():
    text = '{"place":{"where":"before","name":"write","offset":0},"visit":2,"duration_ns":5,"is_slow":false}'
    hold = msgspec.convert(json.loads(text), Hold)
    assert msgspec.json.encode(hold).decode() == text
    assert Hold.decode(hold.encode()) == hold


GO_PROGRAM = """package main
import ("os"; "sync"; "sync/atomic")
var count atomic.Int32
func step() { count.Add(1) }
func main() {
	var group sync.WaitGroup
	for i := 0; i < 6; i++ {
		group.Add(1)
		go func() { defer group.Done(); step() }()
		if os.Args[1] == "in turn" { group.Wait() }
	}
	group.Wait()
}
"""


@pytest.fixture(scope="module")
def goroutines(engine, tmp_path_factory):
    directory = tmp_path_factory.mktemp("goroutines")
    (directory / "main.go").write_text(GO_PROGRAM)
    subprocess.run(["go", "build", "-o", "program", "main.go"], cwd=directory, check=True)
    return directory / "program"


@pytest.mark.external
@NEEDS_GO
def test_each_goroutine_has_its_own_rank_although_go_reuses_its_record(goroutines):
    command, schedule = command_of(goroutines, "in turn"), Schedule(1, ranking=Ranking(1, last_visit=100))
    outcome = run(command, schedule)
    assert len({hold.rank for hold in outcome.holds if hold.place.where is Where.BLOCK}) == 1 + 6
    assert_repeats(command, schedule, outcome)


@pytest.mark.external
@NEEDS_GO
def test_six_goroutines_can_be_held_while_another_goes_on(goroutines):
    def is_main_first(seed):
        holds = run(command_of(goroutines, "at once"), Schedule(seed, ranking=Ranking(seed, last_visit=100))).holds
        ranks = [hold.rank for hold in holds]
        main = ranks[0]
        before_any_goes_on = ranks[: next(n for n, rank in enumerate(ranks) if rank != main and rank in ranks[:n])]
        return len(set(before_any_goes_on)) == 1 + 6

    assert any(map(is_main_first, range(60)))


CACHE_TEST = """
import { existsSync } from "node:fs";
import { readFile, rename, writeFile } from "node:fs/promises";
let drafts = 0;
async function load() {
  if (existsSync("cached")) return readFile("cached", "utf8");
  const text = await readFile("source", "utf8");
  const draft = process.argv[2] === "fixed" ? `draft.${drafts++}` : "cached";
  await writeFile(draft, text);
  if (draft !== "cached") await rename(draft, "cached");
  return text;
}
await writeFile("source", "hello");
const pages = await Promise.all([load(), readFile("source").then(load)]);
process.exit(pages.every((page) => page === "hello") ? 0 : 1);
"""


@pytest.mark.external
@pytest.mark.skipif(not shutil.which("node"), reason="node is not installed")
def test_a_race_between_the_file_operations_of_a_thread_pool_is_found(engine, tmp_path):
    (tmp_path / "cache.mjs").write_text(CACHE_TEST)

    def command(version):
        arguments = (shutil.which("node"), "cache.mjs", version)
        return msgspec.structs.replace(command_of(tmp_path / "cache.mjs", ""), arguments=arguments)

    schedule, outcome = first_failure(command("racy"), 100)
    assert_repeats(command("racy"), schedule, outcome)
    assert not any(has_failed(outcome) for _, outcome in schedules(command("fixed"), 6))
