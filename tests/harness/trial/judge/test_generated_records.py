"""Adding an accepted, documented or excused problem to a record never removes another problem, a doubt or an omission.

A search drops the doubts that an accepted problem has caused, so the added problem must not become their cause either.
"""

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.harness.trial.judge.records import BOTH, SECOND, TRIAL, fault, history, load

from seatrial.checkers.answers.log import Repetition
from seatrial.checkers.base import Anomaly, Evidence, Validity
from seatrial.checkers.operations import OperationsRecord
from seatrial.checkers.problems import THREAD_DIED, Problem, Signature
from seatrial.checkers.stops import Stop, StopKind
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.conditions import Claims
from seatrial.harness.trial.judge.rounds import Round
from seatrial.harness.trial.judge.run_record import Observations, RunRecord
from seatrial.harness.trial.judge.verdict import claims_of
from seatrial.harness.workloads.registry import checkers_of


class Run:
    """The parts of a sound run. Each method but `result` damages it in one way."""

    def __init__(self, keys=1):
        self.operations = [operation for key in range(keys) for operation in load(key=f"kv.{key}")]
        self.faults, self.outage = list(BOTH), ""
        self.exits, self.stops, self.deaths, self.answers, self.repetitions = [], [], [], [], []
        self.rounds = [Round(is_final=False, planned=["convergence"], made=["convergence"])]

    def result(self):
        evidence = Evidence(history=history(*self.operations), faults=self.faults, duration_ns=20 * SECOND)
        declared = OperationsRecord(anomalies=self.answers, repetitions=self.repetitions, compared=1)
        claims = claims_of(TRIAL, observed=Claims(outage=self.outage, operations=declared))
        observed = Observations(claims=claims, stops=self.stops, rounds=self.rounds, dead_threads=self.deaths)
        return judge(RunRecord(evidence, self.exits, observed), Checks.of(None, (), checkers_of("kv")))

    def stale_read(self):
        self.operations.append((15.7, "read", "kv.0", None, "ok", 3))

    def changed_answers(self, read="items"):
        self.answers[:0] = [Anomaly(name="answer-changed", message="changed", detail={"error": read})] * 6

    def crash(self, error="the index is full"):
        """The node is started again, and the run goes on."""
        self.exits.insert(0, NodeExited("node 1", 2, f"panic: {error}"))

    def lost_node(self):
        self.exits.append(NodeExited("node 2", 2, "panic: the journal has no checkpoint"))
        self.stops.append(Stop(StopKind.NODE_LOST, "node 2 stays down", (2,)))

    def dead_thread(self, error="KeyError"):
        self.deaths.insert(0, Problem(signature=Signature(THREAD_DIED, error, "sweep"), message="a thread died"))

    def hang(self, operation="export"):
        self.repetitions.insert(0, Repetition(operation=operation, node=1, has_ended=False))

    def unrepeated_request(self):
        self.repetitions.append(Repetition(operation="backup", node=1))

    def no_recovery(self):
        self.outage = "no write was acknowledged"
        self.stops.append(Stop(StopKind.OUTAGE, self.outage))

    def no_convergence(self):
        self.stops.append(Stop(StopKind.NOT_CONVERGED, "the replicas did not converge"))

    def failed_harness(self):
        self.stops.append(Stop(StopKind.HARNESS_FAILED, "a part of the harness failed"))

    def fault_without_effect(self):
        self.faults = [replace(event, bit=False) if event.fault == "pause" else event for event in self.faults]

    def skipped_check(self):
        self.rounds.append(Round(is_final=False, planned=["convergence"], skipped={"convergence": "a node was down"}))

    def forgotten_check(self):
        self.rounds.append(Round(is_final=True, planned=["final reads"]))


DAMAGES = [name for name in vars(Run) if not name.startswith("_") and name != "result"]
TOLERATED = {"changed_answers": "label", "crash": "known assertion", "dead_thread": "EOFError", "hang": "ping"}
RUNS = st.tuples(st.integers(1, 2), st.lists(st.sampled_from(DAMAGES), unique=True, max_size=4))
pytestmark = pytest.mark.slow


def damaged(keys, damages):
    run = Run(keys)
    for damage in damages:
        getattr(run, damage)()
    return run


def reports_of(result):
    problems = {signature for signature, problem in result.problems.items() if not problem.documented}
    doubts = {(doubt.identity, doubt.caused_by) for doubt in result.doubts}
    return problems | doubts | {omission.identity for omission in result.not_tested}


def test_the_sound_run_is_valid_and_each_damage_is_reported():
    sound = Run().result()
    assert sound.validity is Validity.VALID
    assert [damage for damage in DAMAGES if reports_of(damaged(1, [damage]).result()) <= reports_of(sound)] == []


@pytest.mark.full
@pytest.mark.parametrize("kind", TOLERATED)
@given(RUNS)
@settings(max_examples=40)
def test_an_accepted_or_documented_problem_removes_nothing(kind, drawn):
    run = damaged(*drawn)
    before = run.result()
    getattr(run, kind)(TOLERATED[kind])
    after = run.result()
    assert len(after.problems.keys() - before.problems.keys()) == 1
    assert reports_of(before) <= reports_of(after)

    def statement_for(anomaly):
        return "by design" if TOLERATED[kind] in anomaly.detail.get("error", "") else ""

    documented = after.with_documented(statement_for, Evidence(history=history()))
    assert reports_of(documented) == reports_of(before)


@pytest.mark.full
@given(RUNS)
@settings(max_examples=40)
def test_an_outage_that_the_harness_may_have_caused_removes_nothing(drawn):
    keys, damages = drawn
    run = damaged(
        keys, [damage for damage in damages if damage not in ("hang", "no_recovery")]
    )  # It excuses these too.
    before = run.result()
    run.hang("ping")
    run.faults += fault("clock", 2, 13, 14, deadlines_distorted=True)
    after = run.result()
    assert after.problems.keys() == before.problems.keys()
    assert reports_of(before) < reports_of(after)
