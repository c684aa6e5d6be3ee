"""Unpacks what a release has stored, in `COMMIT.zip`, and runs today's commands on it."""

import json
import os
import shutil
import subprocess
import zipfile
from functools import partial
from pathlib import Path

import pytest
from tests import warm

ROOT = Path(__file__).parents[2]
NEWEST = "3f07346c"
NEEDS_ENGINE = pytest.mark.usefixtures("engine")


def archive_of(commit):
    return zipfile.ZipFile(Path(__file__).with_name(f"{commit}.zip"))


def unpack(commit, directory, short_names=()):
    """Unpack a release's runs, correct their paths, and restore the links that an archive cannot hold."""
    archive = archive_of(commit)
    archive.extractall(directory, [name for name in archive.namelist() if not name.startswith("docs/")])
    for file in (path for path in directory.rglob("*") if path.suffix in (".json", ".jsonl", ".toml", ".txt")):
        file.write_bytes(file.read_bytes().replace(b"/home/user/store", bytes(directory)))
    for name, run in dict(short_names).items():
        (directory / name).symlink_to(run)
    return directory


def build(directory, program, flags="-O1", source=None):
    """Compile a stored system. A failed assertion names the path of its source, which a stored signature expects."""
    if shutil.which("cc") is None:
        pytest.skip("the stored system requires a C compiler")
    subprocess.run(["cc", "-g", flags, "-o", program, source or f"{program}.c"], cwd=directory, check=True, timeout=120)
    return directory


def seatrial(directory, *arguments, **environment):
    command = [*warm.SEATRIAL, *arguments]
    # An environment selects an earlier release, which needs an interpreter of its own.
    run = partial(subprocess.run, capture_output=True, text=True) if environment else warm.run
    done = run(command, cwd=directory, env=os.environ | environment, timeout=600)
    return done.returncode, done.stdout + done.stderr


def expect(directory, status, command):
    """Run a command, require its exit status, and return its output."""
    actual, output = seatrial(directory, *command.split())
    assert actual == status, f"{command}\n{output}"
    return output


def restore_variables(failure):
    """Write the private file of a failure of `stress`, which an archive omits."""
    (failure / "build-environment.json").write_text(json.dumps(dict(os.environ)))


def first_object(output):
    return json.JSONDecoder().raw_decode(output, output.index("{"))[0]


def result_of(search):
    return json.loads((search / "search.json").read_text())


def records(file):
    return [json.loads(line) for line in file.read_text().splitlines()]


def injected(run):
    return [event["fault"] for event in records(run / "faults.jsonl") if event["type"] == "inject"]


def keys_of(data):
    """Return the keys of an object, and of the objects in its lists."""
    lists = {key: value for key, value in data.items() if isinstance(value, list)}
    inner = ((key, one) for key, value in lists.items() for one in value if isinstance(one, dict))
    return {*data, *(f"{key}.{name}" for key, one in inner for name in keys_of(one))}


def run_copy(stored, run):
    shutil.copy(stored / run / "trial.toml", stored / "copy.toml")
    expect(stored, 0, "run copy.toml --out again")
    assert injected(stored / "again") == injected(stored / run)


def assert_merges_as_before(stored, search):
    def facts(result):
        states = {item["name"]: item["state"] for item in result["checklist"]}
        return result["trials"], [finding["anomaly"] for finding in result["findings"]], states

    expect(stored, 1, f"merge {search} --out again")
    before, now = result_of(stored / search), result_of(stored / "again")
    assert facts(now) == facts(before)
    assert keys_of(before) - {"source_coverage"} <= keys_of(now)  # Only a search has that key.


def check_out_source(commit, directory):
    """Write `src` of a commit below `directory`. The test is skipped if the checkout lacks that commit."""
    archive = subprocess.run(["git", "archive", commit, "src"], cwd=ROOT, capture_output=True, timeout=120)
    if archive.returncode:
        pytest.skip(f"the sources of {commit} are not in this checkout's history")
    directory.mkdir(exist_ok=True)
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=directory, check=True, timeout=120)


def fail_with(commit, directory, command):
    """Run a command that finds a bug with a release from the git history, and then delete that release."""
    old = directory / "old"
    check_out_source(commit, old)
    environment = {"PYTHONPATH": str(old / "src"), "XDG_CACHE_HOME": str(old / "cache")}
    status, output = seatrial(directory, *command.split(), **environment)
    assert status == 1, output
    assert (old / "cache").exists(), "it is the release that recorded"
    shutil.rmtree(old)


def record_with(commit, directory, words):
    """Record a failed trial in `recorded` with an earlier release. Bundles hold programs, so none is stored."""
    fail_with(commit, directory, f"run --env exact {words} --out recorded")


def assert_replays_exactly(directory):
    expect(directory, 1, "run recorded/trial.toml --allow-code --out again")
    recorded, again = (json.loads((directory / run / "exact.json").read_text()) for run in ("recorded", "again"))
    assert (again["digest"], again["calls"]) == (recorded["digest"], recorded["calls"])
