"""Generated faults are scaled to the system's failover time, and stored trials keep their plans and tunables."""

import shlex

import pytest
from msgspec.structs import asdict, replace

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.run import begin
from seatrial.harness.trial.settings.model import Trial, parse_duration_range
from seatrial.harness.trial.settings.prepared import Prepared, options_of
from seatrial.harness.trial.settings.resolver import describe_plan, resolve
from seatrial.harness.trial.settings.sizing import omitted_obligations, plan_for

SECOND = 1_000_000
SLOW = 'name = "slow"\ncommand = ["true"]\nfailover_time = 8\n[ports]\npeer = 7000\n[tunables]\nsegment = [1, 2, 3]\n'


@pytest.fixture
def slow_system(tmp_path):
    path = tmp_path / "slow.toml"
    path.write_text(SLOW)
    return str(path)


class Led(Driver):
    tells_leader = True


def faults_of(trial):
    return plan_for(trial, Led()).faults


@pytest.mark.parametrize("seed", range(10))
def test_each_kind_outlasts_the_failover_and_the_run_grows_to_fit(slow_system, seed):
    trial = resolve({"system": slow_system, "faults": ("partition", "kill", "pause"), "seed": seed})
    assert trial.duration_s > 30
    assert {fault.kind for fault in faults_of(trial) if fault.duration_us >= 12 * SECOND} >= set(trial.faults)


def test_every_kind_also_fits_with_the_later_seeds_of_a_repeated_trial(slow_system):
    trial = resolve({"system": slow_system, "faults": ("partition", "kill", "pause"), "seed": 1})
    for seed in range(50):
        assert {fault.kind for fault in faults_of(replace(trial, seed=seed))} >= set(trial.faults)


def test_a_short_run_keeps_its_duration_and_gets_short_faults(slow_system):
    trial = resolve({"system": slow_system, "faults": ("kill",), "duration_s": 2.0, "seed": 1})
    assert (trial.duration_s, trial.fault_duration_s) == (2, (0.2, 3))
    assert faults_of(trial)[0].target == "all"
    assert omitted_obligations(trial, Led(), faults_of(trial)) == [
        "kill of the leader",
        "kill of a follower",
        "kill of all nodes at rest",
        "failover with a stale follower",
    ]


@pytest.mark.parametrize("system", ["own", "etcd", "zookeeper"])
def test_the_default_duration_fits_every_obligation(system):
    trial = resolve({"system": system, "faults": ("kill", "partition", "pause", "latency"), "seed": 1})
    for seed in range(10):
        assert not omitted_obligations(trial, Led(), faults_of(replace(trial, seed=seed)))


def test_the_range_is_stored_and_is_part_of_the_replay_command(slow_system, tmp_path):
    trial = resolve({"system": slow_system, "faults": ("kill",)})
    trial.save(tmp_path / "trial.toml")
    assert Trial.load(tmp_path / "trial.toml") == trial
    words = shlex.split(trial.command(tmp_path / "trial.toml"))
    assert parse_duration_range(words[words.index("--fault-duration") + 1]) == trial.fault_duration_s == (0.2, 24)


@pytest.mark.parametrize(
    ("options", "file", "faults"),
    [
        ({}, None, ("kill", "partition", "power-failure", "pause")),
        ({"nodes": 1}, None, ("kill", "power-failure", "pause")),
        ({"duration_s": 1.0}, None, ("kill",)),
        ({"faults": ("none",)}, None, ()),
        ({"plan": ({"kind": "pause", "target": "one", "at_us": 1, "duration_us": 1},)}, None, ()),
        ({}, {}, ()),
    ],
)
def test_a_run_gets_faults_unless_it_says_which_it_has(options, file, faults):
    assert resolve({"seed": 1, **options}, file, picks_faults=True).faults == faults


def test_the_replay_of_a_run_without_faults_gets_none(tmp_path):
    assert "--faults none" in resolve({"faults": ("none",)}).command(tmp_path / "trial.toml")


@pytest.mark.parametrize(("level", "workloads"), [("eventual", ("kv", "set")), ("linearizable", ("kv",))])
def test_a_weak_level_also_gets_keys_that_are_written_once(level, workloads, slow_system):
    assert resolve({"system": slow_system, "consistency": level}).workloads == workloads


def test_each_seed_picks_its_tunables_and_a_stored_trial_keeps_them(slow_system, tmp_path):
    trial = resolve({"system": slow_system, "faults": ("kill",), "seed": 1})
    assert {resolve({"seed": seed}, asdict(trial)).tunables["segment"] for seed in range(20)} == {"1", "2", "3"}
    replace(trial, tunables={"segment": "9"}).save(tmp_path / "trial.toml")
    stored = resolve({}, Trial.read_fields(tmp_path / "trial.toml"))
    assert options_of(stored, plan_for(stored, Driver()), Driver()) == {"segment": "9"}


