"""The format in which a run stores its trial, and the function that upgrades the trials of earlier releases.

Invariant: a stored plan injects the same faults after the upgrade. Whatever cannot be kept is named as a difference.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from seatrial.harness.trial.settings.table import BadTrial
from seatrial.text.surrogates import encode_json

FORMAT: Final = 3
FORMAT_WITH_PLANNER: Final = 2  # Releases 0.5 to 0.10 wrote it, and those before them wrote none.
PLANNER: Final = 2  # The digests of stored plans include this number, and so do those of a bundle's harness.
# Every release has written these keys into each trial that it stored.
STORED_KEYS: Final = frozenset(
    {"system", "nodes", "environment", "workloads", "faults", "duration_s", "seed", "read_from", "options"}
)
# The default versions of the releases that stored neither a version nor a plan.
UNSTORED_VERSIONS: Final = {"kafka": "4.3.0", "nats": "2.12.1", "patroni": "3.1.2", "zookeeper": "3.9.4"}
# The last release that changed the declared operations of each named system.
OPERATIONS_SINCE: Final = {"etcd": "0.7", "kafka": "0.7", "nats": "0.7", "redis": "0.8", "zookeeper": "0.7"}
# In release 0.4, the end of an obligation's name implied its load.
LOADS_OF_OBLIGATIONS: Final = {" at rest": "at-rest", " idle nodes": "idle", " under latency": "single-writes"}

OTHER_PLAN: Final = "the trial holds no plan and its planner no longer exists, so its seed now gives other faults"
OTHER_OPERATIONS: Final = "the trial had earlier operations of {system}, so a new run of it sends today's"


class Upgraded(NamedTuple):
    """The fields of a trial in today's format, and the ways in which a new run differs from the stored one."""

    fields: dict[str, Any]
    differences: Sequence[str] = ()


def plan_digest(fields: Mapping[str, Any], planner: int = PLANNER) -> str:
    """Return a digest of the fields from which a plan is generated. It ignores where the user's files are."""
    names = [Path(name).name for name in (fields["system"], *fields["faults"])]
    inputs = (names, fields["nodes"], fields["seed"], float(fields["duration_s"]), planner)
    limits = [float(limit) for limit in fields.get("fault_duration_s") or ()]
    return hashlib.sha256(encode_json([inputs, limits])).hexdigest()[:16]


def upgraded(stored: Mapping[str, Any]) -> Upgraded:
    """Convert the fields of a trial, whether a file, a journal, a finding or a recording holds them.

    Raises:
        BadTrial: A later release has written them.
    """
    if stored.get("format") not in (None, FORMAT_WITH_PLANNER, FORMAT):
        raise BadTrial(f"format = {stored['format']!r}: this release reads format {FORMAT}; upgrade Seatrial")
    fields = {key: value for key, value in stored.items() if key not in ("planner", "operations_edition")}
    is_old = _is_from_earlier_run(stored)
    differences = []
    with suppress(AttributeError, KeyError, TypeError, ValueError):  # The caller reports a malformed field by its name.
        if is_old:
            fields |= {"format": FORMAT, **_implied_fields(stored)}
        if stored.get("plan"):
            fields["plan"] = _without_obligations(stored["plan"])
        if _has_lost_its_plan(stored, is_old=is_old):
            differences.append(OTHER_PLAN)
        if _had_other_operations(stored, is_old=is_old):
            differences.append(OTHER_OPERATIONS.format(system=stored["system"]))
    return Upgraded(fields, differences)


def _is_from_earlier_run(stored: Mapping[str, Any]) -> bool:
    """Up to release 0.4, only its keys tell a stored trial from a handwritten one."""
    if stored.get("format") is not None:
        return bool(stored["format"] != FORMAT)
    if stored.get("generated") is not None:
        return True
    if stored.get("planner") == PLANNER:  # A run with this planner also stored the tunables that its seed had picked.
        return stored.get("tunables") is not None
    return stored.keys() >= STORED_KEYS


def _implied_fields(stored: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields that keep the meaning of an earlier run's trial."""
    fields: dict[str, Any] = {}
    was_planned = stored.get("faults") and (stored.get("planner") or stored.get("format") is None)
    if was_planned and stored.get("tunables") is None:  # The first planner picked none.
        fields["tunables"] = {}
    if generated := stored.get("generated"):
        fields["generated"] = {**generated, "plan": _without_obligations(generated.get("plan", ()))}
        if _has_its_plan(stored):
            fields["generated"]["inputs"] = plan_digest(stored)
    elif stored.get("format") is None and stored.get("system") in UNSTORED_VERSIONS:
        is_users_build = "binary" in stored.get("options", {})
        if stored.get("version") is None and not is_users_build:
            fields["version"] = UNSTORED_VERSIONS[stored["system"]]
    return fields


def _has_its_plan(stored: Mapping[str, Any]) -> bool:
    """Return whether a trial holds a plan, and still has the settings from which that was generated."""
    generated = stored.get("generated")
    return bool(generated and generated.get("inputs") == plan_digest(stored, stored.get("planner") or 1))


def _has_lost_its_plan(stored: Mapping[str, Any], *, is_old: bool) -> bool:
    """Releases 0.1 and 0.2 stored no plan, and a handwritten file could ask for the first planner."""
    had_other_planner = stored.get("planner") == 1 or (is_old and stored.get("format") is None)
    return bool(stored.get("faults")) and had_other_planner and not _has_its_plan(stored)


def _had_other_operations(stored: Mapping[str, Any], *, is_old: bool) -> bool:
    """Release 0.6 did not store which operations it sent."""
    release = stored.get("operations_edition") or ("0.6" if is_old else None)
    if release is None or "operations" not in stored.get("workloads", ()):
        return False
    return bool(release < OPERATIONS_SINCE.get(stored.get("system", ""), ""))


def _without_obligations(plan: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Convert the key `obligation` of release 0.4, whose name and position in the plan implied the load."""
    faults = [{**fault} for fault in plan]
    for fault in faults:
        if name := fault.pop("obligation", ""):
            # The plan ended with an outage whose node recovered without load, unless that hit the leader or all nodes.
            is_closing_outage = fault is faults[-1] and fault.get("target") not in ("leader", "all")
            by_name = (load for suffix, load in LOADS_OF_OBLIGATIONS.items() if str(name).endswith(suffix))
            load = next(by_name, "quiet-recovery" if is_closing_outage else "steady")
            fault |= {"episode_name": name, "load": load, "required": True}
    return faults
