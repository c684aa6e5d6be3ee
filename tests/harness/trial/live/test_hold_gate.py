import random

import pytest

from seatrial.fault_traits import Trait
from seatrial.harness.trial.live.hold_gate import HoldGate
from seatrial.history import FaultEvent, Op, OpType

TIMEOUT_S = 20
PERMIT_S = 1


class Clients:
    """Sends requests in virtual time, and follows the engine's permit."""

    def __init__(self):
        self.now_s = self.permit_end_s = 0.0
        self.gate = HoldGate(self._allow, TIMEOUT_S)

    def _allow(self, seconds):
        self.permit_end_s = self.now_s + seconds

    @property
    def may_hold(self):
        return self.now_s < self.permit_end_s

    def request(self, f, outcome=OpType.OK, seconds=0.1, value=1):
        for kind, elapsed_s in ((OpType.INVOKE, 0), (outcome, seconds)):
            self.now_s += elapsed_s
            time_ns = round(self.now_s * 1e9)
            self.gate.on_op(Op(index=0, time_ns=time_ns, client=1, type=kind, f=f, key="k", value=value))

    def fault(self, type="inject", traits=(Trait.OUTAGE,)):
        time_ns = round(self.now_s * 1e9)
        self.gate.on_fault(FaultEvent(id=0, time_ns=time_ns, type=type, fault="", traits=traits, description=""))

    def start_node(self):
        self.gate.on_return(round(self.now_s * 1e9))


def test_holds_begin_with_the_first_acknowledged_write_and_outlast_a_time_of_reads():
    clients = Clients()
    clients.request("read")
    assert not clients.may_hold
    clients.request("write")
    for _ in range(50):
        clients.request("read")
        assert clients.may_hold


@pytest.mark.parametrize("seed", range(20))
def test_nothing_but_a_write_extends_the_holds_once_writes_stall(seed):
    clients, rng, stalled_at_s = Clients(), random.Random(seed), None
    for _ in range(300):
        step = rng.choices(["read", "write", "refused", "fault"], [10, 1, 10, 2])[0]
        if step == "fault":
            clients.fault()
        elif step == "refused":
            stalled_at_s = clients.now_s if stalled_at_s is None else stalled_at_s
            clients.request("write", rng.choice([OpType.FAIL, OpType.INFO]))
        else:
            clients.request(step)
            stalled_at_s = None if step == "write" else stalled_at_s
        assert stalled_at_s is None or clients.permit_end_s <= stalled_at_s + PERMIT_S


def test_holds_resume_at_once_after_the_stall_of_a_fault():
    clients = Clients()
    clients.request("write")
    clients.fault()
    clients.request("write", seconds=5)
    assert clients.may_hold


def test_a_system_that_writes_only_without_holds_gets_most_of_the_time():
    clients, acknowledged = Clients(), 0
    for _ in range(600):
        acknowledged += not clients.may_hold
        clients.request("write", OpType.FAIL if clients.may_hold else OpType.OK)
    assert 500 < acknowledged < 580


@pytest.mark.parametrize("f", ["acquire", "generate", "ask:orders"])
def test_requests_of_unknown_meaning_stand_for_writes_only_in_a_workload_without_any(f):
    clients = Clients()
    clients.request(f, value=None)
    assert clients.may_hold
    clients.request("write", OpType.FAIL)
    for _ in range(20):
        clients.request(f, value=None)
    assert not clients.may_hold


def test_holds_stop_when_the_requests_of_a_workload_without_writes_stall():
    clients = Clients()
    clients.request("acquire", value=None)
    for _ in range(20):
        clients.request("acquire", OpType.FAIL, value=None)
        clients.request("read")
    assert not clients.may_hold


@pytest.mark.parametrize(
    ("event", "is_return"),
    [
        (Clients.start_node, True),
        (lambda clients: clients.fault("heal"), True),
        (lambda clients: clients.fault("heal", traits=()), False),
    ],
    ids=["start", "end-of-outage", "end-of-other-fault"],
)
def test_a_node_that_returns_during_a_stall_gets_one_permit(event, is_return):
    clients = Clients()
    event(clients)
    assert not clients.may_hold
    clients.request("write")
    clients.fault()
    clients.request("write", OpType.FAIL, seconds=5)
    event(clients)
    assert clients.may_hold is is_return
    clients.request("read", seconds=PERMIT_S + 0.1)
    assert not clients.may_hold
