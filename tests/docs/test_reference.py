"""Generate the reference pages from the program, and check that the committed pages are current.

`SEATRIAL_REWRITE=1 pytest tests/docs/test_reference.py` regenerates them.
"""

from __future__ import annotations

import argparse
import ast
import inspect
import os
import re
import textwrap
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from enum import Enum
from itertools import groupby
from pathlib import Path
from types import ModuleType
from typing import Literal, get_args, get_origin

import click
import msgspec
import pytest

from seatrial import api, checkers, pytest_plugin, scenario, sim
from seatrial.checkers.formats import loader
from seatrial.checkers.registry import ALIASES as MODEL_ALIASES
from seatrial.checkers.registry import MODELS, OPERATIONS
from seatrial.checkers.txn import levels as isolation
from seatrial.checkers.txn.levels import ALIASES as LEVEL_ALIASES
from seatrial.cli.parser import command_line
from seatrial.cli.schema_command import described_keys
from seatrial.harness.cluster import spec
from seatrial.harness.cluster.machine_faults import NEEDS, FileCall
from seatrial.harness.drivers import registry as systems
from seatrial.harness.drivers.own_server import OwnDriver
from seatrial.harness.environments.registry import ENVIRONMENTS
from seatrial.harness.faults import registry as faults
from seatrial.harness.faults.plan import PlannedFault
from seatrial.harness.faults.rounds import Change, Pivot, Restarted, Round, Rounds, Shape
from seatrial.harness.faults.storm import Aim, Reaction, Step, Storm
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.triggers import Trigger
from seatrial.harness.output import rundir
from seatrial.harness.proxy.process import parser as proxy_parser
from seatrial.harness.scripted.run_records import HistoryHandle, Operation
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.workloads import http_outcomes
from seatrial.harness.workloads import registry as workloads
from seatrial.harness.workloads.kafka import outcomes
from seatrial.history import FaultEvent, Op, OpType, StatusSample
from seatrial.inputs.fault_names import fault_name
from seatrial.inputs.system_names import shown_name
from seatrial.pytest_plugin import options as plugin_options
from seatrial.scenario.key_value import KeyValue
from seatrial.scenario.log import Log
from seatrial.scenario.members import Members
from seatrial.scenario.traffic import Traffic
from seatrial.server.config import argument_parser
from seatrial.server.transport.filters import RULES
from seatrial.sim import case, world
from seatrial.sim.faults import KINDS
from seatrial.sim.net.links import Link
from seatrial.sim.zygote import Zygote
from seatrial.text.names import registry

