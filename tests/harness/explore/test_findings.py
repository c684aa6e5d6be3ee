"""Failures with one cause are one finding, and failures with different errors or different losses are not."""

from dataclasses import replace

import pytest
from tests.harness.explore.recordings import LOG, log_store

from seatrial.harness.cluster.logs import complaint_in
from seatrial.harness.environments.local.persistence import Operation, Tree
from seatrial.harness.explore import damage
from seatrial.harness.explore.findings import group
from seatrial.harness.explore.plan import PlannedExperiment
from seatrial.harness.explore.records import Experiment, ExperimentResult, Injection, Point, RecoverySymptom

RECORDED = log_store(syncs=False)
STEADY, COMPACTION = "steady state", "maintenance: compact"


def failure(mode, phase, label, *, lost="", log="", then=""):
    """Return a failed experiment. It lost the keys with the digits in `lost`, or else did not start."""
    state = RECORDED.crash(len(RECORDED.operations), "power" if mode == "power" else "kill")
    if then:
        operations = [*state.before, Operation("open", error=5), Operation("unlink", then)]
        state = replace(state, operations=operations, before=operations)
    facts = frozenset((f"k{digit}", int(digit)) for digit in lost)
    symptom = RecoverySymptom("lost-write" if lost else "does-not-start", ("detail",), facts)
    experiment = Experiment(trail=(Injection(mode, Point(phase, label, 1)),))
    return PlannedExperiment(
        experiment, 0, outcome=ExperimentResult(symptoms=[symptom], state=state, logs=[("start", log)])
    )


SAME = {
    "the newest write is lost after any fault": (
        failure("kill", STEADY, "write log", lost="5"),
        failure("EIO", COMPACTION, "sync new", lost="45"),
    ),
    "one cause at the end of two chains of errors": (
        failure("kill", "first boot", "create #.mem", log="error: opening memtable 1: Create a new file"),
        failure("kill", STEADY, "create #.vlog", log="error: opening the value log: Create a new file"),
    ),
    "one reaction to two errors": (
        failure("EMFILE", "recovery", "open meta", lost="012345", then="log"),
        failure("EIO", "recovery", "read log", lost="012345", then="log"),
    ),
    "one unsynced file": (
        failure("power", STEADY, "write log", lost="45"),
        failure("power", COMPACTION, "write new", lost="012345"),
    ),
}
DIFFERENT = {
    "the newest write, and an old one": (
        failure("kill", STEADY, "write log", lost="5"),
        failure("EIO", "recovery", "read snapshot", lost="0"),
    ),
    "the newest write, and everything": (
        failure("kill", COMPACTION, "write log", lost="5"),
        failure("kill", COMPACTION, "unlink snapshot", lost="012345"),
    ),
    "two errors from the same unsynced files": (
        failure("power", STEADY, "write log", log="error: bad magic number in log"),
        failure("power", STEADY, "write log", log="error: the snapshot is empty"),
    ),
    "the same system error on two files": (
        failure("kill", STEADY, "unlink a", log="error: open a: no such file or directory"),
        failure("kill", STEADY, "unlink b", log="error: open b: no such file or directory"),
    ),
    "two reactions that lose the same keys": (
        failure("EMFILE", "recovery", "open log", lost="012345", then="log"),
        failure("EIO", "recovery", "access CURRENT", lost="012345", then="table"),
    ),
}


@pytest.mark.parametrize("name", [*SAME, *DIFFERENT])
def test_grouping(name):
    entries = (SAME | DIFFERENT)[name]
    assert {len(group(order, ())) for order in (entries, entries[::-1])} == {1 if name in SAME else 2}


@pytest.mark.parametrize(
    "log",
    [
        "thread 'main' panicked at a.rs:1:3:\nbad page\nstack backtrace:\n   1: core::panicking::panic_fmt\n",
        "thread 'main' panicked at a.rs:1:3:\nbad page\nnote: run with `RUST_BACKTRACE=1`\n",
        "panic: bad page\n\ngoroutine 1 [running]:\npanic({0x1, 0x2})\n\t/go/src/runtime/panic.go:785 +0x132\n",
        "panic: bad page\n\ngoroutine 1 [running]:\nlog.(*Logger).Panicf(0x1)\n\tlog/log.go:319 +0x89\n",
        "java.io.IOException: bad page\n\tat org.example.ErrorHandler.run(ErrorHandler.java:4)\n",
    ],
)
def test_the_cause_of_a_crash_is_its_message_and_not_a_stack_frame(log):
    assert complaint_in(log).endswith("bad page")


def test_each_damaged_file_is_listed_once_and_can_be_damaged_alone():
    state = RECORDED.crash(len(RECORDED.operations), "power")
    assert damage.differences(state) == {
        "log": "is empty; 30000 bytes were written",
        "snapshot": "is empty; 8 bytes were written",
    }
    spared = damage.without(state, Injection("power", Point("", "", 1)), [LOG])
    assert list(damage.differences(spared)) == ["snapshot"]
    assert Tree(spared.operations).content("log") == Tree(state.before).content("log")
