"""`seatrial explore` on real processes: every planted bug is found, and correct stores pass."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from seatrial.cli.parser import run_arguments
from seatrial.harness.environments.local.linux.disk_faults import unavailable
from seatrial.harness.explore.explorer import replay
from seatrial.harness.explore.records import Experiment, Injection, Point
from seatrial.harness.explore.subject import Subject
from seatrial.lifetimes import cancellation

PLANTED = Path(__file__).with_name("planted_store.py")
SQLITE = f"{Path(__file__).parents[3] / 'examples' / 'sqlite_store.py'}:Sqlite"
QUORUM = f"{Path(__file__).with_name('planted_cluster.py')}:Quorum"
WITH_DELETE = ("--operations", 9)  # A shorter workload deletes no key.
pytestmark = pytest.mark.slow

# Each entry has the fault mode that reveals the bug, the symptom, and a part of the site.
BUGS = {
    "unlink-before-rename": ("kill", "lost-write", "unlink snapshot"),
    "log-trimmed-first": ("kill", "lost-write", "truncate log"),
    "snapshot-in-place": ("kill", "does-not-start", "snapshot"),
    "delete-not-logged": ("kill", "resurrected", ""),
    "recovery-rewrites-log": ("kill", "lost-write", "truncate log"),
    "write-error-ignored": ("ENOSPC", "lost-write", "write log"),
    "short-write-ignored": ("short", "lost-write", "write log"),
    "unreadable-snapshot-is-empty": ("EMFILE", "lost-write", "open snapshot"),
    "read-error-is-end-of-log": ("EIO", "lost-write", "read log"),
    "stat-error-means-no-snapshot": ("EIO", "lost-write", "stat snapshot"),
    "close-trims-log-after-error": ("ENOSPC", "lost-write", "write snapshot.new"),
    "sync-error-ignored": ("EIO+power", "lost-write", "sync log"),
    "log-not-synced": ("power", "lost-write", "log"),
    "rename-before-sync": ("power", "does-not-start", "snapshot"),
    "torn-tail-is-fatal": ("torn", "does-not-start", "write log"),
    "torn-tail-is-kept": ("torn", "lost-write", "write log"),
    "directory-not-synced": ("rollback", "lost-write", "new.*"),
    "mapping-not-synced": ("power", "lost-write", "mmap-write pages"),
}


def statuses(verdict):
    return {status for row in verdict["coverage"]["map"] for status in row["cells"].values()}


@pytest.mark.full
@pytest.mark.parametrize("bug", BUGS)
@pytest.mark.sampled(3)
def test_a_planted_bug_is_reported_once_at_its_site(explore, bug):
    mode, symptom, site = BUGS[bug]
    store = {"directory-not-synced": "FilePerKey", "mapping-not-synced": "Mapped"}.get(bug, "Store")
    workload = WITH_DELETE if symptom == "resurrected" else ()
    verdict = explore("--system", f"{PLANTED}:{store}", "--option", f"bug={bug}", "--faults", mode, *workload)
    (finding,) = verdict["findings"]
    assert (finding["mode"], finding["symptom"]) == (mode, symptom)
    assert site in finding["site"]["label"]
    assert ("live process" in finding["confirmed"]) == (finding["certainty"] == "certain")
    assert ("noauto_da_alloc" in finding["file_systems"]) == (bug == "rename-before-sync")
    injects = mode in ("kill", "ENOSPC", "EMFILE", "EIO") and shutil.which("strace")
    assert ("strace" if injects else "saved directory") in finding["script"]


@pytest.mark.full
@pytest.mark.parametrize(("bug", "mode"), [("first-snapshot-not-synced", "power"), ("rename-before-sync", "EIO+power")])
def test_an_unsynced_file_is_blamed_even_if_a_snapshot_replaces_it_or_a_sync_fails(explore, bug, mode):
    verdict = explore("--system", f"{PLANTED}:Store", "--option", f"bug={bug}", "--faults", mode)
    (finding,) = verdict["findings"]
    assert (finding["mode"], finding["title"]) == ("power", "`snapshot.new` is not synced before it becomes `snapshot`")


@pytest.mark.full
@pytest.mark.parametrize(("bug", "validity"), [("", "VALID"), ("joins-a-running-sync", "INVALID")])
def test_concurrent_writers_show_an_acknowledgement_that_overtakes_its_sync(explore, bug, validity):
    options = ("--option", f"bug={bug}", "--workload", "concurrent", "--faults", "power")
    assert explore("--system", f"{PLANTED}:GroupCommit", *options)["validity"] == validity


@pytest.mark.full
@pytest.mark.parametrize(("bug", "symptom"), [("repairs", "does-not-start"), ("", "does-not-serve")])
def test_an_outage_is_reported_with_the_result_of_a_second_start(explore, bug, symptom):
    options = ("--option", f"bug={bug}", "--faults", "kill")
    (finding,) = explore("--system", f"{PLANTED}:Preallocates", *options)["findings"]
    assert (finding["symptom"], finding["second_start"]) == (symptom, bug == "repairs")
    assert ("strace" in finding["script"]) == bool(shutil.which("strace"))


@pytest.mark.full
@pytest.mark.parametrize("bug", ["", "no-barrier"])
def test_a_header_must_not_overtake_its_table(explore, bug):
    verdict = explore("--system", f"{PLANTED}:Shadow", "--option", f"bug={bug}", "--faults", "reorder")
    assert (verdict["validity"], len(verdict["findings"])) == (("INVALID", 1) if bug else ("VALID", 0))
    if bug and shutil.which("strace"):
        directory = Path(verdict["findings"][0]["directory"])
        report = (directory / "REPORT.md").read_text()
        assert report.startswith("# `db` is not synced before the write at offset 0")
        assert report.count(", a value of ") == 2  # One to lose, and one to crash in.
        copy = directory / "code" / PLANTED.name
        copy.write_text(copy.read_text().replace('self.bug != "no-barrier"', "True"))
        assert subprocess.run([directory / "reproduce.sh"], capture_output=True, timeout=120).returncode == 0


@pytest.mark.full
def test_the_correct_store_passes_in_every_mode(explore):
    verdict = explore("--system", f"{PLANTED}:Store", *WITH_DELETE, "--jobs", 2)
    assert (verdict["validity"], statuses(verdict)) == ("VALID", {"passed"})
    tested = {mode for row in verdict["coverage"]["map"] for mode in row["cells"]}
    assert tested == set(verdict["coverage"]["modes"])
    phases = {row["phase"] for row in verdict["coverage"]["map"]}
    assert phases >= {"first boot", "steady state", "maintenance: snapshot", "recovery"}


@pytest.mark.full
def test_operations_on_files_with_random_names_are_one_site_and_can_be_failed(explore):
    coverage = explore("--system", f"{PLANTED}:FilePerKey", "--faults", "ENOSPC")["coverage"]
    tested = {row["label"]: row["cells"] for row in coverage["map"] if row["cells"]}
    assert tested["write new.*"] == {"ENOSPC": "passed"}
    assert (len(tested), coverage["not_triggered"]) == (3, 0)


@pytest.mark.full
def test_a_store_that_syncs_its_mapping_passes_and_no_error_is_planned_for_a_store_to_memory(explore):
    verdict = explore("--system", f"{PLANTED}:Mapped", "--faults", "power,ENOSPC")
    assert (verdict["validity"], statuses(verdict)) == ("VALID", {"passed"})
    assert {"power": "passed"} in [row["cells"] for row in verdict["coverage"]["map"] if "mmap" in row["label"]]


@pytest.mark.full
def test_two_bugs_do_not_hide_each_other_and_a_fixed_one_does_not_replay(explore, tmp_path):
    store = Path(shutil.copy(PLANTED, tmp_path / "<b>store.py"))
    options = ("--option", "bug=delete-not-logged+unlink-before-rename", "--faults", "kill", *WITH_DELETE, "--jobs", 2)
    verdict = explore("--system", f"{store}:Store", *options, "--junit", tmp_path / "j.xml")
    findings = {finding["symptom"]: finding for finding in verdict["findings"]}
    assert sorted(one["symptom"] for one in verdict["findings"]) == ["lost-write", "resurrected"]
    assert len(ElementTree.parse(tmp_path / "j.xml").findall("testcase/failure")) == 2
    page = Path(verdict["report"]).read_text()
    assert 'title="kill: failed"' in page and 'title="kill: passed"' in page and "<b>store" not in page

    directory = Path(findings["lost-write"]["directory"])
    assert findings["lost-write"]["last_operations"][-1] == "unlink snapshot"
    assert sorted(path.name for path in (directory / "data").iterdir()) == ["log", "snapshot.new"]
    assert explore("--replay", directory)["summary"].startswith("Reproduced")
    store.write_text(store.read_text().replace('"delete-not-logged" in self.bugs', "False"))
    assert explore("--replay", findings["resurrected"]["directory"])["validity"] == "VALID"


@pytest.mark.full
@pytest.mark.parametrize(("synchronous", "modes"), [("EXTRA", set()), ("FULL", {"rollback"}), ("OFF", {"power"})])
@pytest.mark.sampled(1)
def test_sqlite_is_as_durable_as_its_documentation_states(explore, synchronous, modes):
    faults = "power" if synchronous == "OFF" else "power,rollback"
    verdict = explore("--system", SQLITE, "--option", f"synchronous={synchronous}", "--faults", faults)
    assert {finding["mode"] for finding in verdict["findings"]} == modes
    assert verdict["validity"] == ("INVALID" if modes else "VALID")


@pytest.mark.full
@pytest.mark.parametrize("bug", ["", "short-write-ignored"])
@pytest.mark.sampled(1)
def test_a_replica_that_acknowledges_a_short_write_spreads_its_loss(explore, bug):
    verdict = explore("--system", QUORUM, "--nodes", 3, "--option", f"bug={bug}", "--faults", "short", "--jobs", 2)
    assert verdict["validity"] == ("INVALID" if bug else "VALID"), verdict["summary"]
    rows = {(row["phase"], row["label"]) for row in verdict["coverage"]["map"]}
    assert rows >= {("catch-up, lagging follower", "write snapshot.new"), ("leader change, follower", "write log")}
    assert not verdict["notes"]
    if bug:
        (finding,) = verdict["findings"]
        assert (finding["symptom"], finding["site"]["label"]) == ("lost-write", "write log")
        assert explore("--replay", finding["directory"])["summary"].startswith("Reproduced")


@pytest.mark.full
@pytest.mark.parametrize(
    ("bug", "mode", "phase", "label", "nth", "symptoms"),
    [
        ("log-not-synced", "power", "lag, follower", "write log", 2, ["lost-write"]),
        ("", "power", "lag, follower", "write log", 2, []),
        ("snapshot-in-place", "kill", "catch-up, lagging follower", "create snapshot", 1, ["does-not-start"]),
        ("", "kill", "catch-up, lagging follower", "create snapshot.new", 1, []),
        ("abstains", "kill", "catch-up, lagging follower", "create snapshot.new", 1, []),
    ],
)
def test_a_crash_of_one_role_is_checked_in_a_live_cluster(bug, mode, phase, label, nth, symptoms):
    if reason := unavailable():
        pytest.skip(reason)
    subject = Subject(system=QUORUM, options=(("bug", bug),), nodes=3, operations=9)
    outcome = cancellation.run(replay(subject, Experiment(trail=(Injection(mode, Point(phase, label, nth)),))))
    assert (outcome.reached, outcome.error, [one.kind for one in outcome.symptoms]) == (True, "", symptoms)
    assert outcome.abstained == (bug == "abstains")


@pytest.mark.full
def test_a_resumed_exploration_keeps_its_findings_and_finishes_the_plan(explore):
    options = ("--option", "bug=delete-not-logged", "--faults", "ENOSPC", *WITH_DELETE)
    first = explore("--system", f"{PLANTED}:Store", *options, "--budget", "1ms")
    assert first["validity"] == "INVALID" and first["coverage"]["left"]
    verdict = explore("--resume", first["run_directory"])
    assert [one["symptom"] for one in verdict["findings"]] == ["resurrected"] and not verdict["coverage"]["left"]


@pytest.mark.full
def test_a_store_that_depends_on_something_unrecorded_is_unknown(explore):
    verdict = explore("--system", f"{PLANTED}:KnowsItsFile", "--faults", "power", "--jobs", 2)
    assert verdict["validity"] == "UNKNOWN" and "not recorded" in verdict["reason"]


@pytest.mark.full
def test_corruption_may_stop_a_store_but_must_not_change_its_data(explore):
    verdict = explore("--system", f"{PLANTED}:Store", "--faults", "cut")
    cells = {row["label"]: row["cells"]["cut"] for row in verdict["coverage"]["map"]}
    assert cells == {"snapshot": "passed", "log": "failed"}  # It takes a truncated log for a torn write.


@pytest.mark.full
def test_an_exhausted_budget_reports_the_remaining_experiments(explore):
    verdict = explore("--system", f"{PLANTED}:Store", "--budget", "1ms")
    assert (verdict["validity"], verdict["coverage"]["experiments"]) == ("UNKNOWN", 1)
    assert verdict["coverage"]["left"]["kill"] > 0 and "experiments left" in verdict["summary"]
    assert statuses(verdict) == {"passed", "not reached"}


@pytest.mark.full
@pytest.mark.parametrize(
    ("write", "reason"), [("self.data[key] = value", "wrote no file"), ("pass", "cannot be read back")]
)
def test_a_store_that_cannot_be_explored_is_unknown(explore, tmp_path, write, reason):
    (tmp_path / "store.py").write_text(
        "class Store:\n"
        "    def __init__(self, directory): self.data = {}\n"
        "    def read(self, key): return self.data.get(key)\n"
        f"    def write(self, key, value): {write}\n"
    )
    verdict = explore("--system", f"{tmp_path / 'store.py'}:Store")
    assert verdict["validity"] == "UNKNOWN" and reason in verdict["reason"]


@pytest.mark.full
def test_a_server_from_a_toml_file_is_explored_with_its_maintenance(explore, tmp_path):
    server = Path(__file__).with_name("planted_server.py")
    (tmp_path / "store.toml").write_text(f"""
        name = "store"
        command = ["{sys.executable}", "-S", "{server}", "{{data_dir}}", "{{peer_host}}", "{{peer_port}}",
                   "log-trimmed-first"]
        ports = {{ peer = 7000 }}
        endpoints = {{ http = "http://{{peer_address}}" }}
        maintenance = {{ compact = "http://{{peer_address}}/snapshot" }}
    """)
    (finding,) = explore("--system", tmp_path / "store.toml", "--faults", "kill")["findings"]
    assert (finding["symptom"], finding["site"]["phase"]) == ("lost-write", "maintenance: compact")


@pytest.mark.full
@pytest.mark.external
def test_dask_workers_run_the_experiments(explore):
    distributed = pytest.importorskip("distributed", reason="--on requires Dask")
    settings = {"n_workers": 1, "threads_per_worker": 1, "host": "127.0.0.1", "dashboard_address": None}
    with distributed.LocalCluster(**settings) as cluster:
        options = ("--option", "bug=recovery-rewrites-log", "--faults", "kill", "--on", cluster.scheduler_address)
        verdict = explore("--system", f"{PLANTED}:Store", *options, *WITH_DELETE, "--jobs", 2)
    assert verdict["validity"] == "INVALID", verdict["reason"]
    assert [finding["site"]["phase"] for finding in verdict["findings"]] == ["recovery"]
    assert not verdict["coverage"]["left"]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--nodes", "2"], "so that a majority remains"),
        (["--nodes", "3", "--system", SQLITE], "an embedded store runs as one node"),
        (["--nodes", "3", "--faults", "posix"], "applies to one node only"),
        (["--faults", "kil"], "did you mean 'kill'"),
        (["--", "true"], "give both a check and a command"),
        (["--system", "etcd", "--check", "true", "--", "true"], "has no system"),
        (["--jobs", "0"], "--jobs 0"),
        (["--system", "ectd"], "did you mean 'etcd'"),
        (["--system", SQLITE, "--option", "sync=OFF"], "unexpected keyword argument 'sync'"),
        (["--replay", "nowhere"], "needs a finding's directory"),
        (["--replay", "nowhere", "--system", "etcd"], "takes its settings from the finding"),
    ],
)
def test_invalid_options_are_rejected_before_anything_starts(arguments, message, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert run_arguments(["explore", *arguments]) == 64
    assert message in capsys.readouterr().err
    assert not list(tmp_path.iterdir())
