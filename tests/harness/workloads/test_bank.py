"""The `bank` workload, on accounts in memory."""

from __future__ import annotations

import asyncio

import pytest

from seatrial.api import Client, Evidence, Failed, Request, Rng, Validity
from seatrial.env import RealClock
from seatrial.harness.workloads.bank import Bank
from seatrial.harness.workloads.base import Endpoint
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.runner import run_final, run_workload
from seatrial.harness.workloads.user_workload import UserWorkload
from seatrial.inputs.plugins import BadExtension


class Accounts(Client):
    timeout = 60
    balances: dict[str, int] = {}
    transfers: list[object] = []
    atomic = True

    async def create(self, key, balances):
        self.balances.update(balances)

    async def transfer(self, key, value):
        source, target, amount = value["from"], value["to"], value["amount"]
        if self.balances[source] < amount:
            raise Failed("insufficient funds")
        self.balances[source] -= amount
        if self.atomic or len(self.transfers) != 20:  # One transfer is applied only in part.
            self.balances[target] += amount
        self.transfers.append(value)

    async def read(self, key):
        return dict(self.balances)


@pytest.mark.parametrize(("atomic", "anomalies"), [(True, set()), (False, {"wrong-total"})])
def test_the_total_changes_only_if_a_transfer_is_not_atomic(atomic: bool, anomalies: set[str]) -> None:
    client = Accounts.configured(atomic=atomic, balances={}, transfers=[])
    workload, endpoints = UserWorkload(Bank(), client=client, rate=0), [Endpoint(id=1)]

    async def run() -> Evidence:
        recorder, stop = Recorder(RealClock(), lambda op: None), asyncio.Event()
        await workload.setup(endpoints, timeout=60)
        load = asyncio.ensure_future(run_workload(workload, endpoints, record=recorder, rng=Rng(1), stop=stop))
        while len(client.transfers) < 50 and not load.done():
            await asyncio.sleep(0)
        stop.set()
        await load
        assert (await run_final(workload, endpoints, record=recorder, rng=Rng(1), timeout=60)).complete == 1
        return Evidence(history=recorder.history)

    (checker,) = workload.checkers()
    verdict = checker.check(asyncio.run(run()))
    assert {anomaly.name for anomaly in verdict.anomalies} == anomalies
    assert verdict.validity is (Validity.INVALID if anomalies else Validity.VALID)


def test_a_read_must_return_the_balances_by_account() -> None:
    with pytest.raises(BadExtension, match="must return a dict of balances"):
        Bank().answer(Request("read"), 800)


def test_configuring_a_client_leaves_its_class_unchanged_and_rejects_unknown_names() -> None:
    assert not Accounts.configured(atomic=False).atomic and Accounts.atomic
    with pytest.raises(TypeError, match="no attribute 'atomik'"):
        Accounts.configured(atomik=False)
