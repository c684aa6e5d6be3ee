"""The interface and the stored runs of the releases from 0.2.0 on work. `RELEASES` lists their commits in order.

Each archive lists the interface in api.txt, one `KIND item` a line. Until 0.7.0, explored/ is an exploration of
journal.py with one finding.
In 0.2.0, episodes/ is a simulated run with a plan of episodes. Since 0.3.0, planned/ is a VALID run of a
TOML system, and exact/ an INVALID one. 0.4.0 adds a search, searched/, and an exploration of a request, requested/.
0.5.0 adds stormed/, a VALID run with a storm, and its runs test examples/raftkv.c.
0.6.0 adds operated/ and scripted/, which are VALID, and found/, a search whose findings are scripts. Its searched/
tests the declared operations of examples/onekv.c. test_aaf3af6.py checks data/.
From 0.7.0 on, a file with the name of the release's commit checks its stored runs.
"""

import enum
import inspect
import json
import os
import pkgutil
import re
import shutil
import subprocess
import tomllib
import zipfile
from functools import partial
from pathlib import Path

import pytest
from tests import warm
from tests.released.history import check_out

from seatrial.cli.parser import command_line, run_arguments
from seatrial.harness.environments.local.linux.disk_faults import unavailable
from seatrial.harness.environments.registry import EXACT

RELEASES = ("10572d9d", "f97a83e3", "1268d4fa", "6c81ff5d", "ae385a67", "01106e1a", "9601cd7e", "0b8c5470")
ARCHIVES = {name: zipfile.ZipFile(Path(__file__).with_name(f"{name}.zip")) for name in RELEASES}
LINES = {line for archive in ARCHIVES.values() for line in archive.read("api.txt").decode().splitlines()}
API = [line.split(maxsplit=1) for line in sorted(LINES)]


def listed(*kinds):
    items = [item for kind, item in API if kind in kinds]
    assert items
    return items


def unpack(commit, directory, short_names):
    """Unpack a release's runs, correct their paths, and restore the links that an archive cannot hold."""
    archive = ARCHIVES[commit]
    archive.extractall(directory, [name for name in archive.namelist() if not name.startswith("docs/")])
    for file in (path for path in directory.rglob("*") if path.suffix in (".json", ".jsonl", ".toml", ".txt")):
        file.write_bytes(file.read_bytes().replace(b"/home/user/store", bytes(directory)))
    for name, run in short_names.items():
        (directory / name).symlink_to(run)
    return directory


def printed_words(capsys, *arguments):
    assert run_arguments(list(arguments)) == 0
    return set(re.findall(r"[\w-]+(?::[A-Z]+)?", capsys.readouterr().out))


def seatrial(directory, *arguments, **environment):
    command = [*warm.SEATRIAL, *arguments]
    # An environment selects an earlier release, which needs an interpreter of its own.
    run = partial(subprocess.run, capture_output=True, text=True) if environment else warm.run
    done = run(command, cwd=directory, env=os.environ | environment, timeout=600)
    return done.returncode, done.stdout + done.stderr


@pytest.fixture(params=ARCHIVES)
def release(tmp_path, request):
    ARCHIVES[request.param].extractall(tmp_path)
    for pattern in (
        "**/trial.toml",
        "**/exact.json",
        "**/paths.json",
        "*/findings/*/replay.json",
        "*/search.json",
        "*/learned.json",
        "searched/coverage.json",
    ):
        for file in tmp_path.glob(pattern):
            file.write_text(file.read_text().replace("/home/user/store", str(tmp_path)))
    return tmp_path


@pytest.fixture
def with_raftkv(release):
    """Return the files of a release, with the stores in C that its runs tested."""
    if shutil.which("cc") is None:
        pytest.skip("the stored system requires a C compiler")
    for source in release.glob("examples/*.c"):
        program = f"examples/{source.stem}"  # A failed assertion names this path, which a stored signature expects.
        subprocess.run(["cc", "-g", "-O1", "-o", program, f"{program}.c"], cwd=release, check=True, timeout=120)
    return release


OF_0_5 = pytest.mark.parametrize("release", ["6c81ff5d"], indirect=True)
NEEDS_ENGINE = pytest.mark.usefixtures("engine")
OF_0_6 = pytest.mark.parametrize("release", ["ae385a67"], indirect=True)


def test_every_option_is_still_offered():
    for command in listed("command"):
        options = {item.split()[1] for item in listed("option") if item.split()[0] == command}
        accepted = {name for parameter in command_line().commands[command].params for name in parameter.opts}
        assert options <= accepted | {"--help"}, command


