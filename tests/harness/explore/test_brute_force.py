"""The default plan against brute force, which fails every call once and crashes at every call."""

import random
import shlex
import sys
from contextlib import chdir, suppress
from itertools import chain
from pathlib import Path
from tempfile import mkdtemp

import pytest
from tests.harness.explore import generated_program, generated_store
from tests.harness.explore.test_plan import run, started

from seatrial.harness.environments.local.persistence import Operation, Tree
from seatrial.harness.explore.coverage import coverage_of, gaps_in
from seatrial.harness.explore.occurrences import ENDS_OF_COMMAND
from seatrial.harness.explore.plan import NodePlan
from seatrial.harness.explore.records import CRASHES, MODES, ExperimentResult, Incarnation, Phase, Step
from seatrial.harness.workloads.base import Completion, Request
from seatrial.history import OpType

ERRORS = [mode for mode in MODES if MODES[mode].fails]


def recording(requests, phase):
    """Return the recording of requests, each of which is a name and a list of (kind, file, size)."""
    operations = [Operation("create", f"part{n}", n, new=(0, f"part{n}"), external=True) for n in (1, 2)]
    sizes, steps = {1: 0, 2: 0}, []
    for name, calls in requests:
        sent = len(operations)
        for kind, file, size in calls:
            data = b"x" * size if kind == "write" else b""
            operations.append(Operation(kind, f"part{file}", file, offset=sizes[file], data=data, phase=phase.value))
            sizes[file] += len(data)
        steps.append(Step(Request(name, "key"), Completion(type=OpType.OK), sent, len(operations)))
    return Incarnation(configuration={}, operations=operations, steps=steps, set_up_at=0)


def random_calls(rng, count):
    kinds = rng.choices(("write", "sync", "read"), (6, 1, 1), k=count)
    return [("write", 1, 1), *((kind, rng.choice((1, 2)), rng.choice((1, 1, 5000))) for kind in kinds)]


def failed_calls(recorded, modes):
    """Return the index and the mode of each error of the plan."""
    index_of = {point: index for index, point in recorded.points().items()}
    faults = (entry.experiment.trail[0] for entry in NodePlan(recorded, modes, {}).entries)
    return {(index_of[fault.at], fault.mode) for fault in faults if fault.is_error}


@pytest.mark.parametrize("seed", range(5))
def test_every_call_of_a_command_fails_and_every_crash_state_is_checked(seed):
    recorded = recording([("run", random_calls(random.Random(seed), 24))], Phase.COMMAND)
    calls = {index: point.kind for index, point in recorded.points().items()}
    expected = {(index, mode) for index, kind in calls.items() for mode in ERRORS if kind in MODES[mode].fails}
    assert failed_calls(recorded, ERRORS) == expected

    modes = [mode for mode in CRASHES if mode != "reorder"]
    plan = NodePlan(recorded, modes, {})
    checked = {Tree(entry.experiment.state.operations).fingerprint() for entry in (plan.baseline, *run(plan))}
    states = (recorded.crash(index + 1, mode) for index in calls for mode in modes)
    assert checked == {Tree(state.operations).fingerprint() for state in states if state}


@pytest.mark.parametrize("seed", range(5))
def test_every_write_of_each_kind_of_request_fails_once(seed):
    rng = random.Random(seed)
    code = {name: random_calls(rng, 9) for name in ("write", "delete")}
    names = [*code, *rng.choices(list(code), k=20)]
    recorded = recording([(name, code[name]) for name in names], Phase.STEADY)
    places = [None, None, *((name, line) for name in names for line in range(len(code[name])))]
    writes = {(name, line) for name, calls in code.items() for line, call in enumerate(calls) if call[0] == "write"}
    assert {places[index] for index, _ in failed_calls(recorded, ["ENOSPC"])} == writes


def test_in_a_long_loop_the_unusual_write_fails_and_the_others_are_counted():
    loop = [("write", 1, 2)] * (ENDS_OF_COMMAND + 40)
    recorded = recording([("run", [*loop, ("write", 1, 3), *loop, *loop[:9]])], Phase.COMMAND)
    assert (2 + len(loop), "ENOSPC") in failed_calls(recorded, ["ENOSPC"])
    assert NodePlan(recorded, ["ENOSPC"], {}).repetitions == 88


def test_a_result_is_incomplete_until_each_write_has_failed():
    plan = started(recording([("run", [("write", 1, 1)] * 5)], Phase.COMMAND), ["ENOSPC"])
    run(plan, 4)
    assert "at 1 place where" in gaps_in(coverage_of(plan, (), ()))[-1]
    plan.complete(plan.pop_required(), ExperimentResult())
    assert gaps_in(coverage_of(plan, (), ())) == []


def loses_data_by_brute_force(code, run, modes, crashes=2):
    """Crash a store after each call in each mode, and again after each call of each recovery."""
    for state in (run.crash(index + 1, mode) for index in run.points() for mode in modes):
        store = generated_store.Store(code, state)
        if store.lost or (crashes > 1 and loses_data_by_brute_force(code, store.run, modes, crashes - 1)):
            return True
    return False


def loses_data_in_the_plan(code, run, modes):
    plan = NodePlan(run, modes, {})
    for entry in chain([plan.baseline], iter(plan.pop, None)):
        store = generated_store.Store(code, entry.experiment.state)
        if store.lost:
            return True
        plan.complete(entry, ExperimentResult(state=entry.experiment.state, recovery=store.run))
    return False


@pytest.mark.slow
@pytest.mark.parametrize(
    "modes", [["power"], pytest.param(["kill", "power", "rollback"], marks=pytest.mark.full)], ids=",".join
)
@pytest.mark.parametrize("seeds", [range(8), pytest.param(range(8, 100), marks=pytest.mark.full)])
@pytest.mark.sampled(1)
def test_the_plan_finds_a_loss_in_a_store_with_phases_exactly_if_brute_force_does(seeds, modes):
    verdicts = set()
    for seed in seeds:
        code = generated_store.generate(seed)
        run = generated_store.Store(code).run
        is_broken = loses_data_by_brute_force(code, run, modes)
        assert loses_data_in_the_plan(code, run, modes) == is_broken, seed
        verdicts.add(is_broken)
    assert verdicts == {True, False}


def breaks_invariant(seed, directory, **fault):
    calls, new = generated_program.generate(seed)
    with chdir(mkdtemp(dir=directory)):
        Path("list").write_bytes(b"old\n")
        allowed = (new, b"old\n")
        with suppress(OSError, generated_program.Crash):
            generated_program.execute(calls, **fault)
            allowed = (new,)
        return not Path("list").exists() or Path("list").read_bytes() not in allowed


@pytest.mark.full
@pytest.mark.parametrize("seed", range(2, 24))
@pytest.mark.sampled(3)
def test_an_exploration_finds_a_failure_exactly_if_brute_force_does(explore, tmp_path, seed):
    calls, new = generated_program.generate(seed)
    faults = ({way: index} for way in ("fail_at", "crash_at") for index in range(len(calls)))
    is_broken = any(breaks_invariant(seed, tmp_path, **fault) for fault in faults)
    (tmp_path / "expected").write_bytes(new)
    expected = shlex.quote(str(tmp_path / "expected"))
    check = f'cmp -s {expected} list || {{ [ "$SEATRIAL_COMMAND_STATUS" != 0 ] && grep -qx old list; }}'
    options = ("--setup", "echo old > list", "--check", check, "--faults", "kill,ENOSPC,EIO")
    verdict = explore(*options, "--", sys.executable, "-S", generated_program.__file__, seed)
    assert verdict["validity"] == ("INVALID" if is_broken else "VALID")
