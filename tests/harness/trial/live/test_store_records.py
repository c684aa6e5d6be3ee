"""The requests, the log and the verdict of 100 generated stores are those in `testdata/store_records.tsv`.

A change to `checkers/answers` or to its senders that is meant to alter no behavior must leave that file as it is.
After an intended change, rewrite it with SEATRIAL_REWRITE=1, and explain each verdict that differs in the commit.
"""

import hashlib
import json
import os
import random
from dataclasses import replace
from functools import wraps
from pathlib import Path

import msgspec
import pytest
from tests.harness.trial.live import declared_store, generated_store, journals, test_expiring_objects, test_twins
from tests.harness.trial.live.generated_store import Case, now, record_of

from seatrial.checkers.answers.proposals import all_lines
from seatrial.checkers.counts import Count
from seatrial.checkers.operations import Operations
from seatrial.checkers.problems import OmissionKind
from seatrial.harness.operations.declaration import operations_of

RECORDS = Path(__file__).parent / "testdata" / "store_records.tsv"
COLUMNS = ("store", "requests", "log", "report", "verdict")
STORES = 100
SLICES = 5


def noting_requests(store):
    """Make the store's client add each of its requests to the list that this returns."""
    requests, kind = [], store.client_class()

    def noting(operation):
        @wraps(operation.send, updated=())
        async def send(client, *arguments):
            requests.append([round(now(), 6), operation.name, client.node.id, *arguments])
            return await operation.send(client, *arguments)

        return replace(operation, send=send)

    attributes = {f"operation {one.name}": noting(one) for one in operations_of(kind)}
    store.client_class = lambda: type(kind.__name__, (kind,), attributes)
    return requests


def run_journals(rng):
    traits = [*rng.sample(sorted(journals.DAMAGES), rng.randint(0, 1)), *rng.sample(journals.HABITS, rng.randint(0, 2))]
    store = journals.JournalStore(*traits)
    requests, seed = noting_requests(store), rng.randrange(1000)
    trials = [
        test_twins.trial("kill", sequences=test_twins.SEQUENCES),
        test_twins.trial("kill", sequences=test_twins.SEQUENCES, is_hasty=True),
        test_twins.trial("kill", "terminate", objects=3, seed=seed),
        test_twins.trial("kill", "kill", objects=6, seed=seed, target=(2,), nodes=2),
        test_twins.trial("latency", objects=rng.choice((None, 3)), seed=seed, target=(2,), nodes=2),
    ]
    store.run(rng.choice(trials))
    return ["journals", *traits], requests, store.record, store.evidence


def run_case(store, name):
    requests = noting_requests(store)
    record = record_of(store)
    return [name, store.case.damage, *store.case.habits], requests, record.observed.claims.operations, record.evidence


def run_shelves(rng):
    case = Case.drawn(rng.randrange(5000))
    case = replace(case, nodes=min(case.nodes, 2), objects=case.objects and 3)
    return run_case(generated_store.Store(case), "shelves")


def run_declared(rng):
    case = declared_store.drawn(rng.randrange(2000))
    case = replace(case, damage="") if rng.random() < 0.3 else case
    case = replace(case, watch_s=25) if rng.random() < 0.1 else case  # the experiment of `doctor`
    return run_case(declared_store.DeclaredStore(case), "declared")


def run_expiring(rng):
    kind = rng.choice((test_expiring_objects.Tables, test_expiring_objects.Leases))
    damage = rng.choice(("", "undoes-drop", "doubles-rows", "garbles-rows", "forgets"))
    damage = damage if kind is test_expiring_objects.Tables else ""
    case = Case(damage, nodes=1, objects=6, seed=rng.randrange(1000))
    return run_case(kind(case), kind.__name__.lower())


FAMILIES = (run_declared, run_journals, run_declared, run_shelves, run_declared, run_expiring, run_journals)


def digest(value):
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:10]


def report_of(checker, evidence, verdict):
    """Return all that a user can read of the comparison, in an order that does not depend on hashing."""
    lines = [f"{one.name} {one.message} {json.dumps(one.detail, sort_keys=True)}" for one in verdict.anomalies]
    for entry in checker.account(evidence, verdict):
        if isinstance(entry, Count):
            lines.append(f"{entry.kind} {entry.subject} {entry.count}")
        elif entry.kind is not OmissionKind.OPERATION:
            lines.append(entry.text)
    return sorted([*lines, *map(str, all_lines(checker.comparison)), *verdict.reason.split("; ")])


def row_of(number):
    names, requests, record, evidence = FAMILIES[number % len(FAMILIES)](random.Random(number))
    checker = Operations(record)
    verdict = checker.check(evidence)
    signatures = sorted({f"{one.name} ({one.detail['error']})" for one in verdict.anomalies})
    digests = map(digest, (requests, msgspec.to_builtins(record.log), report_of(checker, evidence, verdict)))
    name = " ".join(filter(None, (str(number), *names)))
    return "\t".join([name, *digests, " ".join([verdict.validity.name, *signatures])])


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("first", range(SLICES))
@pytest.mark.sampled(2)
def test_each_store_gets_the_stored_requests_log_and_verdict(first):
    rows = [row_of(number) for number in range(first, STORES, SLICES)]
    header, *stored = RECORDS.read_text().splitlines()
    if os.environ.get("SEATRIAL_REWRITE"):
        stored[first::SLICES] = rows
        RECORDS.write_text("\n".join([header, *stored, ""]))
    assert tuple(header.split("\t")) == COLUMNS
    assert rows == stored[first::SLICES]
