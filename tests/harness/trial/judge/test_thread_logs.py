"""The tracebacks of threads that die at once are mixed in the log, in any way."""

import subprocess
import sys

import pytest
from tests.harness.trial.judge.test_dead_threads import found_in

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
@pytest.mark.full
def test_mixed_tracebacks_of_one_bug_add_no_signature(tmp_path):
    whole, *logs = mixed_logs(["ValueError"] * 8, tmp_path)
    for log in logs:
        assert found_in(whole + log, tmp_path) == [("ValueError the client has gone", "serve")], log
    cut_short, other = whole[:100] + "\n", whole.replace("line 6, in serve", "line 9, in apply")
    assert [place for _, place in found_in(whole + cut_short + other, tmp_path)] == ["serve", "apply"]


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("bug", [None, "KeyError", "RuntimeError"])
def test_mixed_tracebacks_neither_invent_a_bug_nor_hide_one(bug, tmp_path):
    for log in mixed_logs([*["ConnectionResetError"] * 4, bug or "BrokenPipeError"], tmp_path)[1:]:
        assert [error.split()[0] for error, _ in found_in(log, tmp_path)] == ([bug] if bug else []), log
