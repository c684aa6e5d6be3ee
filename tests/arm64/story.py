"""The README's examples in the arm64 guest: find a bug, replay it, debug it, fix it and verify the fix."""

import shlex
import shutil
import subprocess
import tempfile
from pathlib import Path

ROOT = Path(__file__).parents[2]
RAFT = ROOT / "examples/raft"
MISTAKE = 'MISTAKE("ack-by-index")'
SEARCH = "seatrial search --system raftkv.toml --option mistake=ack-by-index --seed 1 --time-limit 20m -x --out found"


def run(directory, line, status=0):
    """Run a command, and return its output with all white space collapsed."""
    print(f"$ {line}")
    done = subprocess.run(shlex.split(line), cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    print(done.stdout)
    assert done.returncode == status, done.returncode
    return " ".join(done.stdout.split())


def built_store():
    directory = Path(tempfile.mkdtemp(dir=Path.home()))
    shutil.copytree(RAFT, directory, dirs_exist_ok=True)
    run(directory, "cc -g -o raftkv raftkv.c")
    return directory


def check_story():
    directory = built_store()
    found = run(directory, f"{SEARCH} --env exact", status=1)
    assert "breaks the rule replicate-before-acknowledging" in found and "< apply (raftkv.c:" in found
    lines = (directory / "raftkv.c").read_text().splitlines(keepends=True)
    line = next(number for number, text in enumerate(lines, 1) if "respond_version(c, same" in text)
    stop = f"break raftkv.c:{line} if c->term != e->term"
    debugged = run(directory, f"seatrial debug found/1 -- -batch -ex '{stop}' -ex continue -ex 'print same'")
    assert f"raftkv.c:{line} {line} respond_version" in debugged and "replayed exactly" in debugged
    (directory / "raftkv.c").write_text("".join(text for text in lines if MISTAKE not in text))
    run(directory, "cc -g -o raftkv raftkv.c")
    assert "FIXED" in run(directory, "seatrial verify found/1")


def check_local_search():
    assert "lost-write" in run(built_store(), f"{SEARCH} --env local", status=1)


def assert_race_is_found_and_replayed(directory, source):
    found = run(directory, "seatrial stress -x --seed 1 --runs 300 --out race -- ./commit_test", status=1)
    # Depending on which thread the seed runs first, the race needs one hold or two.
    assert any(f"fails when {who} at {source}:" in found for who in ("a thread waits", "threads wait"))
    assert "and none without" in found
    assert "replayed exactly" in run(directory, "seatrial run race/1", status=1)


def check_stress_of_c():
    directory = Path(tempfile.mkdtemp(dir=Path.home()))
    run(directory, f"cc -g -pthread -o commit_test {ROOT}/examples/flaky/commit_test.c")
    assert_race_is_found_and_replayed(directory, "commit_test.c")


def check_stress_of_go():
    """The guest has no Go, so the script has compiled the test on the host."""
    assert_race_is_found_and_replayed(ROOT / "go", "commit_test.go")
