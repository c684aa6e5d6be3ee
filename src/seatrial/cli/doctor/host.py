"""Reports which environments, faults and package managers work on this host. Each fault's mechanism is tried."""

from __future__ import annotations

import json as json_library
import platform
import shutil
import sys
import textwrap
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from seatrial.exit_status import print_error
from seatrial.harness.cluster.machine_faults import NEEDS
from seatrial.harness.drivers.packages import package_managers
from seatrial.harness.environments.local.machine_faults import host_lacks
from seatrial.harness.environments.registry import ENVIRONMENTS, LOCAL, NETNS
from seatrial.harness.faults import registry as faults
from seatrial.text.apparmor_advice import profile_for
from seatrial.text.ending import GAP, Step, next_steps
from seatrial.text.screen import as_text, terminal_columns

INDENT: Final = 11


def apparmor_command() -> int:
    """Print the AppArmor profile of the program that the user's shell starts, and return the exit status."""
    program = shutil.which("seatrial")
    if program is None:
        return print_error("`seatrial` is not on the PATH; add its directory, or activate its virtual environment")
    print(profile_for(Path(program)))
    return 0


def fault_lacks(need: str) -> str | None:
    """Return why the faults with this requirement cannot be injected into real processes here, or None."""
    if reason := (NETNS if need == "packets" else LOCAL).unavailable():
        return reason
    return host_lacks(need) if need in NEEDS else None


def findings() -> Iterator[tuple[str, str, str | None]]:
    """Yield the topic and name of each feature, and its problem with the fix, or None if it works."""
    for name, environment in ENVIRONMENTS.items():
        yield "environments", name, environment.unavailable()
    for entry in faults.entries():
        yield "faults", entry.name, fault_lacks(entry.needs)
    yield "commands", "explore", fault_lacks("disks")
    installers = (
        ("pip", package_managers.pip_command(), "etcd, nats and patroni", "pip or uv"),
        ("apt", shutil.which("apt-get"), "galera", "MariaDB with Galera yourself"),
        ("conda", package_managers.conda_program(), "mongodb and versions of postgres and redis", "micromamba"),
        ("maven", shutil.which("mvn"), "kafka and zookeeper", "Maven and Java 17 or later"),
        ("go", shutil.which("go"), "hashicorp-raft and current versions of etcd", "Go 1.21 or later"),
        ("cargo", shutil.which("cargo"), "openraft", "Rust 1.88 or later"),
    )
    for name, found, systems, fix in installers:
        yield "installers", name, None if found else f"it is not on the PATH; to test {systems}, install {fix}"


def host_command(*, json: bool) -> int:
    """Print the report. Return 0 if clusters of real processes can run here, and 2 otherwise."""
    host = f"{platform.system()} {platform.release()} {platform.machine()}, Python {sys.version.split()[0]}"
    topics: dict[str, dict[str, str | None]] = defaultdict(dict)
    for topic, name, problem in findings():
        topics[topic][name] = problem
    can_run = not topics["environments"]["local"]
    print(json_library.dumps({"host": host, **topics}) if json else "\n".join([host, *_lines(topics)]))
    if can_run and not json:
        print(as_text([GAP, *next_steps([Step("seatrial docs start/tutorial", "find a first bug")])]))
    return 0 if can_run else 2


def _lines(topics: dict[str, dict[str, str | None]]) -> Iterator[str]:
    """Yield the topics in reverse, so that the environments, which matter most, stay on a small screen."""
    for topic, problems in reversed(topics.items()):
        yield f"\n{topic}"
        for problem in dict.fromkeys(sorted(problems.values(), key=bool)):
            names = ", ".join(name for name, its in problems.items() if its == problem)
            yield _wrapped("  missing" if problem else "  works", names)
            if problem:
                yield _wrapped("", problem)


def _wrapped(label: str, text: str) -> str:
    return textwrap.fill(
        text,
        terminal_columns(),
        initial_indent=label.ljust(INDENT),
        subsequent_indent=" " * INDENT,
        break_on_hyphens=False,
        break_long_words=False,
    )
