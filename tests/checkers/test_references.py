"""Every checker agrees with its definition on random histories. SEATRIAL_CASES sets their number for a long run."""

import os
from collections import Counter
from dataclasses import replace
from random import Random

import pytest
from tests.checkers.references import containers, isolation, registers
from tests.checkers.references.calls import Call, evidence_of
from tests.checkers.references.subjects import ISOLATION_LEVELS, NAMES, subjects

from seatrial.checkers.base import Validity, merge
from seatrial.checkers.registry import by_model
from seatrial.checkers.txn.levels import implied
from seatrial.checkers.weak_registers import REGISTER_LEVELS, register_checkers

LONG = pytest.param(int(os.environ.get("SEATRIAL_CASES", "500")), marks=pytest.mark.full, id="long")


def validity(checkers, evidence):
    return merge([checker.check(evidence) for checker in checkers])


@pytest.mark.parametrize("cases", [75, LONG])
@pytest.mark.parametrize("name", NAMES)
def test_the_checker_agrees_with_its_reference(name, cases):
    levels, verdicts = subjects(name), Counter()
    for seed in range(cases):
        checkers, reference = levels[seed % len(levels)]
        case = reference.generate(Random(seed))
        found = validity(checkers, reference.evidence(case))
        if reference.allows(case):
            assert found is not Validity.INVALID, f"a false alarm with seed {seed}: {case}"
        elif reference.is_exact(case):
            assert found is Validity.INVALID, f"a missed violation with seed {seed}: {case}"
        verdicts[found.name] += 1
    print(name, dict(verdicts))
    assert verdicts["VALID"] > cases / 5
    assert verdicts["INVALID"] > cases / 100


def test_a_slow_dequeue_does_not_hide_one_that_ended_before_the_enqueue():
    calls = [Call(0, 0, 9, "dequeue", result=6), Call(1, 1, 2, "dequeue", result=6), Call(2, 3, 4, "enqueue", None, 6)]
    assert validity([by_model("total-queue")], evidence_of(calls)) is Validity.INVALID


def test_another_read_does_not_hide_a_read_of_the_transactions_later_write():
    steps = [[["w", "x", 4]], [["r", "x", 3], ["r", "x", 4], ["w", "x", 3]]]
    evidence = evidence_of([Call(client, 0, 1, "txn", None, one, one) for client, one in enumerate(steps)])
    assert validity([replace(by_model("rw-register"), consistency="read-committed")], evidence) is Validity.INVALID


@pytest.mark.parametrize("cases", [40, LONG])
@pytest.mark.parametrize(
    ("generate", "strongest_first"),
    [
        (registers.at_rest, [*map(register_checkers, REGISTER_LEVELS)]),
        (containers.queues, [[by_model(name)] for name in ("fifo-queue", "queue", "total-queue")]),
        (containers.sets, [[by_model(name)] for name in ("set", "set-full")]),
    ],
    ids=["registers", "queues", "sets"],
)
def test_a_stronger_model_rejects_what_a_weaker_one_does(generate, strongest_first, cases):
    for seed in range(cases):
        evidence = evidence_of(generate(Random(seed)))
        passes = [validity(checkers, evidence) is not Validity.INVALID for checkers in strongest_first]
        assert passes == sorted(passes), seed


@pytest.mark.parametrize("cases", [100, LONG])
@pytest.mark.parametrize("model", ["list-append", "rw-register"])
def test_an_isolation_level_implies_the_weaker_ones(model, cases):
    reference = isolation.reference(model, "serializable")
    checkers = {level: replace(by_model(model), consistency=level) for level in ISOLATION_LEVELS}
    for seed in range(cases // 10):
        evidence = reference.evidence(reference.generate(Random(seed)))
        passed = {level for level, one in checkers.items() if validity([one], evidence) is not Validity.INVALID}
        assert all(implied(level) <= passed for level in passed), seed
