"""The commands that examine a stored run or history. `parser` adds them to the command line."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from seatrial.harness.trial.settings.table import BadTrial, parse_duration
from seatrial.inputs.click_commands import Argument, Json, Option
from seatrial.stress.directories import is_of_stress

AllowCode = Annotated[
    bool,
    Option(
        "--allow-code",
        help="Allow loading the user-defined Python code, such as drivers and checkers, that the run used.",
    ),
]
AllowBundle = Annotated[bool, Option("--allow-code", help="Allow replaying a bundle from another user or host.")]
Verbose = Annotated[bool, Option("--verbose", help="Print all details, instead of a summary that fits the screen.")]


def view(
    run_directory: Annotated[Path, Argument(help="The directory of a finished or active run.")],
    listen: Annotated[str, Option(help="The HOST:PORT at which to serve the web page.")] = "127.0.0.1:8475",
    listen_token: Annotated[
        str, Option(help="The access token that the web page requires. Open the page as ADDRESS#TOKEN.")
    ] = "",
) -> int:
    """Show a stored run in a browser.

    The page shows nodes, links, faults, throughput and latency at any point in time.

    Example:

    \b
        seatrial view runs/my-run
    """
    from seatrial.harness.output.rundir import RunDirectory
    from seatrial.harness.output.view.replay import view_command

    try:
        return view_command(RunDirectory(run_directory), listen, listen_token)
    except (ValueError, FileNotFoundError) as error:
        raise BadTrial(str(error)) from error


def debug(
    run_directory: Annotated[
        Path, Argument(help="The directory of a search, of a run with --env exact, or of a failure of stress.")
    ],
    gdb_arguments: Annotated[list[str] | None, Argument(help="Arguments for gdb, after --.")] = None,
    *,
    node: Annotated[
        int | None, Option(help="The node to debug. Default: the one that went wrong, or else node 1.")
    ] = None,
    at: Annotated[
        str | None,
        Option(help="A time such as 4.2s, or the number of an operation or a hold. Default: where it went wrong."),
    ] = None,
    process: Annotated[str | None, Option(help="The node's process: its ID, or a part of its command.")] = None,
    core: Annotated[bool, Option("--core", help="Write core files instead of starting gdb.")] = False,
    messages: Annotated[
        bool, Option("--messages", help="Only write the messages and system calls, up to --at or the end.")
    ] = False,
    out: Annotated[Path | None, Option(help="The directory for the files. Default: a new one under runs/.")] = None,
    allow_code: AllowBundle = False,
) -> int:
    """Replay a run up to a moment, and open a node in gdb.

    Example:

    \b
        seatrial debug runs/my-run --node 2 --at 4.2s
    """
    if is_of_stress(run_directory):
        from seatrial.cli import stress_findings

        stress_findings.reject_options(
            {"node": node, "process": process, "core": core, "messages": messages, "out": out}
        )
        return stress_findings.debug_command(run_directory, at, gdb_arguments or (), allow_code=allow_code)
    from seatrial.cli.debug_command import DebugOptions, debug_command

    options = DebugOptions(
        node=node,
        at=at,
        process=process,
        core=core,
        messages=messages,
        out=out,
        allow_code=allow_code,
        gdb_arguments=gdb_arguments or (),
    )
    return debug_command(run_directory, options)


_Durability = Annotated[
    bool,
    Option("--durability", help="Require that each key's last read has every acknowledged write, like a final one."),
]
_Ignore = Annotated[
    list[str] | None,
    Option(help="Leave out an operation or a field that the model does not know, such as commit. Repeatable."),
]


def check(
    history: Annotated[Path, Argument(help="A history file or a run directory. Jepsen's formats are supported.")],
    *,
    time_limit: Annotated[
        str | None,
        Option(help="Report UNKNOWN if the check, including reading the file, takes longer than this, e.g. 30s."),
    ] = None,
    memory_limit: Annotated[
        str | None, Option(help="Report UNKNOWN if the check needs more memory than this, e.g. 2GB.")
    ] = None,
    model: Annotated[
        str | None,
        Option(
            "--model",
            "--checker",
            help="The model to check against: a name from `seatrial list checkers`, or FILE.py:NAME. Default: kv "
            "for a file, and the run's own checkers for a run directory.",
        ),
    ] = None,
    allow_code: AllowCode = False,
    report: Annotated[
        Path | None,
        Option(help="Also write an HTML report, to this file or to check-report.html.", if_bare="check-report.html"),
    ] = None,
    consistency: Annotated[
        str | None,
        Option(
            help="The level to check: sequential, sessions or eventual for registers, or an isolation level for "
            "transactions, such as serializable, snapshot-isolation or read-committed."
        ),
    ] = None,
    initial: Annotated[
        str | None, Option(help="The value that registers or counters start with, or the total of a bank, as JSON.")
    ] = None,
    durability: _Durability = False,
    ignore: _Ignore = None,
    verbose: Verbose = False,
    json: Json = False,
) -> int:
    """Check a recorded history for anomalies.

    Examples:

    \b
        seatrial check history.edn --model cas-register
        seatrial check runs/my-run
    """
    from seatrial.cli.check_command import check_command

    if (history / "requests.json").is_file():
        from seatrial.cli.request_summary import check_stored

        if (model, consistency, initial) != (None, None, None) or durability or ignore:
            raise BadTrial(f"{history} explores a request, so --model, --consistency and their like do not apply")
        return check_stored(history, report=report, as_json=json)
    return check_command(
        history,
        model=model,
        allow_code=allow_code,
        report=report,
        json=json,
        consistency=consistency,
        initial=initial,
        durability=durability,
        ignore=ignore or (),
        verbose=verbose,
        time_limit_s=None if time_limit is None else parse_duration(time_limit),
        memory_limit_bytes=None if memory_limit is None else _size(memory_limit),
    )


def report(
    run_directory: Annotated[Path, Argument(help="The directory of a search, or of a finished or interrupted run.")],
    *,
    coverage: Annotated[
        bool,
        Option("--coverage", help="Instead, list the largest functions that never ran under --env exact."),
    ] = False,
    lcov: Annotated[Path | None, Option(help="Like --coverage, and write the lines that ran to this file.")] = None,
    allow_code: AllowCode = False,
    json: Json = False,
) -> int:
    """Regenerate a run's HTML report and print its path.

    Example:

    \b
        seatrial report runs/my-run
    """
    if coverage or lcov:
        from seatrial.harness.trial.runners.coverage_command import coverage_command

        if json:
            raise BadTrial("--json does not apply to coverage; use --lcov FILE")
        return coverage_command(run_directory, lcov)
    from seatrial.cli.check_command import report_command

    return report_command(run_directory, allow_code=allow_code, json=json)


def _size(text: str) -> int:
    from seatrial.inputs.sizes import size_bytes

    try:
        return size_bytes(text)
    except ValueError as error:
        raise BadTrial(f"--memory-limit: {error}") from None
