"""Run one case at the full level, checking safety under faults and load, and then recovery after healing.

    boot ─ load and faults ─ heal ─ total power loss and restart ─ converge ─ serve ─ final reads ─ check

Invariant: the outcome depends only on the case, provided that the process has a fixed hash seed, memory layout and
environment (see `sim.launch`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from seatrial import marks
from seatrial.env import Rng
from seatrial.harness.environments.simulated.budget import replication
from seatrial.harness.environments.simulated.preload import warm
from seatrial.harness.workloads.payload import Payload, sometimes_large
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import OpType
from seatrial.sim.case import Case, Load, Outcome, Violation
from seatrial.sim.sandbox import SimEscape
from seatrial.sim.trace import Trace
from seatrial.sim.world import EventStorm, World
from seatrial.simtest.full.checking import judge
from seatrial.simtest.full.cluster import Cluster, StopOnViolation
from seatrial.simtest.full.kafka_load import KafkaLoad
from seatrial.simtest.full.kv_load import KvLoad
from seatrial.simtest.full.nemesis import Nemesis
from seatrial.simtest.full.pipelined_load import sizes as pipelined_sizes
from seatrial.simtest.full.recovery_check import RecoveryCheck
from seatrial.simtest.full.workload_load import WorkloadLoad, workloads_of

SAMPLE_US: Final = 200_000
LARGE_ONE_IN: Final = 20
EVENTS_A_SECOND_MAX: Final = 400_000  # per second of virtual time; more counts as a storm


class WorldClock:
    """The clock that timestamps the history. It returns the latest simulation time that any host has read.

    A host may run slightly ahead of the others, so the raw time could appear to go backwards.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._latest_us = 0

    def now_us(self) -> int:
        self._latest_us = max(self._latest_us, self._world.now_us)
        return self._latest_us

    def wall_ms(self) -> int:
        return self.now_us() // 1000


class FullRun:
    """One case, from boot to verdict."""

    def __init__(self, case: Case, *, trace: Callable[[str], object] | None, unsafe: frozenset[str]) -> None:
        self.case = case
        self.cluster = Cluster(case, trace=Trace(trace), unsafe=unsafe)
        world = self.world = self.cluster.world
        world.events_max = EVENTS_A_SECOND_MAX * (case.duration_us // 1_000_000 + 60)
        self.record = Recorder(WorldClock(world), begin_us=0)
        endpoints = self.cluster.endpoints()
        rng = Rng(case.seed).child("load")
        self.kafka = KafkaLoad(
            case.load,
            [str(endpoint.kafka) for endpoint in endpoints],
            self.record,
            rng.child("kafka"),
            Payload(_record_sizes(case.load, rng)),
            replication=replication(case),
        )
        self.kv = KvLoad(case.load, endpoints, self.record, rng.child("kv"), Payload(_sizes(case.load, rng, least=1)))
        self.workloads: dict[str, WorkloadLoad] = {}
        for name, workload in workloads_of(case.load, replication(case)).items():
            self.cluster.workload_hosts[name] = self.cluster.network.add_host(f"client-{name}")
            self.workloads[name] = WorkloadLoad(workload, endpoints, self.record, rng.child(name))
        self.nemesis = Nemesis(self.cluster)

    def carry_out(self) -> Outcome:
        marks.taken()
        violations = self._violations()
        counts = {kind.value: self.record.total(kind) for kind in (OpType.OK, OpType.FAIL, OpType.INFO)}
        return Outcome(
            violations=tuple(violations),
            digest=self.cluster.network.trace.digest(),
            events=self.world.events,
            virtual_us=self.world.now_us,
            operations=counts,
            bit=self.nemesis.evidence(),
            marks=marks.taken(),
        )

    def _violations(self) -> list[Violation]:
        observer = self.cluster.observer
        try:
            self._safety()
            self._liveness()
        except StopOnViolation:
            return list(observer.violations.values())
        except EventStorm as storm:
            observer.report("liveness", str(storm))
        except SimEscape as escaped:
            observer.report("simulator-escape", str(escaped))
        for complaint in (*self.kv.blamed, *self.kafka.blamed):
            observer.report("blamed", f"the server rejected a valid request as invalid: {complaint}")
        for complaint in self.kafka.pipelined.misordered:
            observer.report("nonmonotonic-send", complaint)
        found = list(observer.violations.values())
        duration_ns, retains = self.case.duration_us * 1000, self.case.load.retains
        judged = judge(self.record.history, observer.samples, duration_ns=duration_ns, retains=retains)
        return found + [violation for violation in judged if violation.name not in observer.violations]

    def _safety(self) -> None:
        cluster = self.cluster
        cluster.start()
        self.nemesis.plan(self.case.faults)
        self._sample()
        self._loads = [
            cluster.kafka_host.spawn(self.kafka.run(), name="kafka load"),
            cluster.kv_host.spawn(self.kv.run(), name="kv load"),
        ]
        for name, load in self.workloads.items():
            self._loads.append(cluster.workload_hosts[name].spawn(load.run(), name=f"{name} load"))
        cluster.run_for(self.case.duration_us - self.world.now_us)

    def _sample(self, _: None = None) -> None:
        self.cluster.sample()
        self.world.after(SAMPLE_US, self._sample)

    def _liveness(self) -> None:
        self.nemesis.heal()
        loads: list[KafkaLoad | KvLoad | WorkloadLoad] = [self.kafka, self.kv, *self.workloads.values()]
        for load in loads:
            load.stop.set()
        RecoveryCheck(self.cluster, self.kafka, self.kv, self.workloads, self._loads).carry_out()


def _record_sizes(load: Load, rng: Rng) -> Callable[[int], int]:
    usual = _sizes(load, rng, least=load.payload_bytes)
    return pipelined_sizes(rng.child("pipelined sizes"), load.pipelined_bytes, usual) if load.pipelined_bytes else usual


def _sizes(load: Load, rng: Rng, *, least: int) -> Callable[[int], int]:
    return sometimes_large(rng.child("sizes"), usual=least, largest=load.large_bytes, one_in=LARGE_ONE_IN)


def run_case(
    case: Case,
    *,
    trace: Callable[[str], object] | None = None,
    unsafe: frozenset[str] = frozenset(),
    stops_at_first: bool = False,
) -> Outcome:
    """Run a case and return its outcome.

    Args:
        case: A case of the full level.
        trace: Receives the run's events as lines. It does not affect the run.
        unsafe: The server's deliberate bugs to enable (`seatrial serve --unsafe`), which the run should detect.
        stops_at_first: Stop as soon as a step violates an invariant. The first violation is the same, but later
            findings and counts are missing.

    Raises:
        ValueError: The case is of another level.
    """
    if case.level != "full":
        raise ValueError(
            f"this case is for the {case.level} level, not the full level; run it with seatrial.simtest.{case.level}"
        )
    warm()
    full_run = FullRun(case, trace=trace, unsafe=unsafe)
    full_run.cluster.observer.stops_at_first = stops_at_first
    return full_run.carry_out()
