"""The consistency levels of `kv` and `set`: each accepts what it allows, and rejects what it forbids."""

import asyncio
import functools
import os

import pytest

from seatrial import scenario
from seatrial.api import Client, Node
from seatrial.checkers.base import Evidence, Validity, merge, run_checkers
from seatrial.checkers.weak_registers import REGISTER_LEVELS, SessionOrder, register_checkers
from seatrial.env import Rng
from seatrial.harness.workloads.registry import by_names, check_at_level, checkers_of
from seatrial.harness.workloads.runner import run_final, run_workload
from seatrial.history import History, Op, OpType


def history_of(text, final):
    """Build a sequential history from steps such as "a w x 1", which end in "!" if they failed.

    `final` holds each key's final value on each node.
    """
    steps = [(ord(c), f, key, value, None, 0) for c, f, key, value in map(str.split, text.split(","))]
    steps += [(200 + node, "r", k, v, node, 10**10) for k, held in final.items() for node, v in enumerate(held, 1)]
    history = History()
    for client, f, key, written, node, later_ns in steps:
        value = None if written.rstrip("!") == "-" else int(written.rstrip("!"))
        for kind in (OpType.INVOKE, OpType.FAIL if written.endswith("!") else OpType.OK):
            shown = value if f == "w" or kind is OpType.OK else None
            name, index = {"r": "read", "w": "write"}[f], len(history)
            op = Op(
                index=index, time_ns=index + later_ns, client=client, type=kind, f=name, key=key, value=shown, node=node
            )
            history.append(op)
    return history


@pytest.mark.parametrize(
    ("text", "final", "strongest", "anomaly"),
    [
        ("a w x 1, b r x 1", {"x": "11"}, "linearizable", None),
        ("a w x 1, b r x -", {"x": "11"}, "sequential", "nonlinearizable"),
        ("a w x 1, a r x -!, a r x -", {"x": "11"}, "sequential", "nonlinearizable"),  # The error ends the session.
        ("a w x 1, a w y 2, b r y 2, b r x -", {"x": "11", "y": "22"}, "sessions", "G"),
        ("a w x 1, b w y 2, a r y -, b r x -", {"x": "11", "y": "22"}, "sessions", "G"),
        ("a w x 1, a r x -", {"x": "11"}, "eventual", "read-your-writes"),
        ("a w x 1, b r x 1, b r x -", {"x": "11"}, "eventual", "monotonic-reads"),
        ("a w x 1, a w x 2", {"x": "11"}, "eventual", "lost-write"),
        ("a w x 1, b w x 2", {"x": "12"}, None, "diverged"),
        ("a w x 1", {"x": "1-"}, None, "diverged"),
        ("a w x 1", {"x": "--"}, None, "lost-write"),
        ("a w x 1, a w x 2!, b r x 2", {"x": "11"}, None, "unexpected"),
        ("b r x 1, a w x 1", {"x": "11"}, None, "unexpected"),
    ],
)
def test_a_history_passes_the_levels_that_allow_it(text, final, strongest, anomaly):
    evidence = Evidence(history=history_of(text, final))
    verdicts = [run_checkers(register_checkers(level), evidence) for level in REGISTER_LEVELS]
    failing = len(REGISTER_LEVELS) if strongest is None else REGISTER_LEVELS.index(strongest)
    assert [*map(merge, verdicts)] == [Validity.INVALID] * failing + [Validity.VALID] * (4 - failing)
    if failing:
        assert any(one.name.startswith(anomaly) for verdict in verdicts[failing - 1] for one in verdict.anomalies)


def test_a_read_without_a_quiet_period_is_not_final():
    (verdict,) = run_checkers(register_checkers("eventual"), Evidence(history=history_of("a w x 1, b r x -", {})))
    assert verdict.validity is Validity.UNKNOWN


def replicated(delay_s):
    """Return a client of two replicas. A write reaches the other one after a delay, and the larger value wins.

    With a negative delay, the write reaches the other replica first.
    """
    replicas = {1: {}, 2: {}}

    def merge_into(node, key, value):
        replicas[node][key] = max(value, replicas[node].get(key, 0))

    class Replica(Client):
        sessions_span_nodes = True

        async def read(self, key):
            return replicas[self.node.id].get(key)

        async def write(self, key, value):
            first = self.node.id if delay_s >= 0 else 3 - self.node.id
            merge_into(first, key, value)
            if not delay_s:
                merge_into(3 - first, key, value)
            asyncio.get_running_loop().call_later(abs(delay_s), merge_into, 3 - first, key, value)

    return Replica


