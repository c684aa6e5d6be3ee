import random

import pytest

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

    def request(self, f, outcome=OpType.OK, seconds=0.1):
        for kind, elapsed_s in ((OpType.INVOKE, 0), (outcome, seconds)):
            self.now_s += elapsed_s
            self.gate.on_op(Op(index=0, time_ns=round(self.now_s * 1e9), client=1, type=kind, f=f, key="k", value=1))

    def fault(self):
        time_ns = round(self.now_s * 1e9)
        self.gate.on_fault(FaultEvent(id=0, time_ns=time_ns, type="inject", fault="kill", targets=[1], description=""))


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
