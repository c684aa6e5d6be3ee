"""Each sentence of a story is checked against generated records, whose culprit is known."""

import random
import re
from dataclasses import replace

import pytest
from tests.harness.output.explain.test_explanations import NODES, SECOND, evidence_of, fault

from seatrial.checkers.base import Evidence, run_checkers
from seatrial.checkers.durability import Durability
from seatrial.checkers.problems import Problem, Signature
from seatrial.checkers.replica_equality import ReplicaEquality
from seatrial.harness.output.explain.sentence import explanations
from seatrial.harness.output.explain.story import FAULTS_MAX, stories_of
from seatrial.harness.trial.judge.result import Result
from seatrial.history import FaultEvent, History, Op, OpType, StatusSample


def story_of(checker, evidence):
    verdicts = run_checkers([checker], evidence)
    return stories_of([*Result.of(verdicts, evidence.history).problems.values()], verdicts, evidence)[0]


def random_faults(rng):
    starts = sorted(rng.sample(range(1, 38), rng.choice([1, 3, 20])))
    events = [fault(number, rng.choice(["kill", "pause"]), rng.choice(NODES), at) for number, at in enumerate(starts)]
    return sorted((event for pair in events for event in pair), key=lambda event: event.time_ns)


def random_statuses(rng, odd_node=None, odd_from_s=99):
    statuses = []
    for second in range(40):
        leader = rng.choice(NODES)
        for node in NODES:
            digest = f"{second} odd" if node == odd_node and second >= odd_from_s else str(second)
            indexes = {"last_applied": second, "commit_index": second, "last_index": second + rng.randrange(4)}
            role = "leader" if node == leader else "follower"
            place = {"time_ns": second * SECOND + node * 10**6, "node": node, "group": "g"}
            statuses.append(StatusSample(**place, role=role, term=second, digest=digest, **indexes))
    return statuses


def with_slow_lost_writes(rng, faults, statuses, node, first_s):
    """Return the records of a run in which a node loses three writes, each of which takes up to three seconds."""
    events = []
    for number in range(3):
        request = Op(index=0, time_ns=0, client=number, type=OpType.INVOKE, f="write", key=f"k{number}", value=1)
        sent_ns = round(first_s * 1000 + number) * 10**6
        events.append(replace(request, time_ns=sent_ns))
        events.append(replace(request, time_ns=sent_ns + rng.randrange(1, 3000) * 10**6, type=OpType.OK, node=node))
        for kind, time_s in ((OpType.INVOKE, 60), (OpType.OK, 61)):
            events.append(replace(request, time_ns=time_s * SECOND, type=kind, f="read", value=None, node=node))
    history = History()
    for event in sorted(events, key=lambda event: event.time_ns):
        history.append(replace(event, index=len(history)))
    return Evidence(history=history, faults=faults, statuses=statuses, nodes=NODES, duration_ns=50 * SECOND)


def true_sentences(evidence):
    """Return every sentence that the records support, in the words of a story."""

    def at(record):
        return f"{record.time_ns / 1e9:.3f} s"

    heals = {event.id: event for event in evidence.faults if event.type == "heal"}
    for event in (event for event in evidence.faults if event.type == "inject"):
        yield f"{at(event)}: {event.description}"
        yield f"{at(event)}: {event.description}, until {at(heals[event.id])}"
    for before, status in zip([None] * len(NODES) + evidence.statuses, evidence.statuses, strict=False):
        subject = f"{at(status)}: node {status.node} reports that"
        log = f"{status.last_index} {'entry' if status.last_index == 1 else 'entries'}, {status.commit_index} committed"
        if status.role == "leader":
            yield f"{subject} it is the leader of term {status.term}, with {log}"
        if before and status.last_index < before.last_index:
            yield f"{subject} its last index is {status.last_index}, down from {before.last_index}"
        others = [one.digest for one in evidence.statuses if one.last_applied == status.last_applied]
        if others.count(status.digest) == 1:
            for one in (one for one in evidence.statuses if one.last_applied == status.last_applied):
                yield f"{at(one)}: node {status.node} alone differs from the others"
    for response, request in evidence.history.answered():
        if request and request.f == "write":
            what = f"the lost write (write {request.key} 1), sent at {at(request)}"
            yield f"{at(response)}: node {response.node} acknowledges {what}"


