"""A search leaves the engine for one reason, once and aloud, and real processes then decide."""

import io

import pytest
from tests.harness.search.simulated import SimulatedPool, loses_after_kill, search_in, sound

from seatrial.checkers.problems import Doubt, DoubtKind
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.coordinator import CannotSearch
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.trial.judge.departures import ENGINE
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.settings.fallback import on_real_processes, without_engine_faults
from seatrial.harness.trial.settings.prepared import Prepared

REFUSAL = Doubt(DoubtKind.UNDECIDED, "refused", ENGINE)
EXCUSED = RunSummary(validity="UNKNOWN", doubts=(Doubt(DoubtKind.UNDECIDED, "the check failed", "set"), REFUSAL))
HARMLESS = RunSummary(validity="UNKNOWN", doubts=(Doubt(DoubtKind.FAULT_WITHOUT_EFFECT, "no effect"), REFUSAL))


def pool_with(summary, seed=1, **options):
    def spoils(job, run):
        return Finished(summary) if job.seed == seed and job.trial.runs_in.has_engine else run

    return SimulatedPool(spoils=spoils, **options)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("summary", "seed", "rule", "validity", "environment"),
    [
        (EXCUSED, 1, loses_after_kill, "INVALID", "local"),
        (EXCUSED, 1, sound, "VALID", "local"),
        (HARMLESS, 1, sound, "VALID", "exact"),
        (RunSummary.not_run("too slow", ENGINE), 1, sound, "VALID", "local"),
        (RunSummary.not_run("it does not start"), 0, loses_after_kill, "INVALID", "local"),
        (RunSummary.not_run("it loops after a fault"), 1, sound, "UNKNOWN", "exact"),
    ],
)
def test_real_processes_decide(summary, seed, rule, validity, environment, tmp_path):
    pool = pool_with(summary, seed, rule=rule)
    log = io.StringIO()
    result = search_in(tmp_path / "out", pool, runs=3, log=log)
    assert log.getvalue().count("continuing with --env local: ") == (environment == "local")
    assert (result.validity, result.trials, result.environment) == (validity, 3, environment)
    assert [job.trial.environment for job in pool.started if not job.place][-1] == environment
    assert (summary.doubts[-1].text in result.why_not_exact) is (environment == "local")
    if summary is EXCUSED:
        assert ("rare bug" in str(result.not_tested)) is (tmp_path / "out/seed-1").exists() is (rule is sound)


@pytest.mark.parametrize("options", [{"fixed": ["environment"]}, {"limit_s": 20}])
def test_a_failure_that_is_not_repeated_is_no_pass(options, tmp_path):
    pool = pool_with(EXCUSED, hangs=lambda job: not job.trial.runs_in.has_engine)
    assert search_in(tmp_path / "out", pool, runs=3, **options).validity == "UNKNOWN"


@pytest.mark.slow
def test_each_drawn_trial_can_run_without_the_engine():
    space = Space.of({"environment": "exact", "seed": 1})
    for trial in map(space.trial, range(1, 25)):
        real = without_engine_faults(on_real_processes(trial))
        kinds = [{kind for fault in Prepared.of(one).plan.faults for kind in fault.kinds} for one in (trial, real)]
        assert kinds[0] & set(space.without_engine.kinds) <= kinds[1] <= kinds[0] - {"preempt"}


@pytest.mark.slow
@pytest.mark.parametrize("engine_shows_it", [True, False])
def test_a_finding_of_real_processes_is_then_tried_under_the_engine(engine_shows_it, tmp_path):
    def rule(trial, kinds):
        return loses_after_kill(trial, kinds) if engine_shows_it or not trial.runs_in.has_engine else []

    (finding,) = search_in(
        tmp_path / "out", pool_with(RunSummary.not_run("slow", ENGINE), 0, rule=rule), runs=3
    ).findings
    assert (bool(finding.debug), finding.is_minimal, finding.reproduction.failed) == (engine_shows_it, True, 4)


@pytest.mark.parametrize(("fixed", "advice"), [((), False), (("environment",), True)])
def test_real_processes_are_advised_only_if_they_were_not_tried(fixed, advice, tmp_path):
    pool = SimulatedPool(spoils=lambda job, run: Finished(RunSummary.not_run("it does not start")))
    with pytest.raises(CannotSearch) as raised:
        search_in(tmp_path / "out", pool, runs=9, fixed=fixed)
    assert ("--env local" in str(raised.value)) is advice