@pytest.mark.parametrize(
    ("level", "delay_s", "validity"),
    [
        ("linearizable", 15, Validity.INVALID),
        ("sequential", -1, Validity.INVALID),
        ("sessions", -1, Validity.INVALID),
        ("eventual", -1, Validity.VALID),
        ("sessions", 0.001, Validity.INVALID),  # Only a read directly after a write finds so short a delay.
        ("sessions", 0, Validity.VALID),
        ("eventual", 15, Validity.VALID),
        ("eventual", 1000, Validity.INVALID),
        ("sequential", 0, Validity.VALID),
    ],
)
@pytest.mark.full
def test_the_final_reads_wait_for_slow_replicas(level, delay_s, validity):
    async def body(cluster):
        await cluster.kill_all()  # Only the virtual time is needed.
        (workload,) = by_names("kv", clients={"kv": replicated(delay_s)}, simulated=True)
        check_at_level([workload], level)
        nodes, stop, record = [Node(id=1), Node(id=2)], asyncio.Event(), cluster.records.recorder
        asyncio.get_running_loop().call_later(6, stop.set)
        await workload.setup(nodes, timeout=5)
        await run_workload(workload, nodes, record=record, rng=Rng(1), stop=stop)
        await run_final(workload, nodes, record=record, rng=Rng(1), timeout=5)
        return workload, record.history

    workload, history = scenario.simulated(body, seed=1, nodes=1)
    assert merge(run_checkers(workload.checkers(), Evidence(history=history))) is validity


@pytest.mark.slow
@pytest.mark.parametrize("declared", [False, True])
def test_a_session_spans_nodes_only_if_the_system_says_so(declared):
    sticky = replicated(0.5).configured(sessions_span_nodes=False)

    async def body(cluster):
        await cluster.kill_all()  # Only the virtual time is needed.
        (workload,) = by_names("kv", clients={"kv": sticky}, simulated=True)
        check_at_level([workload], "sessions")
        nodes = [Node(id=node, sessions_span_nodes=declared) for node in (1, 2)]
        stop, record = asyncio.Event(), cluster.records.recorder
        asyncio.get_running_loop().call_later(3, stop.set)
        await workload.setup(nodes, timeout=5)
        await run_workload(workload, nodes, record=record, rng=Rng(1), stop=stop)
        return workload.checkers()[-1].check(Evidence(history=record.history, nodes=(1, 2)))

    verdict = scenario.simulated(body, seed=1, nodes=1)
    assert verdict.validity is (Validity.INVALID if declared else Validity.VALID)
    assert ("sessions_span_nodes" in str(verdict.stats.get("notes"))) is not declared


def test_a_level_applies_to_registers_or_to_transactions():
    kv, txn = by_names("kv,txn")
    check_at_level([kv, txn], "sessions")
    check_at_level([kv, txn], "serializable")
    assert (kv.consistency, txn.consistency) == ("sessions", "serializable")
    assert [checker.name for checker in checkers_of("set", consistency="eventual")] == ["convergence (set)"]
    with pytest.raises(ValueError, match="kv and set accept linearizable, sequential, sessions, eventual"):
        check_at_level([kv], "eventually")


def has_a_sequential_order(sessions):
    """Try every interleaving of the sessions, whose steps are (f, key, value)."""

    @functools.cache
    def search(places, state):
        for number, steps in enumerate(sessions):
            for f, key, value in steps[places[number] : places[number] + 1]:
                later, values = (*places[:number], places[number] + 1, *places[number + 1 :]), dict(state)
                if (f == "w" or values[key] == value) and search(later, tuple((values | {key: value}).items())):
                    return True
        return all(place == len(steps) for place, steps in zip(places, sessions, strict=True))

    return search((0,) * len(sessions), (("x", "-"), ("y", "-")))


def test_sequential_consistency_agrees_with_an_exhaustive_search():
    rng, outcomes = Rng(1), set()
    for _ in range(int(os.environ.get("SEATRIAL_CASES", "40"))):
        steps, values = [], {"x": ["-"], "y": ["-"]}
        for number in range(1, 13):
            client, key = rng.choice("abc"), rng.choice("xy")
            values[key] += [str(number)] if (f := rng.choice("rw")) == "w" else []
            steps.append((client, f, key, str(number) if f == "w" else rng.choice(values[key][-3:])))
        expected = has_a_sequential_order([[step[1:] for step in steps if step[0] == client] for client in "abc"])
        verdict = SessionOrder("sequential").check(Evidence(history=history_of(",".join(map(" ".join, steps)), {})))
        assert (verdict.validity is not Validity.INVALID) == expected, steps
        outcomes.add(expected)
    assert outcomes == {True, False}
