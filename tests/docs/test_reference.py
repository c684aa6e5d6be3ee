"""docs/reference.md is made from the program itself; `SEATRIAL_REWRITE=1 pytest tests/docs` writes it anew."""

from __future__ import annotations

import inspect
import os
from collections.abc import Iterable
from dataclasses import fields
from pathlib import Path

import pytest

from seatrial import checkers, pytest_plugin
from seatrial.checkers.formats import loader
from seatrial.checkers.registry import ALIASES as MODEL_ALIASES
from seatrial.checkers.registry import MODELS, OPERATIONS
from seatrial.checkers.txn import levels as isolation
from seatrial.checkers.txn.levels import ALIASES as LEVEL_ALIASES
from seatrial.cli import command_line
from seatrial.harness import rundir
from seatrial.harness.cluster.machine_faults import NEEDS, simulation_lacks
from seatrial.harness.faults import registry as faults
from seatrial.harness.faults.targets import Target
from seatrial.harness.local.machine_faults import TAKES
from seatrial.harness.systems import registry as systems
from seatrial.harness.systems import toml_driver
from seatrial.harness.trial.model import ENVIRONMENTS, Trial
from seatrial.harness.workloads import http_outcomes
from seatrial.harness.workloads import registry as workloads
from seatrial.harness.workloads.kafka import outcomes
from seatrial.history import FaultEvent, Op, OpType, StatusSample
from seatrial.server.config import argument_parser

PAGE = Path(__file__).resolve().parents[2] / "docs" / "reference.md"


def table(head: Iterable[str], rows: Iterable[Iterable[object]]) -> str:
    lines = [head, ["---" for _ in head], *rows]
    return "\n".join("| " + " | ".join(str(cell).replace("|", "\\|") for cell in line) + " |" for line in lines)


def first_paragraph(thing: object) -> str:
    return " ".join((inspect.getdoc(thing) or "").split("\n\n")[0].split())


def commands() -> str:
    parts = []
    for name, command in sorted(command_line().commands.items()):
        if name in ("serve", "proxy"):
            continue
        rows = [
            ("`" + ", ".join(p.opts) + "`" if p.param_type_name == "option" else f"`{p.name.upper()}`", p.help or "")
            for p in command.params
        ]
        parts.append(f"### `seatrial {name}`\n\n{command.help}\n\n{table(('argument or option', 'meaning'), rows)}")
    options = [action for action in argument_parser()._actions if action.help != "==SUPPRESS=="]
    rows = [("`" + ", ".join(o.option_strings) + "`", (o.help or "").replace("%%", "%")) for o in options]
    parts.append(
        "### `seatrial serve`\n\nOne node of our own cluster. Each option is also `SEATRIAL_…` in the environment and "
        f"a key of the `--config` TOML file.\n\n{table(('option', 'meaning'), rows)}"
    )
    return "\n\n".join(parts)


def on_processes(need: str) -> str:
    """What a fault with this need takes there."""
    if need in NEEDS:
        return TAKES[need]
    return {"messages": "system `own`", "packets": "`--env netns`"}.get(need, "yes")


def simulated(need: str) -> str:
    """Whether simulated nodes can have it."""
    lacks = simulation_lacks(need) is not None if need in NEEDS else need in ("clients", "packets")
    return "no" if lacks else "yes"


def pytest_options() -> str:
    parser = pytest.Parser(_ispytest=True)
    pytest_plugin.pytest_addoption(parser)
    options = [
        (f"`{option.names()[0]}`", option.attrs().get("help", "")) for option in parser.getgroup("seatrial").options
    ]
    named = [line.partition("): ") for line in pytest_plugin.MARKS]
    marks = [(f"`@pytest.mark.{mark})`" if told else f"`@pytest.mark.{mark}`", told) for mark, _, told in named]
    fixtures = [
        (f"`{name}`", first_paragraph(getattr(pytest_plugin, name)._get_wrapped_function()))
        for name in ("cluster", "history", "check", "free_port")
    ]
    return "\n\n".join(
        table(head, rows)
        for head, rows in (
            (("option", "meaning"), options),
            (("mark", "meaning"), marks),
            (("fixture", "what"), fixtures),
        )
    )


def by_hand(title: str) -> str:
    """A section as it stands in the page."""
    begun = PAGE.read_text().partition(f"\n## {title}\n\n")[2]
    return f"## {title}\n\n" + begun.partition("\n## ")[0].rstrip()


