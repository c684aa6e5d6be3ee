"""A crash is named by its message, however long the stack trace is."""

import json
import shutil
import subprocess
import sys

import pytest

from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.cluster.logs import complaint_in
from seatrial.harness.environments.local.process import LOG_TAIL_BYTES, last_words_of
from seatrial.harness.search.findings import symptoms_of

PROGRAM = """package main
func handleError(depth int) { if depth == 0 { panic("index is behind the snapshot") }; handleError(depth - 1) }
func main() { handleError(60) }
"""


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.timeout(300)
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
    "crash.py": ([sys.executable], f'raise RuntimeError("{CAUSE}")'),
    "crash.js": (["node"], f'function load() {{ throw new Error("{CAUSE}") }}\nload()'),
    "Crash.java": (
        ["java"],
        f"""class Crash {{ public static void main(String[] words) {{
            throw new RuntimeException("cannot start", new IllegalStateException("{CAUSE}")); }} }}""",
    ),
    "crash.go": (
        ["sh", "-c", 'go build "$0" && ./crash'],
        f'package main\nfunc main() {{ panic("{CAUSE}") }}',
    ),
    "crash.rs": (["sh", "-c", 'rustc "$0" && ./crash'], f'fn main() {{ panic!("{CAUSE}") }}'),
}


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.timeout(300)
@pytest.mark.parametrize("file", CRASHES)
def test_the_summary_of_a_crash_ends_with_its_cause_in_each_runtime(file, tmp_path):
    command, source = CRASHES[file]
    tool = command[-1].split()[0]
    if not shutil.which(tool):
        pytest.skip(f"requires {tool}")
    (tmp_path / file).write_text(source)
    done = subprocess.run([*command, file], cwd=tmp_path, capture_output=True, text=True, timeout=280)
    summary = NodeExited("node 1", done.returncode, done.stderr.strip()).summary
    assert summary.endswith(CAUSE), done.stderr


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
        summary = NodeExited("node 1", 1, line).summary
        return {"name": "process-crashed", "message": summary, "detail": {"log_tail": line}}

    crashes = [crash('crc mismatch in "0.wal"', 1), crash('crc mismatch in "7.wal"', 2), crash("no snapshot file", 3)]
    symptoms = symptoms_of({"checkers": [{"validity": "INVALID", "anomalies": crashes}]})
    assert [symptom.message for symptom in symptoms] == [
        'node 1 exited with status 1: discovery failed: crc mismatch in "0.wal"',
        "node 1 exited with status 1: discovery failed: no snapshot file",
    ]
