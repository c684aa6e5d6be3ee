"""Finds the driver of a system by its name, or in a user's file."""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from importlib.machinery import NamespaceLoader
from pathlib import Path
from typing import Any

from seatrial.harness.cluster.driver import LOG_EVENTS, Driver
from seatrial.harness.cluster.driver_settings import check_settings
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.drivers import companions, key_options, older_build, programs
from seatrial.harness.drivers.compose.driver import ComposeDriver
from seatrial.harness.drivers.described_commands import add_described_commands
from seatrial.harness.drivers.etcd import EtcdDriver
from seatrial.harness.drivers.maelstrom.driver import MaelstromDriver
from seatrial.harness.drivers.own_server import OwnDriver
from seatrial.harness.drivers.packages import installer
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.environments.containers import images
from seatrial.harness.environments.containers.layers import BadImage
from seatrial.harness.proxy.messages.format import checked
from seatrial.inputs import plugins
from seatrial.inputs.misplaced_keys import with_advice
from seatrial.inputs.python_packages import install_command
from seatrial.inputs.structs import parse_struct
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.inputs.system_names import shown_name, system_name

DRIVERS: Mapping[str, type[Driver]] = {"own": OwnDriver, "etcd": EtcdDriver}


@dataclass(frozen=True, slots=True)
class BuiltIn:
    """A system in `seatrial.systems`. Its module imports optional libraries, so it is loaded only on demand."""

    driver: str  # "module:Class"
    summary: str
    libraries: tuple[str, ...] = ()  # the pip requirements of its client
    options: tuple[str, ...] = ()  # all its options; empty if it passes them to the system, which checks them


BUILT_IN: Mapping[str, BuiltIn] = {
    "galera": BuiltIn(
        "galera:Galera",
        "MariaDB with Galera (from the PATH or Debian); options: isolation, and the settings of my.cnf.",
        ("pymysql>=1.1",),
    ),
    "hashicorp-raft": BuiltIn(
        "hashicorp_raft:HashicorpRaft",
        "Registers on the Go library hashicorp/raft 1.7.3; options are the flags of its main.go, such as sync.",
    ),
    "kafka": BuiltIn(
        "apache_kafka:Kafka",
        "Apache Kafka (4.4.0, or another version of Maven Central); options are broker settings.",
    ),
    "mongodb": BuiltIn(
        "mongodb:MongoDb",
        "A MongoDB replica set; options: w, journal, read_concern, isolation, and server parameters.",
        ("pymongo>=4.13",),
    ),
    "nats": BuiltIn(
        "nats_jetstream:Nats",
        "NATS with JetStream (2.15.1, or another version); options: sync_interval, storage, max_bytes, cipher, quota.",
        ("nats-py>=2.10",),
        ("cipher", "max_bytes", "quota", "storage", "sync_interval"),
    ),
    "openraft": BuiltIn(
        "open_raft:Openraft",
        "Registers on the Rust library openraft (0.10.2, or another 0.9 or 0.10); options are the flags of main.rs.",
    ),
    "patroni": BuiltIn(
        "patroni:Patroni",
        "PostgreSQL with failover by Patroni and etcd; options: synchronous_mode, ttl, and those of postgres.",
        ("psycopg[binary]>=3.2",),
    ),
    "postgres": BuiltIn(
        "postgres:Postgres",
        "PostgreSQL with streaming standbys; options: isolation, reads, and the settings of postgresql.conf.",
        ("psycopg[binary]>=3.2",),
    ),
    "pysyncobj": BuiltIn(
        "pysyncobj_dict:Dict",
        "A dict of PySyncObj (the installed version, or any from PyPI); options: journal, and SyncObjConf.",
        ("pysyncobj>=0.3.14",),
    ),
    "rabbitmq": BuiltIn(
        "rabbitmq:RabbitMq",
        "RabbitMQ with quorum queues (Debian or conda-forge); options: queue_type, wal_sync_method, and rabbitmq.conf.",
        ("aio-pika>=9.5",),
    ),
    "redis": BuiltIn(
        "redis_with_sentinel:Redis",
        "Redis with Sentinel (PATH, Debian or a conda-forge version); options: appendonly, appendfsync, down_after_ms.",
        ("redis>=6.0",),
        (
            *("appendfsync", "appendonly", "down_after_ms", "repl_backlog_size"),
            *("aof_use_rdb_preamble", "compact_entries", "list_compress_depth"),
        ),
    ),
    "zookeeper": BuiltIn(
        "zookeeper:ZooKeeper",
        "Apache ZooKeeper (3.10.0, or another version of Maven Central); options are lines of its zoo.cfg.",
        ("kazoo>=2.10",),
    ),
}


@dataclass(frozen=True, slots=True)
class SystemEntry:
    """One line of `seatrial list systems`. `unavailable` is the reason why the system cannot run here, or None."""

    name: str
    summary: str
    unavailable: str | None


def is_named(system: str) -> bool:
    """Return whether Seatrial has the system's driver, so that the user neither wrote it nor can edit it."""
    return system in (*DRIVERS, *BUILT_IN)


