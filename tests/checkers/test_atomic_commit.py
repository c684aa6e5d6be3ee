"""Each anomaly of transactions and their offsets, beside the nearest history that is right."""

from __future__ import annotations

from typing import TypeAlias

import pytest

from seatrial.checkers.base import Evidence, Validity, Verdict
from seatrial.checkers.kafka.atomic_commit import AtomicCommit
from seatrial.history import History, Json, Op, OpType

Step: TypeAlias = tuple[str, str, Json, OpType, Json]  # f, key, what was asked, how it ended, the answer
OK, FAIL, INFO = OpType.OK, OpType.FAIL, OpType.INFO
BOTH = ("1.0", "1.1")


def transact(end: str = "commit", kind: OpType = OK, *, number: int = 1, writes: int = 2, told: Json = None) -> Step:
    return "transact", "p", {"number": number, "writes": [0] * writes, "offsets": True, "end": end}, kind, told


def refused(*, may_be_fenced: bool) -> Step:
    return transact(kind=FAIL, told={"refused": True, "may_be_fenced": may_be_fenced})


def read(*texts: str, first: int = 0, stable: int = 3) -> Step:
    records = [list(record) for record in enumerate(texts, first)]
    return "read", "t/0", None, OK, {"from": first, "to": 3, "records": records, "stable": stable, "high_watermark": 3}


def final(*texts: str) -> Step:
    return "final-read", "t/0", None, OK, [list(record) for record in enumerate(texts)]


def offset(value: int, f: str = "read-offset") -> Step:
    return f, "p", None, OK, value


def verdict(*steps: Step) -> Verdict:
    history = History()
    for client, (f, key, asked, ended, answer) in enumerate(steps):
        for kind, value in ((OpType.INVOKE, asked), (ended, answer)):
            at = len(history)
            history.append(Op(index=at, time_ns=at, client=client, type=kind, f=f, key=key, value=value))
    return AtomicCommit().check(Evidence(history=history))


@pytest.mark.parametrize(
    ("name", "before", "wrong", "right"),
    [
        ("aborted-read", [transact("abort")], final(*BOTH), final()),
        ("aborted-read", [transact("none"), final()], read(*BOTH), read()),
        ("aborted-read", [transact(kind=FAIL)], final(*BOTH), final()),
        ("lost-transaction", [transact()], final(), final(*BOTH)),
        ("torn-transaction", [transact(kind=INFO)], final("1.0"), final()),
        ("effect-twice", [transact(kind=INFO)], final(*BOTH, "1.1"), final(*BOTH)),
        ("inconsistent-read", [transact(), final(*BOTH)], read(first=1), read("1.1", first=1)),
        ("inconsistent-read", [transact(kind=INFO), final()], read(*BOTH), read()),
        ("stable-beyond-the-end", [], read(stable=4), read()),
        ("stale-offset", [transact(writes=0), transact(number=2, writes=0)], offset(1), offset(2)),
        ("stale-offset", [transact(kind=INFO), final(*BOTH)], offset(-1, "fence"), offset(-1)),
        ("aborted-offset", [transact("abort", writes=0)], offset(1), offset(-1)),
        ("aborted-offset", [transact(kind=INFO), offset(1)], final(), final(*BOTH)),
        ("refused-without-cause", [final()], refused(may_be_fenced=False), refused(may_be_fenced=True)),
    ],
)
def test_an_anomaly_is_found_and_its_twin_is_valid(name: str, before: list[Step], wrong: Step, right: Step) -> None:
    found = verdict(*before, wrong)
    assert (found.validity, found.anomalies[0].name) == (Validity.INVALID, name)
    assert verdict(*before, right).validity is Validity.VALID


@pytest.mark.parametrize("value", [-1, 1])
def test_offsets_alone_whose_end_nobody_heard_may_count_or_not(value: int) -> None:
    assert verdict(transact(kind=INFO, writes=0), offset(value, "fence")).validity is Validity.VALID


def test_without_a_final_read_nothing_is_proved() -> None:
    assert verdict(transact()).validity is Validity.UNKNOWN
