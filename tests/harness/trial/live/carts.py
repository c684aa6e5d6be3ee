"""A store of shopping carts in memory, on which trials with cohorts run in virtual time."""

import asyncio
from copy import deepcopy
from dataclasses import replace

from seatrial.api import Client, Driver, Evidence, Failed, Node, operation
from seatrial.checkers.operations import Operations
from seatrial.env import RealClock, Rng
from seatrial.harness.faults.episodes import Episode, plan_of
from seatrial.harness.faults.plan import FaultPlan, Load, PlannedFault
from seatrial.harness.faults.targets import Target
from seatrial.harness.operations.operations_workload import OperationsWorkload
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.judge.result import Result
from seatrial.harness.trial.live.collected import Collected
from seatrial.harness.trial.live.operations_check import OperationsCheck
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.shrinking.attempts import Attempt
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import FaultEvent
from seatrial.sim import simulate


class Carts(Client):
    """The operation that creates a cart is not the first."""

    store = None

    async def copies(self, key):
        await asyncio.sleep(0.001)
        if key not in self.store.replicas[self.node.id]:
            raise Failed("no such cart")
        return [carts[key] for carts in self.store.reached()]

    @operation(arguments={"price": "1..1000", "wrapped": "optional true"}, weight=3)
    async def add(self, key, price, wrapped=False):
        for cart in await self.copies(key):
            cart["items"].append({"price": price, "wrapped": wrapped})

    @operation(arguments={})
    async def create(self, key):
        if key in self.store.replicas[self.node.id]:
            raise Failed("it exists")
        for carts in self.store.reached():
            carts[key] = {"items": [], "locked": False, "paid": False, "seen": False, "loads": 0}

    @operation(arguments={})
    async def lock(self, key):
        for cart in await self.copies(key):
            cart["locked"] = True

    @operation(arguments={})
    async def pay(self, key):
        for cart in await self.copies(key):
            if not cart["locked"]:
                raise Failed("lock it first")
            cart["paid"] = True

    @operation(arguments={}, deferred=True, weight=0.5)
    async def view(self, key):
        for cart in await self.copies(key):
            cart["seen"] = True

    @operation(reads=True)
    async def describe(self, key):
        return deepcopy(self.store.replicas[self.node.id].get(key))


class Store:
    """Each of the `mistakes` is called for each cart that a node loads, with the kind of the fault."""

    has_engine = True
    timeout_s = 2
    check_class = OperationsCheck
    driver = type("Carts", (Driver,), {"survives_on_all_nodes": ("kill",)})()

    def __init__(self, *mistakes, catches_up=True):
        self.mistakes, self.catches_up = mistakes, catches_up

    def client_class(self):
        return Carts

    def reached(self):
        return [carts for node, carts in self.replicas.items() if self.catches_up or node not in self.down]

    def run(self, trial):
        """Return the result of a trial. Its history and its faults are left in `evidence`."""
        self.replicas, self.down = {node: {} for node in range(1, trial.nodes + 1)}, ()
        self.record = simulate(lambda _: self._run(trial), seed=trial.seed).value
        checker = Operations(self.record)
        verdict = checker.check(self.evidence)
        self.account = list(checker.account(self.evidence, verdict))
        return Result.of([verdict], self.evidence.history)

    def attempts(self, trials):
        return [Attempt(trial, RunSummary(problems=tuple(self.run(trial).problems.values()))) for trial in trials]

    async def _run(self, trial):
        nodes, collected, events = (
            [Node(id=node) for node in self.replicas],
            Collected(recorder=Recorder(RealClock())),
            [],
        )
        workload = OperationsWorkload(kind=self.client_class().configured(store=self), open_http=LeanHttp)
        if trial.has_cohort:
            workload.use_cohort(trial.objects, trial.sequences or (), skips_waits=bool(trial.is_hasty))
            workload.requests.avoided = trial.avoided_sequences or ()
        await workload.setup(nodes, timeout=5)
        check = self.check_class(self, [workload], nodes, collected, Rng(trial.seed), timeout=self.timeout_s, advice="")
        for number, fault in enumerate(FaultPlan.from_data(trial.plan).faults):
            await check.prepare_episode(fault)
            await asyncio.sleep(0.001)
            targets = tuple(self.replicas) if fault.target is Target.ALL else fault.target
            fields = {"id": number, "fault": fault.kind, "description": "", "targets": targets}
            event = FaultEvent(time_ns=collected.recorder.now_ns(), type="inject", **fields)
            events += [event, replace(event, type="heal", bit=True)]
            check.on_fault(event)
            self.down = targets
            await asyncio.sleep(fault.duration_us / 1e6)
            self._recover(fault.kind)
            await check.check()
        await check.check(is_final=True)
        self.evidence = Evidence(history=collected.recorder.history, faults=events)
        return collected.observed.operations

    def _recover(self, kind):
        for cart in (cart for node in self.down for cart in self.replicas[node].values()):
            for mistake in self.mistakes:
                mistake(cart, kind)
        self.down = ()


def trial_of(*kinds, target=Target.ALL, **settings):
    faults = [PlannedFault(at_us=0, duration_us=1_000_000, kind=kind, target=target) for kind in kinds]
    trial = Trial(**{"nodes": 1, "workloads": ("operations",), "client": f"{__file__}:Carts", "seed": 1, **settings})
    return with_plan(trial, plan_of([Episode(faults=[fault], load=Load.COHORT) for fault in faults]))


def keeps_16_items(cart, kind):
    del cart["items"][16:]


def drops_wrapped_items_if_locked(cart, kind):
    if cart["locked"] and kind == "terminate":
        cart["items"] = [item for item in cart["items"] if not item["wrapped"]]


def counts_loads(cart, kind):
    cart["loads"] += 1
