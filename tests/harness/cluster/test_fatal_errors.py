"""A crash is blamed on the error that the log marks as fatal, whatever other threads log before the process exits."""

import shutil
import subprocess
import sys

import pytest

from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.environments.local.process import LOG_TAIL_BYTES, crash_log_of
from seatrial.harness.trial.judge.result import identity_of_crash


def java(heading, error, function, depth=3):
    frames = f"\tat {function}(Store.java:7)\n" + "\tat java.base/java.lang.Thread.run(Thread.java:840)\n" * depth
    return f"{heading}\n{error}\n{frames}" if heading else f"{error}\n{frames}"


def python(heading, error, *functions):
    frames = "".join(f'  File "/src/store.py", line 7, in {function}\n    step()\n' for function in functions)
    return f"{heading}\nTraceback (most recent call last):\n{frames}{error}\n"


def go(heading, function):
    return f"{heading}\n{function}(0x1)\n\t/src/store.go:7 +0x1d\n"


def rust(thread, message, file):
    return f"thread '{thread}' panicked at src/{file}:7:5:\n{message}\nnote: run with `RUST_BACKTRACE=1` to see more\n"


GAP, CLOSED = "java.io.IOException: the log has a gap", "java.io.IOException: the server is not running"
SEVERE = java("41 [Sync] ERROR store.Critical - Severe unrecoverable error, from thread : Sync", GAP, "store.Log.sync")
ERROR = java("[2026-01-15 08:16:50,201] ERROR Could not append (store.Log)", GAP, "store.Log.sync")
WARNING = java("42 [Worker-2] WARN store.Connection - Close of session 0x0", CLOSED, "store.Connection.read")
OTHER_ERROR = WARNING.replace("WARN", "ERROR")
NOTE = "43 [main] INFO store.Server - shutting down\n"
FAREWELL = "44 [main] ERROR store.Service - Exiting JVM with code 1\n"
CAUSED = java("", f"Caused by: {CLOSED}", "store.Socket.read") + "\t... 4 more\n"
UNCAUGHT = python("INFO:store:loading", "ValueError: the log has a gap", "<module>", "sync")
LOGGED = python("WARNING:store:dropped a peer", "ConnectionError: reset", "serve", "read")
CHAINED = python("\nDuring handling of the above exception, another exception occurred:\n", "OSError: closed", "serve")
NODE = "Error: the log has a gap\n    at sync (/src/store.js:7:5)\n"


def crash_after(log):
    return NodeExited("node 1", 1, crash_log_of(log.encode()))


@pytest.mark.parametrize(
    ("fatal", "later", "place"),
    [
        (SEVERE, WARNING, "store.Log.sync"),
        (SEVERE, OTHER_ERROR + FAREWELL, "store.Log.sync"),
        (SEVERE, "42 [Sync] INFO store.Listener - Thread Sync exits, error code 1\n" + NOTE, "store.Log.sync"),
        (SEVERE, NOTE * 60 + WARNING * 10 + FAREWELL, "store.Log.sync"),
        (ERROR, WARNING + CAUSED + NOTE, "store.Log.sync"),
        (ERROR, java("42 [Worker-2] WARN store.Connection - Close", CLOSED, "store.Deep.read", 60), "store.Log.sync"),
        (ERROR, WARNING.replace("WARN", "INFO") + NOTE, "store.Log.sync"),
        (
            ERROR,
            WARNING.replace("Close of session", "Interrupted, exiting").replace("WARN", "DEBUG") + NOTE,
            "store.Log.sync",
        ),
        (java("", f'Exception in thread "main" {GAP}', "store.Log.sync"), OTHER_ERROR, "store.Log.sync"),
        (java("", f'Exception in thread "main" {GAP}', "store.Log.sync", 60), "", "store.Log.sync"),
        ("41 [Sync] ERROR store.Log - the log has a gap\n", WARNING, None),
        (UNCAUGHT, LOGGED, "sync"),
        (UNCAUGHT, LOGGED + CHAINED, "sync"),
        (UNCAUGHT, LOGGED.replace("WARNING", "ERROR"), "sync"),
        (UNCAUGHT, python("Exception ignored in: <function Log.__del__>", "AttributeError: file", "__del__"), "sync"),
        (UNCAUGHT, python("Exception in thread Thread-1 (serve):", "ValueError: closed file", "serve"), "sync"),
        (
            go("2026-01-15T08:16:50Z\terror\tstore.go:7\tthe log has a gap", "main.sync"),
            go('2026-01-15T08:16:50Z\twarn\tpeer.go:9\tdropped a peer\t{"error": "EOF"}', "main.read"),
            "main.sync",
        ),
        (rust("main", "the log has a gap", "log.rs"), rust("peer", "PoisonError", "peer.rs"), "log.rs:7"),
        (f"[error] {NODE}", "[warn] dropped a peer Error: reset\n    at read (/src/peer.js:9:5)\n", "sync"),
    ],
)
def test_what_other_threads_log_after_a_fatal_error_changes_nothing(fatal, later, place):
    crash = crash_after(fatal + later)
    assert identity_of_crash(crash) == identity_of_crash(crash_after(fatal))
    assert identity_of_crash(crash).get("place") == place
    assert crash.summary.endswith("the log has a gap")


