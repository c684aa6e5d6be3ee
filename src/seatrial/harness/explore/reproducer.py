"""Writes the script `reproduce.sh` of a finding, which shows the failure without Seatrial.

Invariant: a script is kept only if it was run and showed the failure.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

from seatrial.harness.explore import damage, embedded_host, standalone_client
from seatrial.harness.explore.confirmation import Confirmation
from seatrial.harness.explore.embedded import ProgramStore
from seatrial.harness.explore.node_bench import RESTARTED_TWICE
from seatrial.harness.explore.program_bench import KILLED, status_in
from seatrial.harness.explore.programs import STATUS_VARIABLE, Commands
from seatrial.harness.explore.provenance import CODE, copies
from seatrial.harness.explore.records import COMMAND, OUTAGES, SHUTDOWN, Incarnation, State, Step
from seatrial.harness.explore.registers import Registers
from seatrial.harness.explore.subject import Subject
from seatrial.harness.local.nodes import clean_environment
from seatrial.harness.local.persistence import Tree, mask_path
from seatrial.harness.workloads.detect_protocol import Dialect
from seatrial.history import OpType
from seatrial.inputs import plugins

SCRIPT: Final = "reproduce.sh"
WITH_STRACE, FROM_SAVED = "with strace's fault injection", "from the saved directory"
TIMEOUT_S: Final = 20
ATTEMPTS: Final = 12
# The system calls that can perform each kind of operation.
CALLS: Final = {
    "create": "openat,open,creat", "open": "openat,open", "read": "read,pread64,readv,getdents64",
    "write": "write,pwrite64,writev,pwritev", "sync": "fsync,fdatasync,msync", "truncate": "ftruncate,fallocate,openat",
    "mkdir": "mkdir,mkdirat", "unlink": "unlink,unlinkat,rmdir", "rename": "rename,renameat,renameat2",
    "link": "link,linkat", "symlink": "symlink,symlinkat", "access": "access,faccessat,faccessat2",
    "stat": "stat,lstat,newfstatat,statx", "fstat": "fstat,newfstatat,statx", "chmod": "chmod,fchmod,fchmodat",
}  # fmt: skip
HEAD: Final = """#!/bin/sh
# Shows the failure in REPORT.md {how}.
# The exit status is 1 if the failure shows, 0 if it does not, and 2 if this script cannot run.
cd "$(dirname "$0")" && here=$PWD && work=$(mktemp -d) && data=$(realpath "$work")/data || exit 2
trap 'rm -rf "$work"' EXIT
trap 'exit 2' INT TERM
"""


def write_script(
    directory: Path, subject: Subject, portable: Subject, found: Confirmation, recorded: Incarnation, finding: Any
) -> str | None:
    """Write and run the script for a single node's finding. Return how it shows the failure, or None if it cannot.

    `portable` names the user's files relative to `directory`, and `finding` is the finding's entry in the verdict.
    """
    state, start = found.outcome.state, found.outcome.start
    assert state is not None
    if portable.program is None:
        case = _case(directory, subject, portable, found, finding)
        (directory / "case.json").write_text(json.dumps(case, indent=1))
        shutil.copy(standalone_client.__file__, directory / "client.py")
    scripts = {FROM_SAVED: _steps(portable, found, None)}
    if shutil.which("strace") and (injection := _injection(found, recorded)):
        if start is not None:
            Tree(start.operations).lay_out(directory / "before")
        loop = _loop(portable, found, *injection)
        scripts = {WITH_STRACE: loop} | scripts
    environment = clean_environment({"PATH": f"{Path(sys.executable).parent}:{os.environ.get('PATH', os.defpath)}"})
    environment["PYTHONDONTWRITEBYTECODE"] = "1"
    # A store that cannot start here, or a check that cannot run, must not look like the failure.
    control = 'python3 client.py control "$data" || { cat "$data.log"; exit 2; }\n'
    if portable.program is not None:
        setup, _, check = _shell_commands(portable.program)
        control = f'mkdir "$data" && (cd "$data" && {setup} && {STATUS_VARIABLE}={KILLED} {check}) || exit 2\n'
    for how, body in scripts.items():
        (directory / SCRIPT).write_text(HEAD.format(how=how) + control + body + "echo 'the failure did not show'\n")
        (directory / SCRIPT).chmod(0o755)
        command = ["timeout", "-k", "5", str(TIMEOUT_S), "sh", str(directory.absolute() / SCRIPT)]
        ran = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False, env=environment)
        if ran.returncode == 1:
            (directory / "reproduce.log").write_bytes(ran.stdout[-4000:] + ran.stderr[-4000:])
            return how
    for name in (SCRIPT, "case.json", "client.py", "host.py"):
        (directory / name).unlink(missing_ok=True)
    return None


def _loop(subject: Subject, found: Confirmation, strace: str, inject: str, choice: Sequence[int] | str) -> str:
    """Return a shell loop that injects the fault at each call with these numbers, or whose file matches this regex."""
    lines = ["command -v strace >/dev/null || { echo 'install strace' >&2; exit 2; }"]
    if isinstance(choice, str):
        lines += ["# The file has a random name, so a run without a fault finds the numbers of its calls."]
        lines += _steps(subject, found, f'{strace} -y -o "$work/calls"').splitlines()[:2]
        count = '{ split($2, call, "("); n = ++seen[$1 call[1]] } $0 ~ ENVIRON["file"] { print n }'
        lines += [f"numbers=$(file={shlex.quote(choice)} awk '{count}' \"$work/calls\" | tail -n {ATTEMPTS} | tac)"]
    else:
        lines += ["# The number of the call can vary, so the neighbouring calls are tried too."]
        lines += [f"numbers='{' '.join(map(str, choice))}'"]
    steps = ['echo "injecting the fault at call $when"', *_steps(subject, found, f"{strace} {inject}").splitlines()]
    return "\n".join([*lines, "for when in $numbers; do", *(f"  {line}" for line in steps), "done\n"])


def _steps(subject: Subject, found: Confirmation, strace: str | None) -> str:
    """Return the shell commands that inject the fault with `strace`, or else copy the saved directory, and check."""
    assert found.outcome.state is not None
    if subject.program is None:
        saved = "data" if strace is None else "before" if found.outcome.start else ""
        lines = [f'python3 client.py prepare "$data" {saved}'.strip()]
        lines += [f'python3 client.py run "$data" {strace}'] if strace else []
        lines += ['python3 client.py check "$data"'] * (1 + (found.trail[-1].mode in RESTARTED_TWICE))
        return "".join(f"{line} || exit\n" for line in lines)
    setup, command, check = _shell_commands(subject.program)
    lines = ['rm -rf "$data" && cp -a data "$data" || exit 2', f"status={status_in(found.outcome.state)}"]
    if strace is not None:
        lines = [f'rm -rf "$data" && mkdir "$data" && (cd "$data" && {setup}) || exit 2']
        lines += [f'(cd "$data" && {strace} {command})', "status=$?"]
    return "\n".join([*lines, f'(cd "$data" && {STATUS_VARIABLE}=$status {check}) || exit 1\n'])


def _shell_commands(program: Commands) -> list[str]:
    """Return the setup, the command and the check, which find the copies of their scripts below `$here`."""
    here = program.with_files(lambda file: Path("@HERE@", file) if file.parts[:1] == (CODE,) else None)
    texts = (here.setup, here.command, here.check)
    return ["sh -c " + shlex.quote(f"{text} ").replace("@HERE@", "'\"$here\"'") for text in texts]


def _injection(found: Confirmation, recorded: Incarnation) -> tuple[str, str, Sequence[int] | str] | None:
    """Return the arguments of `_loop` for the last fault, or None if strace cannot inject it."""
    fault, state = found.trail[-1], found.outcome.state
    point = fault.at if fault.is_error else fault.following
    assert state is not None
    if not fault.is_live or fault.mode == "short" or point is None or (kind := point.label.split()[0]) not in CALLS:
        return None
    first = len(found.outcome.start.operations) if found.outcome.start and found.outcome.start.unsynced_remain else 0
    own = [one for one in state.before[first:] if not one.external]
    failed = next((index for index, one in enumerate(own) if one.error), len(own))
    operation = own[failed] if fault.is_error else None
    operation = operation or next(
        (recorded.operations[n] for n, one in recorded.points().items() if one == point), None
    )
    path = operation.path if operation else point.label.partition(" ")[2].partition(" -> ")[0]
    masks = own[-1].masks if own else ()
    calls = ",".join(f"?{name}" for name in CALLS[kind].split(","))
    strace, action = f"strace -f -qq -e 'trace={calls}'", f"error={fault.mode}" if fault.is_error else "signal=KILL"
    inject = f"-o /dev/null -e 'inject={calls}:{action}:when='$when"
    if mask_path(path, masks) != mask_path(path, ()) or re.search(r"[#*]|(?<![0-9a-f])(?!00)[0-9a-f]{8}", path):
        parts = re.split(r"[#*]", mask_path(path, masks))
        return strace, inject, "/data.*" + ".*".join(re.sub(r"[^\w/-]", ".", part) for part in parts) + '[">]'
    alike = {"create": ("open",), "open": ("create",), "stat": ("fstat",), "fstat": ("stat",)}.get(kind, ())
    guess = 1 + sum(one.kind in (kind, *alike) and one.path == path for one in own[:failed])
    strace += f' -P "$data"{shlex.quote("/" + path) if path != "." else ""}'
    # A program that runs in the directory uses relative paths, which strace compares literally.
    strace += f" -P {shlex.quote(path)}" if point.phase == COMMAND else ""
    return strace, inject, sorted(range(1, guess + ATTEMPTS), key=lambda number: abs(number - guess - 0.1))[:ATTEMPTS]


def requests_of(state: State, first: int = 0) -> Iterator[Step | str]:
    """Yield the client's requests from the step `first` on, with the names of the maintenance operations."""
    for index in range(first, len(state.steps) + 1):
        yield from (name for steps, name in state.maintenance if steps == index)
        yield from state.steps[index : index + 1]


