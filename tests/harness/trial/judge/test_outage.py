"""The circumstances with which an outage is reported."""

from tests.harness.trial.judge.records import SECOND, history, load

from seatrial.checkers.problems import THREAD_DIED, Problem, Signature
from seatrial.harness.output.log_lines import LogLine
from seatrial.harness.trial.judge.outage import describe_outage, outage_logs

STALLED = history(*load(range(3)), *load(range(3, 6), write="fail"), *load(range(6, 9), write="fail", read="fail"))


def logged(*lines):
    return outage_logs([LogLine(int(second * SECOND), str(node), "", text) for second, node, text in lines], STALLED)


def test_the_last_success_the_writes_and_the_tunables_are_named():
    assert describe_outage("no write", STALLED, {"snapshot": "8"}, logged(), []) == (
        "no write; the last request that succeeded was `read kv.0` at 5.5 s; the load had 3 writes acknowledged, "
        "until 2.0 s; the tunables were snapshot=8"
    )


def test_nothing_is_claimed_that_was_not_recorded():
    assert describe_outage("no write", history(*load(write="fail", read="fail")), {}, None, []) == "no write"


def test_each_node_is_quoted_with_its_first_error_or_new_line_after_the_last_write():
    logs = logged(
        (1, 1, "error: an early one"),
        (3, 3, "error: an early one"),
        (1, 2, "sent heartbeat 1"),
        (1, 3, "sent heartbeat 1"),
        (3, 1, "compacting the log"),
        (4, 1, "error: entry 9 is missing"),
        (5, 1, "error: entry 10 is missing"),
        (3, 2, "sent heartbeat 2"),
        (4, 2, "waiting for a snapshot"),
    )
    message = describe_outage("no write", STALLED, {}, logs, [])
    assert message.endswith(
        'node 1 logged "error: entry 9 is missing" by 4.0 s; node 2 logged "waiting for a snapshot" by 4.0 s'
    )


def test_a_panic_comes_first():
    logs = logged((3, 1, "error: timeout"), (1.5, 2, "http: panic serving a client: index out of range"))
    assert describe_outage("no write", STALLED, {}, logs, []).startswith('node 2 logged "http: panic serving')
    death = Problem(signature=Signature(THREAD_DIED), message="a thread of node 2 died of an overflow")
    assert describe_outage("no write", STALLED, {}, logs, [death]).startswith(f"{death.message}; no write; ")
