"""Threads of real runtimes die of a bug, or of a connection's error. Only the first is reported."""

import json
import shutil
import subprocess
import sys

import pytest

from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.dead_threads import dead_threads, reportable_deaths
from seatrial.history import FaultEvent

PYTHON = """
import asyncio, json, socket, threading
def apply(): raise ValueError("the index 7 is behind")
def reset(): socket.socket().send(b"x")
def wrapped():
    try: reset()
    except OSError as error: raise RuntimeError("no peer") from error
def cut_short(): json.loads(b"")
def clean_up():
    try: reset()
    except OSError: {}["ConnectionError"]
def caught():
    try: apply()
    except ValueError: import traceback; traceback.print_exc()
async def tick(): raise RuntimeError("no tick")
async def main(): asyncio.create_task(tick()); await asyncio.sleep(0)
for function in apply, apply, reset, wrapped, cut_short, clean_up, caught:
    thread = threading.Thread(target=function); thread.start(); thread.join()
asyncio.run(main())
"""
RUST = """
fn main() {
    std::thread::spawn(|| assert!(std::env::args().len() > 7, "the index is behind")).join().ok();
    std::thread::spawn(|| Err::<(), _>(std::io::Error::from_raw_os_error(104)).unwrap()).join().ok();
    std::thread::spawn(|| std::sync::mpsc::channel::<u8>().1.try_recv().unwrap_err()).join().ok();
    panic!("the process ends");
}
"""
JAVA = """
class Store {
    static void apply() { throw new IllegalStateException("the index is behind"); }
    static void send() { throw new RuntimeException("no peer", new java.net.SocketException("closed")); }
    public static void main(String[] words) throws Exception {
        for (Runnable task : new Runnable[] {Store::apply, Store::send}) {
            Thread thread = new Thread(task); thread.start(); thread.join();
        }
    }
}
"""


def found_in(log, directory, faults=()):
    run = RunDirectory(directory)
    run.node(1).mkdir(parents=True, exist_ok=True)
    (run.node(1) / "stderr.log").write_text(log)
    return [(one.signature.error, one.signature.place) for one in dead_threads(run, [1], faults)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "source", "command", "expected"),
    [
        pytest.param(
            "store.py",
            PYTHON,
            [sys.executable],
            [
                ("ValueError the index is behind", "apply"),
                ("KeyError ConnectionError", "clean_up"),
                ("RuntimeError no tick", "tick"),
            ],
            id="python",
        ),
        pytest.param(
            "store.rs",
            RUST,
            ["sh", "-c", 'rustc "$0" && RUST_BACKTRACE=0 ./store'],
            [("the index is behind", "store.rs:3")],
            marks=[pytest.mark.external, pytest.mark.skipif(not shutil.which("rustc"), reason="requires Rust")],
            id="rust",
        ),
        pytest.param(
            "Store.java",
            JAVA,
            ["java"],
            [("IllegalStateException the index is behind", "Store.apply")],
            marks=[pytest.mark.external, pytest.mark.skipif(not shutil.which("javac"), reason="requires a JDK")],
            id="java",
        ),
    ],
)
def test_an_uncaught_error_is_a_dead_thread_unless_it_is_an_io_error(file, source, command, expected, tmp_path):
    (tmp_path / file).write_text(source)
    log = subprocess.run([*command, file], cwd=tmp_path, capture_output=True, text=True, timeout=100).stderr
    assert found_in(log, tmp_path) == expected, log
    decorated = "".join(f"\x1b[31m[{number} n1] {line}\x1b[0m\r\n" for number, line in enumerate(log.splitlines()))
    assert found_in(decorated, tmp_path) == expected


@pytest.mark.parametrize(
    "log",
    [
        "Exception in thread pool was handled:\nretrying\n",
        "a peer says that its thread 'x' panicked at startup\n",
        'Exception in thread "sync" handled\n',
        "Exception in thread a:\nTraceback (most recent call last):\n  File",
    ],
)
def test_a_line_that_only_resembles_a_death_is_none(log, tmp_path):
    assert found_in(log, tmp_path) == []


@pytest.mark.parametrize(
    ("kind", "healed_s", "is_reported"), [("disk-error", 6, 0), ("disk-error", 2, 1), ("pause", 6, 1)]
)
def test_a_thread_may_give_up_while_its_disk_fails(kind, healed_s, is_reported, tmp_path):
    RunDirectory(tmp_path).log_sizes.write_text('{"time_ns": 5000000000, "node": 1, "name": "stderr.log", "size": 9}\n')
    fault = {"id": 0, "fault": kind, "description": "", "targets": (1,)}
    faults = [FaultEvent(time_ns=0, type="inject", **fault), FaultEvent(time_ns=healed_s * 10**9, type="heal", **fault)]
    log = "thread 'wal' panicked at 'cannot append', src/wal.rs:7:9\n"
    assert found_in(log, tmp_path, faults) == [("cannot append", "wal.rs:7")] * is_reported


@pytest.mark.parametrize("error", ["No space left on device (os error 28)", "No such file or directory (os error 2)"])
@pytest.mark.parametrize(
    ("kind", "heal", "is_reported"),
    [
        ("disk-full", {"bit": True}, False),
        ("disk-full", {"bit": False}, True),
        ("disk-full", {"bit": True, "evidence": {"unaffected_nodes": [1]}}, True),
        ("pause", {"bit": True}, True),
    ],
)
def test_an_error_of_a_file_is_excused_only_if_the_node_has_met_a_disk_fault(error, kind, heal, is_reported, tmp_path):
    RunDirectory(tmp_path).log_sizes.write_text('{"time_ns": 5000000000, "node": 1, "name": "stderr.log", "size": 9}\n')
    fault = {"id": 0, "fault": kind, "description": "", "targets": (1, 2)}
    faults = [FaultEvent(time_ns=0, type="inject", **fault), FaultEvent(time_ns=10**9, type="heal", **fault, **heal)]
    assert len(found_in(f"thread 'wal' panicked at '{error}', src/wal.rs:7:9\n", tmp_path, faults)) == is_reported