def _case(directory: Path, subject: Subject, portable: Subject, found: Confirmation, finding: Any) -> dict[str, Any]:
    """Return the content of case.json, which `standalone_client` reads."""
    state, start, launch, fault = found.outcome.state, found.outcome.start, found.launch, found.trail[-1]
    assert state is not None
    workload, protocol = subject.new_workload(), ""
    if isinstance(workload, Registers) and isinstance(subject.driver(), ProgramStore):
        protocol = "lines"
    elif isinstance(workload, Registers) and subject.abilities.dialect not in (None, Dialect.ETCD):
        protocol = "http"
    moved = {str(old.resolve()): f"./{new}" for old, new in copies(subject, portable)}
    if embedded_host.__file__ in launch.argv:
        moved[embedded_host.__file__] = Path(shutil.copy(embedded_host.__file__, directory / "host.py")).name
    if (file := plugins.file_of(subject.system)) and file.suffix == ".toml":
        moved |= {str(file.resolve().with_name(one.name)): f"./code/{one.name}" for one in directory.glob("code/*")}

    argv = ["python3", *launch.argv[1:]] if embedded_host.__file__ in launch.argv else launch.argv

    def fields(step: Step | str) -> dict[str, Any]:
        if isinstance(step, str):
            return {"type": step}
        is_write = step.request.f == "write" and isinstance(workload, Registers)
        value = {"value": str(workload.pad(step.request.value))} if is_write else {}  # type: ignore[attr-defined]
        return {"type": step.request.f, "key": step.request.key, **value}

    def writes(steps: Sequence[Step]) -> list[Any]:
        return [
            [one.request.key, fields(one).get("value"), one.completion.type is OpType.OK] for one in steps if protocol
        ]

    reads = [
        {"type": "read", "key": key} for key in dict.fromkeys(one[0] for one in writes(start.steps if start else ()))
    ]
    remaining, old = Tree(state.operations).paths(), Tree(start.operations if start else ()).paths()
    deleted = [one.path for one in damage.reaction(state) if one.path in old and one.path not in remaining]
    return {
        "command": [moved.get(str(Path(word).resolve()), word) if word else word for word in argv],
        "environment": launch.environment,
        "protocol": protocol,
        "http": launch.http,
        "timeout": round(max(2.0, found.timeout / 4), 1),
        "directory": launch.directory,
        "configuration": {name: text.decode(errors="replace") for name, text in state.configuration.items()},
        "outage": finding["symptom"] in OUTAGES,
        "log": max(re.split(r"\d+|\$DATA", finding["last_log_line"]), key=len),
        "deleted": [] if protocol else deleted,
        "graceful": fault.graceful or fault.at.phase == SHUTDOWN,
        "stop_at_error": fault.sudden or not fault.is_error,
        "requests": [*reads, *map(fields, requests_of(state, len(start.steps) if start else 0))] if protocol else [],
        "writes": {"data": writes(state.steps), "before": writes(start.steps if start else ())},
    }