REFERENCE = Path(__file__).resolve().parents[2] / "docs" / "reference"
SERVER_PAGES = REFERENCE.parents[1] / "src/seatrial/server/docs"
REGENERATE = "SEATRIAL_REWRITE=1 pytest tests/docs/test_reference.py"
COMMON_USES = 3  # A page states a description once if at least this many commands or methods have it.
ARGUMENT_LIST = re.compile(r"\*\*Args:\*\*\n\n((?:- .*\n?| {4}- .*\n?)+)")
IN_INTRODUCTION = re.compile(
    r"\*\*Returns:\*\* A context manager that keeps the fault active during its block\.\n?"
    r"|\*\*Raises:\*\*\n\n- `NotSupported`: This cluster does not support the fault\.\s*\Z"
    r"|- `Unavailable`: The operation did not complete in time\.(?:\n|\Z)"
    r"|- `Refused`: The system rejected the operation\.(?:\n|\Z)"
)
TARGETS = {
    Target.ONE: "One random node.",
    Target.LEADER: "The leader. Without a status, it is the only node that acknowledges the writes of `kv` or `set`.",
    Target.FOLLOWERS: "Every node except the leader.",
    Target.MINORITY: "A random number of nodes, from one to the largest minority.",
    Target.HALF: "The largest minority: 1 of 3 nodes, or 2 of 5.",
    Target.MAJORITY: "The smallest majority: 2 of 3 nodes, or 3 of 5.",
    Target.ALL: "Every running node.",
    Target.FOLLOWER: "Any one node except the leader.",
    Target.TRIGGER: "The node on which the event of the fault's trigger occurred. Only a plan can use it.",
    Target.LEADER_AND_FOLLOWER: "The leader and one other node.",
    Target.SAME: "The nodes of the previous fault. Only a plan can use it.",
    Target.OTHER_FOLLOWER: "Any one node except the leader and those of the previous fault. Only a plan can use it.",
    Target.REMOVED: "One removed node, for `add-member`. The other targets choose only among the current members.",
}
ROLES = {
    "leader:TOPIC/PARTITION": "The leader of a Kafka partition, as in `--faults kill:leader:orders/0`.",
    "coordinator:GROUP": "The coordinator of a Kafka consumer group. The `groups` workload's group is `trial`.",
}
EXIT_STATUSES = {
    0: "[The verdict](../concepts/how-a-run-works.md#verdicts) is VALID, or a command without a verdict has succeeded.",
    1: "The verdict is INVALID. No other failure gives this status.",
    2: "The verdict is UNKNOWN, the command was interrupted, or a history or run directory is missing or unreadable.",
    64: "An option or a file of settings is invalid.",
    141: "The standard output was closed.",
}
VERDICT_KEYS = {
    "validity": "`VALID`, `INVALID` or `UNKNOWN`.",
    "replay": "The command that replays the run.",
    "versions": "The versions of Seatrial, Python, the host and the system, as its program reports it.",
    "program": "The path of the system's program, if it is known.",
    "checkers": "Each checker's [verdict](python-api.md#verdict), with its anomalies.",
    "problems": "The first anomaly with each [signature](glossary.md).",
    "deletions": "The trial's `deletions`, which a search finds out once.",
    "doubts": "The reasons why the run is not a pass, such as a fault that had no effect. `caused_by` is the "
    "signature of the anomaly from which a doubt follows, if there is one.",
    "edition_warnings": "The warnings, which do not change the verdict.",
    "not_tested": "The things that the run omitted, each with a `kind`, a `subject` and a `text`.",
    "established": "[How much the run checked](../concepts/how-a-run-works.md#what-a-pass-established), as a `count` "
    "for each `kind` and `subject`.",
    "faults": "The number of faults of each kind that were injected (`injected`) and that took effect (`bit`).",
    "stats": "The number of operations with each outcome.",
    "report": "The path of the HTML report.",
    "source_coverage": "With `--env exact`, the largest functions of your source that never ran (`never_ran`).",
    "inevitable_ns": "With `--env exact --shrink`, the interval in which the failure became inevitable.",
}
# Members that only Seatrial itself calls.
INTERNAL = {
    name: members.split()
    for name, members in {
        "cluster": "allow_late_exit close connected_majority draw_from excuse_exit excuse_exits exits_of filtered "
        "last_state leaders_in links member_came member_left overdue_nodes poll record_messages sent_messages "
        "still_serving unsupported_reason is_meant_to_run majority_under membership running_members standings "
        "last_command omits_fault record_stacks watching_nodes",
        "Driver": "companion_ports gives_digests implements linked_ports tells_leader",
        "Node": "node",
        "cluster.kv": "close",
        "cluster.log()": "close",
        "cluster.members": "close",
        "cluster.traffic()": "running",
        "SimHost": "arm executor_delay_us next_task_name runs wake",
        "SimNetwork": "at_address collect directions_to next_connection program_ended resolve target_is_back",
    }.items()
}


def table(head: Iterable[str], rows: Iterable[Iterable[object]]) -> str:
    lines = [head, ["---" for _ in head], *rows]
    return "\n".join("| " + " | ".join(str(cell).replace("|", "\\|") for cell in line) + " |" for line in lines)


