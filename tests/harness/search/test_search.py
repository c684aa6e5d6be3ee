"""`seatrial search`: its trials, its grouping of findings, and a planted bug with its sound twin."""

import json
import shlex
from pathlib import Path

import pytest

from seatrial.cli.parser import run_arguments
from seatrial.env import Rng
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.faults.chains import STEP_WEIGHTS, Chains
from seatrial.harness.faults.episodes import Episode, Setting
from seatrial.harness.faults.plan import Choice, FaultPlan, PlannedFault
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.campaign import Campaign
from seatrial.harness.search.contention import NAME as CONTENTION
from seatrial.harness.search.findings import Examination, Failure, logged_exceptions, symptoms_of
from seatrial.harness.search.rounds import plan_of
from seatrial.harness.search.summary import format_summary
from seatrial.harness.search.trials import LARGE_ROUNDS, ROUNDS, STORMS, Space, exact_obstacle
from seatrial.harness.trial.judge.verdict import DOCUMENTED_FAILED
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve

ETCD = {"system": "etcd", "environment": "exact"}


@pytest.mark.slow
def test_each_seed_gives_a_valid_trial_that_survives_its_file(tmp_path):
    space = Space.of(ETCD | {"seed": 0})
    trials = [space.trial(seed) for seed in range(20)]
    for trial in trials:
        trial.save(tmp_path / "trial.toml")
        assert resolve({"seed": trial.seed}, Trial.read_fields(tmp_path / "trial.toml")) == trial
        rounds = (ROUNDS, STORMS)
        episodes = len({fault.episode for fault in Prepared.of(trial).plan.faults if fault.episode_name != CONTENTION})
        # One more round may leave a node far behind. A trial with a backlog or large values is short.
        assert episodes in rounds or episodes - 1 in (*rounds, LARGE_ROUNDS)
    assert Space.of(ETCD | {"seed": 0}).trial(7) == trials[7]
    assert {trial.nodes for trial in trials} == {1, 3, 5}
    assert len({str(trial.tunables) for trial in trials}) > 3


def test_some_trials_of_an_interpreter_run_without_the_engine_unless_the_user_chose_it():
    chosen = Space.of(ETCD | {"environment": "exact", "seed": 10})
    free = Space(base=chosen.base, driver=chosen.driver, fixed=())

    def environments(space, is_interpreted):
        trials = [space.for_seed(seed, is_interpreted=is_interpreted).trial(seed) for seed in range(10, 14)]
        return [Prepared.of(trial).trial.environment for trial in trials]

    assert environments(free, True) == ["exact", "exact", "local", "exact"]
    assert environments(free, False) == environments(chosen, True) == ["exact"] * 4


def test_a_search_also_uses_the_workloads_that_a_run_omits():
    assert set(Space.of(ETCD).base.workloads) - set(resolve(ETCD).workloads) == {"watch"}


def test_an_option_for_some_workloads_keeps_the_search_to_those():
    space = Space.of(ETCD | {"consistency": "sequential"})
    assert space.base.workloads == ("kv", "set")


def test_a_misspelled_workload_of_a_system_is_rejected_at_once(tmp_path):
    system = tmp_path / "store.toml"
    system.write_text('name = "s"\ncommand = ["true"]\nsearch_workloads = ["sett"]\nports = {peer = 7000, http = 8000}')
    with pytest.raises(BadTrial, match="sett"):
        Space.of({"system": str(system), "environment": "local", "faults": ("kill",)})


def test_a_system_that_cannot_start_here_is_unknown(tmp_path, capsys):
    options = ["--env", "local", "--system", "etcd", "--system-binary", str(tmp_path / "etcd"), "--faults", "kill"]
    assert run_arguments(["search", *options, "--out", str(tmp_path / "found"), "--json"]) == 2
    result = json.loads(capsys.readouterr().out)
    assert (result["code"], result["trials"]) == ("could-not-run", 0)
    assert "is not an executable file" in result["reason"]


