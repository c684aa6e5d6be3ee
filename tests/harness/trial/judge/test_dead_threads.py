"""Threads of real runtimes die of a bug, or of a connection's error. Only the first is reported."""

import shutil
import subprocess
import sys

import pytest

from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.dead_threads import dead_threads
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
    std::thread::spawn(|| std::fs::File::open("/missing").unwrap()).join().ok();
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


AT_ONCE = """
import random, sys, threading
class Pieces:  # Collects the writes of each thread, which the test then shuffles.
    def write(self, text): written[-1].append(text)
    def flush(self): pass
def serve(error): raise error("the client has gone")
written, sys.stderr = [], Pieces()
for name in sys.argv[1:]:
    written.append([]); thread = threading.Thread(target=serve, args=[eval(name)]); thread.start(); thread.join()
print(*written[0], sep="", end="\\0")
for seed in range(100):
    rng, waiting = random.Random(seed), [list(pieces) for pieces in written]
    while waiting := list(filter(None, waiting)):
        pieces, count = rng.choice(waiting), rng.randint(1, 1 + 3 * seed)
        print(*pieces[:count], sep="", end=""); del pieces[:count]
    print(end="\\0")
"""


def mixed_logs(errors, directory):
    """Return the first thread's traceback alone, and then mixtures of all."""
    (directory / "store.py").write_text(AT_ONCE)
    output = subprocess.check_output([sys.executable, directory / "store.py", *errors], text=True, timeout=100)
    logs = output.split("\0")[:-1]
    assert len(logs) > 100
    return logs


@pytest.mark.slow
def test_mixed_tracebacks_of_one_bug_add_no_signature(tmp_path):
    whole, *logs = mixed_logs(["ValueError"] * 8, tmp_path)
    for log in logs:
        assert found_in(whole + log, tmp_path) == [("ValueError the client has gone", "serve")], log
    cut_short, other = whole[:100] + "\n", whole.replace("line 6, in serve", "line 9, in apply")
    assert [place for _, place in found_in(whole + cut_short + other, tmp_path)] == ["serve", "apply"]


@pytest.mark.slow
@pytest.mark.parametrize("bug", [None, "KeyError", "RuntimeError"])
def test_mixed_tracebacks_neither_invent_a_bug_nor_hide_one(bug, tmp_path):
    for log in mixed_logs([*["ConnectionResetError"] * 4, bug or "OSError"], tmp_path)[1:]:
        assert [error.split()[0] for error, _ in found_in(log, tmp_path)] == ([bug] if bug else []), log


def test_the_main_thread_of_java_counts_if_its_process_lives_on(tmp_path):
    run = RunDirectory(tmp_path)
    run.log_sizes.write_text('{"time_ns": 5, "node": 1, "name": "stderr.log", "size": 9}\n')
    log = 'Exception in thread "main" java.lang.Error: no entry\n\tat Store.sweep(Store.java:9)\n'
    assert found_in(log, tmp_path) == [("Error no entry", "Store.sweep")]
    assert dead_threads(run, [1], [], [NodeExited("node 1", 1, log)]) == []
    stop = FaultEvent(time_ns=9, signalled_ns=1, type="inject", id=0, fault="terminate", description="", targets=(1,))
    assert dead_threads(run, [1], [stop]) == []