def test_an_option_replaces_a_tunable_and_a_trial_without_faults_has_none(slow_system):
    asked = {"system": slow_system, "faults": ("kill",)}
    assert resolve(asked | {"options": {"segment": "7"}}).tunables == {}
    assert resolve(asked | {"faults": ()}).tunables is None


def test_the_options_of_the_replay_command_give_the_same_trial(slow_system):
    trial = resolve({"system": slow_system, "faults": ("kill", "pause")})
    printed = ("system", "workloads", "faults", "fault_duration_s", "duration_s", "seed", "load_shape")
    assert resolve({name: getattr(trial, name) for name in printed}) == trial


@pytest.mark.parametrize("more", [{}, {"system": "etcd", "duration_s": 60.0}, {"nodes": 1}, {"duration_s": 1.0}])
def test_every_new_run_uses_episodes(more):
    request = {"faults": ("kill",), **more}
    assert plan_for(resolve(request), Led()).episodes() and plan_for(resolve({}, request), Led()).episodes()


@pytest.mark.parametrize("seed", range(10))
def test_a_given_duration_with_room_for_one_failover_gets_long_faults(slow_system, seed):
    trial = resolve({"system": slow_system, "faults": ("isolate",), "duration_s": 30.0, "seed": seed})
    assert trial.duration_s == 30 and max(fault.duration_us for fault in faults_of(trial)) >= 12 * SECOND


def test_a_trial_file_resolves_like_the_same_options(slow_system):
    request = {"system": slow_system, "faults": ("partition", "kill"), "seed": 3}
    for more in ({}, {"duration_s": 180.0}):
        trial = resolve({}, request | more)
        assert trial == resolve(request | more)
        assert max(fault.duration_us for fault in faults_of(trial)) > 8 * SECOND


@pytest.mark.parametrize("seed", range(10))
def test_a_plan_crashes_every_node_and_ends_with_a_short_outage(slow_system, seed):
    faults = faults_of(resolve({"system": slow_system, "faults": ("partition", "kill"), "nodes": 5, "seed": seed}))
    assert {fault.target for fault in faults if fault.kind == "kill"} >= {"all", "leader"}
    assert (faults[-1].kind, faults[-1].target, faults[-1].duration_us) == ("kill", "follower", 1.5 * SECOND)


def test_a_trial_file_gets_the_default_workloads_of_its_system():
    assert resolve({}, {"system": "etcd"}).workloads == resolve({"system": "etcd"}).workloads


def test_a_stored_trial_without_a_range_keeps_its_short_faults(slow_system):
    stored = {"system": slow_system, "faults": ("kill",), "format": 3, "tunables": {}}
    assert resolve({}, stored).fault_duration_s is None


def test_the_plan_is_announced_with_a_warning_if_no_fault_outlasts_a_failover(slow_system):
    request = {"system": slow_system, "faults": ("isolate",), "seed": 1}
    (line,) = describe_plan(Prepared.of(resolve(request)))
    assert line.startswith("plan ")
    _, warning = describe_plan(Prepared.of(resolve({}, request | {"fault_duration_s": (0.2, 3.0)})))
    assert "which takes 8 s; use a longer --duration" in warning


def test_a_replay_uses_the_stored_plan_until_a_setting_that_it_came_from_changes(slow_system, tmp_path):
    trial = resolve({"system": slow_system, "faults": ("kill",), "seed": 1})
    run = RunDirectory(tmp_path / "run")
    begin(Prepared.of(trial), run)
    assert Prepared.of(Trial.load(run.trial)).plan == Prepared.of(trial).plan
    # As if another release had generated it.
    run.trial.write_text(run.trial.read_text().replace('kind = "kill"', 'kind = "terminate"'))

    def kinds(**options):
        plan = Prepared.of(resolve(options, Trial.read_fields(run.trial))).plan
        return {kind for fault in plan.faults for kind in fault.kinds}

    assert kinds() == kinds(rate=5.0) == {"terminate"}
    assert kinds(seed=2) == kinds(duration_s=99.0) == {"kill"}


def test_a_late_run_keeps_its_obligations_and_a_short_one_its_closing_outage():
    def essential(duration_s):
        trial = Trial(faults=("kill", "partition"), duration_s=duration_s, seed=1)
        plan = plan_for(trial, Driver())
        return [fault.episode_name for fault in plan.faults if fault.required]

    assert len(set(essential(60))) == 8
    (closing,) = essential(10)
    assert closing.startswith("kill of node ")
