"""A trial that the time limit cuts off fails if it has proven harm. An unconfirmed failure prevents VALID."""

from dataclasses import replace

import pytest
from msgspec import structs
from tests.harness.search.simulated import SimulatedPool, accept_all, ran_in, search_in
from tests.harness.trial.shrinking.pretend import injections_of, planned

from seatrial.api import Anomaly
from seatrial.checkers.problems import Signature
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.work.purposes import Control
from seatrial.harness.trial.judge.stored_run import check_run
from seatrial.harness.trial.runners.repeat import Job
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import Op, OpType
from seatrial.text.surrogates import encode_json


class RecordingPool(SimulatedPool):
    """The trial with seed 2 writes a key and reads it, and is still running at the limit."""

    def __init__(self, read):
        super().__init__(hangs=lambda job: job.seed == 2)
        self.base, self.read = structs.replace(self.base, environment="local"), read

    def start(self, job, root):
        super().start(job, root)
        run = RunDirectory(self.running[-1][2])
        job.trial.save(run.trial)
        run.faults.write_bytes(b"".join(encode_json(event) + b"\n" for event in injections_of(job.trial)))
        events = [("write", OpType.INVOKE, 1), ("write", OpType.OK, 1), ("read", OpType.INVOKE, None)]
        ops = [
            Op(index=index, time_ns=index, client=0, type=kind, f=f, key="kv.1", value=value)
            for index, (f, kind, value) in enumerate([*events, ("read", OpType.OK, self.read)])
        ]
        run.history.write_bytes(b"".join(encode_json(op) + b"\n" for op in ops))


@pytest.mark.slow
@pytest.mark.parametrize(("read", "validity"), [(1, "VALID"), (None, "INVALID")])
def test_a_cut_trial_is_a_failure_if_its_records_prove_harm(read, validity, tmp_path):
    result = search_in(tmp_path / "out", RecordingPool(read), runs=9, limit_s=20)
    assert result.validity == validity
    assert [finding.seeds for finding in result.findings] == [[2]] * (read is None)
    assert not result.unknown
    assert (tmp_path / "out/seed-2/report.html").exists() is (read is None)


@pytest.mark.slow
@pytest.mark.parametrize(("alone", "validity"), [("passes", "VALID"), ("fails", "INVALID"), ("hangs", "UNKNOWN")])
def test_a_failure_beside_other_clusters_counts_only_once_it_has_recurred_alone(alone, validity, tmp_path):
    def rule(trial, kinds):
        return [Signature("no-recovery")] * (trial.seed == 1)

    def spoils(job, run):
        if job.suspect and alone == "passes":
            return replace(run, summary=structs.replace(run.summary, validity="VALID", problems=()), examination=None)
        return replace(run, is_suspect=not job.place and job.seed == 1)

    pool = SimulatedPool(rule, hangs=lambda job: job.suspect and alone == "hangs", spoils=spoils)
    result = search_in(tmp_path / "out", pool, runs=3, limit_s=20)
    assert result.validity == validity
    assert [ran.replaced_by for ran in ran_in(tmp_path / "out") if ran.replaced_by] == [Control.ALONE]
    assert ("failed beside other clusters" in str(result.unknown)) is (alone == "hangs")


def accepted_after_kill(root, signature):
    search_in(root, SimulatedPool(lambda trial, kinds: [signature] * ("kill" in kinds)), runs=2)
    return accept_all(root)


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "validity"), [("kill", "VALID"), ("cut", "INVALID")])
def test_an_entry_excuses_the_damage_of_a_cut_trial_only_if_that_had_its_faults(kind, validity, tmp_path):
    findings = accepted_after_kill(tmp_path / "first", Signature("nonlinearizable"))
    pool, plans = RecordingPool(None), [["pause"], ["pause"], [kind]]
    pool.seconds_of = lambda job: 1 if job.place or job.seed != 2 else 1000
    result = search_in(tmp_path / "out", pool, runs=3, limit_s=30, plans=plans, findings=findings)
    assert result.validity == validity
    assert all(job.keeps_going for job in pool.started)


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "validity"), [("kill", "VALID"), ("cut", "UNKNOWN")])
def test_an_accepted_failure_that_was_not_yet_repeated_alone_allows_a_pass(kind, validity, tmp_path):
    outage = Signature("no-recovery")
    pool = SimulatedPool(
        lambda trial, kinds: [outage] * (not {"kill", "cut"}.isdisjoint(kinds)),
        hangs=lambda job: job.suspect,
        spoils=lambda job, run: replace(run, is_suspect=not job.place and job.seed == 1),
    )
    findings = accepted_after_kill(tmp_path / "first", outage)
    result = search_in(tmp_path / "out", pool, runs=3, limit_s=30, plans=[["pause"], [kind]], findings=findings)
    assert result.validity == validity


def every_write_is_read_twice(run):
    if sum(op.f == "read" and op.type == "ok" for op in run.history) < 2:
        yield Anomaly(name="lost-number", message="no final read returned the key")


@pytest.mark.slow
def test_a_users_checker_does_not_judge_a_history_without_its_final_reads(tmp_path):
    pool = RecordingPool(1)
    pool.start(Job(planned(["kill"]), 2), tmp_path)
    run = RunDirectory(tmp_path / "seed-2")
    structs.replace(Trial.load(run.trial), checkers=(f"{__file__}:every_write_is_read_twice",)).save(run.trial)
    verdict = RunSummary.of(check_run(run, allow_code=True))
    assert (verdict.validity, verdict.problems) == ("UNKNOWN", ()) and "needs the whole history" in verdict.reason
