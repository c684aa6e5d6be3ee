"""A fact about a system that outlives a run, with its evidence and the setting that overrides it."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from enum import StrEnum
from typing import Final

import msgspec

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.trial.settings.model import Trial


class Topic(StrEnum):
    """The questions about a system."""

    WITNESSES = "witnesses"
    KEYS = "has keys"
    DELETIONS = "deletes keys"
    SIZES = "numbers of nodes"
    LARGE_VALUES = "takes large values"
    LEADER = "has a known leader"
    FAILOVER = "failover time"
    SLOW_START = "starts slowly"
    ENGINE = "suits the engine"
    SHARED_HOST = "shares the host"


class Source(StrEnum):
    """How a fact is known."""

    DECLARED = "declared"
    OBSERVED = "observed"
    UNKNOWN = "unknown"


Value = bool | float | str | list[int] | None
KEYS: Final = {
    Topic.WITNESSES: "witnesses",
    Topic.KEYS: "default_workloads",
    Topic.DELETIONS: "supports_deletion",
    Topic.SIZES: "--nodes",
    Topic.LARGE_VALUES: "",
    Topic.LEADER: "status",
    Topic.FAILOVER: "failover_time",
    Topic.SLOW_START: "start_timeout",
    Topic.ENGINE: "--env",
    Topic.SHARED_HOST: "--jobs",
}


class Fact(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to one question. `key` is the setting or option with which the user answers it, if there is one."""

    topic: Topic
    source: Source
    value: Value
    evidence: str
    key: str

    @classmethod
    def observed(cls, topic: Topic, value: Value, evidence: str) -> Fact:
        return cls(topic=topic, source=Source.OBSERVED, value=value, evidence=evidence, key=KEYS[topic])

    @classmethod
    def declared(cls, topic: Topic, value: Value, evidence: str = "") -> Fact:
        evidence = evidence or f"{KEYS[topic]} is set"
        return cls(topic=topic, source=Source.DECLARED, value=value, evidence=evidence, key=KEYS[topic])

    @classmethod
    def unknown(cls, topic: Topic) -> Fact:
        return cls(topic=topic, source=Source.UNKNOWN, value=None, evidence="", key=KEYS[topic])

    def describe(self) -> str:
        override = f"; {self.key} overrides this" if self.key and self.source is Source.OBSERVED else ""
        if self.source is Source.UNKNOWN:
            return f"{self.topic}: unknown"
        return f"{self.topic}: {self._value_text} ({self.source}: {self.evidence}{override})"

    @property
    def _value_text(self) -> str:
        match self.value:
            case bool():
                return "yes" if self.value else "no"
            case float() | int():
                return f"{self.value:g} s"
            case list():
                return ", ".join(map(str, self.value)) or "none"
        return str(self.value)


def declared_facts(trial: Trial, driver: Driver, fixed: Collection[str]) -> Iterator[Fact]:
    """Yield what the system's description says, and the settings of `trial` that the user has `fixed`."""
    witnesses = [node for node in range(1, trial.nodes + 1) if node in driver.witnesses]
    yield Fact.declared(Topic.WITNESSES, witnesses, "from the system's description")
    yield Fact.declared(Topic.SLOW_START, starts_slowly(driver), "from the system's description")
    if driver.default_workloads or "workloads" in fixed:
        has_keys = not {"kv", "set"}.isdisjoint(trial.workloads)
        yield Fact.declared(Topic.KEYS, has_keys, f"the workloads are {', '.join(trial.workloads)}")
    if isinstance(driver.supports_deletion, bool):
        yield Fact.declared(Topic.DELETIONS, driver.supports_deletion)
    if "nodes" in fixed or driver.node_count:
        yield Fact.declared(Topic.SIZES, [trial.nodes], "the number of nodes is fixed")
    if driver.tells_leader:
        yield Fact.declared(Topic.LEADER, True, "the status names it")
    elif driver.leaderless:
        yield Fact.declared(Topic.LEADER, False, "leaderless is set")
    if driver.failover_time:
        yield Fact.declared(Topic.FAILOVER, float(driver.failover_time))
    if "environment" in fixed:
        yield Fact.declared(Topic.ENGINE, trial.runs_in.has_engine, f"--env {trial.environment} was chosen")


def starts_slowly(driver: Driver) -> bool:
    return bool(driver.start_timeout)
