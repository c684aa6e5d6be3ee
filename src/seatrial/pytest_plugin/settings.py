"""Parse the command line and a test's marks into its environment, system, seeds and deadlines.

    pytest --cluster-env=sim --cluster-seed=7 --cluster-repeat=20
    @pytest.mark.cluster(nodes=5, system="etcd", options={"heartbeat_ms": "20"}, boot=False, timeout=120)
    @pytest.mark.cluster(needs=["images"], track_writes=False)
    @pytest.mark.cluster(scope="module")
    @pytest.mark.environments("sim")

Invalid settings are rejected with an error that names the fix, and a test that cannot run as requested is skipped with
a reason. The default seed is derived from the test's id, so it is the same on every run.
"""

from __future__ import annotations

import hashlib
import inspect
import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from seatrial.harness.environments.registry import ENVIRONMENTS, LOCAL, NETNS, SIMULATED, Environment
from seatrial.inputs.system_names import shown_name, system_name
from seatrial.pytest_plugin.options import ENVIRONMENT_NAMES, collisions

USUAL = (SIMULATED.name, LOCAL.name)  # The environments of a test without the `environments` mark.
TEST_TIMEOUT_S = 60.0
SEED_MAX = (1 << 32) - 1
MARK_SETTINGS = ("nodes", "system", "options", "boot", "timeout", "version", "needs", "track_writes", "scope")
SCOPES = ("function", "class", "module", "package", "session")


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterRequest:
    """The cluster that one test requests. `skip` is the reason if the test cannot run with these settings."""

    environment: str
    system: str
    system_chosen: bool  # Whether the system was chosen on the command line rather than by the test.
    nodes: int
    version: str | None
    options: Mapping[str, str] = field(default_factory=dict)
    chosen_options: tuple[str, ...] = ()  # The arguments of `--cluster-option`, which `options` includes.
    boot: bool
    needs: tuple[str, ...] = ()
    track_writes: bool = True
    scope: str = "function"
    timeout_s: float
    seed: int
    mutant: str | None = None
    skip: str | None = None

    @property
    def runs_in(self) -> Environment:
        return ENVIRONMENTS[self.environment]

    def setting(self) -> str:
        """Return the environment, system, version and mutant as one string for use in a directory name.

        Runs of the same test with different settings then do not overwrite each other's files.
        """
        named = [self.system, self.version, self.mutant] if self.system != "own" or self.version else [self.mutant]
        name = "-".join([self.environment, *filter(None, named)])
        digest = hashlib.blake2b(name.encode(), digest_size=3).hexdigest()
        return name if re.fullmatch(r"[\w.-]+", name) else f"{self.environment}-{Path(self.system).stem}-{digest}"

    def replay(self, nodeid: str) -> str:
        """Return the shell command that reruns this test with the same seed."""
        words = ["pytest", f"--cluster-env={self.environment}", f"--cluster-seed={self.seed}"]
        if self.system_chosen:
            words.append(f"--cluster-system={shown_name(self.system)}")
        words += [f"--cluster-option={option}" for option in self.chosen_options]
        if self.mutant is not None:
            words.append(f"--cluster-mutant={self.mutant}")
        return shlex.join([*words, nodeid])


def check_options(config: pytest.Config) -> None:
    """Raise pytest.UsageError if the command-line options are invalid."""
    if taken := collisions(config._parser):
        raise pytest.UsageError(f"a conftest or another plugin also defines {taken[0]}; rename it to use `cluster`")
    option = config.option
    environment = option.cluster_env
    if environment == NETNS.name and (reason := NETNS.unavailable()):
        raise pytest.UsageError(f"--cluster-env=netns: {reason}")
    if option.cluster_system not in (None, "own") and environment == SIMULATED.name:
        raise pytest.UsageError(
            f"--cluster-system={option.cluster_system} cannot be simulated, because it is an external "
            "program; use --cluster-env=local"
        )
    for text in option.cluster_option or ():
        if not re.match(r"[^=]+=", text):
            raise pytest.UsageError(f"--cluster-option={text}: write KEY=VALUE")
    if option.cluster_mutant is not None:
        _check_mutant(option.cluster_mutant, environment, option.cluster_system)
    if option.cluster_seed is not None and not 0 <= option.cluster_seed <= SEED_MAX:
        raise pytest.UsageError(f"--cluster-seed={option.cluster_seed}: the seed must be between 0 and {SEED_MAX}")
    hunt = option.flake_hunt
    if option.cluster_repeat < 1 or (hunt is not None and hunt < 1):
        raise pytest.UsageError("--cluster-repeat and --flake-hunt take a number of runs, 1 or more")
    if hunt is not None and option.cluster_repeat > 1:
        raise pytest.UsageError("--flake-hunt=N already sets the number of runs; omit --cluster-repeat")


def _check_mutant(name: str, environment: str | None, system: str | None) -> None:
    from seatrial.simtest.mutants.registry import MUTANTS

    if name not in MUTANTS:
        raise pytest.UsageError(f"--cluster-mutant={name}: there is no such mutant; see `seatrial docs mutants`")
    if environment not in (None, SIMULATED.name) or system not in (None, "own"):
        raise pytest.UsageError(
            "--cluster-mutant applies only to simulated nodes; omit --cluster-env and --cluster-system"
        )


