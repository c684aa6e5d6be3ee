"""The rate at which a script fails, and the number of passes that rules out chance."""

from itertools import combinations

import pytest
from msgspec import structs
from tests.harness.trial.shrinking.pretend import LOST, bench_of, planned, storming

from seatrial.checkers.problems import Signature
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.harness.trial.shrinking.reproduction import (
    SIGNIFICANCE,
    Reproduction,
    load_reproductions,
    measure,
    store_reproductions,
    with_new_seeds,
)


@pytest.mark.parametrize(("failed", "runs"), [(5, 5), (8, 8), (5, 6), (3, 3), (4, 5)])
def test_the_passes_needed_are_those_of_the_definition(failed, runs):
    def chance(passes):
        """The share of all placements of the failures in which none is among the new runs."""
        placements = list(combinations(range(runs + passes), failed))
        return sum(max(places) < runs for places in placements) / len(placements)

    needed = Reproduction(failed, runs).passes_needed
    assert chance(needed) <= SIGNIFICANCE < chance(needed - 1)


@pytest.mark.parametrize(("period", "runs", "expected"), [(1, 99, (4, 4)), (3, 99, (8, 24)), (3, 7, (2, 7))])
def test_a_script_is_measured_under_new_seeds_until_its_rate_is_known(period, runs, expected):
    bench, _ = bench_of(lambda trial, _: [LOST] * (trial.seed % period == 0), runs=runs)
    assert measure(planned(["kill"]), LOST.recurs_as, bench).rate == Reproduction(*expected)


@pytest.mark.parametrize(("anomaly", "failed"), [("nonlinearizable", 4), ("no-recovery", 0)])
def test_the_same_harm_in_another_form_is_a_recurrence(anomaly, failed):
    bench, _ = bench_of(lambda *_: [Signature(anomaly)], runs=4)
    assert measure(planned(["kill"]), LOST.recurs_as, bench).rate == Reproduction(failed, 4)


@pytest.mark.parametrize("width", [1, 2])
@pytest.mark.parametrize(("kills_needed", "short_runs"), [(1, 4), (2, 1)])
def test_a_script_is_repeated_in_a_run_unless_it_has_always_failed_at_once(kills_needed, short_runs, width):
    bench, made = bench_of(lambda _, kinds: [LOST] * (len(kinds) >= kills_needed), width=width)
    assert measure(planned(["kill"], ordered=True, episode=0), LOST.recurs_as, bench).rate == Reproduction(4, 4)
    short_runs = max(short_runs, width)
    assert [run.faults for run in made] == [1] * short_runs + [4] * 4 * (kills_needed > 1)


def test_a_vague_measurement_is_continued_under_other_seeds():
    bench, first = bench_of(lambda trial, _: [LOST] * (trial.seed % 6 == 0), runs=6)
    vague = measure(planned(["kill"]), LOST.recurs_as, bench)
    assert (vague.rate, vague.is_too_vague) == (Reproduction(1, 6), True)
    bench, later = bench_of(lambda trial, _: [LOST] * (trial.seed % 6 == 0))
    continued = measure(planned(["kill"]), LOST.recurs_as, bench, vague)
    assert (continued.rate, continued.is_too_vague) == (Reproduction(8, 48), False)
    assert not {one.trial.seed for one in first} & {one.trial.seed for one in later}


def test_runs_that_failed_only_as_another_finding_can_be_taken_out_of_the_rate():
    stale = Signature("nonlinearizable")
    problems = {0: [LOST, stale], 1: [stale], 2: [], 3: [LOST]}
    measured = measure(
        planned(["kill"]), LOST.recurs_as, bench_of(lambda trial, _: problems[trial.seed % 4], runs=8)[0]
    )
    assert measured.rate == Reproduction(6, 8)
    assert measured.without(stale.__eq__).rate == Reproduction(4, 8)
    assert measured.without(stale.__eq__).without(stale.__eq__) == measured.without(stale.__eq__)


@pytest.mark.parametrize(
    ("so_far", "expected"), [((0, 0), (4, 4)), ((1, 1), (4, 4)), ((2, 6), (8, 23)), ((8, 9), (8, 9))]
)
def test_a_vague_rate_is_extrapolated(so_far, expected):
    assert Reproduction(*so_far).when_measured == Reproduction(*expected)


def test_a_held_site_becomes_any_site_because_another_build_has_other_sites():
    trial = planned(["kill"], when={"site": "file:0000beef"}, ordered=True, episode=0)
    assert [fault["when"]["site"] for fault in next(with_new_seeds(trial)).plan] == ["file"] * 4


def test_a_measured_run_waits_for_an_outage_in_full():
    assert next(with_new_seeds(structs.replace(planned(["kill"]), outage_wait_s=4))).outage_wait_s is None


def test_a_run_repeats_a_short_script_but_no_long_one_and_no_random_storm():
    def planned_faults(trial):
        return len(next(with_new_seeds(trial)).plan)

    episodes = [planned(["kill"] * faults, ordered=True, episode=0) for faults in (2, 8, 9)]
    assert [*map(planned_faults, episodes), planned_faults(storming(["kill"]))] == [8, 16, 9, 1]


def test_a_script_that_waits_for_a_snapshot_is_repeated_only_if_its_rate_was_measured_so():
    trial = planned(["kill"], ordered=True, episode=0, until={"writes": 200, "snapshot": {"writes_max": 1200}})
    measured = measure(trial, LOST.recurs_as, bench_of(lambda *_: [LOST])[0])
    assert len(next(with_new_seeds(trial, measured)).plan) == 1
    assert len(next(with_new_seeds(trial, measured.rate)).plan) == 4


def test_measurements_are_stored_and_a_damaged_file_is_named(tmp_path):
    run = RunDirectory(tmp_path)
    store_reproductions(run, {LOST: Reproduction(3, 9)})
    assert load_reproductions(run) == {LOST: Reproduction(3, 9)}
    run.reproduction.write_text(run.reproduction.read_text().replace('"failed":3', '"failed":30'))
    with pytest.raises(BadTrial, match=r"reproduction\.json"):
        load_reproductions(run)