def assert_is_true_and_whole(story, evidence, end_ns):
    lines = story.describe_steps()[bool(story.omitted_faults) :]
    assert set(lines) <= set(true_sentences(evidence))
    times = [step.time_ns for step in story.steps]
    assert times == sorted(times)
    assert all(round(float(time_s) * SECOND) <= end_ns for time_s in re.findall(r"([\d.]+) s\b", " ".join(lines)))
    earlier = sum(event.type == "inject" and event.time_ns <= end_ns for event in evidence.faults)
    told = sum(step.fault is not None for step in story.steps)
    assert (told, story.omitted_faults) == (min(earlier, FAULTS_MAX), earlier - told)


@pytest.mark.parametrize("seed", range(20))
def test_the_story_of_a_divergence_ends_there_and_names_the_node_that_differs(seed):
    rng = random.Random(seed)
    node, from_s = rng.choice(NODES), rng.randrange(2, 39)
    evidence = evidence_of([], random_faults(rng), random_statuses(rng, node, from_s))
    story = story_of(ReplicaEquality(), evidence)
    assert (story.node, story.seen_ns // SECOND) == (node, from_s)
    assert story.onset_ns < from_s * SECOND
    assert f"node {node} alone differs from the others" in [step.text for step in story.steps]
    assert_is_true_and_whole(story, evidence, story.seen_ns)


@pytest.mark.parametrize("seed", range(20))
def test_the_story_of_a_loss_names_the_node_that_acknowledged_the_write(seed):
    rng = random.Random(seed)
    node = rng.choice(NODES)
    evidence = with_slow_lost_writes(rng, random_faults(rng), random_statuses(rng), node, rng.uniform(1, 38))
    story = story_of(Durability(), evidence)
    assert story.node == node
    assert [step.label for step in story.steps if step.label] == ["lost write"]
    assert_is_true_and_whole(story, evidence, 61 * SECOND)


@pytest.mark.parametrize(
    ("f", "sent_s", "node", "outcome", "ending"),
    [
        ("purge", 9, 1, OpType.INFO, "mkdir msgs during purge"),
        ("do:purge", 9, 1, OpType.INFO, "mkdir msgs during purge"),
        ("purge", 11, 1, OpType.INFO, "mkdir msgs"),
        ("purge", 9, 2, OpType.INFO, "mkdir msgs"),
        ("purge", 9, 1, OpType.OK, "mkdir msgs"),
        ("read", 9, 1, OpType.INFO, "mkdir msgs"),
    ],
)
def test_a_crash_at_a_held_call_names_the_operation_that_it_interrupted(f, sent_s, node, outcome, ending):
    faults = [replace(event, held_node=1, held_call="mkdir msgs") for event in fault(0, "kill", 1, 10)]
    request = Op(index=0, time_ns=sent_s * SECOND, client=0, type=OpType.INVOKE, f=f, key="k")
    history = History([request, replace(request, index=1, time_ns=12 * SECOND, type=outcome, node=node)])
    evidence = replace(evidence_of([], faults, random_statuses(random.Random(1), 1, 20)), history=history)
    (step,) = (step for step in story_of(ReplicaEquality(), evidence).steps if step.fault is not None)
    assert step.text.endswith(ending)


@pytest.mark.parametrize("seed", range(30))
def test_writes_are_said_to_be_acknowledged_during_a_fault_only_if_they_were(seed):
    rng = random.Random(seed)
    evidence = with_slow_lost_writes(rng, fault(0, "pause", 1, 10), [], 1, rng.uniform(10, 11.8))
    (one,) = explanations(run_checkers([Durability()], evidence), evidence)
    late = [op.time_ns > 12 * SECOND for op in evidence.history if (op.type, op.f) == (OpType.OK, "write")]
    assert ('writes during "pause' in one.sentence) == (not any(late))
    assert "had ended; they were sent during it" not in one.sentence or all(late)


def test_a_graceful_stop_is_dated_by_its_signal_and_precedes_what_it_caused():
    stop = FaultEvent(time_ns=31, signalled_ns=1, type="inject", id=0, fault="terminate", description="", targets=(1,))
    crash = Problem(signature=Signature("process-crashed"), message="", time_ns=30)
    (story,) = stories_of([crash], [], Evidence(history=History(), faults=[stop]))
    assert [(step.fault, step.time_ns) for step in story.steps] == [(0, 1)]