@pytest.mark.parametrize(
    ("earlier", "fatal", "place"),
    [
        (OTHER_ERROR, ERROR, "store.Log.sync"),
        (OTHER_ERROR + NOTE, java("", GAP, "store.Log.sync"), "store.Log.sync"),
        (WARNING, java("", f'Exception in thread "Sync" {GAP}', "store.Log.sync"), "store.Log.sync"),
        (OTHER_ERROR, java("41 WARN Could not append, exiting", GAP, "store.Log.sync"), "store.Log.sync"),
        (SEVERE.replace(GAP, CLOSED) + WARNING, "fatal: the log has a gap\n", None),
        (LOGGED.replace("WARNING", "ERROR"), UNCAUGHT.replace("INFO", "WARNING"), "sync"),
        (LOGGED, UNCAUGHT.partition("\n")[2], "sync"),
        (
            "WARN a peer is slow\n",
            go("panic: the log has a gap\nINFO serving\n\ngoroutine 7 [running]:", "main.sync"),
            "main.sync",
        ),
        ("WARN a peer is slow\n", f"{NODE}\nNode.js v20.1.0\n", "sync"),
    ],
)
def test_the_last_error_is_the_fatal_one_unless_an_earlier_one_is_worse(earlier, fatal, place):
    identity = identity_of_crash(crash_after(earlier + fatal))
    assert identity["error"].endswith("the log has gap")
    assert identity.get("place") == place


@pytest.mark.parametrize("log", [WARNING + FAREWELL, WARNING + CAUSED * 12, LOGGED + CHAINED, LOGGED + NOTE])
def test_a_warning_alone_gives_no_place(log):
    assert "place" not in identity_of_crash(crash_after(NOTE * 50 + log))


def test_a_last_line_that_reports_a_failure_is_preferred_to_a_logged_error():
    logged, last = "08:17:07 [ERROR] net: lost a peer\n", "08:17:07 failed to join the cluster\n"
    assert identity_of_crash(crash_after(logged + last)) == identity_of_crash(crash_after(last))
    for later in ("08:17:07 closing the files\n", "08:17:07 [INFO] net: failed to reach a peer\n"):
        assert identity_of_crash(crash_after(logged + later)) == identity_of_crash(crash_after(logged))


def test_an_error_that_the_process_has_long_survived_stays_out_of_its_last_words():
    crash = crash_after(ERROR + NOTE * 60 + "the port is taken\n")
    assert len(crash.log_tail) <= LOG_TAIL_BYTES
    assert identity_of_crash(crash) == {"error": "the port is taken"}


PROGRAMS = {
    "Store.java": (
        "java",
        """import java.util.logging.*;
        class Store {
            static void sync() { throw new IllegalStateException("the log has a gap"); }
            static void read() { Logger.getGlobal().log(Level.WARNING, "dropped a peer", new Error("reset")); }
            public static void main(String[] words) {
                try { sync(); } catch (Exception error) { Logger.getGlobal().log(Level.SEVERE, "stopping", error); }
                read();
                System.exit(1);
            }
        }""",
        "Store.sync",
    ),
    "store.py": (
        sys.executable,
        """import atexit, logging
def sync(): raise ValueError("the log has a gap")
def close():
    try: {}["peer"]
    except KeyError: logging.warning("dropped a peer", exc_info=True)
    raise OSError("closed")
atexit.register(close)
sync()""",
        "sync",
    ),
}


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.parametrize("file", PROGRAMS)
def test_the_fatal_error_is_found_in_the_output_of_a_real_logger(file, tmp_path):
    tool, source, place = PROGRAMS[file]
    if not shutil.which(tool):
        pytest.skip(f"requires {tool}")
    (tmp_path / file).write_text(source)
    log = subprocess.run([tool, file], cwd=tmp_path, capture_output=True, text=True, timeout=280).stderr
    assert "dropped a peer" in log
    assert identity_of_crash(crash_after(log)).get("place") == place, log
