"""Compacted topics: each promise that is broken is named, beside the history that keeps it."""

from __future__ import annotations

import pytest

from seatrial.checkers.base import Evidence, Validity, Verdict
from seatrial.checkers.kafka.compacted_log import CompactedLog
from seatrial.history import History, Json, Op, OpType

OK, FAIL, INFO, INVOKE = OpType.OK, OpType.FAIL, OpType.INFO, OpType.INVOKE


class Story:
    """Operations on one partition, one after the other but where `during` says otherwise."""

    def __init__(self) -> None:
        self.history = History()
        self.clients = 0

    def event(self, client: int, kind: OpType, f: str, value: Json) -> None:
        index = len(self.history)
        self.history.append(Op(index=index, time_ns=index, client=client, type=kind, f=f, key="c/0", value=value))

    def put(self, key: str, value: int | None, offset: int, kind: OpType = OK, *, aborts: bool = False) -> Story:
        self.clients += 1
        asked: dict[str, Json] = {"key": key, "value": value}
        self.event(self.clients, INVOKE, "put", asked | ({"aborts": True} if aborts else {}))
        self.event(self.clients, kind, "put", [offset, asked] if kind is OK and not aborts else None)
        return self

    def scan(self, records: str, during: Story | None = None, *, f: str = "scan") -> Story:
        """Records as "3:a=7 5:b=-": offset, key, value or a tombstone."""
        self.event(0, INVOKE, f, None)
        for op in during.history if during is not None else ():
            self.event(op.client + 100, op.type, op.f, op.value)
        found: list[Json] = []
        for text in records.split():
            offset, _, record = text.partition(":")
            key, _, value = record.partition("=")
            found.append([int(offset), key, None if value == "-" else int(value)])
        self.event(0, OK, f, found)
        return self

    def end(self, records: str) -> Story:
        return self.scan(records, f="final-scan")

    def verdict(self) -> Verdict:
        return CompactedLog().check(Evidence(history=self.history))

    def names(self) -> list[str]:
        verdict = self.verdict()
        assert verdict.validity is Validity.INVALID, verdict
        return [anomaly.name for anomaly in verdict.anomalies]


def worked() -> Story:
    """a was written twice, b once, and c was deleted."""
    return Story().put("a", 1, 0).put("b", 2, 1).put("c", 3, 2).put("a", 4, 3).put("c", None, 4)


@pytest.mark.parametrize(
    "there", ["1:b=2 3:a=4 4:c=-", "1:b=2 3:a=4", "1:b=2 2:c=3 3:a=4 4:c=-"], ids=["tombstone", "gone", "in part"]
)
def test_gaps_are_right_where_a_later_record_of_the_key_is_there(there: str) -> None:
    verdict = worked().end(there).verdict()
    assert verdict.validity is Validity.VALID and verdict.stats["compacted"]


def test_a_run_in_which_nothing_was_compacted_proves_nothing() -> None:
    verdict = worked().end("0:a=1 1:b=2 2:c=3 3:a=4 4:c=-").verdict()
    assert verdict.validity is Validity.UNKNOWN and "nothing was compacted" in verdict.reason
    assert worked().verdict().validity is Validity.UNKNOWN, "nobody read it"


@pytest.mark.parametrize(
    ("there", "names"),
    [
        ("3:a=4", ["lost-write"]),
        ("0:a=1 1:b=2", ["lost-write"]),
        ("1:b=2 2:c=3 3:a=4", ["deleted-key-is-back"]),
        ("3:a=4 1:b=2", ["nonmonotonic-scan"]),
        ("1:b=2 2:a=4", ["lost-write", "inconsistent-offsets"]),
        ("1:b=2 3:a=4 5:b=2", ["duplicate"]),
        ("1:b=2 3:a=4 6:b=9", ["phantom"]),
        ("1:b=2 3:b=4", ["inconsistent-offsets", "phantom", "lost-write"]),
    ],
)
def test_what_is_broken_has_a_name(there: str, names: list[str]) -> None:
    assert sorted(worked().end(there).names()) == sorted(names)


def test_a_record_may_be_missing_while_its_key_is_written_again() -> None:
    later = Story().put("b", 5, 5)
    assert worked().scan("3:a=4", during=later).end("3:a=4 5:b=5").verdict().validity is Validity.VALID
    unknown = Story().put("b", None, -1, INFO)
    assert worked().scan("3:a=4", during=unknown).end("3:a=4").verdict().validity is Validity.VALID


def test_a_deleted_key_is_judged_once_nobody_writes() -> None:
    """Before, the tombstone may go behind a reader that has the record already."""
    scanned = worked().scan("1:b=2 2:c=3 3:a=4", during=Story().put("d", 5, 5))
    assert scanned.end("1:b=2 3:a=4 5:d=5").verdict().validity is Validity.VALID


def test_a_leader_that_was_cut_off_may_show_less_but_nobody_a_log_with_holes() -> None:
    assert worked().scan("0:a=1 1:b=2").end("1:b=2 3:a=4").verdict().validity is Validity.VALID
    assert worked().scan("0:a=1 3:a=4").end("1:b=2 3:a=4").names() == ["lost-write"]


def test_an_aborted_record_may_be_seen_and_displaces_nothing() -> None:
    aborted = worked().put("b", 9, 5, aborts=True)
    assert aborted.end("1:b=2 3:a=4 5:b=9").verdict().validity is Validity.VALID
    assert aborted.end("3:a=4 5:b=9").names() == ["lost-write"]


def test_a_refused_put_must_not_be_there() -> None:
    assert worked().put("b", 9, -1, FAIL).end("1:b=2 3:a=4 5:b=9").names() == ["phantom"]
