"""`seatrial search`: its trials, its grouping of findings, and a planted bug with its sound twin."""

import json
import shlex
from pathlib import Path

import pytest

from seatrial.cli.parser import run_arguments
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve

ETCD = {"system": "etcd", "environment": "exact"}


@pytest.mark.slow
@pytest.mark.full
def test_each_seed_gives_a_valid_trial_that_survives_its_file(tmp_path):
    space = Space.of(ETCD | {"seed": 0})
    trials = [space.trial(seed) for seed in range(20)]
    for trial in trials:
        trial.save(tmp_path / "trial.toml")
        assert resolve({"seed": trial.seed}, Trial.read_fields(tmp_path / "trial.toml")) == trial
        assert Prepared.of(trial).plan.episodes()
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


def test_a_system_that_cannot_start_here_is_unknown(tmp_path, capsys):
    options = ["--env", "local", "--system", "etcd", "--system-binary", str(tmp_path / "etcd"), "--faults", "kill"]
    assert run_arguments(["search", *options, "--out", str(tmp_path / "found"), "--json"]) == 2
    result = json.loads(capsys.readouterr().out)
    assert (result["code"], result["trials"]) == ("could-not-run", 0)
    assert "is not an executable file" in result["reason"]


@pytest.mark.full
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
    assert finding["message"] in [problem["message"] for problem in replayed["problems"]]
    assert result_of("verify", finding["run_directory"], "--anomaly", finding["anomaly"])["answer"] == "still fails"
    assert [one["validity"] for one in replayed["checkers"] if one["checker"] == "replay"] == ["VALID"]


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(900)
@pytest.mark.usefixtures("engine")
def test_the_sound_twin_has_no_finding(ledger, result_of):
    result = result_of("search", *ledger("sound"), "--faults", "kill", "--repeat", 1)
    assert result["validity"] == "VALID", result
    assert result["rounds"] > 4 and result["situations"]["site"] > 0


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(900)
@pytest.mark.usefixtures("engine")
def test_a_store_that_never_serves_again_is_a_finding_that_can_be_accepted(ledger, result_of, tmp_path):
    options = *ledger("wedged"), "--faults", "kill", "--repeat", 1, "--convergence-timeout", "2s"
    result = result_of("search", *options, "--out", "first", "--junit", "first.xml")
    (finding,) = result["findings"]
    assert (finding["title"], finding["faults"]) == ("no-recovery after kill", 1)
    *_, anomaly, node = finding["story"]
    assert 'node 1 logged "the journal is locked"' in anomaly and node.startswith("node 1: running")
    assert "<failure" in (tmp_path / "first.xml").read_text()
    assert "no-recovery after kill" in (tmp_path / result["report"]).read_text()
    stored = (tmp_path / result["findings_file"]).read_text()
    (tmp_path / "known.toml").write_text(stored.replace('accepted = ""', 'accepted = "a fix is planned"'))
    result = result_of("search", *options, "--findings", "known.toml")
    assert (result["validity"], [one["accepted"] for one in result["accepted"]]) == ("UNKNOWN", ["a fix is planned"])
    assert "an accepted finding ended every trial with a fault early" in result["reason"]
