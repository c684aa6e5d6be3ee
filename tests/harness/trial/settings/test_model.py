"""A trial is complete data: it survives its file, and nonsense is refused with what to write instead."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve

WORDS = st.text("abcdefgh-", min_size=1, max_size=8)
TRIALS = st.builds(
    Trial,
    system=WORDS,
    version=st.none() | WORDS,
    format=st.just(3),
    nodes=st.integers(1, 9),
    workloads=st.lists(WORDS, min_size=1, max_size=3).map(tuple),
    faults=st.lists(WORDS, max_size=3).map(tuple),
    duration_s=st.floats(0.1, 3600),
    seed=st.integers(0, 2**32),
    unavailability_max_s=st.none() | st.floats(0.1, 10),
    read_from=st.sampled_from(("leader", "followers")),
    options=st.dictionaries(WORDS, st.text(max_size=10), max_size=3),
)


@pytest.mark.full
@given(trial=TRIALS)
def test_a_trial_survives_its_file(trial: Trial, tmp_path_factory: pytest.TempPathFactory) -> None:
    path = tmp_path_factory.mktemp("trial") / "trial.toml"
    trial.save(path)
    assert Trial.load(path) == trial


@pytest.mark.slow
@pytest.mark.full
@given(seed=st.integers(0, 2**32), nodes=st.integers(3, 9))
def test_a_seed_has_one_plan_on_loopback_and_in_network_namespaces(seed: int, nodes: int) -> None:
    plans = [
        Prepared.of(resolve({"environment": environment, "faults": ("all",), "seed": seed, "nodes": nodes})).plan
        for environment in ("local", "netns")
    ]
    assert plans[0] == plans[1] and plans[0].faults


def test_a_trial_file_may_be_written_as_the_command_line_is(tmp_path: Path) -> None:
    path = tmp_path / "trial.toml"
    path.write_text(
        'workloads = "log, kv"\nfaults = "kill"\nduration_s = "1m30s"\nunavailability_max_s = "500ms"\nseed = "7"\n'
        "[options]\nheartbeat_ms = 20\nlease_reads = true\n"
    )
    assert Trial.load(path) == Trial(
        workloads=("log", "kv"), faults=("kill",), duration_s=90, unavailability_max_s=0.5, seed=7,
        options={"heartbeat_ms": "20", "lease_reads": "true"},
    )  # fmt: skip


@pytest.mark.parametrize("written", ["systems/own.toml", "../trials/systems/own.toml"])
def test_a_system_s_file_is_found_beside_the_trial_file(written: str, tmp_path: Path) -> None:
    file = tmp_path / "trials" / "systems" / "own.toml"
    file.parent.mkdir(parents=True)
    file.write_text("")
    path = tmp_path / "trials" / "trial.toml"
    path.write_text(f'system = "{written}"')
    assert Path(Trial.load(path).system).resolve() == file


def test_a_stored_trial_and_its_command_mean_the_same_file_in_any_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "mine.toml").write_text("name = 'mine'\ncommand = ['mine']\n[ports]\npeer = 7000\n")
    monkeypatch.chdir(tmp_path)
    trial = resolve({"system": "mine.toml", "seed": 1})
    assert trial.system == str(tmp_path / "mine.toml")
    assert f"--system {tmp_path}/mine.toml" in trial.command(tmp_path / "trial.toml")
    trial.save(tmp_path / "trial.toml")
    monkeypatch.chdir("/")
    assert resolve({}, Trial.read_fields(tmp_path / "trial.toml")) == trial


@pytest.mark.parametrize(
    ("content", "said"),
    [
        ("nodes = 0", "1 to 50 nodes"),
        ("nodes = 'three'", "nodes"),
        ("duration_s = 0", "duration"),
        ("nodez = 3", "did you mean 'nodes'"),
        ("duration = 3", "did you mean 'duration_s'"),
        ("env = 'sim'", "did you mean 'environment'"),
        ("duration_s = 'soon'", "write for example 30s"),
        ("environment = 'moon'", "one of local"),
        ("workloads = []", "seatrial list workloads"),
        ("not toml", "trial.toml"),
    ],
)
def test_a_bad_trial_file_is_refused_with_its_name_and_the_field(content: str, said: str, tmp_path: Path) -> None:
    path = tmp_path / "trial.toml"
    path.write_text(content)
    with pytest.raises(BadTrial, match=said) as caught:
        Trial.load(path)
    assert "trial.toml" in str(caught.value)


def test_a_missing_trial_file_is_refused(tmp_path: Path) -> None:
    with pytest.raises(BadTrial, match="cannot read"):
        Trial.load(tmp_path / "none.toml")


def test_options_override_the_file_and_the_rest_stays() -> None:
    changed = resolve({"duration_s": 5.0, "seed": 8}, {"seed": 7, "faults": ("kill",), "workloads": ("kv",)})
    assert (changed.seed, changed.duration_s, changed.faults, changed.workloads) == (8, 5.0, ("kill",), ("kv",))


@pytest.mark.parametrize("written", ['"none"', '["none"]', "[]"])
def test_no_faults_may_be_called_none(written: str, tmp_path: Path) -> None:
    (tmp_path / "trial.toml").write_text(f"faults = {written}")
    assert resolve({}, Trial.read_fields(tmp_path / "trial.toml")) == Trial(format=3)
    assert resolve({"faults": ("none",)}, {"faults": ("kill",)}) == Trial(format=3)
    with pytest.raises(BadTrial, match="none cannot be combined"):
        resolve({"faults": ("none", "kill")})


def test_the_replay_command_names_everything_that_differs_from_the_defaults() -> None:
    trial = Trial(
        system="etcd", version="3.5.1", nodes=5, workloads=("kv-txn",), faults=("kill",), duration_s=60, seed=3,
        unavailability_max_s=3, read_from="followers", options={"b": "2", "a": "x y"},
    )  # fmt: skip
    assert trial.command(Path("trial.toml")) == (
        "seatrial run --system etcd --system-version 3.5.1 --nodes 5 --env local --workload kv-txn "
        "--read-from followers --faults kill --duration 60s --seed 3 --unavailability-max 3s "
        "--option 'a=x y' --option b=2"
    )


def test_a_known_store_is_tried_with_keys_that_are_written_once_too() -> None:
    tried = {system: resolve({"system": system}).workloads for system in ("own", "etcd", "hashicorp-raft")}
    assert tried == {"own": ("log", "kv"), "etcd": ("kv", "set", "kv-txn"), "hashicorp-raft": ("kv", "set")}