def page() -> str:
    records = [
        f"### {kind.__name__} ({file})\n\n{first_paragraph(kind)}\n\nFields: "
        + ", ".join(f"`{field.name}`" for field in fields(kind))
        for kind, file in ((Op, "history.jsonl"), (FaultEvent, "faults.jsonl"), (StatusSample, "status.jsonl"))
    ]
    return "\n\n".join(
        [
            "# Reference",
            "Made from the program's own docstrings and options; only the section Outcomes is written by hand.",
            "## Commands",
            "Exit status of `run`, `sim` and `check`: 0 VALID, 1 INVALID, 2 UNKNOWN or could not run, 64 usage. "
            "No command ends with 1 for another reason: a defect of its own, a full disk and a signal give 2, "
            "a closed pipe 141.",
            commands(),
            "## pytest",
            "See [testing with pytest](testing-with-pytest.md).",
            pytest_options(),
            "## Systems",
            table(("name", "what"), [(f"`{e.name}`", e.summary) for e in systems.systems()]),
            "### A system of your own, from a TOML file",
            f"```text\n{inspect.getdoc(toml_driver)}\n```",
            "## Environments",
            table(("name", "what"), [(f"`{name}`", line) for name, line in ENVIRONMENTS.items()]),
            "## Workloads",
            table(("name", "what"), [(f"`{name}`", line) for name, line in workloads.names().items()]),
            by_hand("Outcomes"),
            "## Faults",
            "`--faults KIND` or `KIND:TARGET`, comma-separated; targets: " + ", ".join(f"`{t}`" for t in Target) + ". "
            "*On processes*: in the environments `local` and `netns`.",
            table(
                ("name", "what", "settings", "on processes", "simulated"),
                [
                    (
                        f"`{e.name}`",
                        e.summary,
                        ", ".join(f"`{s}`" for s in e.settings),
                        on_processes(e.needs),
                        simulated(e.needs),
                    )
                    for e in faults.entries()
                ],
            ),
            "## Checkers",
            table(("name", "what"), [(f"`{name}`", line) for name, line in checkers.names().items()]),
            "## Histories",
            (inspect.getdoc(loader) or "").partition("\n\n")[2],
            "Operations, with their values and the models that have them:",
            table(
                ("`f`", "value", "models"),
                [
                    (f"`{f}`", value, ", ".join(name for name, model in MODELS.items() if f in model.operations))
                    for f, value in OPERATIONS.items()
                ],
            ),
            "### Consistency of transactions",
            "`--consistency` is one of "
            + ", ".join(f"`{level}`" for level in isolation.LEVELS)
            + ". A level rules out what the table names beside it, and whatever a weaker level does. A cycle that "
            "takes the order in which one client ran its transactions has a name with `-process`, one that takes the "
            "order of time one with `-realtime`: these are ruled out by the `strong-session-` and `strong-` levels of "
            "the same kind. Without the option it is `strict-serializable`. Elle's later versions call `G-single` and "
            "`G-nonadjacent` `G-single-item` and `G-nonadjacent-item`. Other names of levels: "
            + ", ".join(f"`{alias}` for `{level}`" for alias, level in LEVEL_ALIASES.items())
            + ". Other names of models: "
            + ", ".join(f"`{alias}` for `{model}`" for alias, model in MODEL_ALIASES.items())
            + ".",
            table(
                ("anomaly", "what", "ruled out from"),
                [
                    (f"`{name}`", what, ", ".join(f"`{level}`" for level in levels))
                    for name, (what, levels) in isolation.ANOMALIES.items()
                ],
            ),
            "## A trial file",
            first_paragraph(Trial),
            "Fields: " + ", ".join(f"`{name}`" for name in Trial.__struct_fields__),
            "## A run directory",
            f"```text\n{inspect.getdoc(rundir)}\n```",
            *records,
            "Types of an operation's events: " + ", ".join(f"`{kind}`" for kind in OpType) + ".",
        ]
    ) + "\n"  # fmt: skip


def test_the_reference_is_what_the_program_says() -> None:
    made = page()
    if os.environ.get("SEATRIAL_REWRITE"):
        PAGE.write_text(made)
    assert PAGE.read_text() == made, "run: SEATRIAL_REWRITE=1 pytest tests/docs"


def test_outcomes_name_every_answer_that_is_taken_for_a_refusal() -> None:
    rows = {line.split(" | ")[0]: line for line in by_hand("Outcomes").splitlines()}
    for client, refusals in (
        ("| `kv`, our API", http_outcomes.REFUSALS),
        ("| `log`, `groups`: plain producers", outcomes.REFUSED_BEFORE_APPEND.values()),
        ("| `groups`: offset commits", outcomes.REFUSED_BEFORE_COMMIT.values()),
    ):
        for refusal in refusals:
            assert str(refusal) in rows[client], f"{refusal} of {client}"
