import json
import shutil
import subprocess
import sys

import pytest
from tests.engine.short_races import build, command_of, first_failure, line_of

from seatrial.engine.command import Command, Ending, run
from seatrial.engine.schedules import Schedule
from seatrial.engine.stored import RECORD, Record, Stored
from seatrial.text.surrogates import decode_json, encode_json

pytestmark = pytest.mark.full

WITHOUT_THE_HARNESS = """
import sys
from pathlib import Path
from seatrial.engine.command import Command, run
from seatrial.engine.schedules import Planner
from seatrial.engine.stored import Stored

command, planner, failed = Command.here(["./races", "gap"], environment={}, date_ns=10**18), Planner(1), []
for _ in range(50):
    schedule = planner.next()
    outcome = run(command, schedule)
    planner.learn(outcome)
    if outcome.status:
        failed.append(schedule)
Stored.create(Path("found"), command, min(failed, key=lambda schedule: len(schedule.holds)))
Path("races").unlink()
stored = Stored.open(Path("found"))
outcome = stored.replay()
assert stored.is_exact(outcome) and outcome.stdout == b"count 1\\n"
hold = [held.frame and held.frame.function for held in stored.explain(outcome).holds].index("add")
assert stored.is_exact(stored.debug(hold, ["-batch", "-ex", "backtrace", "-ex", "continue"]))
assert not [name for name in sys.modules if name.startswith(("seatrial.harness", "seatrial.checkers"))]
"""


@pytest.mark.skipif(not shutil.which("gdb"), reason="gdb is not installed")
def test_a_race_is_found_packed_replayed_and_opened_in_gdb_without_the_harness(engine, tmp_path):
    build(tmp_path)
    done = subprocess.run([sys.executable, "-c", WITHOUT_THE_HARNESS], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    innermost = next(line for line in done.stdout.splitlines() if line.startswith("#0"))
    assert " add (has_gap=1) " in innermost


def test_a_deadlock_replays_after_a_rebuild_with_its_stacks(engine, tmp_path):
    command = command_of(build(tmp_path), "inversion")
    schedule, found = first_failure(command)
    assert Stored.create(tmp_path / "found", command, schedule).outcome.digest == found.digest
    build(tmp_path, "-O2")
    stored = Stored.open((tmp_path / "found").rename(tmp_path / "moved"))
    outcome = stored.replay()
    assert stored.is_own and stored.is_exact(outcome) and outcome.ending is Ending.DEADLOCK
    assert stored.explain(outcome).stuck[0].frames[0].line == str(line_of("the inner lock"))


def test_a_replay_has_the_date_the_files_and_the_variables_of_the_run(python, tmp_path, monkeypatch):
    project = tmp_path / "project"
    project.mkdir()
    for name in ("appended", "renamed", "linked"):
        (project / name).write_text(name)
    code = """
import os, time
open("appended", "a").write("!")
os.rename("renamed", "new")
os.symlink(os.path.abspath("linked"), "/tmp/link-of-a-test")
print(time.time(), os.environ["TOKEN"].count("e"), os.stat("appended").st_mtime, sorted(os.listdir()))
print(*(open(name).read() for name in ("appended", "new", "/tmp/link-of-a-test")))
"""
    command = Command.here([*python, "-c", code], directory=str(project), environment={"TOKEN": "FAKE-value"})
    first = Stored.create(tmp_path / "found", command, Schedule(1)).outcome
    assert first.stdout.endswith(b"appended! renamed linked\n"), first.output
    shutil.rmtree(project)
    stored = Stored.open(tmp_path / "found")
    outcome = stored.replay()
    assert outcome.output == first.output and stored.is_exact(outcome)
    assert not [path for path in (tmp_path / "found").rglob("*.*") if b"FAKE" in path.read_bytes()]

    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "another-host"))
    stored = Stored.open(tmp_path / "found")
    assert stored.missing() == ["$TOKEN"] and not stored.is_exact(stored.replay())
    monkeypatch.setenv("TOKEN", "FAKE-value")
    stored = Stored.open(tmp_path / "found")
    assert stored.missing() == [] and stored.is_exact(stored.replay())


def test_the_bundle_can_have_the_files_of_a_second_schedule(python, tmp_path):
    code = "import os; name = str(os.urandom(1)[0] % 2); print(name); open(name)"
    for name in ("0", "1"):
        (tmp_path / name).touch()
    command = Command.here([*python, "-c", code], directory=str(tmp_path), environment={})
    first = run(command, Schedule(0)).stdout
    other = next(Schedule(seed) for seed in range(1, 60) if run(command, Schedule(seed)).stdout != first)
    assert Stored.create(tmp_path / "one", command, Schedule(0)).run(other).status == 1
    assert Stored.create(tmp_path / "both", command, Schedule(0), also=other).run(other).status == 0


def test_a_changed_record_is_foreign_and_a_damaged_one_is_named(races, tmp_path):
    Stored.create(tmp_path, command_of(races, "gap"), Schedule(1))
    record = json.loads((tmp_path / RECORD).read_text())
    (tmp_path / RECORD).write_text(json.dumps(record | {"program": "/bin/true"}))
    assert not Stored.open(tmp_path).is_own
    (tmp_path / RECORD).write_text("{")
    with pytest.raises(ValueError, match=f"cannot read .*{RECORD}"):
        Stored.open(tmp_path)


RECORD_OF_0_9 = (
    '{"format":1,"command":{"arguments":["./test"],"directory":"/project","environment":{},"date_ns":1,"writable":[],'
    '"limit_s":600.0,"spin_s":10,"user":1000,"group":1000},"schedule":{"seed":1,"holds":[{"place":{"where":"block",'
    '"name":"ab","offset":2},"visit":1,"duration_ns":3,"is_slow":false}],"surveys":false},"program":"/project/test",'
    '"layers":["/project"],"tables":"/tables","ending":"exited","elapsed_ns":4,"digest":"cd","held":[2]}'
)


def test_a_record_of_0_9_keeps_the_encoding_by_which_it_is_trusted():
    assert encode_json(decode_json(RECORD_OF_0_9, Record)).decode() == RECORD_OF_0_9
