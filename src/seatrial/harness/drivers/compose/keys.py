"""Sorts the keys of a Compose service that Seatrial does not apply into harmless ones and unsupported ones.

Invariant: a key that would change how a service behaves is either honored or reported by name.
"""

from __future__ import annotations

import resource
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from seatrial.harness.drivers.compose.service import Service

# Compose or `project` turns these into other keys.
TRANSLATED: Final = frozenset({"env_file", "profiles", "secrets", "configs", "scale", "deploy", "volumes_from"})
# These concern only Docker's own tools.
IRRELEVANT: Final = frozenset(
    {"labels", "label_file", "annotations", "logging", "attach", "pull_policy", "platform", "develop"}
)
# These limit or extend what a container may do. A service that needs a privilege fails visibly without it.
WITHOUT_EFFECT: Final = frozenset(
    {"mem_limit", "mem_reservation", "mem_swappiness", "memswap_limit", "shm_size", "oom_kill_disable", "oom_score_adj"}
    | {"cpus", "cpuset", "cpu_count", "cpu_percent", "cpu_shares", "cpu_period", "cpu_quota", "cpu_rt_runtime"}
    | {"cpu_rt_period", "blkio_config", "pids_limit", "storage_opt", "cgroup", "cgroup_parent", "isolation"}
    | {"cap_add", "cap_drop", "privileged", "security_opt", "userns_mode"}
    | {"dns", "dns_opt", "dns_search", "mac_address"}
)
# For each key that can share a namespace, the values that do not.
PRIVATE: Final = {"network_mode": ("bridge", "default"), "ipc": ("private", "shareable")}
KNOWN: Final = frozenset({*Service.__struct_fields__, *TRANSLATED, *IRRELEVANT, *WITHOUT_EFFECT})


def is_limit(name: str) -> bool:
    return hasattr(resource, f"RLIMIT_{name.upper()}")


def is_network_setting(name: str) -> bool:
    return name.startswith("net.") and "/" not in name


def without_effect(service: Mapping[str, Any]) -> Iterator[str]:
    """Yield the keys of a service that are accepted but not applied."""
    yield from WITHOUT_EFFECT.intersection(service)
    if (service.get("deploy") or {}).get("resources"):
        yield "deploy.resources"
    yield from (f"ulimits.{name}" for name in service.get("ulimits", ()) if not is_limit(name))
    yield from (f"sysctls.{name}" for name in service.get("sysctls", ()) if not is_network_setting(name))
    for network in (service.get("networks") or {}).values():
        yield from (f"networks.{key}" for key in network or () if key not in ("aliases", "ipv4_address"))
    if "host-gateway" in str(service.get("extra_hosts")):
        yield "host-gateway"


def problems(service: Mapping[str, Any]) -> Iterator[str]:
    """Yield a sentence for each key of a service whose meaning Seatrial cannot keep."""
    for key, value in service.items():
        if key in PRIVATE:
            if value not in PRIVATE[key]:
                yield f"`{key}: {value}` is not supported, because faults need a separate namespace for each service"
        elif key not in KNOWN and not key.startswith("x-"):
            yield f"`{key}` is not supported"
    for hook in service.get("post_start", ()):
        yield from (f"`post_start.{key}` is not supported" for key in hook if key != "command")
    for mount in service.get("volumes", ()):
        if mount["type"] not in ("bind", "volume", "tmpfs") or (mount.get("volume") or {}).get("subpath"):
            yield f"the mount at {mount['target']} is not supported; use a volume or a bind mount"
        elif mount["type"] == "bind" and Path(mount["source"]).name == "docker.sock":
            yield "it uses Docker's socket, but Docker does not run these containers; put the service into a profile"