def wanted_by(item: pytest.Item) -> ClusterRequest:
    """Return the cluster that a test requests, by combining its pytest marks with the command-line options.

    Without `--cluster-env`, the test runs in the first environment that it supports. Raises pytest.UsageError, with
    the test's name, if a mark is invalid.
    """
    option, asked, can = item.config.option, _asked(item), _environments(item)
    chosen_options = tuple(option.cluster_option or ())
    asked["options"] = {**dict(text.split("=", 1) for text in chosen_options), **asked.get("options", {})}
    system = option.cluster_system or asked.get("system", "own")
    environment = option.cluster_env if option.cluster_mutant is None else SIMULATED.name
    if environment is None:
        # Synchronous tests, shared clusters and certificates need real processes.
        is_real = asked["scope"] != "function" or not _is_coroutine(item) or _is_secured(asked)
        is_real |= "upgrade_from" in asked["options"]
        can_simulate = system == "own" and not is_real
        able = [name for name in can if can_simulate or not ENVIRONMENTS[name].is_simulated]
        environment = able[0] if able else can[0]
    return ClusterRequest(
        environment=environment,
        system=system,
        system_chosen=option.cluster_system is not None and system != asked.get("system"),
        nodes=asked.get("nodes", 3),
        version=asked.get("version"),
        options={name: _text(value) for name, value in asked["options"].items()},
        chosen_options=chosen_options,
        boot=asked.get("boot", True),
        needs=tuple(asked.get("needs", ())),
        track_writes=asked.get("track_writes", True),
        scope=asked["scope"],
        timeout_s=option.cluster_timeout or asked.get("timeout", TEST_TIMEOUT_S),
        seed=seed_of(item.nodeid) if option.cluster_seed is None else option.cluster_seed,
        mutant=option.cluster_mutant,
        skip=_why_not(item, asked, can, ENVIRONMENTS[environment], system),
    )


def seed_of(nodeid: str) -> int:
    """Return a test's default seed, which is derived from its id."""
    return int.from_bytes(hashlib.blake2b(nodeid.encode(), digest_size=4).digest(), "big")


def _asked(item: pytest.Item) -> dict[str, Any]:
    """Merge the settings of all `@pytest.mark.cluster` marks. The mark closest to the test wins."""
    asked: dict[str, Any] = {}
    for mark in item.iter_markers("cluster"):
        unknown = [name for name in mark.kwargs if name not in MARK_SETTINGS]
        if mark.args or unknown:
            wrong = repr(mark.args[0]) if mark.args else unknown[0]
            raise pytest.UsageError(
                f"{item.nodeid}: @pytest.mark.cluster does not accept {wrong}; its keyword arguments are: "
                + ", ".join(MARK_SETTINGS)
            )
        asked = {**mark.kwargs, **asked}
    if "system" in asked:
        asked["system"] = system_name(asked["system"])
    asked.setdefault("scope", "function")
    if asked["scope"] not in SCOPES:
        raise pytest.UsageError(f"{item.nodeid}: a cluster's scope must be one of {', '.join(SCOPES)}")
    return asked


def _text(value: object) -> str:
    """Convert an option value, which may be a list, to text."""
    return ",".join(map(str, value)) if isinstance(value, list | tuple) else str(value)


def _is_secured(asked: Mapping[str, Any]) -> bool:
    return not {"tls", "users_file"}.isdisjoint(asked.get("options", {}))


def _is_coroutine(item: pytest.Item) -> bool:
    function = getattr(item, "function", None)
    given = getattr(function, "hypothesis", None)
    return inspect.iscoroutinefunction(function if given is None else given.inner_test)


def _environments(item: pytest.Item) -> tuple[str, ...]:
    mark = item.get_closest_marker("environments")
    if mark is None:
        return USUAL
    wrong = [name for name in mark.args if name not in ENVIRONMENT_NAMES]
    if wrong or not mark.args or mark.kwargs.keys() - {"reason"}:
        raise pytest.UsageError(
            f"{item.nodeid}: @pytest.mark.environments accepts only {', '.join(ENVIRONMENT_NAMES)}"
            + (f", not {wrong[0]!r}" if wrong else "")
        )
    return tuple(name for name in ENVIRONMENT_NAMES if name in mark.args)


def _why_not(
    item: pytest.Item, asked: Mapping[str, Any], can: tuple[str, ...], environment: Environment, system: str
) -> str | None:
    # A test that runs on local processes can also run in network namespaces, and under the engine.
    is_like_local = LOCAL.name in can and not environment.is_simulated
    if environment.name not in can and not is_like_local:
        mark = item.get_closest_marker("environments")
        reason = mark.kwargs.get("reason") if mark is not None else None
        message = f"this test requires the environment {' or '.join(can)}, not {environment.name}"
        return f"{message}: {reason}" if reason else message
    demanded = asked.get("system")
    if demanded is not None and demanded != system:
        return f"this test requires the system {shown_name(demanded)}, not {shown_name(system)}"
    if environment.is_simulated and _is_secured(asked):
        return "simulated nodes do not support TLS or a users file; use --cluster-env=local"
    if environment.is_simulated and system != "own":
        return f"{system} cannot be simulated, because it is an external program; use --cluster-env=local"
    # Where the engine is unavailable, a test fails with the cause instead of being skipped.
    return LOCAL.unavailable() if environment.has_engine else environment.unavailable()
