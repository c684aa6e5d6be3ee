"""Writes the script `reproduce.sh` of a finding, which shows the failure without Seatrial.

Invariant: a script is kept only if it was run and showed the failure, or if the budget left no time to run it. It then
has no `reproduce.log`.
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

from seatrial import private_state
from seatrial.harness.environments.local.nodes import clean_environment
from seatrial.harness.environments.local.persistence import Operation, Tree, mask_path
from seatrial.harness.explore import damage, embedded_host, ledger, private_home, standalone_client
from seatrial.harness.explore.budget import SCRIPTS_UNTIL
from seatrial.harness.explore.confirmation import Confirmation
from seatrial.harness.explore.embedded import ProgramStore
from seatrial.harness.explore.explorer import Exploration
from seatrial.harness.explore.findings import file_of
from seatrial.harness.explore.node_bench import RESTARTED_TWICE
from seatrial.harness.explore.program_bench import status_in
from seatrial.harness.explore.programs import STATUS_VARIABLE, Commands
from seatrial.harness.explore.provenance import CODE, copies
from seatrial.harness.explore.records import OUTAGES, Harm, Phase, State, Step
from seatrial.harness.explore.registers import Registers
from seatrial.harness.explore.subject import Subject
from seatrial.harness.workloads.detect_protocol import Dialect
from seatrial.inputs import plugins
from seatrial.secret_names import LENGTH_MIN, is_secret_variable

SCRIPT: Final = "reproduce.sh"
LOG: Final = "reproduce.log"
WITH_STRACE: Final = "with strace's fault injection"
FROM_SAVED: Final = "from the saved directory"
VERIFIER: Final = "SEATRIAL"  # The variable that names the command. If it is empty, the script verifies nothing.
TIMEOUT_S: Final = 40
NEEDS_STRACE: Final = "strace -o /dev/null true || { echo 'this script needs a working strace' >&2; exit 2; }"
ATTEMPTS: Final = 12
# The system calls that can perform each kind of operation.
CALLS: Final = {
    "create": "openat,open,creat", "open": "openat,open", "read": "read,pread64,readv,getdents64",
    "write": "write,pwrite64,writev,pwritev", "sync": "fsync,fdatasync,msync", "truncate": "ftruncate,fallocate",
    "mkdir": "mkdir,mkdirat", "unlink": "unlink,unlinkat,rmdir", "rename": "rename,renameat,renameat2",
    "link": "link,linkat", "symlink": "symlink,symlinkat", "access": "access,faccessat,faccessat2",
    "stat": "stat,lstat,newfstatat,statx", "fstat": "fstat,newfstatat,statx", "chmod": "chmod,fchmod,fchmodat",
}  # fmt: skip
HEAD: Final = """#!/bin/sh
# Shows the failure in REPORT.md {how}. That needs no Seatrial.
# To verify a fix, apply it to the copies in `code`, or else install it, and run this script with Seatrial installed.
# The exit status is 1 if the failure shows, 0 if Seatrial has verified a fix, and 2 otherwise.
cd "$(dirname "$0")" && here=$PWD && work=$(mktemp -d) && data=$(realpath "$work")/data || exit 2
trap 'rm -rf "$work"' EXIT
trap 'exit 2' INT TERM
seatrial=${{{variable}-$(command -v {seatrial} || command -v seatrial)}}
(
export HOME="$work/home" TMPDIR="$work/tmp" PYTHONUSERBASE="${{PYTHONUSERBASE:-$HOME/.local}}"
unset {base_directories}
mkdir "$HOME" "$TMPDIR" || exit 2"""
# A fault that strace injects shows a bug in the current program. The saved files show only that it once had one.
VERIFY: Final = """)
shown=$?
case $shown in {statuses_to_verify}) ;; *) exit $shown ;; esac
if [ -z "$seatrial" ]; then
  echo 'To verify a fix, install Seatrial and run: seatrial explore --replay . --allow-code'
  [ $shown = 1 ] && exit 1
  exit 2