def codes(names: Iterable[object]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def sentence(text: str) -> str:
    """Capitalize a one-line description, unless it begins with a name, and end it with a period."""
    if re.match(r"(?!etcd|fsync|uvloop|auto:|rack:)[a-z-]+[ ,]", text):
        text = text[0].upper() + text[1:]
    return text if not text or text.endswith(".") else f"{text}."


def descriptions(head: str, lines: dict[str, str]) -> str:
    return table((head, "Description"), [(f"`{name}`", sentence(line)) for name, line in lines.items()])


def first_paragraph(thing: object) -> str:
    return " ".join((inspect.getdoc(thing) or "").split("\n\n")[0].split())


def after_first_paragraph(thing: object) -> str:
    return (inspect.getdoc(thing) or "").partition("\n\n")[2]


def settings(struct: type[msgspec.Struct]) -> str:
    """List a struct's fields, each with its default and then its other choices in parentheses."""
    described = []
    for field in msgspec.structs.fields(struct):
        values = [] if field.default in (msgspec.NODEFAULT, None, "", ()) else [field.default]
        if get_origin(field.type) is Literal:
            values += [choice for choice in get_args(field.type) if choice not in values]
        plain = [value for value in values if not isinstance(value, msgspec.Struct)]
        default, *others = [msgspec.json.encode(value).decode() for value in plain] or [""]
        shown = default + (f"; or {', '.join(others)}" if others else "")
        described.append(f"`{field.name}` ({shown})" if shown else f"`{field.name}`")
    return ", ".join(described)


def name_of(param: click.Parameter) -> str:
    return ", ".join([*param.opts, *param.secondary_opts]) if isinstance(param, click.Option) else param.name.upper()


def click_options(command: click.Command) -> dict[str, str]:
    return {
        name_of(param): param.help or ""
        for param in command.params
        if param.help or not isinstance(param, click.Option)
    }


def argparse_options(parser: argparse.ArgumentParser) -> dict[str, str]:
    shown = [action for action in parser._actions if action.help != argparse.SUPPRESS]
    return {", ".join(action.option_strings): (action.help or "").replace("%%", "%") for action in shown}


def cli() -> Iterator[str]:
    yield "# Command line"
    yield (
        "Every command accepts `--help`. [The environment variables](environment.md) and [the JSON output](json.md) "
        "have their own pages."
    )
    yield "## Exit statuses"
    yield table(("Status", "Meaning"), EXIT_STATUSES.items())
    yield (
        "`seatrial up -- COMMAND` exits with the status of the command if that fails, and otherwise with the verdict "
        "of its final check."
    )
    yield "## Repeated options"
    yield (
        "The last value of a repeated option counts, with a notice. The values of `--faults`, `--workload` and "
        "`--checker` are joined instead, unless the command rejects the result, as in `--faults all --faults none`."
    )
    yield from systems_sections()
    commands = command_line().commands
    uses = Counter(option for command in commands.values() for option in click_options(command).items())
    common = [option for option, count in uses.items() if count >= COMMON_USES]
    yield "## Common options"
    yield descriptions("Option", dict(common))
    for name, command in commands.items():
        yield f"## `seatrial {name}`"
        if name == "serve":
            yield (
                "Run one node of the built-in server. You can also set each option in the `--config` TOML file or in "
                "the environment. For example, `--node-id` has the key `node-id` and the variable `SEATRIAL_NODE_ID`."
            )
            yield descriptions("Option", argparse_options(argument_parser()))
        elif name == "proxy":
            yield "Run [the Toxiproxy-compatible proxy](control-api.md#the-toxiproxy-compatible-proxy)."
            yield descriptions("Option", argparse_options(proxy_parser()))
        else:
            yield inspect.cleandoc(command.help).replace("\b\n", "")
            options = click_options(command)
            if own := {name: text for name, text in options.items() if (name, text) not in common}:
                yield descriptions("Argument", own)
            if shared := [name for name in options if name not in own]:
                yield f"[Common options](#common-options): {codes(shared)}."


def pytest_plugin_sections() -> Iterator[str]:
    parser = pytest.Parser(_ispytest=True)
    pytest_plugin.add_options(parser)
    options = parser.getgroup("seatrial").options
    marks = [line.partition("): ") for line in pytest_plugin.MARKS]
    fixtures = ("cluster", "history", "check", "free_port")
    yield "## pytest options"
    yield descriptions("Option", {option.names()[0]: option.attrs().get("help", "") for option in options})
    yield "## pytest marks"
    yield descriptions("Mark", {f"@pytest.mark.{mark}{')' if text else ''}": text for mark, _, text in marks})
    yield "## pytest fixtures"
    yield descriptions(
        "Fixture", {name: first_paragraph(getattr(pytest_plugin, name)._get_wrapped_function()) for name in fixtures}
    )


def systems_sections() -> Iterator[str]:
    yield "## Systems"
    yield "`--system` accepts these values."
    summaries = {shown_name(entry.name): entry.summary for entry in systems.systems()}
    yield descriptions("System", summaries | {"own": "Another name of `builtin`, which stored files and JSON use."})
    yield "## Environments"
    yield "`--env` selects [the environment](../index.md#environments)."
    yield descriptions("Environment", {name: environment.summary for name, environment in ENVIRONMENTS.items()})


def entries(listed: Iterable[registry.Entry]) -> Iterator[str]:
    for section, of_section in groupby(listed, lambda entry: entry.section):
        yield f"## {section}"
        for entry in of_section:
            yield f"### `{entry.name}`"
            yield registry.as_markdown(entry)


def anomalies_page() -> Iterator[str]:
    yield "# Anomalies and labels"
    yield (
        "An anomaly is a kind of problem that Seatrial reports. `seatrial docs NAME` prints one of these entries, and "
        "`seatrial list anomalies` prints one line for each. Your own checkers choose their own names. The "
        "[verdicts and labels](#verdicts) of the summaries follow the anomalies."
    )
    yield from entries(registry.anomalies())
    yield "## Broken rules"
    yield (
        "Under `--env exact`, Seatrial explains a lost or stale value by the first rule of replication that a node "
        "broke. A broken rule alone never fails a run."
    )
    yield table(
        ("Rule", "What was observed", "The node that `seatrial debug` opens"),
        [(f"`{rule.name}`", rule.observed, rule.debugged) for rule in registry.rules()],
    )
    yield from label_sections()


def system_file_page() -> Iterator[str]:
    yield "# The system file"
    yield (
        "A system file is a TOML file that describes how to start and query your system. Only `name`, `command` and "
        "the port `peer` are required. Write the plain keys above the first table. `seatrial docs KEY` prints one of "
        "these entries, and `seatrial schema system` prints a JSON Schema for your editor."
    )
    yield from entries(described_keys())


def label_sections() -> Iterator[str]:
    for section, labels in groupby(registry.labels(), lambda label: label.section):
        yield f"## {section}"
        yield table(("Word", "Meaning"), [(f"`{label.name}`", label.meaning) for label in labels])
    yield "## Reasons for UNKNOWN"
    yield "In `verdict.json`, each of the `doubts` has one of these names as its `subject` or its `kind`."
    yield table(("Name", "Meaning"), [(codes(one.names), _meaning_with_remedy(one)) for one in registry.doubts()])


def _meaning_with_remedy(doubt: registry.DoubtEntry) -> str:
    return " ".join(text for _, text in doubt.paragraphs() if text)


def fenced(text: str, language: str) -> str:
    """Turn the indented blocks of a docstring into fenced code blocks."""

    def fence(block: re.Match[str]) -> str:
        return f"```{language}\n{inspect.cleandoc(chr(10) + block[0])}\n```\n"

    return re.sub(r"(?:(?<=\n\n)|\A)    .*(?:\n+    .*)*\n?", fence, text).rstrip()


def workload_sections() -> Iterator[str]:
    yield "## Workloads"
    yield "`--workload` takes a comma-separated list. Each workload runs its own checkers."
    yield descriptions("Workload", workloads.names())
    yield "## Checkers"
    yield "`seatrial check --model` and `seatrial run --checker` accept these checker names."
    yield descriptions("Checker", checkers.names())
    yield "## Aliases of checkers"
    yield table(("Alias", "Checker"), [(f"`{alias}`", f"`{model}`") for alias, model in MODEL_ALIASES.items()])


OF_FILTERS = {"messages": "system `builtin`, or [described messages](../guides/message-filters.md)"}
OF_SQL = {
    "request-error": "system `builtin`, or a SQL database",
    "drop-response": "system `builtin`, a SQL database or Redis",
    **dict.fromkeys(("drop-request", "delay-request"), "a SQL database or Redis"),
}


TAKES = {
    **dict.fromkeys(("disks", "calls", "power"), "Linux 5.19"),
    **dict.fromkeys(("output", "clocks"), "Linux, x86-64"),
    "files": "yes",
    "limits": "Linux",
    "images": "Linux, root",
}


def on_processes(need: str) -> str:
    """Describe what a fault with this need requires on real processes."""
    if need in NEEDS:
        return TAKES[need]
    return {"messages": "system `builtin`", "packets": "`--env netns`", "engine": "`--env exact`"}.get(need, "yes")


def simulated(need: str) -> str:
    """Return whether the simulator supports a fault with this need."""
    return "no" if ENVIRONMENTS["sim"].lacks(OwnDriver(None, {}), need) else "yes"


def faults_page() -> Iterator[str]:
    yield "# Faults and workloads"
    yield (
        "`--faults` takes a comma-separated list of `KIND` or `KIND:TARGET`. A [plan](../guides/inject-faults.md) can "
        "also change a fault's settings. The table gives each setting's default in parentheses, followed by any other "
        "choices. `seatrial list faults` shows which faults your host supports."
    )
    yield "## Kinds"
    yield table(
        ("Fault", "Description", "Settings", "Real processes", "Simulator"),
        [
            (
                f"`{e.name}`",
                e.summary,
                settings(faults.by_name(e.name)),
                {**OF_SQL, **OF_FILTERS}.get(e.name) or on_processes(e.needs),
                simulated(e.needs),
            )
            for e in faults.entries()
        ],
    )
    yield "## Settings"
    yield (
        'If a fault that cuts links has `mode = "hold"`, the blocked bytes are delivered when the fault ends, as TCP '
        'does after a partition. With `mode = "reset"`, the fault resets the connections instead. Under '
        "`--env exact`, each connection waits up to `resume_ms` before its first held message, and less before each of "
        "the next few. A node then acts on old messages before it gets the newer ones."
    )
    notes = {name: " ".join(after_first_paragraph(faults.by_name(name)).split()) for name in faults.names()}
    yield "\n".join(f"- **`{name}`**: {note}" for name, note in notes.items() if note)
    yield "## Storms"
    in_storms = codes(name for name in faults.names() if faults.by_name(name).storm_weight)
    storms = "[Storms](../concepts/how-a-run-works.md#storms)"
    yield f"{storms} use these faults, if you list them without a target: {in_storms}."
    yield "## Targets"
    yield descriptions("Target", {target: TARGETS[target] for target in Target} | ROLES)
    yield "## Rules of the `messages` fault"
    yield "The built-in server has these rules in addition to [those for all systems](../guides/message-filters.md)."
    kinds = [name.removeprefix("replay-") for name in RULES if name.startswith("replay-")][1:]
    yield f"To restrict a rule to one message type, replace `messages` in its name with one of {codes(kinds)}."
    restricted = {name.replace("messages", kind) for name in RULES if name.endswith("-messages") for kind in kinds}
    yield table(
        ("`rule`", "Effect", "`value`"),
        [(f"`{name}`", rule.meaning, rule.value) for name, rule in RULES.items() if name not in restricted],
    )
    yield from support()
    yield from workload_sections()


def support() -> Iterator[str]:
    scripted = {"`run`": ENVIRONMENTS, "pytest": plugin_options.ENVIRONMENT_NAMES, "`up`": spec.ENVIRONMENTS}

    def commands(environment: str, need: str) -> str:
        # Namespaces support every fault, so a reason that also applies there concerns the system or the host.
        reason = ENVIRONMENTS[environment].lacks(OwnDriver(None, {}), need)
        if reason and (environment == "sim" or reason != ENVIRONMENTS["netns"].lacks(OwnDriver(None, {}), need)):
            return "no"
        if need == "engine" and not ENVIRONMENTS[environment].has_engine:
            return "no"
        able = [name for name, its in scripted.items() if environment in its and (name, need) != ("`up`", "images")]
        return ", ".join(able)

    rows: dict[tuple[str, ...], list[str]] = {}
    for entry in faults.entries():
        rows.setdefault(tuple(commands(name, entry.needs) for name in ENVIRONMENTS), []).append(entry.name)
    explored = ["`explore`" if name == spec.ClusterSpec().environment else "no" for name in ENVIRONMENTS]
    yield "## What works where"
    yield (
        "Each cell lists the commands that can inject these faults in that "
        "[environment](../index.md#environments). Some faults also need support from the system's driver or "
        "from the host. `seatrial doctor` checks the host."
    )
    yield table(
        ("Faults", *(f"`{name}`" for name in ENVIRONMENTS)),
        [*((codes(names), *cells) for cells, names in rows.items()), ("A fault at every file operation", *explored)],
    )


def histories() -> Iterator[str]:
    yield "# History formats"
    yield re.sub(r"^\*\*(.+?)\.\*\* ", r"## \1\n\n", after_first_paragraph(loader), flags=re.MULTILINE)
    yield "## Operations"
    yield "The Value column describes the request's `value`. Text after `ok:` describes the response's `value`."
    yield table(
        ("`f`", "Value", "Models"),
        [
            (f"`{f}`", value, ", ".join(name for name, model in MODELS.items() if f in model.operations))
            for f, value in OPERATIONS.items()
        ],
    )
    yield "## Isolation levels"
    yield "`--consistency` takes one of these levels. The default is `strict-serializable`."
    yield table(
        ("Level", "Aliases"),
        [
            (f"`{level}`", codes(a for a in LEVEL_ALIASES if LEVEL_ALIASES[a] == level))
            for level in (*isolation.LEVELS, *isolation.PARTLY_CHECKED)
        ],
    )
    yield (
        f"Seatrial checks `{isolation.PARTLY_CHECKED[0]}` and the levels after it in the table only in part. At these "
        "levels, every reported anomaly is real, but the checker can miss anomalies. The output therefore marks a "
        'VALID verdict as "not a proof", unless the history also satisfies a stronger level.'
    )
    yield "The next table lists the weakest levels that forbid each anomaly. All stronger levels forbid it too."
    yield table(
        ("Anomaly", "Description", "Weakest levels that forbid it"),
        [(f"`{name}`", sentence(text), codes(levels)) for name, (text, levels) in isolation.ANOMALIES.items()],
    )
    yield (
        "An anomaly's name ends with `-process` if its dependency cycle relies on the order of one client's "
        "transactions. The `strong-session-*` levels forbid these anomalies. An anomaly's name ends with `-realtime` "
        "if its cycle relies on real-time order. The `strong-*` levels forbid these anomalies. Recent versions of Elle "
        "write `G-single` as `G-single-item`, and `G-nonadjacent` as `G-nonadjacent-item`."
    )


def files() -> Iterator[str]:
    yield "# Trial files and run directories"
    yield "## Trial file"
    yield "A trial file is a TOML file with all the parameters of a run. `seatrial run FILE` runs it."
    yield markdown(after_first_paragraph(Trial))
    yield fields_block(Trial)
    yield "## Plan file"
    yield "`--plan` takes a file with one table `[[plan]]` for each fault. A trial file can have the same tables."
    yield markdown(inspect.getdoc(PlannedFault) or "")
    yield fields_block(PlannedFault)
    yield "### Trigger"
    yield markdown(inspect.getdoc(Trigger) or "")
    yield fields_block(Trigger)
    yield f"`syscall` is one of {codes(get_args(FileCall))}. It and `site` can only start a fault."
    yield "### Storm"
    yield markdown(inspect.getdoc(Storm) or "")
    yield "### Reaction"
    yield markdown(inspect.getdoc(Reaction) or "")
    yield fields_block(Reaction)
    yield inspect.getdoc(Aim) or ""
    yield fields_block(Aim)
    yield "### Step"
    yield markdown(inspect.getdoc(Step) or "")
    yield fields_block(Step)
    yield "### Rounds"
    yield markdown(inspect.getdoc(Rounds) or "")
    yield "### Round"
    yield markdown(inspect.getdoc(Round) or "")
    yield fields_block(Round)
    for choice in (Shape, Pivot, Restarted, Change):
        yield inspect.getdoc(choice) or ""
        yield fields_block(choice)
    yield "## Run directory"
    yield f"```text\n{after_first_paragraph(rundir)}\n```"
    yield "### `verdict.json`"
    yield "This file holds the JSON object that `seatrial run --json` prints. These are its most useful keys:"
    yield descriptions("Key", VERDICT_KEYS)
    for record, file in ((Op, "history.jsonl"), (FaultEvent, "faults.jsonl"), (StatusSample, "status.jsonl")):
        yield f"### `{file}`"
        yield markdown(inspect.getdoc(record) or "")
        yield "Each line is a JSON object with these fields:"
        yield fields_block(record)
        if record is Op:
            yield f"The field `type` is one of {codes(OpType)}."


def fields_block(cls: type) -> str:
    return f"```python\n{textwrap.dedent(declarations(cls))}\n```"


def case_files() -> Iterator[str]:
    yield "# Case files"
    yield (
        "A case file is a TOML file that describes one run of `seatrial sim`. "
        "Omitted settings have the defaults shown here."
    )
    sections = {"Top level": case.Case, "`[network]`": case.Network, "`[disk]`": case.Disk, "`[raft]`": case.Raft}
    for title, struct in (sections | {"`[load]`": case.Load, "`[[faults]]`": case.FaultSpec}).items():
        yield f"## {title}"
        yield markdown(inspect.getdoc(struct) or "")
        yield fields_block(struct)
    yield "## Fault kinds"
    yield table(
        ("Kind", "Targets", "Levels", "Effect", "`value`", "`mode`"),
        [
            (
                codes(dict.fromkeys([fault_name(name), name])),
                f"`{kind.scope}`",
                ", ".join(sorted(kind.levels)),
                kind.meaning,
                kind.value,
                codes(kind.modes),
            )
            for name, kind in KINDS.items()
        ],
    )


def markdown(docstring: str) -> str:
    """Convert a docstring in Google's style to Markdown."""

    def section(found: re.Match[str]) -> str:
        title, body = found[1], inspect.cleandoc("\n" + found[2])
        if title in ("Returns", "Yields"):
            return f"**{title}:** {' '.join(body.split())}\n"
        items = [" ".join(item.split()) for item in re.split(r"\n(?=\S)", body)]
        items = [re.sub(r' ("[\w-]+": )', r"\n    - \1", item) for item in items]  # a list of choices
        named = [re.sub(r"^([\w*., ]+): ", lambda name: f"{codes(name[1].split(', '))}: ", item) for item in items]
        return f"**{title}:**\n\n" + "".join(f"- {item}\n" for item in named)

    pattern = r"^(Args|Attributes|Raises|Returns|Yields):\n((?: {4}.*\n?)+)"
    return fenced(re.sub(pattern, section, docstring, flags=re.MULTILINE), "python")


def signature(name: str, function: Callable[..., object]) -> str:
    """Format a function as the first line of its definition, with one parameter per line if it is long."""
    described = inspect.signature(function)
    parameters: list[str] = []
    for parameter in described.parameters.values():
        if parameter.name in ("self", "cls"):
            continue
        if parameter.kind is parameter.KEYWORD_ONLY and not any(text.startswith("*") for text in parameters):
            parameters.append("*")
        stars = {parameter.VAR_POSITIONAL: "*", parameter.VAR_KEYWORD: "**"}.get(parameter.kind, "")
        annotation = "" if parameter.annotation is parameter.empty else f": {parameter.annotation}"
        default = "" if parameter.default is parameter.empty else f" = {literal(parameter.default)}"
        parameters.append(f"{stars}{parameter.name}{annotation}{default}")
    is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
    start = f"{'async ' if is_async else ''}def {name}("
    returns = str(described.return_annotation)
    if inspect.isasyncgenfunction(inspect.unwrap(function)) and hasattr(function, "__wrapped__"):
        returns = returns.replace("AsyncIterator", "AsyncContextManager")
    end = ")" if returns in ("None", str(described.empty)) else f") -> {returns.replace('AbstractAsync', 'Async')}"
    line = start + ", ".join(parameters) + end
    return line if len(line) <= 88 else start + "".join(f"\n    {text}," for text in parameters) + f"\n{end}"


def literal(value: object) -> str:
    if isinstance(value, Enum):
        return f"{type(value).__name__}.{value.name}"
    plain = value is None or isinstance(value, str | bytes | int | float | tuple)
    return repr(value) if plain else "..."


def declarations(cls: type) -> str:
    """Return the source of a class's public attributes, with their comments."""
    lines = inspect.getsource(cls).splitlines()
    (definition,) = ast.parse("\n".join(lines)).body
    shown: list[str] = []
    for statement in definition.body:
        if isinstance(statement, ast.Assign | ast.AnnAssign) and not ast.unparse(statement).startswith("_"):
            first = statement.lineno - 1
            while lines[first - 1].lstrip().startswith("#"):
                first -= 1
            shown += lines[first : statement.end_lineno]
    return re.sub(r"ClassVar\[(.*?)\]( =|$)", r"\1\2", "\n".join(shown), flags=re.MULTILINE)


def describe_class(name: str, cls: type) -> Iterator[str]:
    """Describe a class and its public members. Aliases and `INTERNAL` members are omitted."""
    bases = [base.__name__ for base in cls.__bases__] if issubclass(cls, BaseException | Enum) else []
    definition = f"class {cls.__name__}" + (f"({', '.join(bases)})" if bases else "")
    attributes = declarations(cls)
    yield f"## `{name}`"
    if attributes:
        yield f"```python\n{definition}:\n{attributes}\n```"
    elif definition != f"class {name}":
        yield f"```python\n{definition}\n```"
    yield markdown(inspect.getdoc(cls) or "")
    own = [base for base in reversed(cls.__mro__) if base.__module__.startswith("seatrial")]
    members = {key: value for base in own for key, value in vars(base).items() if not key.startswith("_")}
    for key, member in sorted(members.items()):
        function = member.fget if isinstance(member, property) else getattr(member, "__func__", member)
        if not inspect.isfunction(function) or function.__name__ != key or key in INTERNAL.get(name, ()):
            continue
        # A property can inherit the docstring of a plain attribute's type, so only its own counts.
        docstring = inspect.cleandoc(member.__doc__ or "") if isinstance(member, property) else inspect.getdoc(function)
        if docstring or not isinstance(member, property):
            yield f"### `{name}.{key}`"
            yield "" if isinstance(member, property) else f"```python\n{signature(key, function)}\n```"
            yield markdown(docstring or "")


def describe_module(title: str, module: ModuleType, introduction: str, **reachable: object) -> Iterator[str]:
    """Describe the names in the module's `__all__`, and the objects that users reach through them."""
    yield f"# {title}"
    yield introduction
    things = {name: getattr(module, name) for name in module.__all__}
    for name, thing in (things | reachable).items():
        if inspect.isclass(thing):
            yield from describe_class("cluster" if thing is scenario.ScenarioCluster else name, thing)
        else:
            yield f"## `{name}`"
            yield f"```python\n{signature(name, thing)}\n```"
            yield markdown(inspect.getdoc(thing) or "")


def python_api() -> Iterator[str]:
    introduction = "Import these names from `seatrial.api` to [write your own components](../guides/own-model.md)."
    yield from describe_module("Python API: extensions and simulation", api, introduction)
    title, *blocks = python_api_sim()
    yield from (f"#{title}", *blocks)


def python_api_scenario() -> Iterator[str]:
    introduction = (
        "Import these names from `seatrial.scenario`. [A pytest test](../guides/pytest.md) receives the "
        "[`cluster`](#cluster) object as a fixture. Use `async with` for methods that return a context manager. "
        "Such a fault is active during the block, and raises `NotSupported` if the cluster does not support it. "
        "The requests of `kv`, `log()` and `members` can raise `Unavailable` if they time out, and `Refused`."
    )
    clients = {"cluster.kv": KeyValue, "cluster.log()": Log, "cluster.members": Members, "cluster.traffic()": Traffic}
    history = {"history": HistoryHandle, "history.record()": Operation}
    title, introduction, *blocks = describe_module(
        "Python API: test clusters and pytest", scenario, introduction, **clients, **history
    )
    yield from (title, introduction)
    shortened = [IN_INTRODUCTION.sub("", block).rstrip().removesuffix("**Raises:**") for block in blocks]
    yield from with_common_arguments(shortened)
    yield from pytest_plugin_sections()


def with_common_arguments(blocks: list[str]) -> Iterator[str]:
    """Yield the descriptions of arguments that recur, and then the blocks without them."""
    lists = [found for block in blocks for found in ARGUMENT_LIST.findall(block)]
    uses = Counter(line for lines in lists for line in lines.splitlines())
    common: dict[str, str] = {}
    for line, count in uses.most_common():
        if count >= COMMON_USES:
            common.setdefault(line.partition(":")[0], line)

    def without_common(found: re.Match[str]) -> str:
        own = [line for line in found[1].splitlines() if line not in common.values()]
        return "**Args:**\n\n" + "\n".join(own) + "\n" if own else ""

    yield "These arguments have the same meaning in every method that does not describe them:"
    yield "\n".join(sorted(common.values()))
    for block in blocks:
        yield re.sub(r"\n{3,}", "\n\n", ARGUMENT_LIST.sub(without_common, block)).strip()


def python_api_sim() -> Iterator[str]:
    introduction = "Import these names from `seatrial.sim` to [simulate a program](../guides/simulate-asyncio.md)."
    return describe_module("Simulation", sim, introduction, **{"network.link()": Link, "zygote.Zygote": Zygote})


PAGES: dict[str, Callable[[], Iterator[str]]] = {
    "cli": cli,
    "system-file": system_file_page,
    "anomalies": anomalies_page,
    "faults": faults_page,
    "histories": histories,
    "files": files,
    "case-files": case_files,
    "python-api": python_api,
    "python-api-scenario": python_api_scenario,
}


@pytest.mark.parametrize("name", PAGES)
def test_the_page_is_current(name: str) -> None:
    if name == "python-api" and not world.__file__.endswith(".py"):
        pytest.skip("the page is generated from docstrings, which mypyc drops")
    title, *blocks = PAGES[name]()
    text = "\n\n".join([title, f"<!-- Generated by: {REGENERATE} -->", *filter(None, blocks)]) + "\n"
    page = (SERVER_PAGES if name == "case-files" else REFERENCE) / f"{name}.md"
    if os.environ.get("SEATRIAL_REWRITE"):
        page.write_text(text)
    assert page.read_text() == text, f"run: {REGENERATE}"


def test_the_guide_to_clients_lists_every_response_that_is_a_definite_failure() -> None:
    page = REFERENCE.parent / "guides/connect-a-client.md"
    rows = {line.split(" | ")[0]: line for line in page.read_text().splitlines()}
    for client, failures in (
        ("| `kv`, Seatrial's HTTP API", http_outcomes.REFUSALS),
        ("| `log`, `groups`: plain producers", outcomes.REFUSED_BEFORE_APPEND.values()),
        ("| `groups`: offset commits", outcomes.REFUSED_BEFORE_COMMIT.values()),
    ):
        for failure in failures:
            assert str(failure) in rows[client], f"{failure} of {client}"
