"""Every anomaly of every checker reaches the summary, the JSON verdict, JUnit and the HTML report."""

import io
import json
import re
from dataclasses import replace
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
from tests.checkers.references import isolation
from tests.checkers.references.calls import QUIET, Call, evidence_of
from tests.checkers.references.subjects import NAMES, subjects

import seatrial.checkers
from seatrial.checkers.assertions import Assertions
from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.gossip import Echoes, LogWithCommits
from seatrial.checkers.invariants import Bank
from seatrial.checkers.recovery_audit import AuditRecord, LateRetry, verdict_of_audit
from seatrial.checkers.registry import by_model
from seatrial.checkers.txn.levels import ANOMALIES
from seatrial.checkers.weak_registers import Convergence, SessionOrder
from seatrial.harness.output.report import html
from seatrial.harness.output.report.console import Console
from seatrial.harness.output.report.junit import junit
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.verdict import results
from seatrial.history import Assertion, History, to_json

# A literal name where an anomaly is made.
NAMED = re.compile(r'(?:(?:[aA]nomaly|found\.add|_find|located)\(\s*(?:\w+, )*(?:name=)?|yield )"([\w-]{4,})",')
OF_APPLICATIONS = ("application.py", "atomic_commit.py")  # Their verdicts have another format.


def in_turn(*operations):
    """Return the evidence of (client, f, key, argument, result), one after the other."""
    return evidence_of([Call(client, at, at + 0.5, *rest) for at, (client, *rest) in enumerate(operations)])


def registers_at(level, *transactions):
    """Return a checker and the evidence of transactions such as "wx1 ry0", in which 0 stands for null."""
    steps = [[[f, key, int(value) or None] for f, key, value in one.split()] for one in transactions]
    evidence = in_turn(*((client, "txn", None, one, one) for client, one in enumerate(steps)))
    return replace(by_model("rw-register"), consistency=level), evidence


def cases():
    for name in NAMES:
        levels = subjects(name)
        for seed in range(400):
            checkers, reference = levels[seed % len(levels)]
            evidence = reference.evidence(reference.generate(Random(seed)))
            yield from ((checker, evidence) for checker in checkers)
    lists = isolation.reference("list-append", "serializable")
    for seed in range(1000):
        yield by_model("list-append"), lists.evidence(lists.generate(Random(seed)))
    yield Echoes(), in_turn((0, "echo", None, "a", "b"))
    yield LogWithCommits(), in_turn((0, "assign", "t/0", None, 9))
    yield by_model("log"), in_turn((0, "log-start", "t/0", None, 9))
    yield by_model("log"), in_turn((0, "append", "t/0", 1, [0, 1]))
    append, read = Call(0, 0, 1, "append", "t/0", 1, [0, 1]), Call(1, 2, 3, "final-read", "t/0", outcome="fail", node=1)
    yield by_model("log"), evidence_of([append, read])
    yield by_model("log"), in_turn((0, "append", "t/0", 1, [0, 1]), (1, "poll", "t/0", None, [[0, 1], [1, 1]]))
    yield Bank({"a": 1}), in_turn((0, "read", None, None, {"b": 1}))
    yield Assertions(), Evidence(history=History(), assertions=[Assertion(name="a", outcome="failed", kind="Always")])
    yield (
        SessionOrder("sequential"),
        in_turn((0, "write", "x", 1, 1), (1, "write", "y", 1, 1), (0, "read", "y"), (1, "read", "x")),
    )
    swap, others = Call(0, 0, 1, "cas", "x", [None, 1], outcome="info"), Call(1, 2, 3, "cas", "x", [None, 2], [None, 2])
    yield SessionOrder("sequential"), evidence_of([swap, others, Call(2, 4, 5, "read", "x", None, 1)])
    steps = [(0, "write", 1, 1), (2, "read", None, 1), (4, "delete"), (6, "read"), (QUIET, "read", None, 1)]
    yield Convergence(), evidence_of([Call(0, at, at + 1, f, "x", *values, node=1) for at, f, *values in steps])
    retry = LateRetry(key="x", first=1, second=2, read=1, after="a failover", time_ns=0)
    yield SimpleNamespace(check=lambda _: verdict_of_audit(AuditRecord(retries=[retry]))), in_turn()
    for level in ("prefix", "snapshot-isolation"):
        yield registers_at(level, "wx1", "wy1", "rx1 ry0", "rx0 ry1")
    for level in ("monotonic-view", "causal-cerone"):
        yield registers_at(level, "wx1", "rx1 wy1", "ry1 rx0")
    yield registers_at("read-atomic", "wx1 wy1", "rx0 ry1")
    yield registers_at("read-atomic", "wx1 wy1", "rx1 ry0")
    yield registers_at("read-committed", "rx1 wx1")


def outputs(verdict, evidence, run):
    for path, records in ((run.history, evidence.history), (run.status, evidence.statuses)):
        path.write_text("".join(to_json(record) + "\n" for record in records))
    text = json.dumps(results([verdict], evidence) | {"replay": "seatrial run"})
    run.verdict.write_text(text)
    Console(summary := io.StringIO()).verdict(json.loads(text))
    Console(summary).verdict(json.loads(text), verbose=True)
    return text, summary.getvalue(), junit(json.loads(text)).decode(), html.render(run).read_text()


@pytest.mark.full
def test_every_anomaly_is_in_every_output(tmp_path):
    shown = set()
    for checker, evidence in cases():
        verdict = checker.check(evidence)
        if new := {(verdict.checker, one.name) for one in verdict.anomalies} - shown:
            shown |= new
            for text in outputs(verdict, evidence, RunDirectory(tmp_path)):
                assert verdict.validity is Validity.UNKNOWN or all(name in text for _, name in new), (new, text[:2000])
    sources = [one for one in Path(seatrial.checkers.__file__).parent.rglob("*.py") if one.name not in OF_APPLICATIONS]
    declared = {name for source in sources for name in NAMED.findall(source.read_text())}
    assert len(declared) > 50
    assert {*declared, *ANOMALIES} - {name for _, name in shown} == set()
