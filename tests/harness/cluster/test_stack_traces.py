"""A crash is named by its message and its place in the program, however long the stack trace is."""

import json
import shutil
import subprocess
import sys

import pytest

from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.cluster.logs import complaint_in
from seatrial.harness.cluster.stack_traces import frame_of_error
from seatrial.harness.environments.local.process import LOG_TAIL_BYTES, last_words_of
from seatrial.harness.trial.judge.result import identity_of_crash

PROGRAM = """package main
func handleError(depth int) { if depth == 0 { panic("index is behind the snapshot") }; handleError(depth - 1) }
func main() { handleError(60) }
"""


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.skipif(not shutil.which("go"), reason="requires Go")
def test_a_long_panic_of_go_keeps_its_message(tmp_path):
    (tmp_path / "main.go").write_text(PROGRAM)
    log = subprocess.run(["go", "run", "main.go"], cwd=tmp_path, capture_output=True, timeout=280).stderr
    assert len(log) > LOG_TAIL_BYTES
    assert complaint_in(last_words_of(log).decode()) == "panic: index is behind the snapshot"
    later = b"serving\n" * 300 + b"error: the disk is gone\n"
    assert complaint_in(last_words_of(log + later).decode()) == "error: the disk is gone"


def test_the_announcement_of_an_exit_does_not_hide_its_cause():
    trace = "Caused by: java.io.EOFException\n\tat Log.read(Log.java:67)\n\t... 4 more\n"
    assert (
        complaint_in(trace + "129 [main] ERROR Service - Exiting JVM with code 1") == "Caused by: java.io.EOFException"
    )
    with_cause = "ERROR the log is empty, exiting with code 1"
    assert complaint_in(trace + with_cause) == with_cause


CAUSE = "the log has a gap"
CRASHES = {
    "crash.py": ([sys.executable], f'def load(): raise RuntimeError("{CAUSE}")\nload()'),
    "crash.js": (["node"], f'function load() {{ throw new Error("{CAUSE}") }}\nload()'),
    "Crash.java": (
        ["java"],
        f"""class Crash {{ public static void main(String[] words) {{
            throw new RuntimeException("cannot start", new IllegalStateException("{CAUSE}")); }} }}""",
    ),
    "crash.go": (
        ["sh", "-c", 'go build "$0" && ./crash'],
        f'package main\nimport "log"\nfunc load() {{ log.Panic("{CAUSE}") }}\nfunc main() {{ load() }}',
    ),
    "crash.rs": (["sh", "-c", 'rustc "$0" && ./crash'], f'fn main() {{ panic!("{CAUSE}") }}'),
    "traced.rs": (
        ["sh", "-c", 'RUST_BACKTRACE=1; export RUST_BACKTRACE; rustc -g "$0" && ./traced'],
        f'fn load() {{ None::<u8>.expect("{CAUSE}"); }}\nfn main() {{ load() }}',
    ),
    "crash.c": (["sh", "-c", 'cc "$0" && exec ./a.out'], f'#include <assert.h>\nint main() {{ assert(!"{CAUSE}"); }}'),
}
PLACES = {
    "crash.py": ("load", "crash.py:1"),
    "crash.js": ("load", "crash.js:1"),
    "Crash.java": ("Crash.main", "Crash.java:2"),
    "crash.go": ("main.load", "crash.go:3"),
    "crash.rs": ("crash.rs:1", "crash.rs:1"),
    "traced.rs": ("traced::load", "traced.rs:1"),
    "crash.c": ("main", "crash.c:2"),
}


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.parametrize("file", CRASHES)
def test_the_summary_of_a_crash_ends_with_its_cause_and_its_place_is_found_in_each_runtime(file, tmp_path):
    command, source = CRASHES[file]
    tool = "rustc" if file.endswith(".rs") else command[-1].split()[0]
    if not shutil.which(tool):
        pytest.skip(f"requires {tool}")
    (tmp_path / file).write_text(source)
    done = subprocess.run([*command, file], cwd=tmp_path, capture_output=True, text=True, timeout=280)
    crash = NodeExited("node 1", done.returncode, done.stderr.strip())
    assert crash.summary.endswith(CAUSE + "\"' failed." * (tool == "cc")), done.stderr
    identity = identity_of_crash(crash)
    assert (identity.get("place"), identity.get("location")) == PLACES[file], done.stderr
    assert "log has gap" in identity["error"]


@pytest.mark.parametrize(
    ("log", "ending"),
    [
        ("", "status 1"),
        ("error: no peer yet\nthe port is taken", ": the port is taken"),
        ("starting\n\tat Log.read(Log.java:67)", ": at Log.read(Log.java:67)"),
    ],
)
def test_otherwise_the_summary_ends_with_the_last_line(log, ending):
    assert NodeExited("node 1", 1, log).summary.endswith(ending)


def test_crashes_that_are_logged_as_json_are_told_apart_by_their_errors():
    """The fields before the message are alike in all lines, so every failed start of etcd was one finding."""

    def crash(error, time):
        fields = {"level": "fatal", "ts": time, "caller": "etcdmain/etcd.go:157", "msg": "discovery failed"}
        line = json.dumps(fields | {"error": error, "stacktrace": "main.main\n\tmain.go:31"})
        return identity_of_crash(NodeExited("node 1", 1, line))

    first, second = crash("crc mismatch in /runs/found/0.wal", 1), crash("crc mismatch in /tmp/again/7.wal", 2)
    assert first == second == {"error": "discovery failed crc mismatch in wal"}
    assert crash("no snapshot file", 3) == {"error": "discovery failed no snapshot file"}


def test_a_crash_is_not_identified_by_an_earlier_error_in_its_log():
    log = 'Traceback (most recent call last):\n  File "s.py", line 3, in serve\nKeyError: 7\n'
    assert identity_of_crash(NodeExited("node 1", -11, log)) == {"error": "SIGSEGV"}
    assert identity_of_crash(NodeExited("node 1", 1, log + "fatal: no space\n")) == {"error": "fatal no space"}


def test_a_panic_in_gos_library_is_placed_in_its_caller():
    lines = ["panic: runtime error: invalid memory address", "", "goroutine 54 [running]:"]
    lines += ["net/rpc.(*Client).Close(0x0)", "\t/usr/local/go/src/net/rpc/client.go:284 +0x26"]
    lines += ["network.(*Peer).call(0x1)", "\t/src/network/peer.go:75 +0x39f"]
    assert frame_of_error(lines, 0).place == "network.(*Peer).call"