def has_file(system: str) -> bool:
    """Return whether the user describes the system in a system file or a driver."""
    return plugins.is_reference(system) or plugins.suffix_of(system) == ".toml"


def by_name(system: str, version: str | None, options: Mapping[str, Any]) -> Driver:
    """Return the driver for `system`, which is a built-in system's name, a TOML file or `file.py:Name`.

    Raises ValueError. For an unknown name, the message lists the known ones.
    """
    of_harness = older_build.OPTION, older_build.PROGRAM_OPTION
    of_driver = {name: value for name, value in options.items() if not (name in of_harness or key_options.is_key(name))}
    if isinstance(system, str) and not has_file(system):  # A user's own options and tunables may have any names.
        key_options.reject_misspelled_keys(of_driver)
    driver = _create(system, version, of_driver)
    if older_build.OPTION not in options:
        add_described_commands(driver)
    key_options.set_keys(driver, options)
    if older_build.PROGRAM_OPTION in options:
        older_build.substitute_program(driver, Path(options[older_build.PROGRAM_OPTION]))
    if "peer" not in driver.ports:
        raise ValueError(f"{driver.name}: ports needs `peer`, the port over which the nodes communicate")
    companions.attach(driver, partial(_create, is_companion=True))
    if older_build.OPTION in options:
        try:
            driver.older_build = older_build.driver_of(driver, system, options, by_name, is_named=is_named(system))
        except ValueError as error:
            raise ValueError(f"--upgrade-from {options[older_build.OPTION]}: {error}") from error
    return driver


def unavailable(driver: Driver) -> str | None:
    """Return why this host cannot run the system or one of its companions, or None."""
    drivers = (driver, *driver.companion_drivers.values())
    needs_images = any(each.container for each in drivers)
    if needs_images and (reason := images.unavailable()):
        return reason
    reasons = (each.unavailable() or installer.unavailable(_packages(each)) for each in drivers)
    return programs.missing_build(driver) or next(filter(None, reasons), None)


def prepare(driver: Driver) -> None:
    """Install what the system and its companions need. This may take minutes. Raises CannotRunHere."""
    if (reason := unavailable(driver)) is not None:
        raise CannotRunHere(reason)
    for each in (driver, *driver.companion_drivers.values()):
        try:
            each.package_environment = installer.environment(_packages(each), installer.announce)
        except installer.CannotInstall as error:
            raise CannotRunHere(f"{each.name} cannot be installed: {error}") from error
        try:
            each.prepare_host()
            if each.container:
                digest = images.fetch(each.container.image).digest
                driver.image_digests = {**driver.image_digests, each.container.image: digest}
        except BadImage as error:
            raise CannotRunHere(str(error)) from error
    programs.identify(driver)
    if driver.older_build is not None:
        prepare(driver.older_build)


def _packages(driver: Driver) -> installer.Packages:
    return parse_struct(dict(driver.packages()), installer.Packages)


def _create(system: object, version: str | None, options: Mapping[str, Any], *, is_companion: bool = False) -> Driver:
    driver = _instance(system, version, options, is_companion)
    if driver.container:  # Programs in images listen on all addresses.
        driver.required_environment = "netns"
    try:
        _check_declarations(driver)
    except ValueError as error:
        misplaced = driver.misplaced_keys if isinstance(driver, TomlDriver) else ()
        source = system if isinstance(system, str) else driver.name
        raise ValueError(with_advice(f"{source}: {error}", misplaced)) from error
    return driver


def _check_declarations(driver: Driver) -> None:
    if isinstance(driver.tunables, Mapping):  # Any other type is reported next.
        _check_tunables(driver.tunables)
    check_settings(driver)
    if driver.failpoints and driver.failpoints.port not in ("", *driver.ports):
        raise ValueError(f"failpoints: {unknown_name_message('port', driver.failpoints.port, driver.ports)}")
    _check_message_format(driver)
    for event, pattern in driver.log_events.items():
        if event not in LOG_EVENTS:
            raise ValueError(unknown_name_message("log event", event, LOG_EVENTS))
        try:
            re.compile(pattern)
        except (re.error, TypeError) as error:
            raise ValueError(
                f"the pattern of the log event {event} is not a valid regular expression ({error})"
            ) from error


def _check_tunables(tunables: Mapping[str, object]) -> None:
    for name, values in tunables.items():
        if key_options.is_key(name):
            raise ValueError(f"the tunable {name} has the name of a key of Seatrial; rename it")
        choices = values if isinstance(values, list | tuple) else ()
        if not (choices and all(isinstance(one, str | int | float | None) for one in choices)):
            raise ValueError(f"the tunable {name} must be a list of numbers or strings, not {values!r}")