fi
echo 'exploring the operation again with the current program'
XDG_STATE_HOME=$work "$seatrial" explore --replay . --allow-code
case $? in 0) exit 0 ;; 1) exit 1 ;; *) exit 2 ;; esac
"""
# Runs the client. A failure other than the reported one does not end the script, but is no proof of a fix either.
CLIENT: Final = 'client() { python3 client.py "$@"; case $? in 0) ;; 1) exit 1 ;; 3) other=1 ;; *) exit 2 ;; esac; }'
TAIL: Final = """[ -z "$other" ] || { echo 'the store failed in another way'; exit 2; }"""


class Script:
    """The script for a single node's finding. `portable` names the user's files relative to the finding's directory."""

    def __init__(self, result: Exploration, found: Confirmation, portable: Subject) -> None:
        assert found.outcome.state is not None
        self._result = result
        self._portable = portable
        self._found = found
        self._outcome = found.outcome
        self._fault = found.trail[-1]
        self._state, self._start = found.outcome.state, found.outcome.start
        self._commands = _shell_commands(portable.program) if portable.program else None
        self._protocol = ""  # How `standalone_client` sends requests, if it can.
        if not portable.program and result.subject.uses_registers():
            has_http = result.subject.abilities.dialect not in (None, Dialect.ETCD)
            self._protocol = "lines" if isinstance(result.subject.driver(), ProgramStore) else "http" * has_http

    def write(self, directory: Path, finding: Any) -> str | None:
        """Write and run the script. Return how it shows the failure, or None. `finding` is the entry in the verdict."""
        # A script cannot keep the program away from the user's files, and must not carry copies of them.
        if self._result.subject.home_copies or ledger.outside_paths(self._result.observed):
            return None
        scripts = {WITH_STRACE: self._loop(), FROM_SAVED: self._steps(None)}
        if not self._commands:
            case = self._case(directory, finding)
            (directory / "case.json").write_text(json.dumps(case, indent=1))
            shutil.copy(standalone_client.__file__, directory / "client.py")
            if not (self._protocol or case["log"] or finding["symptom"] == Harm.NO_START):
                # Without requests, only a deletion can show, and the saved directory does not show who deleted.
                scripts = {WITH_STRACE: scripts[WITH_STRACE]} if case["deleted"] else {}
        if scripts.get(WITH_STRACE) and self._start is not None:
            Tree(self._start.operations).lay_out(directory / "before")
        for how in filter(scripts.get, scripts):
            (directory / SCRIPT).write_text(self._text(how, scripts[how]), errors="surrogateescape")
            (directory / SCRIPT).chmod(0o755)
            if self._may_show_failure(directory):
                return how
        for name in (SCRIPT, "case.json", "client.py", "host.py"):
            (directory / name).unlink(missing_ok=True)
        return None

    def _text(self, how: str, steps: Sequence[str]) -> str:
        """Return the text of a script that runs these steps. `how` names its way of injecting the fault."""
        head = HEAD.format(
            how=how,
            variable=VERIFIER,
            seatrial=shlex.quote(str(Path(sys.executable).with_name("seatrial"))),
            base_directories=" ".join(private_home.BASE_DIRECTORIES),
        )
        ending = [] if self._commands else [TAIL]
        # After the steps, the script may go on to explore the current program. That depends on their exit status:
        # - 0: The failure did not show. Go on, to verify the fix.
        # - 1, with strace: The failure showed in the current program. Stop.
        # - 1, from saved files: The program that wrote them had the bug, but may have been fixed since. Go on.
        statuses_to_verify = "0" if how == WITH_STRACE else "0|1"  # a pattern for the shell's `case`
        verify = VERIFY.format(statuses_to_verify=statuses_to_verify)
        return "\n".join([head, *self._control(), *steps, *ending, "echo 'the failure did not show'", verify])

    def _may_show_failure(self, directory: Path) -> bool:
        """Run the script. Return True if it shows the failure, or if the budget ends first."""
        budget = self._result.budget
        if (seconds := min(TIMEOUT_S, budget.left_s(SCRIPTS_UNTIL))) <= 0:
            return True
        path = f"{Path(sys.executable).parent}:{os.environ.get('PATH', os.defpath)}"
        environment = clean_environment({"PATH": path, "PYTHONDONTWRITEBYTECODE": "1", VERIFIER: ""})
        command = ["timeout", "-k", "5", str(seconds), "sh", str(directory.absolute() / SCRIPT)]
        ran = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False, env=environment)
        if ran.returncode == 1:
            (directory / LOG).write_bytes(ran.stdout[-4000:] + ran.stderr[-4000:])
        return ran.returncode == 1 or budget.left_s(SCRIPTS_UNTIL) <= 0

    def _control(self) -> list[str]:
        """Return a run without a fault. A program that cannot run here must look like neither the bug nor its fix."""
        if not self._commands:
            return ["other=", CLIENT, 'python3 client.py control "$data" || { cat "$data.log"; exit 2; }']
        setup, command, check = self._commands
        return [
            f'mkdir "$data" && (cd "$data" && {setup} && {command} && {STATUS_VARIABLE}=0 {check}) ||',
            "  { echo 'the set-up, the command or the check fails without any fault' >&2; exit 2; }",
        ]

    def _steps(self, strace: str | None) -> list[str]:
        """Return the commands that inject the fault with `strace`, or else copy the saved directory, and check."""
        if not self._commands:
            saved = "data" if strace is None else "before" if self._start else ""
            calls = [f'prepare "$data" {saved}'.strip(), *([f'run "$data" {strace}'] if strace else [])]
            calls += ['check "$data"'] * (1 + (self._fault.mode in RESTARTED_TWICE))
            return [_fresh_private(saved=strace is None), *(f"client {call}" for call in calls)]
        setup, command, check = self._commands
        lines = ['rm -rf "$data" && cp -a data "$data" || exit 2', f"status={status_in(self._state)}"]
        if strace is not None:
            lines = [f'rm -rf "$data" && mkdir "$data" && (cd "$data" && {setup}) || exit 2']
            lines += [f'(cd "$data" && {strace} {command})', "status=$?"]
        lines[0] = f"{_fresh_private(saved=strace is None)}; {lines[0]}"
        return [*lines, f'(cd "$data" && {STATUS_VARIABLE}=$status {check}) || exit 1']

    def _loop(self) -> list[str]:
        """Return a shell loop that injects the last fault at each likely call, or nothing if strace cannot do that."""
        fault, start, recorded = self._fault, self._start, self._result.recorded[0]
        point = fault.at if fault.is_error else fault.following
        if not (fault.is_live and fault.mode != "short" and point and point.kind in CALLS and shutil.which("strace")):
            return []
        if not (self._commands or self._protocol or point.phase in (Phase.FIRST_BOOT, Phase.RECOVERY)):
            return []
        if self._protocol == "http" and point.phase.startswith(Phase.MAINTENANCE):  # Only the driver can request it.
            return []
        first = len(start.operations) if start and start.unsynced_remain else 0
        own = [one for one in self._state.before[first:] if not one.external]
        failed = next((index for index, one in enumerate(own) if one.error), len(own))
        same = (recorded.operations[n] for n, one in recorded.points().items() if one == point)
        operation = own[failed] if fault.is_error else next(same, Operation(point.kind, file_of(point.label)))
        path = operation.path
        if path.startswith(("/", "../")):  # strace matches only paths in the data directory here.
            return []
        masked = mask_path(path, own[-1].masks if own else ())
        # strace counts each system call separately, so an earlier open of the file would always be hit first.
        opens = ",openat" if point.kind == "truncate" and not operation.offset else ""
        calls = ",".join(f"?{name}" for name in (CALLS[point.kind] + opens).split(","))
        strace, action = f"strace -f -qq -e 'trace={calls}'", f"error={fault.mode}" if fault.is_error else "signal=KILL"
        lines = [NEEDS_STRACE]
        is_random = masked != mask_path(path, ()) or re.search(r"[#*]|(?<![0-9a-f])(?!00)[0-9a-f]{8}", path)
        # The path of a kill is that of the whole recording, and fewer requests lead to other numbers in names.
        if is_random or (fault.omitted and not fault.is_error and masked != path):
            file = (
                '(/data.*|"(./)?)'
                + ".*".join(re.sub(r"[^\w/-]", ".", part) for part in re.split(r"[#*]", masked))
                + '[">]'
            )
            count = '{ split($2, call, "("); n = ++seen[$1 call[1]] } $0 ~ ENVIRON["file"] { print n }'
            lines += ["# The name of the file varies, so a run without a fault finds the numbers of its calls."]
            lines += self._steps(f'{strace} -y -o "$work/calls"')[: 2 if self._commands else 3]
            lines += [f"numbers=$(file={shlex.quote(file)} awk '{count}' \"$work/calls\" | tail -n {ATTEMPTS} | tac)"]
        else:
            alike = {"create": "open", "open": "create", "stat": "fstat", "fstat": "stat"}.get(point.kind)
            guess = 1 + sum(one.kind in (point.kind, alike) and one.path == path for one in own[:failed])
            strace += f' -P "$data"{shlex.quote("/" + path) if path != "." else ""}'
            # A program that runs in the directory uses relative paths, which strace compares literally.
            strace += f" -P {shlex.quote(path)}" if self._commands else ""
            numbers = sorted(range(1, guess + ATTEMPTS), key=lambda number: abs(number - guess - 0.1))[:ATTEMPTS]
            lines += ["# The number of the call can vary, so the neighbouring calls are tried too."]
            lines += [f"numbers='{' '.join(map(str, numbers))}'"]
        steps = self._steps(f"{strace} -o /dev/null -e 'inject={calls}:{action}:when='$when")
        body = (f"  {line}" for line in ('echo "injecting the fault at call $when"', *steps))
        return [*lines, "for when in $numbers; do", *body, "done"]

    def _case(self, directory: Path, finding: Any) -> dict[str, Any]:
        """Return the content of case.json, which `standalone_client` reads."""
        subject = self._result.subject
        state, start = self._state, self._start
        fault = self._fault
        launch = self._outcome.launch
        assert launch is not None
        workload = subject.new_workload()
        argv = launch.argv
        earlier = start.steps if start else ()
        moved = {str(old.resolve()): f"./{new}" for old, new in copies(subject, self._portable)}
        # Node.js finds the packages of a program above its file, so the copy needs them too.
        packages = (parent / "node_modules" for file in moved if file.endswith("js") for parent in Path(file).parents)
        if modules := next(filter(Path.is_dir, packages), None):
            (directory / modules.name).symlink_to(modules)
        if embedded_host.__file__ in argv:
            argv = ["python3", *argv[1:]]
            moved[embedded_host.__file__] = Path(shutil.copy(embedded_host.__file__, directory / "host.py")).name
        if (file := plugins.file_of(subject.system)) and file.suffix != ".py":
            moved |= {str(file.resolve().with_name(one.name)): f"./code/{one.name}" for one in directory.glob("code/*")}

        def fields(step: Step | str) -> dict[str, Any]:
            if isinstance(step, str):
                return {"type": step}
            assert isinstance(workload, Registers)
            value = {"value": str(workload.pad(step.request.value))} if step.request.f == "write" else {}
            return {"type": step.request.f, "key": step.request.key, **value}

        def writes(steps: Sequence[Step]) -> list[Any]:
            return [[one.request.key, fields(one).get("value"), one.ok] for one in steps if self._protocol]

        reads = [{"type": "read", "key": key} for key in dict.fromkeys(one.request.key for one in earlier)]
        remaining, old = Tree(state.operations).paths(), Tree(start.operations if start else ()).paths()
        deleted = [one.path for one in damage.reaction(state) if one.path in old and one.path not in remaining]
        log = max(re.split(r"\d+|\$DATA", finding["last_log_line"]), key=len)
        return {
            "command": [moved.get(str(Path(word).resolve()), word) if word else word for word in argv],
            "environment": {name: _without_secrets(value) for name, value in launch.environment.items()},
            "protocol": self._protocol,
            "http": launch.http,
            "timeout": round(self._result.timeout / (1 if self._protocol else 2), 1),  # Else it is always awaited.
            "directory": launch.directory,
            "configuration": {name: text.decode(errors="replace") for name, text in state.configuration.items()},
            "outage": finding["symptom"] in OUTAGES,
            "log": log,
            "deleted": [] if self._protocol or log or finding["symptom"] == Harm.NO_START else deleted,
            "graceful": fault.graceful or fault.at.phase == Phase.SHUTDOWN,
            "stop_at_error": fault.sudden or not fault.is_error,
            "requests": [*reads, *map(fields, requests_of(state, len(earlier)))] if self._protocol else [],
            "writes": {"data": writes(state.steps), "before": writes(earlier)},
        }