@pytest.mark.slow
def test_every_name_is_still_listed(capsys):
    for kind in ("system", "fault", "workload", "checker", "environment"):
        assert set(listed(kind)) <= printed_words(capsys, "list", f"{kind}s", "--json"), kind


def test_the_checkout_has_what_the_rust_tutorial_of_a_release_builds():
    """Its commands are `cd examples/openraft`, `cargo build` and `cargo test`."""
    names = [name for name in ARCHIVES["01106e1a"].namelist() if name.startswith("examples/openraft/")]
    names = [name for name in names if "/tests/seatrial/" not in name]  # The tests now use the crate instead.
    assert "examples/openraft/Cargo.toml" in names
    assert [name for name in names if not (Path(__file__).parents[2] / name).exists()] == []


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


def planned(run):
    plan = tomllib.loads((run / "trial.toml").read_text())["generated"]["plan"]
    return [(fault["kind"], fault["target"], fault["at_us"], fault["duration_us"]) for fault in plan]


def assert_ran_the_same_plan(again, stored):
    """In real time, a run that is late omits the last faults of the kinds that have already taken effect."""
    assert planned(again) == planned(stored)
    assert injected(again) == injected(stored)[: len(injected(again))]
    assert set(injected(again)) == set(injected(stored))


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
@pytest.mark.parametrize("release", RELEASES[: RELEASES.index("9601cd7e")], indirect=True)
def test_the_stored_finding_is_reproduced(release):
    status, output = seatrial(release, "explore", "--replay", "explored/findings/1", "--allow-code")
    assert status == 1, output


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.skipif(shutil.which("node") is None, reason="the stored system requires Node.js")
@pytest.mark.parametrize("release", ["f97a83e3", "1268d4fa"], indirect=True)
def test_the_stored_plan_is_reported_checked_and_run_again(release):
    for arguments in ("report planned", "check planned", "run planned/trial.toml --out again"):
        status, output = seatrial(release, *arguments.split())
        assert status == 0, output
    assert_ran_the_same_plan(release / "again", release / "planned")


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.skipif(shutil.which("node") is None, reason="the stored system requires Node.js")
@pytest.mark.parametrize("release", ["f97a83e3"], indirect=True)
def test_the_stored_exact_run_keeps_its_verdict_and_is_not_claimed_to_replay(release):
    assert seatrial(release, "report", "exact")[0] == 0
    assert seatrial(release, "check", "exact")[0] == 1
    if reason := EXACT.unavailable():
        pytest.skip(reason)
    status, output = seatrial(release, "run", "exact/trial.toml", "--out", "again")
    assert status == 1 and "replayed exactly" not in output, output
    assert injected(release / "again") == injected(release / "exact")


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("release", "run"),
    [
        *(("1268d4fa", run) for run in ("exact", "searched/seed-2", "explored", "requested")),
        *(("6c81ff5d", run) for run in ("exact", "searched/retry-3/seed-1", "explored", "requested")),
        *(("ae385a67", run) for run in ("exact", "found", "searched", "explored")),
    ],
    indirect=["release"],
)
def test_a_stored_failure_is_reported_and_stays_invalid(release, run):
    status, output = seatrial(release, "report", run)
    assert status == 0 and (release / run / "report.html").exists(), output
    if (release / run / "trial.toml").exists():
        status, output = seatrial(release, "check", run)
        assert status == 1, output


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.skipif(shutil.which("node") is None, reason="the stored system requires Node.js")
@pytest.mark.parametrize("release", ["1268d4fa"], indirect=True)
def test_the_stored_trial_of_a_search_can_run(release):
    status, output = seatrial(release, "run", "--dry-run", "searched/seed-2/trial.toml")
    assert status == 0, output


@pytest.mark.slow
@pytest.mark.full
@OF_0_5
def test_the_stored_runs_of_the_small_raft_pass_and_their_trials_can_run(with_raftkv):
    for arguments in ("report planned", "check planned", "report stormed", "check stormed"):
        status, output = seatrial(with_raftkv, *arguments.split())
        assert status == 0, output
    for run, fault in (("stormed", "storm"), ("searched/retry-3/seed-1", "partition")):
        status, output = seatrial(with_raftkv, "run", "--dry-run", f"{run}/trial.toml")
        assert status == 0 and fault in output, output