def test_the_users_choices_hold_in_every_trial():
    chosen = {"nodes": 4, "workloads": ("kv",), "options": {"snapshot_count": "7"}}
    space = Space.of(ETCD | chosen | {"faults": ("kill:leader", "latency")})
    for trial in map(space.trial, range(10)):
        assert (trial.nodes, trial.workloads) == (4, ("kv",))
        assert "snapshot_count" not in trial.tunables
        assert {fault["kind"] for fault in trial.plan} == {"kill", "latency"}
        assert {fault["target"] for fault in trial.plan if fault["kind"] == "kill"} == {"leader"}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--env sim", "seatrial sim"),
        ("--env local --faults none", "requires faults"),
        ("--budget 0s", "greater than 0"),
        ("--env local --faults upgrade", "--upgrade-from"),
        (f"--env local --faults kill --out {shlex.quote(__file__)}", "not an empty directory"),
    ],
)
def test_bad_options_are_rejected(options, message, capsys):
    assert run_arguments(["search", *shlex.split(options)]) == 64
    assert message in capsys.readouterr().err


def add(campaign, root, *anomalies, faults=5, documented=(), **examined):
    """Add a run with these anomalies, each a name or the log of a crash."""
    directory = root / str(campaign.trials)
    directory.mkdir()
    found = [
        {"name": "process-crashed" if " " in one else one, "message": "m", "detail": {"log_tail": one}}
        for one in anomalies
    ]
    verdict = {
        "validity": "INVALID" if found else "VALID",
        "run_directory": str(directory),
        "replay": f"replay {directory.name}",
        "stats": {"ok": 1},
        "faults": {"injected": {"kill": faults}, "bit": {"kill": faults}},
        "checkers": [{"validity": "INVALID" if found else "VALID", "anomalies": found}],
    }
    rounds = [Episode(faults=[PlannedFault(at_us=0, duration_us=1, kind="kill", target=(1,))])] * faults
    failures = [Failure(symptoms=[symptom], rounds=rounds) for symptom in symptoms_of(verdict)]
    examination = Examination(failures=failures, documented=list(documented), **examined)
    campaign.add(Trial(seed=campaign.trials), verdict | {"examination": examination})
    return campaign.to_data()


def test_crashes_are_grouped_by_their_errors_and_the_shortest_run_is_kept(tmp_path):
    campaign = Campaign(kinds=["kill"])
    add(campaign, tmp_path, "12:01 panic: index 7 is out of range")
    add(campaign, tmp_path, "13:55 panic: index 912 is out of range", faults=2)
    add(campaign, tmp_path, "panic: bad checksum \x1b[2J", "lost")
    result = add(campaign, tmp_path, "lost", faults=9)
    assert [finding["seeds"] for finding in result["findings"]] == [[2, 3], [0, 1], [2]]
    assert sorted(path.name for path in tmp_path.iterdir()) == ["1", "2"]
    text = format_summary("store", result)
    assert text.startswith("INVALID  store: 3 findings") and "\x1b" not in text


def test_a_logged_programming_error_is_shown_and_kept_but_is_no_finding(tmp_path):
    log = tmp_path / "logs/nodes/2/stderr.log"
    log.parent.mkdir(parents=True)
    log.write_text("java.io.EOFException\n    raise KeyError(key)\nConnectionResetError: 104\n")
    run = RunDirectory(tmp_path / "logs")
    assert logged_exceptions(run) == []
    log.write_text("up\njava.lang.NullPointerException\nKeyError: 7\nKeyError: 8\n")
    result = add(Campaign(kinds=["kill"]), tmp_path, exceptions=logged_exceptions(run))
    assert [group["anomaly"] for group in result["exceptions"]] == ["NullPointerException", "KeyError"]
    assert result["validity"] == "VALID" and (tmp_path / "0").exists()
    assert "logged   NullPointerException (nodes/2/stderr.log:2)" in format_summary("store", result)


def test_every_chain_is_a_valid_episode_of_the_requested_faults():
    for seed in range(60):
        rng = Rng(seed)
        kinds = rng.sample([fault.name for fault in STEP_WEIGHTS], rng.integer(1, len(STEP_WEIGHTS)))
        durations_us = (1000, rng.choice((3000, 6_000_000)))
        setting = Setting(nodes=rng.integer(2, 5), duration_range_us=durations_us, has_engine=seed % 2 == 0)
        chains = Chains(list(map(Choice, kinds)), setting, rng)
        rounds = [chains.draw() for _ in range(10)]
        plan = FaultPlan.from_data(plan_of(rounds).to_data())
        plan.require_nodes(setting.nodes)
        assert len(plan.episodes()) == len(rounds)
        assert {fault.build().name for fault in plan.faults} <= set(kinds)