def _check_message_format(driver: Driver) -> None:
    if (declared := driver.message_format) is None:
        return
    try:
        source = getattr(inspect.getmodule(type(driver)), "__file__", "")
        driver.message_format = checked(declared, Path(source).parent)
    except ValueError as error:
        raise ValueError(f"messages: {error}") from error
    known = driver.ports if declared.protocol == "udp" else driver.linked_ports
    for port in declared.ports:
        if port not in known:
            raise ValueError(f"messages: {unknown_name_message('port between nodes', port, known)}")


def _instance(system: object, version: str | None, options: Mapping[str, Any], is_companion: bool) -> Driver:
    if isinstance(system, type) and issubclass(system, Driver):
        return system(version, options)
    if not isinstance(system, str):
        raise ValueError(f"expected the name of a system or a subclass of seatrial.api.Driver, got {system!r}")
    system = system_name(system)
    if system in DRIVERS:
        return programs.create(DRIVERS[system], system, version, options)
    if system in BUILT_IN:
        _require_known_options(system, options)
        driver = programs.create(_built_in(system), system, version, options)
        driver.name = system
        return driver
    if system.startswith("maelstrom:"):
        return MaelstromDriver(system, version, options)
    if plugins.is_reference(system):
        return _driver_class(system)(version, options)
    if plugins.suffix_of(system) in plugins.COMPOSE_SUFFIXES:
        if version is not None:
            raise ValueError(f"a Compose project does not accept a version; set the images' tags in {system}")
        return ComposeDriver(Path(system), options)
    if plugins.suffix_of(system) == ".toml":
        if version is not None:
            raise ValueError(f"a system from a file does not accept a version; set it in {system}")
        return TomlDriver(Path(system), options, is_companion=is_companion)
    known = sorted(map(shown_name, (*DRIVERS, *BUILT_IN)))
    raise ValueError(unknown_name_message("system", system, known, more=", or FILE.toml or FILE.py:NAME for your own"))


def _require_known_options(system: str, options: Mapping[str, Any]) -> None:
    """Raise ValueError for an option that a built-in system lacks. A system that lists none checks them itself."""
    known = BUILT_IN[system].options
    for name in options:
        if known and name not in (*known, programs.OPTION):  # Any system accepts the option of --system-binary.
            raise ValueError(unknown_name_message(f"option of {system}", name, known))


def _driver_class(reference: str) -> type[Driver]:
    found = plugins.find(reference)
    if not (isinstance(found, type) and issubclass(found, Driver)):
        raise ValueError(f"{reference} is not a system: extend seatrial.api.Driver")
    return found


def _built_in(name: str, *, fetch: bool = True) -> type[Driver]:
    """Import a built-in driver, and fetch its client library if that is missing. Raises BadExtension."""
    reference, libraries = f"seatrial.systems.{BUILT_IN[name].driver}", BUILT_IN[name].libraries
    imported = set(sys.modules)
    try:
        return _driver_class(reference)
    except plugins.BadExtension as error:
        if not (libraries and isinstance(error.__cause__, ImportError)):
            raise
    missing = f"{name} requires a client library: {install_command(*libraries)}"
    try:
        place = installer.install_pip(libraries, installer.announce) if fetch else installer.cached_pip(libraries)
    except installer.CannotInstall as error:
        raise plugins.BadExtension(f"{missing} (it could not be fetched: {error})") from error
    if place is None:
        raise plugins.BadExtension(f"{missing}; `seatrial run` can also install the library for you")
    sys.path.append(str(place))
    _forget_directories(sys.modules.keys() - imported)
    return _driver_class(reference)


def _forget_directories(modules: Iterable[str]) -> None:
    """Forget those modules that are only directories. Python imports a user's `redis/` if the library is missing."""
    for name in modules:
        spec = getattr(sys.modules[name], "__spec__", None)
        if spec is not None and isinstance(spec.loader, NamespaceLoader):
            del sys.modules[name]


def systems() -> tuple[SystemEntry, ...]:
    """Return the rows of `seatrial list systems`."""
    entries = [_entry(name) for name in sorted((*DRIVERS, *BUILT_IN), key=shown_name)]
    compose = SystemEntry("FILE.yaml", _summary(ComposeDriver), None)
    own = SystemEntry("FILE.py:NAME", "Any other system, by a class that extends seatrial.api.Driver.", None)
    maelstrom = SystemEntry("maelstrom:COMMAND", _summary(MaelstromDriver), None)
    return (*entries, maelstrom, SystemEntry("FILE.toml", _summary(TomlDriver), None), compose, own)


def summaries() -> dict[str, str]:
    """Return the description of each named system, without loading its driver."""
    of_harness = {name: _summary(driver) for name, driver in DRIVERS.items()}
    return of_harness | {name: system.summary for name, system in BUILT_IN.items()}


def _entry(name: str) -> SystemEntry:
    summary = summaries()[name]
    try:
        if name in BUILT_IN:
            _built_in(name, fetch=False)  # Listing the systems must not download anything.
        return SystemEntry(name, summary, unavailable(by_name(name, None, {})))
    except plugins.BadExtension as error:
        return SystemEntry(name, summary, str(error))


def _summary(driver: object) -> str:
    return (inspect.getdoc(driver) or "").splitlines()[0]
