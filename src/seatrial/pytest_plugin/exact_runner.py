"""`--cluster-env=exact`: runs each test in a pytest process of its own under the engine.

The recording of a failed test is stored beside its files. A later run with the same seed is compared with it.
"""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path
from typing import Any, Final

import pytest

from seatrial.engine.execution import ORDER, WORK_DIRECTORY, Settings
from seatrial.engine.recording import Recording
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.drivers import registry
from seatrial.harness.environments.exact.launcher import HarnessLauncher
from seatrial.inputs.plugins import file_of
from seatrial.pytest_plugin.settings import ClusterRequest

INSIDE: Final = "SEATRIAL_UNDER_ENGINE"
SPARE_S: Final = 1800  # Virtual time for fixtures and start-up, which have limits of their own.
MODULES: Final = (
    *("pytest", "seatrial.harness.environments.exact.cluster", "seatrial.scenario.local"),
    *(f"seatrial.pytest_plugin.{name}" for name in ("items", "runner", "exact_runner")),
)
# pytest compiles its plugins itself, to rewrite their assertions. If a plugin fails here, it does so in the test too.
LOAD_PLUGINS: Final = (
    "import contextlib, os\n"
    "with contextlib.suppress(Exception):\n"
    "    pytest.main(['--markers', '-c', os.devnull, '--noconftest'])"
)
START: Final = (
    "import json, os, pathlib, pytest\n"
    f"order = pathlib.Path({ORDER!r})\n"
    "directory, *arguments = json.loads(order.read_bytes())\n"
    "order.unlink()\n"
    "os.chdir(directory)\n"
    "os._exit(pytest.main(arguments))"
)


class NoResult(Exception):
    """The test could not run under the engine. The message says why."""


def is_inside() -> bool:
    return INSIDE in os.environ


def hand_over(config: pytest.Config, reports: list[pytest.TestReport], directory: Path) -> list[pytest.TestReport]:
    """Store the reports for the pytest process outside, and return them."""
    data = [config.hook.pytest_report_to_serializable(config=config, report=report) for report in reports]
    Path(f"{directory}.reports").write_text(json.dumps(data, default=repr))
    return reports


def _report_of(config: pytest.Config, data: dict[str, Any]) -> pytest.TestReport:
    """Restore a report of `hand_over`. JSON has made lists of its place and of the reason for a skip."""
    tuples = {name: tuple(data[name]) for name in ("location", "longrepr") if isinstance(data[name], list)}
    report: pytest.TestReport = config.hook.pytest_report_from_serializable(config=config, data=data | tuples)
    return report


def run_outside(
    item: pytest.Item, wanted: ClusterRequest, *, seed: int, directory: Path, keep: bool
) -> list[pytest.TestReport]:
    """Run the test once under the engine, and return its reports. Raises NoResult."""
    config, stored, handed = item.config, Path(f"{directory}.exact.json"), Path(f"{directory}.reports")
    arguments = [str(config.rootpath), item.nodeid, f"--rootdir={config.rootpath}", "--cluster-env=exact"]
    arguments += [f"--cluster-seed={seed}", f"--cluster-directory={WORK_DIRECTORY}", "--cluster-keep"]
    arguments += [f"--cluster-timeout={wanted.timeout_s}", "-o", "addopts=", "-o", "cache_dir=/tmp/pytest-cache"]
    arguments += [f"--import-mode={config.option.importmode}", *(["-c", str(config.inipath)] if config.inipath else [])]
    arguments += [f"--cluster-system={wanted.system}"] if wanted.system_chosen else []
    arguments += [f"--cluster-option={option}" for option in wanted.chosen_options]
    files = [path for path in (item.path, file_of(wanted.system)) if path is not None and path.is_file()]
    try:
        launcher = HarnessLauncher(
            registry.by_name(wanted.system, wanted.version, wanted.options),
            json.dumps(arguments),
            modules=MODULES,
            warm_up=LOAD_PLUGINS,
            texts=[str(config.rootpath), *(path.read_text(errors="replace") for path in files)],
            own_paths=[config.rootpath, *files],
            recorded=Recording.load(stored) if stored.exists() else None,
        )
    except (CannotRunHere, ValueError) as error:
        raise NoResult(str(error)) from error
    output: list[bytes] = []
    until_ns = int((SPARE_S + wanted.timeout_s) * 1e9)
    settings = Settings(seed=seed, environment={INSIDE: "1"}, files_out=directory.parent, until_ns=until_ns)
    execution = launcher.execute(["-c", START], settings, output.append)
    if execution.failure or not handed.exists():
        printed = b"".join(output[-30:]).decode(errors="replace")
        raise NoResult(execution.failure or f"the test gave no result ({execution.ending}):\n{printed}")
    text = handed.read_text().replace(str(WORK_DIRECTORY), json.dumps(str(directory.parent))[1:-1])
    handed.unlink()
    reports = [_report_of(config, data) for data in json.loads(text)]
    divergence = launcher.divergence(execution)
    for report in reports:
        report.user_properties.append(("trace", execution.digest))
        if report.failed and (departures := execution.departures.describe()):
            report.sections.append(("engine", departures))
        if launcher.recorded is not None and report.failed:
            report.sections.append(("replay", divergence or f"replayed exactly, digest {execution.digest}"))
    if keep or any(report.failed for report in reports):
        origin_ns = execution.checkpoints[0][0]
        launcher.record(execution, subject=item.nodeid, origin_ns=origin_ns).save(stored)
        return reports
    if divergence:
        item.warn(pytest.PytestWarning(f"the test passed, but {divergence}"))
    shutil.rmtree(directory, ignore_errors=True)
    stored.unlink(missing_ok=True)
    return reports