def _without_secrets(text: str) -> str:
    """Replace the values that a driver has taken from the user's variables by ${NAME}, which the client fills in."""
    for name, value in (os.environ | {"SEATRIAL_PASSWORD": private_state.password()}).items():
        if len(value) >= LENGTH_MIN and (value == text or is_secret_variable(name)):
            text = text.replace(value, f"${{{name}}}")
    return text


def _fresh_private(*, saved: bool) -> str:
    """Return a command that empties HOME and TMPDIR. If `saved`, it then fills them with the files after the fault."""
    fill = '; for one in home tmp; do [ ! -d $one ] || cp -a $one "$work"; done' if saved else ""
    return f'rm -rf "$work/home" "$work/tmp"; mkdir "$work/home" "$work/tmp"{fill}'


def _shell_commands(program: Commands) -> list[str]:
    """Return the setup, the command and the check, which find the copies of their scripts below `$here`."""
    here = program.with_files(lambda file: Path("@HERE@", file) if file.parts[:1] == (CODE,) else None)
    texts = (here.setup, here.command, here.check)
    return ["sh -c " + shlex.quote(f"{text} ").replace("@HERE@", "'\"$here\"'") for text in texts]


def requests_of(state: State, first: int = 0) -> Iterator[Step | str]:
    """Yield the client's requests from the step `first` on, with the names of the maintenance operations."""
    for index in range(first, len(state.steps) + 1):
        yield from (name for steps, name in state.maintenance if steps == index)
        yield from state.steps[index : index + 1]
