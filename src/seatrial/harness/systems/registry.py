"""The systems there are, by name.

Rule: a driver is in one of these tables or in a user's file; nothing registers itself.
"""

from __future__ import annotations

import ast
import inspect
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.systems.etcd import EtcdDriver
from seatrial.harness.systems.own_server import OwnDriver
from seatrial.harness.systems.toml_driver import TemplateDriver
from seatrial.harness.systems.user_driver import Driver as BroughtDriver
from seatrial.harness.systems.user_driver import UserDriver
from seatrial.inputs import plugins
from seatrial.inputs.files import shipped
from seatrial.inputs.suggestions import unknown

DRIVERS: Mapping[str, Callable[[str | None, Mapping[str, Any]], Driver]] = {
    "own": OwnDriver,
    "etcd": EtcdDriver,
}
# Each is a file among the examples, written as users write theirs.
EXAMPLES: Mapping[str, str] = {
    "hashicorp-raft": "hashicorp_raft.py:HashicorpRaft",
    "kafka": "apache_kafka.py:Kafka",
    "nats": "nats_jetstream.py:Nats",
    "pysyncobj": "pysyncobj_leader.py:Led",
    "rabbitmq": "rabbitmq.py:RabbitMq",
    "redis": "redis_with_sentinel.py:Redis",
    "zookeeper": "zookeeper.py:ZooKeeper",
}


@dataclass(frozen=True, slots=True)
class SystemEntry:
    """One line of `seatrial list systems`; `unavailable` says why it cannot run here, or is None."""

    name: str
    summary: str
    unavailable: str | None


def by_name(system: str, version: str | None, options: Mapping[str, Any]) -> Driver:
    """The driver of a system, of the TOML file at this path, or a user's (`file.py:Name`).

    Raises ValueError that says what there is.
    """
    if system in DRIVERS:
        return DRIVERS[system](version, options)
    if system in EXAMPLES:
        return UserDriver(_example(system)(version, options), system)
    if plugins.is_reference(system):
        return UserDriver(_brought(system)(version, options))
    if system.endswith(".toml"):
        if version is not None:
            raise ValueError(f"a system from a file has no version to choose; write it into {system}")
        return TemplateDriver(Path(system), options)
    known = sorted((*DRIVERS, *EXAMPLES))
    raise ValueError(unknown("system", system, known, more=", or FILE.toml or FILE.py:NAME for your own"))


def _brought(reference: str) -> type[BroughtDriver]:
    found = plugins.find(reference)
    if not (isinstance(found, type) and issubclass(found, BroughtDriver)):
        raise ValueError(f"{reference} is no system: extend seatrial.api.Driver")
    return found


def _example(name: str) -> type[BroughtDriver]:
    """Raises BadExtension where the library is missing that its clients speak through."""
    try:
        return _brought(str(shipped("examples") / EXAMPLES[name]))
    except plugins.BadExtension as error:
        if isinstance(error.__cause__, ModuleNotFoundError):
            missing = error.__cause__.name
            raise plugins.BadExtension(f"{name} needs {missing}: pip install 'seatrial[systems]'") from error
        raise


def systems() -> tuple[SystemEntry, ...]:
    """Every system, for people."""
    entries = [_entry(name) for name in sorted((*DRIVERS, *EXAMPLES))]
    own = SystemEntry("FILE.py:NAME", "Any other system, by a class that extends seatrial.api.Driver.", None)
    return (*entries, SystemEntry("FILE.toml", _summary(TemplateDriver), None), own)


def _entry(name: str) -> SystemEntry:
    summary = _summary(DRIVERS[name]) if name in DRIVERS else _summary_in(*EXAMPLES[name].split(":"))
    try:
        return SystemEntry(name, summary, by_name(name, None, {}).unavailable())
    except plugins.BadExtension as error:
        return SystemEntry(name, summary, str(error))


def _summary_in(file: str, kind: str) -> str:
    """Without loading the file, which may need a library that is not here."""
    classes = {
        one.name: one for one in ast.parse((shipped("examples") / file).read_text()).body if type(one) is ast.ClassDef
    }
    return (ast.get_docstring(classes[kind]) or "").splitlines()[0]


def _summary(driver: object) -> str:
    return (inspect.getdoc(driver) or "").splitlines()[0]