@pytest.mark.slow
@pytest.mark.full
@OF_0_5
def test_the_stored_plan_of_the_small_raft_injects_the_same_faults(with_raftkv):
    status, output = seatrial(with_raftkv, "run", "planned/trial.toml", "--out", "again")
    assert status == 0, output
    assert_ran_the_same_plan(with_raftkv / "again", with_raftkv / "planned")


def search_again(directory, *options):
    """Continue the stored search of 0.5.0. Return the exit status and the contents of search.json."""
    words = "--system examples/raftkv.toml --faults kill,partition --nodes 3 --seed 1 --repeat 1 --out again"
    status, output = seatrial(directory, "search", *words.split(), "--findings", "searched/findings.toml", *options)
    assert (directory / "again/search.json").exists(), output
    return status, json.loads((directory / "again/search.json").read_text())


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(660)
@NEEDS_ENGINE
@OF_0_5
def test_a_search_recognizes_the_stored_finding_and_writes_the_stored_keys(with_raftkv):
    stored = json.loads((with_raftkv / "searched/search.json").read_text())
    status, result = search_again(with_raftkv, "--option", "mistake=local-reads")
    known = [finding for finding in result["findings"] if not finding["is_new"]]
    assert status == 1 and known, result
    assert stored.keys() <= result.keys()
    assert stored["findings"][0].keys() <= known[0].keys()


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(660)
@NEEDS_ENGINE
@OF_0_5
def test_a_resumed_search_keeps_a_fixed_finding_and_what_was_learned(with_raftkv):
    shutil.copytree(with_raftkv / "searched", with_raftkv / "resumed")
    status, result = search_again(with_raftkv, "--resume", "resumed")
    entries = tomllib.loads((with_raftkv / "again/findings.toml").read_text())["finding"]
    assert status == 0, result
    assert result["no_longer_seen"] == [entry["title"] for entry in entries] == ["nonlinearizable after partition"]
    before, now = (json.loads((with_raftkv / name / "learned.json").read_text()) for name in ("searched", "resumed"))
    assert now["drawn"] + now["varied"] > before["drawn"] + before["varied"]
    assert {name for name in before["hits"] if name.startswith("log ")} <= now["hits"].keys()


def record_with(commit, directory, words):
    """Record a failed trial in `recorded` with an earlier release."""
    fail_with(commit, directory, f"run --env exact {words} --out recorded")


def fail_with(commit, directory, command):
    """Run a command that finds a bug with a release from the git history, and then delete that release."""
    old = directory / "old"
    check_out(commit, ["src"], old)
    environment = {"PYTHONPATH": str(old / "src"), "XDG_CACHE_HOME": str(old / "cache")}
    status, output = seatrial(directory, *command.split(), **environment)
    assert status == 1, output
    assert (old / "cache").exists(), "it is the release that recorded"
    shutil.rmtree(old)


def assert_replays_exactly(directory):
    status, output = seatrial(directory, "run", "recorded/trial.toml", "--allow-code", "--out", "again")
    assert status == 1, output
    recorded, again = (json.loads((directory / run / "exact.json").read_text()) for run in ("recorded", "again"))
    assert (again["digest"], again["calls"]) == (recorded["digest"], recorded["calls"])


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.timeout(660)
@pytest.mark.skipif(shutil.which("node") is None, reason="the recorded system requires Node.js")
@NEEDS_ENGINE
@pytest.mark.parametrize("release", ["1268d4fa"], indirect=True)
def test_a_bundle_that_a_release_recorded_replays_exactly(release):
    """Bundles hold programs, so none is stored."""
    record_with("1268d4fa", release, "--system examples/registers-quick.toml --faults partition --duration 3s --seed 5")
    (release / "examples/registers.js").unlink()
    assert_replays_exactly(release)


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(660)
@NEEDS_ENGINE
@OF_0_5
def test_a_recorded_storm_keeps_its_coverage_and_replays_exactly(with_raftkv):
    words = "--system examples/raftkv.toml --option mistake=local-reads --plan storm.toml --duration 6s --seed 5"
    record_with("6c81ff5d", with_raftkv, words)
    assert_keeps_coverage_and_replays(with_raftkv)


def assert_keeps_coverage_and_replays(with_raftkv):
    status, output = seatrial(with_raftkv, "report", "recorded", "--lcov", "lines.info")
    assert status == 0 and "raftkv.c" in (with_raftkv / "lines.info").read_text(), output
    (with_raftkv / "examples/raftkv").unlink()
    assert_replays_exactly(with_raftkv)


