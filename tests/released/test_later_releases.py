"""The commands, names, signatures and stored runs of releases 10572d9d (0.2.0) and f97a83e3 (0.3.0) still work.

Each archive lists the interface in api.txt, one `KIND item` a line, and explored/ is an exploration of journal.py with
one finding. In 0.2.0, episodes/ is a simulated run with a plan of episodes. In 0.3.0, planned/ is a VALID run of a TOML
system, and exact/ an INVALID one. test_aaf3af6.py checks data/.
"""

import enum
import inspect
import json
import pkgutil
import platform
import re
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from seatrial.cli import command_line, run_arguments
from seatrial.harness.local.linux.disk_faults import unavailable
from seatrial.harness.local.netns.client import unavailable as without_namespaces

ARCHIVES = {name: zipfile.ZipFile(Path(__file__).with_name(f"{name}.zip")) for name in ("10572d9d", "f97a83e3")}
LINES = {line for archive in ARCHIVES.values() for line in archive.read("api.txt").decode().splitlines()}
API = [line.split(maxsplit=1) for line in sorted(LINES)]


def listed(*kinds):
    items = [item for kind, item in API if kind in kinds]
    assert items
    return items


def printed_words(capsys, *arguments):
    assert run_arguments(list(arguments)) == 0
    return set(re.findall(r"[\w-]+(?::[A-Z]+)?", capsys.readouterr().out))


def seatrial(directory, *arguments):
    command = [sys.executable, "-m", "seatrial", *arguments]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=110)
    return done.returncode, done.stdout + done.stderr


@pytest.fixture(params=ARCHIVES)
def release(tmp_path, request):
    ARCHIVES[request.param].extractall(tmp_path)
    for pattern in ("*/trial.toml", "*/exact.json", "*/findings/*/replay.json"):
        for file in tmp_path.glob(pattern):
            file.write_text(file.read_text().replace("/home/user/store", str(tmp_path)))
    return tmp_path


def test_every_option_is_still_offered():
    for command in listed("command"):
        options = {item.split()[1] for item in listed("option") if item.split()[0] == command}
        accepted = {name for parameter in command_line().commands[command].params for name in parameter.opts}
        assert options <= accepted | {"--help"}, command


@pytest.mark.slow
def test_every_name_is_still_listed(capsys):
    for kind in ("system", "fault", "workload", "checker", "environment"):
        assert set(listed(kind)) <= printed_words(capsys, "list", f"{kind}s", "--json"), kind


def break_in(item):
    """Return how a line of api.txt is no longer true, or None."""
    name, _, parameters = item.partition(" ")
    try:
        value = pkgutil.resolve_name(name)
    except AttributeError:
        owner, _, member = name.rpartition(".")
        classes = pkgutil.resolve_name(owner).__mro__ if ":" in owner else ()
        return None if any(member in inspect.get_annotations(each) for each in classes) else f"{name} is missing"
    if not (before := re.findall(r"\w+", parameters)) or isinstance(value, enum.EnumType):
        return None
    now = [parameter for parameter in inspect.signature(value).parameters if parameter != "self"]
    return None if [parameter for parameter in now if parameter in before] == before else f"{item} now takes {now}"


@pytest.mark.slow
def test_every_public_name_keeps_its_members_and_parameters():
    assert break_in("seatrial.api:Node.no_such_member") and break_in("seatrial.api:Address (port,host)")
    assert [problem for item in listed("exported", "member") if (problem := break_in(item))] == []


def injected(run):
    events = map(json.loads, (run / "faults.jsonl").read_text().splitlines())
    return [event["fault"] for event in events if event["type"] == "inject"]


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("release", ["10572d9d"], indirect=True)
def test_the_stored_episodes_are_reported_checked_and_replayed_with_the_same_faults(release):
    for arguments in ("report episodes", "check episodes", "run episodes/trial.toml --out again"):
        status, output = seatrial(release, *arguments.split())
        assert status == 0, output
    assert injected(release / "again") == injected(release / "episodes")


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.skipif(unavailable() is not None, reason=str(unavailable()))
def test_the_stored_finding_is_reproduced(release):
    status, output = seatrial(release, "explore", "--replay", "explored/findings/1", "--allow-code")
    assert status == 1, output


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.skipif(shutil.which("node") is None, reason="the stored system requires Node.js")
@pytest.mark.parametrize("release", ["f97a83e3"], indirect=True)
def test_the_stored_plan_is_reported_checked_and_run_again(release):
    for arguments in ("report planned", "check planned", "run planned/trial.toml --out again"):
        status, output = seatrial(release, *arguments.split())
        assert status == 0, output
    assert injected(release / "again") == injected(release / "planned")


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.skipif(shutil.which("node") is None, reason="the stored system requires Node.js")
@pytest.mark.parametrize("release", ["f97a83e3"], indirect=True)
def test_the_stored_exact_run_keeps_its_verdict_and_is_not_claimed_to_replay(release):
    assert seatrial(release, "report", "exact")[0] == 0
    assert seatrial(release, "check", "exact")[0] == 1
    if platform.machine() != "x86_64" or without_namespaces():
        pytest.skip("the engine requires x86-64 and user namespaces")
    status, output = seatrial(release, "run", "exact/trial.toml", "--out", "again")
    assert status in (1, 2) and "replayed exactly" not in output, output
    assert injected(release / "again") == injected(release / "exact")
