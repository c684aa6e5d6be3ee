"""The options of `seatrial verify`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from seatrial.cli.options.system import SystemOptions
from seatrial.harness.trial.settings.table import key_and_value, parse_duration
from seatrial.inputs.click_commands import Argument, Json, Option, SystemBinary
from seatrial.stress.directories import is_of_stress


def verify(
    directory: Annotated[Path, Argument(help="The directory of a search, of stress, or of a run that failed.")],
    *,
    anomaly: Annotated[str | None, Option(help="Verify only the findings with this anomaly.")] = None,
    system_version: Annotated[str | None, Option(help="Test this version of the system instead.")] = None,
    system_binary: SystemBinary = None,
    option: SystemOptions = None,
    budget: Annotated[str, Option(help="Start new runs for at most this much wall time.")] = "10m",
    jobs: Annotated[
        int | None, Option("--jobs", "-j", help="Concurrent runs. Default: as many as the host and the system allow.")
    ] = None,
    out: Annotated[
        Path | None, Option(help="The directory for runs that fail. Default: a new one under runs/.")
    ] = None,
    allow_code: Annotated[
        bool,
        Option("--allow-code", help="For a failure of stress from another user or host, allow running its program."),
    ] = False,
    json: Json = False,
) -> int:
    """Check whether today's build has fixed a finding.

    This runs the finding's script under new seeds, and variations of it, until the answer means something. The exit
    status is 0 for fixed, 1 for still fails and 2 for cannot tell.

    Example:

    \b
        seatrial verify found
    """
    if is_of_stress(directory):
        from seatrial.cli import stress_findings

        given = {"anomaly": anomaly, "system_version": system_version, "system_binary": system_binary, "option": option}
        stress_findings.reject_options(given)
        return stress_findings.verify_command(
            directory, budget_s=parse_duration(budget), jobs=jobs, out=out, json=json, allow_code=allow_code
        )
    from seatrial.cli.verify_command import verify_command

    changes: dict[str, object] = {"options": dict(map(key_and_value, option or ()))}
    changes |= {} if system_version is None else {"version": system_version}
    budget_s = parse_duration(budget)
    return verify_command(
        directory, changes, anomaly=anomaly, binary=system_binary, budget_s=budget_s, jobs=jobs, out=out, json=json
    )
