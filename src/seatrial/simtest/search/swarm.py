"""Generate cases from seeds by swarm testing, in which each seed enables a random subset of the fault kinds.

    case = draw_case(4711, "core")

Each seed also picks the faults' intensities from log-uniform distributions, within the limits that Raft should survive
(the *fault budget*, see `simulated.budget`). Randomising the environment per seed detected mutants 13 times as
often as a fixed environment (swarm testing: Groce et al., ISSTA 2012).

Invariant: the same arguments produce the same case. Every fault and every aspect (topology, network, disk, …) uses its
own RNG stream.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from seatrial.env import Rng
from seatrial.harness.environments.simulated import budget
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.sim.case import Case, Disk, FaultSpec, Level, Load, Network, Raft
from seatrial.sim.faults import KINDS
from seatrial.simtest.search.fault_generator import Population, draw_fault, log_uniform, weighted

SECOND_US: Final = 1_000_000
DURATION_US: Final = 10 * SECOND_US
# The distribution of cluster sizes, in percent.
SIZES: Final[dict[Level, dict[int, int]]] = {
    "core": {3: 50, 5: 28, 7: 7, 4: 6, 2: 5, 1: 4},
    "full": {3: 72, 5: 20, 4: 3, 2: 3, 1: 2},
}
# The range of faults per virtual second.
PACE: Final[dict[Level, tuple[float, float]]] = {"core": (0.2, 8.0), "full": (0.1, 2.0)}
# The minimum heartbeat interval. At the full level, heartbeats take half of a seed's run time at 10 ms, and a third at
# 50 ms.
HEARTBEAT_US_MIN: Final[dict[Level, int]] = {"core": 1, "full": 30_000}
BEATS_IN_A_TIMEOUT: Final[dict[Level, tuple[float, float]]] = {"core": (3, 12), "full": (3, 8)}  # (fewest, most)
# The minimum snapshot chunk size. A core-level snapshot has only a few hundred bytes but should need several chunks.
CHUNK_BYTES_MIN: Final[dict[Level, int]] = {"core": 16, "full": 256}
LASTING: Final = (0.1, 4.0)  # the range of median fault durations, in election timeouts
FAULTS_MAX: Final = 400
RESTING: Final = 0.15  # fraction of full cases that enable quiescence even with few groups
QUIET: Final = 0.02  # fraction of cases without faults, which exercise the fast path
# The probability that a seed enables a kind. All other kinds use SELDOM.
OFTEN: Final = {"cut": 0.6, "crash": 0.7, "pause": 0.5, "membership": 0.4, "filter": 0.25}
SELDOM: Final = 0.3
GROUPING: Final = 0.1  # fraction of full cases with a consumer group
TRANSACTING: Final = 0.1  # fraction of full cases with transactional transformers
RAW: Final = 0.1  # fraction of full cases with late and duplicated transaction requests
COMPACTING: Final = 0.1  # fraction of full cases with a compacted topic
LARGE: Final = 0.15  # fraction of full cases with some large values
LARGE_BYTES: Final = (2_000, 500_000)
PIPELINING: Final = 0.12  # fraction of full cases with a pipelining producer
PIPELINED_BYTES: Final = (1_000, 150_000)
DELETING: Final = 0.45  # fraction of full cases that delete records


def draw_case(
    seed: int,
    level: Level,
    *,
    duration_us: int | None = None,
    nodes: int | None = None,
    kinds: Collection[str] | None = None,
) -> Case:
    """Generate the case for a seed.

    `nodes` overrides the random cluster size. `kinds` overrides the random choice of fault kinds, but kinds that are
    impossible at this cluster size or simulation level are omitted. Raises ValueError for an unknown kind.
    """
    for kind in kinds or ():
        if kind not in KINDS:
            raise ValueError(unknown_name_message("kind of fault", kind, KINDS))
    rng = Rng(seed).child("swarm")
    size = nodes if nodes is not None else weighted(rng.child("nodes"), SIZES[level])
    possible = _possible_kinds(level, size)
    enabled = _enabled_kinds(rng, possible) if kinds is None else {kind: 1.0 for kind in possible if kind in kinds}
    spares = rng.child("spares").integer(1, 2) if "membership" in enabled else 0
    duration = duration_us if duration_us is not None else DURATION_US
    case = Case(
        level=level,
        seed=seed,
        nodes=size,
        spares=spares,
        duration_us=duration,
        drift_ppm=_sometimes(rng.child("drift"), 0.5, 10, 30_000),
        wall_offset_us=_sometimes(rng.child("wall"), 0.5, 1_000, 3_600 * SECOND_US),
        network=_network(rng.child("network"), level),
        disk=_disk(rng.child("disk")),
        raft=_raft(rng.child("raft"), level),
        load=_load(rng.child("load"), level),
    )
    if level == "full":
        case = replace(case, load=_with_features(rng, _with_deletions(rng.child("deletions"), case.load)))
    case = _within_budget(case)
    return _with_honest_clocks(replace(case, faults=_faults(rng, case, enabled)))


def _sometimes(rng: Rng, probability: float, low: float, high: float) -> int:
    return round(log_uniform(rng, low, high)) if rng.chance(probability) else 0


def _possible_kinds(level: Level, size: int) -> list[str]:
    """Return the fault kinds that are possible at this level and cluster size."""
    possible = []
    for name, kind in KINDS.items():
        lonely = size < 2 and (kind.scope == "links" or name in ("swizzle-clog", "transfer", "membership"))
        if level in kind.levels and not lonely and not (kind.damaging and size < 3):
            possible.append(name)
    return possible


def _enabled_kinds(rng: Rng, possible: list[str]) -> dict[str, float]:
    """Choose the fault kinds that a case may use, and return a random weight for each chosen kind."""
    if rng.child("quiet").chance(QUIET):
        return {}
    enabled = {}
    for name in possible:
        own = rng.child(f"kind {name}")
        if own.chance(OFTEN.get(name, SELDOM)):
            enabled[name] = log_uniform(own, 0.2, 5)
    return enabled


def _faults(rng: Rng, case: Case, enabled: dict[str, float]) -> tuple[FaultSpec, ...]:
    if not enabled:
        return ()
    everyone = tuple(range(1, case.nodes + case.spares + 1))
    first = everyone[: case.nodes]
    damaging = any(KINDS[name].damaging for name in enabled)
    fragile = tuple(sorted(rng.child("fragile").sample(first, (case.nodes - 1) // 2))) if damaging else ()
    may_leave = fragile if damaging else first
    population = Population(first=first, spares=everyone[case.nodes :], fragile=fragile, may_leave=may_leave)
    pace = log_uniform(rng.child("pace"), *PACE[case.level])
    count = min(FAULTS_MAX, max(1, round(pace * case.duration_us / SECOND_US)))
    # This seed's median fault duration is scaled by the election timeout, because most bugs appear when a leader is
    # away for about as long as an election takes.
    lasting_us = log_uniform(rng.child("lasting"), *LASTING) * case.raft.election_timeout_us
    bursts_us = _bursts(rng.child("bursts"), count, case.duration_us)
    drawn = [
        draw_fault(
            rng.child(f"fault {number}"),
            case.level,
            population,
            weights=enabled,
            duration_us=case.duration_us,
            lasting_us=lasting_us,
            bursts_us=bursts_us,
        )
        for number in range(count)
    ]
    return tuple(sorted((fault for fault in drawn if fault is not None), key=lambda fault: fault.at_us))


def _bursts(rng: Rng, count: int, duration_us: int) -> list[int]:
    """Choose the times of fault bursts, which model correlated failures. Half of the seeds have none."""
    if rng.chance(0.5):
        return []
    return [int(rng.random() * duration_us) for _ in range(max(1, count // rng.integer(2, 8)))]


def _network(rng: Rng, level: Level) -> Network:
    least = round(log_uniform(rng, 50, 2_000))
    most = round(least * log_uniform(rng, 1.2, 20))
    tail = round(log_uniform(rng, 0.001, 0.1), 4) if rng.chance(0.6) else 0.0
    loss = round(log_uniform(rng, 0.001, 0.2), 4) if rng.chance(0.5) else 0.0
    duplicate = round(log_uniform(rng, 0.001, 0.2), 4) if rng.chance(0.5) else 0.0
    split = round(log_uniform(rng, 0.02, 1), 2) if rng.chance(0.5) else 0.0  # each split adds an event
    if level == "core":
        return Network(delay_us=(least, most), tail=tail, loss=loss, duplicate=duplicate)
    return Network(delay_us=(least, most), tail=tail, loss=loss / 4, split=split)


def _disk(rng: Rng) -> Disk:
    least = round(log_uniform(rng, 50, 20_000))
    most = round(least * log_uniform(rng, 1.1, 5))
    return Disk(
        sync_us=(least, most), unsynced=rng.choice(("lost", "lost", "prefix", "prefix", "some", "some", "kept"))
    )


def _raft(rng: Rng, level: Level) -> Raft:
    election_us = round(log_uniform(rng, 100_000, 1_000_000))
    check_quorum = rng.chance(0.85)
    resting = rng.child("resting")
    rests = level == "full" and resting.chance(RESTING)
    return Raft(
        election_timeout_us=election_us,
        heartbeat_us=max(round(election_us / rng.uniform(*BEATS_IN_A_TIMEOUT[level])), HEARTBEAT_US_MIN[level]),
        pre_vote=rng.chance(0.85),
        check_quorum=check_quorum,
        lease_reads=check_quorum and rng.chance(0.3),
        max_message_bytes=round(log_uniform(rng, 128, 1 << 20)),
        max_inflight_messages=round(log_uniform(rng, 1, 256)),
        max_uncommitted_bytes=round(log_uniform(rng, 64, 1 << 20)),
        snapshot_entries=round(log_uniform(rng, 5, 1_000)),
        keep_entries=round(log_uniform(rng, 1, 200)),
        snapshot_chunk_bytes=round(log_uniform(rng, CHUNK_BYTES_MIN[level], 64 << 10)),
        quiet_groups=1 if rests else Raft().quiet_groups,
        quiet_beats=resting.integer(1, 8) if rests else Raft().quiet_beats,
    )


def _load(rng: Rng, level: Level) -> Load:
    rate = log_uniform(rng, 5, 200) if level == "core" else log_uniform(rng, 2, 20)
    return Load(
        clients=rng.integer(1, 6) if level == "core" else rng.integer(1, 4),
        rate=round(rate, 1),
        reads=round(rng.uniform(0.05, 0.7), 2),
        keys=rng.integer(1, 10),
        payload_bytes=round(log_uniform(rng, 1, 1_000)),
        kafka_rate=round(log_uniform(rng, 3, 30), 1),
        topics=rng.integer(1, 2),
        partitions=rng.integer(1, 3),
    )


def _with_deletions(rng: Rng, load: Load) -> Load:
    """In some cases, enable one kind of record deletion: by size, by age or on request."""
    way = rng.random()
    if way < DELETING / 3:
        return replace(load, retention_bytes=round(log_uniform(rng, 500, 20_000)))
    if way < DELETING * 2 / 3:
        return replace(load, retention_ms=round(log_uniform(rng, 500, 10_000)))
    if way < DELETING:
        return replace(load, deletions=round(log_uniform(rng, 0.3, 3), 2))
    return load


def _with_features(swarm: Rng, load: Load) -> Load:
    """Enable each optional workload of the full level in some cases."""
    if (rng := swarm.child("large")).chance(LARGE):
        load = replace(load, large_bytes=round(log_uniform(rng, *LARGE_BYTES)))
    if (rng := swarm.child("pipelining")).chance(PIPELINING):
        load = replace(load, pipelined_bytes=round(log_uniform(rng, *PIPELINED_BYTES)))
    if (rng := swarm.child("group")).chance(GROUPING):
        members, rate = rng.integer(1, 3), round(log_uniform(rng, 10, 60), 1)
        load = replace(load, members=members, group_rate=rate, consumers=rng.integer(0, members))
    if (rng := swarm.child("transactions")).chance(TRANSACTING):
        load = replace(load, transaction_rate=round(log_uniform(rng, 10, 40), 1), transformers=rng.integer(1, 2))
    if (rng := swarm.child("raw producers")).chance(RAW):
        load = replace(load, raw_rate=round(log_uniform(rng, 15, 100), 1), spare_producers=rng.choice((0, 0, 1)))
        load = replace(load, raw_producers=rng.integer(1, 3), raw_compacted=rng.chance(0.3))
    if (rng := swarm.child("compaction")).chance(COMPACTING):
        load = replace(load, compacted_rate=round(log_uniform(rng, 15, 60), 1), compacted_writers=rng.integer(1, 3))
    return load


def _within_budget(case: Case) -> Case:
    """Adjust a case's Raft settings so that a correct cluster can make progress in its environment.

    For example, slow disks and links get longer election timeouts.
    """
    raft, load = case.raft, case.load
    least = budget.ROUNDS_IN_A_TIMEOUT * budget.round_us(case)
    if raft.election_timeout_us < least:
        stretch = least / raft.election_timeout_us
        raft = replace(raft, election_timeout_us=least + 1, heartbeat_us=round(raft.heartbeat_us * stretch))
    entries = max(1, raft.max_message_bytes // (load.payload_bytes + budget.ENTRY_OVERHEAD_BYTES))
    messages = budget.CATCH_UP_FACTOR * load.rate * budget.round_us(case) / SECOND_US / entries
    state_bytes = load.keys * max(load.payload_bytes, load.large_bytes) + load.clients * budget.ENTRY_OVERHEAD_BYTES
    raft = replace(
        raft,
        max_inflight_messages=max(raft.max_inflight_messages, int(messages) + 1),
        snapshot_chunk_bytes=max(raft.snapshot_chunk_bytes, state_bytes // 16),
    )
    return replace(case, raft=raft)


def _with_honest_clocks(case: Case) -> Case:
    """If the case uses lease reads, limit clock drift to what the leases tolerate."""
    if not case.raft.lease_reads:
        return case
    most = budget.LEASE_DRIFT_PPM // 5  # baseline plus fault drift on two nodes stays below the limit
    faults = tuple(
        replace(fault, value=max(-most, min(most, fault.value))) if fault.kind == "clock-drift" else fault
        for fault in case.faults
    )
    return replace(case, drift_ppm=min(case.drift_ppm, most), faults=faults)
