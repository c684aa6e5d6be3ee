"""The commands that run, manage and simulate the built-in server. `parser` adds them to the command line."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from seatrial.harness.trial.settings.model import BadTrial, parse_duration, words
from seatrial.inputs.click_commands import Argument, Json, Option


def sim(
    case_file: Annotated[Path | None, Argument(help="A case file to run instead of generated cases.")] = None,
    *,
    seeds: Annotated[int, Option(help="The number of cases to generate and run.")] = 1_000,
    seed: Annotated[int | None, Option(help="Run only the case with this seed.")] = None,
    first_seed: Annotated[int, Option(help="The seed of the first case.")] = 0,
    budget: Annotated[
        str | None,
        Option(help="Search for this long, e.g. 30m. With --save DIR, resume the last search that was saved there."),
    ] = None,
    breed: Annotated[
        bool,
        Option(
            "--breed",
            help="Use coverage-guided generation: derive most cases from those that reached rare coverage marks.",
        ),
    ] = False,
    bred_from: Annotated[
        str,
        Option(
            help="The seeds of the cases from which --breed derived a case, as printed in its replay command. Use "
            "with --seed to replay that case."
        ),
    ] = "",
    level: Annotated[
        str, Option(help="What to simulate: full (the whole server) or core (Raft only, which is faster).")
    ] = "full",
    duration: Annotated[
        str | None, Option(help="The virtual time during which faults are injected, e.g. 60s. Default: 10s.")
    ] = None,
    nodes: Annotated[int | None, Option(help="The number of nodes. Default: random for each case.")] = None,
    jobs: Annotated[int, Option(help="The number of concurrent processes.")] = 2,
    on: Annotated[
        str | None, Option(help="Search on the workers of this Dask scheduler, e.g. tcp://scheduler:8786.")
    ] = None,
    trace: Annotated[
        bool, Option("--trace", help="Print every event of the run. Requires --seed or a case file.")
    ] = False,
    shrink: Annotated[bool, Option("--shrink", help="Search for the smallest case that still fails.")] = False,
    save: Annotated[
        Path | None,
        Option(
            help="The directory in which to save the failing case (with --budget, every failing case). With "
            "--mutant, the file to which the table of mutants is written."
        ),
    ] = None,
    mutant: Annotated[
        str | None,
        Option(
            help="The name of a mutant (a deliberate bug) to apply, or `all` for each in turn. Search until the bug "
            "is detected."
        ),
    ] = None,
    coverage: Annotated[
        bool, Option("--coverage", help="Report INVALID if any coverage mark was never reached.")
    ] = False,
    json: Json = False,
) -> int:
    """Test the built-in server with deterministic simulation.

    Each seed generates a case with its own cluster, clients and faults. It runs in virtual time and can be replayed
    exactly.

    Examples:

    \b
        seatrial sim --level core --seeds 200
        seatrial sim --seed 7 --trace
    """
    from seatrial.cli.sim_command import BadCase, SimOptions, sim_command

    try:
        asked = SimOptions(
            case_file=case_file,
            seed=seed,
            seeds=seeds,
            first_seed=first_seed,
            breed=breed,
            bred_from=_numbers("--bred-from", bred_from, "seeds"),
            budget_s=None if budget is None else parse_duration(budget),
            level=level,  # type: ignore[arg-type]  # rejected later if unknown
            duration_s=None if duration is None else parse_duration(duration),
            nodes=nodes,
            jobs=jobs,
            on=on,
            trace=trace,
            shrink=shrink,
            save=save,
            mutant=mutant,
            coverage=coverage,
            json=json,
        )
        return sim_command(asked)
    except BadCase as error:
        raise BadTrial(str(error)) from error


def members(
    action: Annotated[str, Argument(help="The action: list, add, promote, remove, replace or move.")],
    arguments: Annotated[
        list[str] | None,
        Argument(
            help="The arguments of the action: add NODE-ID HOST:RAFT-PORT; promote NODE-ID; remove NODE-ID; "
            "replace OLD-ID NEW-ID; move TOPIC/PARTITION."
        ),
    ] = None,
    *,
    http: Annotated[str, Option(help="The HTTP address of any member.")] = "http://127.0.0.1:9644",
    token: Annotated[
        str, Option(help="The bearer token of the cluster's HTTP API.", envvar="SEATRIAL_HTTP_TOKEN")
    ] = "",
    wait: Annotated[str | None, Option(help="Wait up to this long for the change to complete, e.g. 30s.")] = None,
    learner: Annotated[
        bool, Option("--learner", help="For add: add the node as a learner, which does not vote until it is promoted.")
    ] = False,
    add: Annotated[str, Option(help="For move: comma-separated IDs of the nodes that get a replica.")] = "",
    remove: Annotated[str, Option(help="For move: comma-separated IDs of the nodes that lose their replica.")] = "",
    learners: Annotated[
        str, Option(help="For move: comma-separated IDs of the nodes that hold a non-voting replica.")
    ] = "",
    json: Json = False,
) -> int:
    """List or change the members of a built-in server cluster.

    It can also move a partition's replicas between nodes.

    Examples:

    \b
        seatrial members list
        seatrial members add 4 127.0.0.1:7104 --wait 30s
    """
    from seatrial.cli.members_command import MembersOptions, members_command

    options = MembersOptions(
        http=http,
        token=token,
        wait_s=0.0 if wait is None else parse_duration(wait),
        learner=learner,
        add=_numbers("--add", add),
        remove=_numbers("--remove", remove),
        learners=_numbers("--learners", learners),
        json=json,
    )
    return members_command(action, arguments or [], options)


def serve() -> int:
    """Run one node of the built-in server."""
    raise AssertionError("internal error: the launcher should have handled `serve` before this command ran")


def _numbers(option: str, text: str, what: str = "node ids") -> tuple[int, ...]:
    numbers = words(text)
    if not all(number.isdigit() for number in numbers):
        raise BadTrial(f"{option} {text}: write comma-separated {what}, such as {option} 4,5")
    return tuple(map(int, numbers))