@pytest.mark.parametrize("error", ["Bad file descriptor (os error 9)", "timed out", "RecvError"])
@pytest.mark.parametrize(
    ("kind", "target", "at_s", "is_reported"),
    [
        ("pause", 1, 14, False),
        ("kill", 2, 14, False),
        ("kill", 1, 14, True),
        ("pause", 1, 1, True),
        ("pause", 1, 16, True),
    ],
)
def test_another_io_error_is_excused_only_shortly_after_a_fault(error, kind, target, at_s, is_reported, tmp_path):
    size = {"time_ns": 15 * 10**9, "node": 1, "name": "stderr.log", "size": 9}
    RunDirectory(tmp_path).log_sizes.write_text(json.dumps(size) + "\n")
    fault = {"id": 0, "fault": kind, "description": "", "targets": (target,), "time_ns": at_s * 10**9}
    faults = [FaultEvent(type="inject", **fault), FaultEvent(type="heal", **fault)]
    assert len(found_in(f"thread 'sweep' panicked at '{error}', src/wal.rs:7:9\n", tmp_path, faults)) == is_reported


@pytest.mark.parametrize(
    ("error", "deaths", "seconds", "is_reported"),
    [("SendError", 40, 8, True), ("SendError", 40, 1, False), ("SendError", 8, 8, False), ("timed out", 40, 8, False)],
)
def test_a_fault_does_not_excuse_a_channel_that_stays_closed(error, deaths, seconds, is_reported, tmp_path):
    panic = f"thread 'worker' panicked at 'no inbox: {error}', src/main.rs:7:9\n"
    sizes = [
        {"time_ns": number * seconds * 10**9 // deaths, "node": 1, "name": "stderr.log", "size": number * len(panic)}
        for number in range(1, deaths + 1)
    ]
    RunDirectory(tmp_path).log_sizes.write_text("".join(json.dumps(size) + "\n" for size in sizes))
    faults = [FaultEvent(type="inject", id=0, fault="isolate", description="", targets=(1,), time_ns=0)]
    log = (panic + panic.replace("main.rs:7", "main.rs:8")) * (deaths // 2)
    assert found_in(log, tmp_path, faults) == [("a channel stays closed", "")] * is_reported


@pytest.mark.parametrize(
    ("errors", "count"), [("SendError", 1), ("SendError RecvError SendError", 1), ("SendError RecvError overflow", 2)]
)
def test_the_places_of_a_closed_channel_are_one_problem(errors, count, tmp_path):
    panics = [
        f"thread 'a' panicked at '{error}', src/main.rs:{line}:9\n" for line, error in enumerate(errors.split(), 1)
    ]
    found = found_in("".join(panics), tmp_path)
    assert len(found) == count
    assert (("a channel stays closed", "") in found) == (len(panics) > 1)


def test_the_main_thread_of_java_counts_if_its_process_lives_on(tmp_path):
    run = RunDirectory(tmp_path)
    run.log_sizes.write_text('{"time_ns": 5, "node": 1, "name": "stderr.log", "size": 9}\n')
    log = 'Exception in thread "main" java.lang.Error: no entry\n\tat Store.sweep(Store.java:9)\n'
    assert found_in(log, tmp_path) == [("Error no entry", "Store.sweep")]
    assert dead_threads(run, [1], [], [NodeExited("node 1", 1, log)]) == []
    stop = FaultEvent(time_ns=9, signalled_ns=1, type="inject", id=0, fault="terminate", description="", targets=(1,))
    assert dead_threads(run, [1], [stop]) == []


def test_short_input_may_be_excused_if_each_time_a_peer_was_killed(tmp_path):
    def count(error="not enough values to unpack", *, seconds=(5,), killed=2, may_die=True):
        log = f"thread 'peer' panicked at '{error}', src/peer.rs:7:9\n"
        run = RunDirectory(tmp_path)
        sizes = [{"time_ns": s * 10**9, "size": n * len(log)} for n, s in enumerate(seconds, 1)]
        run.log_sizes.write_text("".join(json.dumps(one | {"node": 1, "name": "stderr.log"}) + "\n" for one in sizes))
        kill = {"id": 0, "fault": "kill", "description": "", "targets": (killed,)}
        faults = [FaultEvent(time_ns=0, type="inject", **kill), FaultEvent(time_ns=6 * 10**9, type="heal", **kill)]
        assert len(found_in(log * len(seconds), tmp_path, faults)) == 1
        return len(reportable_deaths(dead_threads(run, [1], faults), faults, may_die_at_eof=may_die))

    assert count() == 0
    assert count(may_die=False) == count(seconds=(5, 9)) == count(killed=1) == count("a gap") == 1


@pytest.mark.slow
@pytest.mark.parametrize(("handler", "deaths"), [("misspelled", 1), ("1 / 0", 1), ("raise", 0)])
def test_a_bug_in_the_handler_of_an_io_error_is_reported(handler, deaths, tmp_path):
    program = PYTHON.replace('{}["ConnectionError"]', handler)
    log = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stderr
    assert sum("clean_up" in repr(one) for one in found_in(log, tmp_path)) == deaths