@pytest.mark.slow
@pytest.mark.full
@NEEDS_ENGINE
@OF_0_6
@pytest.mark.parametrize("run", ["planned", "operated", "scripted"])
def test_a_stored_pass_stays_valid_and_its_trial_injects_the_same_faults(with_raftkv, run):
    shutil.copy(with_raftkv / run / "trial.toml", with_raftkv / "copy.toml")
    for arguments in (f"report {run}", f"check {run}", "run copy.toml --out again"):
        status, output = seatrial(with_raftkv, *arguments.split())
        assert status == 0, output
    if run == "planned":
        assert_ran_the_same_plan(with_raftkv / "again", with_raftkv / run)
    else:
        assert injected(with_raftkv / "again") == injected(with_raftkv / run)


@pytest.mark.slow
@pytest.mark.full
@NEEDS_ENGINE
@OF_0_6
def test_a_stored_script_still_fails_its_verification(with_raftkv):
    status, output = seatrial(with_raftkv, "verify", "found", "--anomaly", "lost-write")
    assert status == 1, output


@pytest.mark.slow
@pytest.mark.full
@NEEDS_ENGINE
@OF_0_6
def test_a_verification_prints_the_stored_keys_and_recognizes_the_fix(with_raftkv):
    command = ("verify", "searched", "--anomaly", "answer-changed")
    stored = json.loads((with_raftkv / "verified.json").read_text())
    status, output = seatrial(with_raftkv, *command, "--json")
    assert status == 1, output
    result, _ = json.JSONDecoder().raw_decode(output)
    (before,), (now,) = stored["findings"], result["findings"]
    assert stored.keys() <= result.keys() and before.keys() <= now.keys()
    assert now["answer"] == before["answer"]
    assert now["before"].items() >= before["before"].items()
    status, output = seatrial(with_raftkv, *command, "--option", "mistake=aborts")
    assert status == 0, output


def search_onekv(directory, options):
    """Continue the stored search of 0.6.0. Return the exit status and the contents of search.json."""
    words = "--system examples/onekv.toml --faults kill,terminate --nodes 1 --seed 1 --budget 3m --jobs 1 --out again"
    status, output = seatrial(directory, "search", *words.split(), *options.split())
    assert (directory / "again/search.json").exists(), output
    return status, json.loads((directory / "again/search.json").read_text())


@pytest.mark.slow
@pytest.mark.full
@NEEDS_ENGINE
@OF_0_6
def test_a_resumed_search_accepts_the_stored_signature(with_raftkv):
    learned = shutil.copy(with_raftkv / "searched/learned.json", with_raftkv / "copy.json")
    trials_before = json.loads(learned.read_text())["drawn"]
    options = "--option mistake=aborts --findings accepted.toml --repeat 2 --resume copy.json"
    status, result = search_onekv(with_raftkv, options)
    assert status == 0, result
    assert [finding["anomaly"] for finding in result["accepted"]] == ["process-crashed"]
    assert json.loads(learned.read_text())["drawn"] > trials_before


@pytest.mark.slow
@pytest.mark.full
@NEEDS_ENGINE
@OF_0_6
def test_a_search_recognizes_the_stored_signatures_and_keeps_their_entries(with_raftkv):
    def titles(search):
        entries = tomllib.loads((with_raftkv / search / "findings.toml").read_text())["finding"]
        return {entry["title"] for entry in entries}

    def anomalies(result):
        return {one["anomaly"]: one for first in result["findings"] for one in (first, *first["related"])}

    stored = json.loads((with_raftkv / "searched/search.json").read_text())
    status, result = search_onekv(
        with_raftkv, "--option mistake=aborts,forgets --findings searched/findings.toml --repeat 1"
    )
    assert status == 1, result
    assert anomalies(stored).keys() <= {name for name, finding in anomalies(result).items() if not finding["is_new"]}
    assert titles("searched") <= titles("again")
    assert stored.keys() <= result.keys()


@pytest.mark.slow
@pytest.mark.full
@NEEDS_ENGINE
@OF_0_6
def test_a_recorded_script_keeps_its_coverage_and_replays_exactly(with_raftkv):
    system = "--system examples/raftkv.toml --option mistake=local-reads"
    record_with("ae385a67", with_raftkv, f"{system} --plan script.toml --duration 5s --rate 60 --seed 5")
    assert_keeps_coverage_and_replays(with_raftkv)
