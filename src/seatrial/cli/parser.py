"""The command line. Each command parses its arguments and calls one function, which it imports only when needed.

The exit status is 0 for VALID, 1 for INVALID, 2 for UNKNOWN or a failure to run, and 64 for a usage error. With --json,
stdout contains exactly one JSON object.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import cache, partial
from json import dumps
from pathlib import Path
from typing import Annotated, Any, NoReturn

import click

from seatrial import __version__
from seatrial.cli.command_group import COMMAND_SECTIONS, CommandGroup
from seatrial.cli.options.info import catalogue, docs, examples, library, schema
from seatrial.cli.options.records import AllowBundle, AllowCode, Verbose, check, debug, report, view
from seatrial.cli.options.search import merge, search
from seatrial.cli.options.server import members, serve, sim
from seatrial.cli.options.stress import stress
from seatrial.cli.options.system import SystemOptions
from seatrial.cli.options.verify import verify
from seatrial.exit_status import USAGE_ERROR, error_object, explain, print_error, run_command
from seatrial.harness.trial.settings.table import BadTrial, key_and_value, parse_duration, parse_options, words
from seatrial.inputs.argparse_errors import print_repetition
from seatrial.inputs.click_commands import Argument, Json, Option, SystemBinary, UpgradeFrom, command_of
from seatrial.inputs.system_names import BUILTIN, shown_name, system_name
from seatrial.lifetimes.threads import watching_threads
from seatrial.stress.directories import is_of_stress

# The headings of `run --help` and `search --help`. The options that are not listed come last.
RUN_SECTIONS = {
    "The test": "system nodes workload faults duration seed env",
    "The system": "compose system_version system_binary upgrade_from option client consistency",
    "Output": "dry_run out verbose json junit lcov view no_bundle allow_code",
    "Search": "repeat budget jobs on shrink until keep_going",
    "Load": "clients rate value_size load_shape read_from",
    "Faults and checks": "plan fault_duration checker unavailability_max convergence_timeout",
}
SEARCH_SECTIONS = {
    "The usual options": "system time_limit fail_fast out findings seed",
    "What to test": "nodes workload faults env consistency convergence_timeout",
    "The system": "option client system_version system_binary upgrade_from",
    "How much to search": "budget repeat item shard resume jobs on",
    "Output": "verbose json junit lcov",
}

App = Annotated[
    list[str] | None,
    Option(help="A shell command that runs your application, named app, app2 and so on as a target; repeatable."),
]

Compose = Annotated[Path | None, Option(help="A Compose file to run instead of --system. Faults reach every service.")]


def main() -> NoReturn:
    """Run the command in sys.argv and exit with its status."""
    sys.exit(run_command(lambda: run_arguments(sys.argv[1:])))


def run_arguments(arguments: list[str]) -> int:
    """Run one command line and return its exit status. Raises KeyboardInterrupt."""
    if not arguments:
        print(command_line().first_screen())
        return USAGE_ERROR
    try:
        command = command_line()
        with (
            command.make_context("seatrial", list(arguments), help_option_names=["-h", "--help"]) as context,
            watching_threads(),
        ):
            result = command.invoke(context)
    except click.exceptions.Exit as end:  # raised by --help and --version
        return end.exit_code
    except click.ClickException as error:  # commands return their status; only bad usage is raised
        print_error(f"{error.format_message()}  (see `seatrial --help`)", "usage")
        return USAGE_ERROR
    except BadTrial as error:
        print_error(str(error), "invalid-input")
        return USAGE_ERROR
    except Exception as error:  # An internal error is not evidence about any cluster, so the status is never INVALID.
        if "--json" in arguments:
            print(dumps(error_object(explain(error))))
        return print_error(explain(error))
    return result if isinstance(result, int) else 0


@cache
def command_line() -> CommandGroup:
    """Return the group of all commands, for `main` and for the generated reference."""
    # The launcher handles `serve` and `proxy` before this module is imported, so they are here only for `--help`.
    plain = (doctor, merge, debug, verify, explore, check, up, proxy, view, report, zoo, docs, examples, schema)
    command = partial(command_of, rejection=BadTrial)
    commands = [command(function) for function in (*plain, library, stress, serve, members, sim)]
    commands += [
        command(run, sections=RUN_SECTIONS),
        command(search, sections=SEARCH_SECTIONS),
        command(catalogue, "list"),
    ]
    order = " ".join(COMMAND_SECTIONS.values()).split()
    group = CommandGroup(
        help="Find bugs in distributed and concurrent systems, with thread schedules and fault injection.",
        commands=sorted(commands, key=lambda command: order.index(str(command.name))),
    )
    return click.version_option(__version__, message="seatrial %(version)s", help="Print the version.")(group)


def run(
    trial_file: Annotated[
        Path | None,
        Argument(help="A TOML file with the run's settings, or the directory of a run. Options override it."),
    ] = None,
    *,
    system: Annotated[
        str | None,
        Option(
            help="The system to test: a name from `seatrial list systems`, FILE.toml or FILE.py:NAME. Default: builtin."
        ),
    ] = None,
    system_version: Annotated[str | None, Option(help="The version of the system.")] = None,
    system_binary: SystemBinary = None,
    upgrade_from: UpgradeFrom = None,
    compose: Compose = None,
    etcd_version: Annotated[
        str | None, Option(help="Short for --system-version with --system etcd.", hidden=True)
    ] = None,
    nodes: Annotated[int | None, Option(help="The number of nodes. Default: 3.")] = None,
    workload: Annotated[
        str | None,
        Option(
            help="Comma-separated names from `seatrial list workloads`, or FILE.py:NAME. Default: set by the system."
        ),
    ] = None,
    client: Annotated[
        str | None, Option(help="Your client for kv, set, txn, bank, queue or stream: FILE.py:NAME or exec:COMMAND.")
    ] = None,
    clients: Annotated[
        int | None,
        Option(help="The number of concurrent clients of each workload. Default: 6 to 24, depending on the workload."),
    ] = None,
    rate: Annotated[
        str | None,
        Option(
            help="Operations per second of each workload, or max for no limit. Default: 60 to 300 for most workloads, "
            "and 20 with --env exact."
        ),
    ] = None,
    value_size: Annotated[str | None, Option(help="Pad each written value to this size, e.g. 4KiB.")] = None,
    load_shape: Annotated[
        str | None,
        Option(
            help="How the request rate changes: steady keeps it constant; varied adds bursts and quiet periods "
            "around faults; bursts sends requests only around faults. "
            "Default: varied with generated faults."
        ),
    ] = None,
    consistency: Annotated[
        str | None,
        Option(
            help="The level to check: sequential, sessions or eventual for kv and set (default: linearizable), or an "
            "isolation level for transactions (default: the one that the client declares)."
        ),
    ] = None,
    read_from: Annotated[
        str | None, Option(help="Where the log workload reads: leader or followers. Default: leader.")
    ] = None,
    faults: Annotated[
        str | None,
        Option(
            help="Comma-separated names from `seatrial list faults`, or all, or none. all,-kill leaves one out. "
            "Default: kill, partition, power-failure and pause, as far as they suit the system and the duration; none "
            "with a trial file, --plan or --upgrade-from."
        ),
    ] = None,
    fault_duration: Annotated[
        str | None,
        Option(help="The range of fault durations, e.g. 2s-20s. Default: based on the system's failover time."),
    ] = None,
    plan: Annotated[
        Path | None, Option(help="A TOML or JSON file that schedules faults, in addition to --faults.")
    ] = None,
    checker: Annotated[
        str | None,
        Option(help="Additional checkers, comma-separated: names from `seatrial list checkers`, or FILE.py:NAME."),
    ] = None,
    duration: Annotated[
        str | None,
        Option(
            help="How long to run the workload and inject faults, e.g. 2m. Default: 30s, or longer if the faults "
            "need it."
        ),
    ] = None,
    seed: Annotated[
        int | None, Option(help="The seed for all random choices. Default: a new seed, which is printed.")
    ] = None,
    env: Annotated[
        str | None,
        Option(help="Where the nodes run: local, exact, sim or netns (`seatrial list environments`). Default: local."),
    ] = None,
    unavailability_max: Annotated[
        str | None, Option(help="Report INVALID if no operation succeeds for this long while a majority is connected.")
    ] = None,
    convergence_timeout: Annotated[
        str | None, Option(help="How long a healed cluster may take to recover and converge. Default: at least 30s.")
    ] = None,
    option: SystemOptions = None,
    out: Annotated[Path | None, Option(help="The run directory. Default: a new directory under runs/.")] = None,
    dry_run: Annotated[bool, Option("--dry-run", help="Validate the trial and print its plan; start nothing.")] = False,
    keep_going: Annotated[bool, Option("--keep-going", help="Continue after the first anomaly.")] = False,
    shrink: Annotated[
        bool, Option("--shrink", help="After an INVALID run, search for the smallest set of faults that reproduces it.")
    ] = False,
    until: Annotated[str | None, Option(help="Stop an exact replay at this time; keep its files and calls.")] = None,
    repeat: Annotated[
        int | None, Option(help="Run this many times with consecutive seeds, and keep the runs that are not VALID.")
    ] = None,
    budget: Annotated[str | None, Option(help="Repeat the run with consecutive seeds for this long, e.g. 30m.")] = None,
    jobs: Annotated[
        int | None,
        Option("--jobs", "-j", help="Concurrent runs. Default: 1 for --repeat and --budget, automatic for --shrink."),
    ] = None,
    on: Annotated[str | None, Option(help="Distribute the runs over the workers of this Dask scheduler.")] = None,
    view: Annotated[bool, Option("--view", help="Serve a live view of the run for a browser.")] = False,
    junit: Annotated[Path | None, Option(help="Also write the verdict to this file as JUnit XML.")] = None,
    lcov: Annotated[Path | None, Option(help="Write the source lines that ran under --env exact to this file.")] = None,
    no_bundle: Annotated[
        bool, Option("--no-bundle", help="With --env exact, neither pack a failure's programs nor replay packed ones.")
    ] = False,
    allow_code: AllowBundle = False,
    verbose: Verbose = False,
    json: Json = False,
) -> int:
    """Run a fault-injection test against a cluster.

    This starts the cluster, runs clients, injects faults, checks the history and writes an HTML report. The exit status
    is 0 for VALID, 1 for INVALID and 2 for UNKNOWN.

    Examples:

    \b
        seatrial run --system etcd --workload kv --faults partition,kill
        seatrial run --env sim --faults all --repeat 20
    """
    if trial_file is not None and is_of_stress(trial_file):
        options = dict(locals())
        from seatrial.cli.stress_findings import reject_options, replay_command

        reject_options(options, allowed="trial_file allow_code json verbose")
        return replay_command(trial_file, allow_code=allow_code, json=json, verbose=verbose)
    changes = parse_options(locals())
    from seatrial.cli.run_command import read_plan
    from seatrial.harness.trial.runners.exact.stored import read_trial
    from seatrial.harness.trial.settings.fallback import for_this_host
    from seatrial.harness.trial.settings.model import Trial
    from seatrial.harness.trial.settings.resolver import compose_system, resolve
    from seatrial.text.terminal import printable_line

    if etcd_version is not None and system not in (None, "etcd"):
        raise BadTrial(f"--etcd-version requires --system etcd, not {shown_name(system)}; use --system-version")
    changes |= {} if etcd_version is None else {"system": "etcd", "version": system_version or etcd_version}
    changes |= {} if compose is None else {"system": compose_system(compose, system or etcd_version)}
    changes |= {} if plan is None else {"plan": read_plan(plan)}
    changes |= {} if option is None else {"options": dict(map(key_and_value, option))}
    changes |= {"bundle": False} if no_bundle else {}
    read = Trial.read_fields if repeat or budget else partial(read_trial, changes=changes, allow_code=allow_code)
    stored = None
    if trial_file is not None:
        path = trial_file / "trial.toml" if trial_file.is_dir() else trial_file
        stored = read(path)
        for warning in Trial.warnings_about(path):
            print(printable_line(f"warning: {warning}"), file=sys.stderr, flush=True)
    trial = resolve(changes, stored, system_binary, upgrade_from, picks_faults=True)
    if until is not None and not dry_run:
        from seatrial.cli.debug_command import until_command

        others = (json, shrink, view, junit, lcov, repeat, budget, on)
        return until_command(trial, parse_duration(until), out, others=others)
    if jobs is not None and jobs < 1:
        raise BadTrial("--jobs must be greater than 0")
    only_shrinks = shrink and (repeat, budget) == (None, None)
    repeat_jobs = 1 if jobs is None or only_shrinks else jobs
    command = _one_or_many(repeat, budget, repeat_jobs, on, view=view, keep_going=keep_going, verbose=verbose)
    if dry_run:
        from seatrial.cli.dry_run_command import dry_run_command

        return dry_run_command(trial, json=json)
    if "environment" not in changes and on is None:
        trial, notice = for_this_host(trial)
        if notice:
            print(notice, file=sys.stderr, flush=True)
    then = _shrinker(json, jobs) if shrink else None
    return command(trial, out=out, json=json, junit_file=junit, lcov=lcov, then=then)


def _one_or_many(
    runs: int | None, budget: str | None, jobs: int, on: str | None, *, view: bool, keep_going: bool, verbose: bool
) -> Callable[..., int]:
    if (runs, budget, jobs, on) == (None, None, 1, None):
        from seatrial.cli.run_command import run_command

        if view:
            from seatrial.harness.output.view.replay import shown
        return partial(run_command, keep_going=keep_going, verbose=verbose, page=shown if view else None)
    from seatrial.harness.trial.runners.repeat import Repeats, repeat_command

    if view:
        raise BadTrial("--view shows one run; omit --repeat and --budget")
    if verbose:
        raise BadTrial("--verbose describes one run; omit --repeat and --budget, or use `seatrial check DIR --verbose`")
    budget_s = None if budget is None else parse_duration(budget)
    repeats = Repeats(runs=runs, budget_s=budget_s, jobs=jobs, on=on, keep_going=keep_going)
    return partial(repeat_command, repeats=repeats)


def _shrinker(json: bool, jobs: int | None) -> Any:
    from seatrial.harness.trial.runners.shrink_command import shrink_run

    return partial(shrink_run, out=sys.stderr if json else sys.stdout, jobs=jobs)


def explore(
    command: Annotated[
        list[str] | None, Argument(help="An ordinary program to explore, after --. It requires --check.")
    ] = None,
    *,
    system: Annotated[
        list[str] | None,
        Option(
            help="The system to test: a name from `seatrial list systems`, FILE.toml, FILE.py:NAME of a driver "
            "or an embedded store, or exec:COMMAND of an embedded store in any language. "
            "Default: builtin, the built-in server. With --request, repeat it to start further databases."
        ),
    ] = None,
    system_version: Annotated[str | None, Option(help="The version of the system.")] = None,
    system_binary: SystemBinary = None,
    option: SystemOptions = None,
    nodes: Annotated[
        int | None, Option(help="The number of nodes: 1 for a single node, or 3 or more for a cluster. Default: 1.")
    ] = None,
    workload: Annotated[
        str | None,
        Option(help="One workload to run, or concurrent for kv with four writers. Default: kv, if the system has it."),
    ] = None,
    client: Annotated[str | None, Option(help="Your client: FILE.py:NAME or exec:COMMAND.")] = None,
    operations: Annotated[
        int | None,
        Option(
            help="The number of requests in the fault-free run that is recorded to find the crash points. Default: 60."
        ),
    ] = None,
    faults: Annotated[
        str | None,
        Option(
            help="Comma-separated fault modes, such as kill,EIO,power, or the groups power-failure, disk-full, "
            "disk-error and corruption. Default: all, which omits corruption."
        ),
    ] = None,
    setup: Annotated[
        str | None, Option(help="A shell command that prepares the directory for COMMAND, or the database for --app.")
    ] = None,
    check: Annotated[
        str | None,
        Option(help="A shell command that exits with 0 if COMMAND or --request has left an acceptable state."),
    ] = None,
    app: App = None,
    mock: Annotated[
        list[str] | None, Option(help="A shell command that runs beside --app and is never killed; repeatable.")
    ] = None,
    login: Annotated[
        str | None, Option(help="A shell command that logs in to --app, and prints headers as 'NAME: VALUE' lines.")
    ] = None,
    request: Annotated[
        str | None,
        Option(help="Fail each commit of this HTTP request instead: 'METHOD URL [BODY]', where {n} is its number."),
    ] = None,
    header: Annotated[list[str] | None, Option(help="'NAME: VALUE' for the request; repeatable.")] = None,
    acknowledged: Annotated[list[int] | None, Option(help="A status besides 2xx that means success.")] = None,
    retries: Annotated[int | None, Option(help="Repeats of a request whose outcome is unknown. Default: 5.")] = None,
    results: Annotated[
        list[str] | None,
        Option(help="A query or exec:COMMAND that returns the request's {n} or {uuid} for each effect; repeatable."),
    ] = None,
    pending: Annotated[
        str | None, Option(help="A query or exec:COMMAND that counts the application's unfinished jobs, or 0.")
    ] = None,
    settle: Annotated[str | None, Option(help="How long to wait for a late effect. Default: 10s.")] = None,
    ignore: Annotated[list[str] | None, Option(help="Skip the commits that contain this text; repeatable.")] = None,
    seed: Annotated[int | None, Option(help="The seed of the workload. Default: 0.")] = None,
    budget: Annotated[
        str | None, Option(help="The time to take, e.g. 30m. Default: 10m, or longer until every site has had a crash.")
    ] = None,
    jobs: Annotated[
        int | None, Option("--jobs", "-j", help="Concurrent experiments. Default: one per core, up to 8.")
    ] = None,
    on: Annotated[str | None, Option(help="Run the experiments on the workers of this Dask scheduler.")] = None,
    replay: Annotated[
        Path | None,
        Option(help="Verify a fix for the finding in this directory, such as runs/NAME/findings/1."),
    ] = None,
    resume: Annotated[
        Path | None, Option(help="Continue the exploration in this run directory, with a new --budget.")
    ] = None,
    allow_code: AllowCode = False,
    out: Annotated[Path | None, Option(help="The run directory. Default: a new directory under runs/.")] = None,
    junit: Annotated[Path | None, Option(help="Also write the verdict to this file as JUnit XML.")] = None,
    json: Json = False,
) -> int:
    """Crash a node at every distinct file operation.

    Each operation is also made to fail once. With --request, each commit of an application fails instead.

    Example:

    \b
        seatrial explore --system etcd --faults kill,power --budget 5m
    """
    from seatrial.cli import explore_command as commands
    from seatrial.harness.explore.explorer import Limits

    systems = system or []
    if request is None and len(systems) > 1:  # Only a request can use several systems.
        systems = systems[-1:]
        print_repetition("--system", systems[0])
    fields: dict[str, Any] = {
        "system": systems[0] if systems else None,
        "version": system_version,
        "options": tuple(_system_options(next(iter(systems), "own"), option, system_binary).items()) or None,
        "workload": workload,
        "client": client,
        "nodes": nodes,
        "operations": operations,
        "seed": seed,
    }
    given = {name: value for name, value in fields.items() if value is not None}
    of_request: dict[str, Any] = {"app": app, "request": request, "header": header, "acknowledged": acknowledged}
    of_request |= {"retries": retries, "results": results, "pending": pending, "ignore": ignore}
    of_request |= {"mock": mock, "login": login}
    of_request["settle_s"] = None if settle is None else parse_duration(settle)
    if of_request := {name: value for name, value in of_request.items() if value is not None}:
        if any(value is not None for value in (command, workload, client, operations, jobs, on, replay, resume)):
            raise BadTrial("--request and its options exclude those for crash points, such as --workload and --jobs")
        of_request |= {"setup": setup, "faults": words(faults or "all"), "budget_s": parse_duration(budget or "10m")}
        of_request |= {"check": check, "further_systems": systems[1:]}
        return _explore_request(given | of_request, out=out, as_json=json, junit_file=junit)
    if replay is not None:
        if given or (faults, jobs, on, out, resume, command, setup, check) != (None,) * 8:
            raise BadTrial("--replay takes its settings from the finding; add only --allow-code, --json or --junit")
        return commands.replay_command(replay, allow_code=allow_code, json=json, junit_file=junit)
    modes = commands.modes_of(words("all" if faults is None else faults))
    jobs = commands.DEFAULT_JOBS if jobs is None else jobs
    budget_s = parse_duration("10m" if budget is None else budget)
    limits = Limits(
        modes=modes, budget_s=budget_s, jobs=jobs, on=on, may_shorten=operations is None, may_overrun=budget is None
    )
    if resume is not None:
        if given or (faults, out, command, setup, check) != (None,) * 5:
            raise BadTrial("--resume takes the system, the workload and the faults from the run directory; omit them")
        return commands.resume_command(resume, limits, allow_code=allow_code, json=json, junit_file=junit)
    subject = commands.subject_of(given, command, setup, check)
    return commands.explore_command(subject, limits, out=out, json=json, junit_file=junit)


def _explore_request(options: dict[str, Any], **output: Any) -> int:
    from seatrial.cli.request_command import RequestOptions, explore_request_command

    try:
        return explore_request_command(RequestOptions(**options), **output)
    except ValueError as error:
        raise BadTrial(str(error)) from error


def up(
    command: Annotated[
        list[str] | None,
        Argument(
            help="A command to run after --. It receives SEATRIAL_CONTROL and the connection string, such as "
            "DATABASE_URL or BOOTSTRAP_SERVERS, in its environment."
        ),
    ] = None,
    *,
    system: Annotated[str, Option(help="A name from `seatrial list systems`, FILE.toml or FILE.py:NAME.")] = BUILTIN,
    system_version: Annotated[str | None, Option(help="The version of the system.")] = None,
    system_binary: SystemBinary = None,
    compose: Compose = None,
    env: Annotated[
        str, Option(help="Where the nodes run: local or netns (see `seatrial list environments`).")
    ] = "local",
    nodes: Annotated[int, Option(help="The number of nodes.")] = 3,
    faults: Annotated[
        str | None, Option(help="Comma-separated names from `seatrial list faults`, to inject until the end.")
    ] = None,
    seed: Annotated[
        int | None,
        Option(help="The seed of faults and workloads. With --faults, the default is a new seed, which is printed."),
    ] = None,
    app: App = None,
    record: Annotated[
        Path | None,
        Option(help="Record the HTTP or RESP requests to SEATRIAL_ADDRESS in this file, for a search to replay."),
    ] = None,
    replace_recording: Annotated[
        bool, Option("--replace-recording", help="Let --record replace an existing file.")
    ] = False,
    topic: Annotated[
        list[str] | None, Option(help="A topic to create, as NAME or NAME:PARTITIONS; repeatable.")
    ] = None,
    directory: Annotated[
        Path | None, Option(help="Keep the cluster's data in this directory. Default: a temporary directory.")
    ] = None,
    option: SystemOptions = None,
    tls: Annotated[
        bool, Option("--tls", help="Require TLS for Kafka clients, with certificates generated for this cluster.")
    ] = False,
    users: Annotated[
        Path | None,
        Option(help='Require Kafka clients to authenticate as a user from this TOML file: alice = "password".'),
    ] = None,
    control: Annotated[
        str, Option(help="The listen address of the control API. Port 0 selects a free port.")
    ] = "127.0.0.1:8475",
    control_token: Annotated[
        str, Option(help="The bearer token that the control API requires.", envvar="SEATRIAL_CONTROL_TOKEN")
    ] = "",
    allow_fault: Annotated[
        list[str] | None, Option(help="FILE.py:NAME of a user-defined fault that the control API may use; repeatable.")
    ] = None,
    test: Annotated[
        str,
        Option(help="The name of the one test that owns the cluster, and that ends with POST /verify."),
    ] = "",
    install: Annotated[bool, Option("--install", help="First run the `install` command of the system's file.")] = False,
    track_writes: Annotated[
        bool | None,
        Option(
            "--track-writes/--no-track-writes",
            help="Let a power failure lose unsynced writes since the start. Default: with --test.",
        ),
    ] = None,
    out: Annotated[
        Path | None, Option(help="The directory for the logs and reports that are kept. Default: runs.")
    ] = None,
    exit_on_stdin_eof: Annotated[
        bool,
        Option("--exit-on-stdin-eof", help="Stop when the standard input ends, as a pipe does when its writer exits."),
    ] = False,
    on_demand: Annotated[
        bool,
        Option("--on-demand", help="Start a cluster for each connection to a socket, for the Go and Rust libraries."),
    ] = False,
    json: Json = False,
) -> int:
    """Start a cluster with a fault-injection HTTP API.

    It prints the connection string, and runs until Ctrl-C or until COMMAND exits.

    Examples:

    \b
        seatrial up --topic orders:3
        seatrial up --topic orders -- go test ./...
        seatrial up --system patroni --faults kill:leader,drop-response -- npm test
        seatrial up --system store.toml --nodes 1 --record requests.jsonl -- go test ./...
    """
    from seatrial.harness.trial.settings.resolver import compose_system
    from seatrial.scenario.control.up import UpOptions, up_command

    system = system_name(system)
    system = system if compose is None else compose_system(compose, None if system == "own" else system)
    asked = UpOptions(
        system=system,
        version=system_version,
        environment=env,
        nodes=nodes,
        directory=directory,
        options=_system_options(system, option, system_binary),
        tls=tls,
        users=users,
        topics=dict(map(_topic, topic or [])),
        control=control,
        token=control_token,
        user_faults=allow_fault or (),
        faults=words(faults) if faults else (),
        seed=seed,
        json=json,
        command=command or (),
        applications=app or (),
        record=record,
        replaces_recording=replace_recording,
        test=test,
        installs=install,
        tracks_writes=track_writes,
        out=out,
        ends_with_stdin=exit_on_stdin_eof,
    )
    try:
        if not on_demand:
            return up_command(asked)
        if asked != UpOptions(token=control_token, json=json):
            raise ValueError("--on-demand takes no other options, because each connection gives its own")
        from seatrial.cli.up_on_demand import serve_on_demand

        return serve_on_demand(run_arguments)
    except ValueError as error:
        raise BadTrial(str(error)) from error


def _topic(text: str) -> tuple[str, int]:
    name, _, partitions = text.partition(":")
    if not name or not (partitions or "1").isdecimal():
        raise BadTrial(f"--topic {text}: write NAME or NAME:PARTITIONS, such as --topic orders:3")
    return name, int(partitions or 1)


def doctor(
    *,
    system: Annotated[
        str | None, Option(help="Check this system instead of the host: a name, FILE.toml or FILE.py:NAME.")
    ] = None,
    nodes: Annotated[int | None, Option(help="The number of nodes. Default: 3.")] = None,
    workload: Annotated[str | None, Option(help="The workloads to try. Default: set by the system.")] = None,
    client: Annotated[str | None, Option(help="Your client: FILE.py:NAME or exec:COMMAND.")] = None,
    env: Annotated[str | None, Option(help="Where the nodes run: local, netns or exact. Default: local.")] = None,
    consistency: Annotated[str | None, Option(help="The level to check, as in `seatrial run`.")] = None,
    option: SystemOptions = None,
    apparmor: Annotated[
        bool, Option("--apparmor", help="Only print the AppArmor profile that Seatrial needs on Ubuntu 24.04.")
    ] = False,
    json: Json = False,
) -> int:
    """Report which environments and faults work on this host, or check the description of a system.

    With --system, start the cluster, observe how it behaves, and run a short trial without faults. Even before that
    trial, it may kill and restart the nodes that it has started. The checklist of plain scenarios follows, and can take
    five minutes. The exit status is 0 if all of that passed, 1 if a check failed, and 2 for any other problem.

    Example:

    \b
        seatrial doctor
        seatrial doctor --system mystore.toml
    """
    if apparmor:
        from seatrial.cli.doctor.host import apparmor_command

        return apparmor_command()
    workloads = workload and tuple(workload.split(","))
    given = {"system": system, "nodes": nodes, "workloads": workloads, "client": client, "environment": env}
    settings = {"consistency": consistency, "options": option and dict(map(key_and_value, option))}
    if options := {name: value for name, value in (given | settings).items() if value is not None}:
        from seatrial.cli.doctor.system import system_command

        return system_command(options, json=json)
    from seatrial.cli.doctor.host import host_command

    return host_command(json=json)


def zoo(
    name: Annotated[str | None, Argument(help="The bug to reproduce. Without it, all bugs are listed.")] = None,
    *,
    seeds: Annotated[
        int | None,
        Option(help="Run this many seeds with the bug and as many without it, and report how often the bug was found."),
    ] = None,
    save: Annotated[
        Path | None, Option(help="Write the results of --seeds into the table in this Markdown file.")
    ] = None,
    json: Json = False,
) -> int:
    """Reproduce a known bug in a released system.

    A control run, which must pass, shows that the bug causes the violation.

    Examples:

    \b
        seatrial zoo
        seatrial zoo etcd-13766
    """
    from seatrial.cli.zoo.command import zoo_command

    return zoo_command(name, seeds=seeds, save=save, json=json)


def proxy() -> int:
    """Run the Toxiproxy-compatible proxy on its own."""
    raise AssertionError("the `proxy` command must be handled by the launcher, not by this function")


def _system_options(system: str, options: list[str] | None, binary: Path | None) -> dict[str, str]:
    from seatrial.harness.trial.settings.resolver import with_binary

    return with_binary(system, dict(map(key_and_value, options or [])), binary)