def test_chains_open_with_each_maintenance_operation_and_name_it():
    setting = Setting(nodes=3, duration_range_us=(1000, 6_000_000), has_engine=True, maintenance=("compact", "flush"))
    chains = Chains([Choice("kill"), Choice("maintenance")], setting, Rng(1))
    faults = [fault for _ in range(100) for fault in chains.draw().faults if fault.kind == "maintenance"]
    assert {fault.build().operation for fault in faults} == {"compact", "flush"}
    assert {fault.build().operation for fault in faults if fault.duration_us == 1} == {"compact", "flush"}


def test_documented_behavior_is_skipped_but_does_not_earn_valid(tmp_path):
    campaign = Campaign(kinds=["kill"])
    assert add(campaign, tmp_path, documented=["by design"])["validity"] == "UNKNOWN"
    assert add(campaign, tmp_path)["validity"] == "VALID"
    checkers = [{"validity": "INVALID", "anomalies": [{"name": "lost", "message": "m"}]}]
    for statement, permits in ("by design", True), (f"{DOCUMENTED_FAILED}: KeyError", False):
        (symptom,) = symptoms_of(
            {"checkers": checkers, "documented": [{"anomalies": ["lost"], "statement": statement}]}
        )
        assert bool(symptom.documented) == permits


@pytest.mark.parametrize(
    ("required", "run", "reason"),
    [((), {"doubt": "stuck"}, "had no verdict"), (["pause"], {}, "no pause took"), ((), {"faults": 0}, "no fault")],
)
def test_a_search_that_tested_too_little_is_unknown(required, run, reason, tmp_path):
    result = add(Campaign(kinds=["kill", "pause"], required=required), tmp_path, **run)
    assert result["validity"] == "UNKNOWN" and reason in result["reason"]


@pytest.fixture
def engine():
    if exact_obstacle(Trial(), Driver(), has_named_faults=False):
        pytest.skip("this host cannot run --env exact")


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(900)
@pytest.mark.usefixtures("engine")
def test_an_early_acknowledgement_is_found_shrunk_and_replayed(ledger, result_of):
    result = result_of("search", *ledger("early"), "--faults", "kill", "--repeat", 2)
    assert (result["validity"], result["environment"]) == ("INVALID", "exact"), result
    finding = result["findings"][0]
    assert finding["anomaly"] in ("lost-write", "nonlinearizable")
    replayed = result_of("run", Path(finding["run_directory"]) / "trial.toml")
    assert finding["message"] in [symptom.message for symptom in symptoms_of(replayed)]
    assert [one["validity"] for one in replayed["checkers"] if one["checker"] == "replay"] == ["VALID"]


@pytest.mark.slow
@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.usefixtures("engine")
def test_the_sound_twin_has_no_finding(ledger, result_of):
    result = result_of("search", *ledger("sound"), "--faults", "kill", "--repeat", 1)
    assert result["validity"] == "VALID", result
    assert result["rounds"] == ROUNDS and result["situations"]["site"] > 0


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(900)
@pytest.mark.usefixtures("engine")
def test_a_store_that_never_serves_again_is_a_finding_that_can_be_accepted(ledger, result_of, tmp_path):
    options = *ledger("wedged"), "--faults", "kill", "--repeat", 1, "--convergence-timeout", "2s"
    result = result_of("search", *options, "--out", "first", "--junit", "first.xml")
    (finding,) = result["findings"]
    assert (finding["title"], finding["faults"]) == ("no-recovery after kill", 1)
    assert "node 1 logs: the journal is locked" in finding["story"]
    assert "<failure" in (tmp_path / "first.xml").read_text()
    assert "no-recovery after kill" in (tmp_path / result["report"]).read_text()
    stored = (tmp_path / result["findings_file"]).read_text()
    (tmp_path / "known.toml").write_text(stored.replace('accepted = ""', 'accepted = "a fix is planned"'))
    result = result_of("search", *options, "--findings", "known.toml")
    assert (result["validity"], [one["accepted"] for one in result["accepted"]]) == ("VALID", ["a fix is planned"])
