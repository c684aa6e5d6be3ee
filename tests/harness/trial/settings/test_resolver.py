"""Settings mean the same, however they are split between a trial file and options."""

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import asdict

from seatrial.harness.environments.registry import NETNS
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.resolver import resolve

SYSTEM = """
name = "slow"
command = ["true", "{a}", "{b}", "{segment}"]
failover_time = 8
[ports]
peer = 7000
[tunables]
a = [1, 4]
b = [1, 4]
segment = [1, 2, 3]
"""
FAULTS = st.sampled_from([("kill",), ("partition", "pause")])
SETTINGS = {
    "nodes": st.sampled_from([2, 3, 5]),
    "environment": st.sampled_from(["local", "exact"]),
    "workloads": st.just(("set",)),
    "duration_s": st.sampled_from([2.0, 200.0]),
    "fault_duration_s": st.just((1.0, 2.0)),
    "rate": st.just(50.0),
    "load_shape": st.just("steady"),
    "checkers": st.just(()),
}


@pytest.fixture(scope="module")
def system(tmp_path_factory):
    path = tmp_path_factory.mktemp("resolver") / "slow.toml"
    path.write_text(SYSTEM)
    return path


def handwritten(fields, path):
    path.write_bytes(msgspec.toml.encode(fields))
    return Trial.read_fields(path)


def stored(trial, path):
    trial.save(path)
    return Trial.read_fields(path)


@st.composite
def splits(draw, table):
    """Draw two tables that together have the keys of `table`. A key may be in both."""
    places = {key: draw(st.sampled_from(["file", "options", "both"])) for key in table}
    file = {key: value for key, value in table.items() if places[key] != "options"}
    return file, {key: value for key, value in table.items() if places[key] != "file"}


@pytest.mark.full
@pytest.mark.slow
@settings(max_examples=60)
@given(
    fields=st.fixed_dictionaries({"seed": st.integers(0, 9)}, optional=SETTINGS | {"faults": FAULTS}), data=st.data()
)
def test_any_split_between_a_file_and_options_gives_the_same_trial(system, fields, data):
    fields |= {"system": str(system)}
    system_options = {"a": "2", "b": "3", "segment": "7"}
    file, options = data.draw(splits(fields))
    file["options"], options["options"] = data.draw(splits(system_options))
    expected = resolve(fields | {"options": system_options})
    assert resolve(options, handwritten(file, system.with_name("trial.toml"))) == expected
    assert resolve(options, stored(expected, system.with_name("trial.toml"))) == expected


@pytest.mark.full
@pytest.mark.slow
@settings(max_examples=40)
@given(more=st.fixed_dictionaries({"faults": FAULTS}, optional=SETTINGS))
def test_faults_added_to_a_stored_trial_without_any_are_planned_like_those_of_a_new_one(system, more):
    smoke = {"system": str(system), "duration_s": 20.0, "seed": 1}
    file = stored(resolve(smoke), system.with_name("trial.toml"))
    assert resolve(more, file) == resolve(smoke | more)


def test_faults_that_are_written_into_a_stored_trial_are_planned_like_options(system):
    smoke = asdict(resolve({"system": str(system)}))
    faults = {"faults": ("kill",)}
    assert resolve({}, smoke | faults) == resolve(faults, smoke)


def test_an_option_keeps_the_build_of_the_file_and_another_system_does_not():
    file = {"system": "etcd", "options": {"binary": "/bin/true", "snapshot_count": "5"}}
    assert resolve({"options": {"snapshot_count": "7"}}, file).options == {"binary": "/bin/true", "snapshot_count": "7"}
    assert resolve({"system": "own"}, file | {"options": {"binary": "/bin/true"}}).options == {}


def test_all_faults_can_leave_some_out():
    everything = resolve({"faults": ("all",)}).faults
    rest = resolve({"faults": ("all", "-crash", "-pause")}).faults
    assert set(everything) - set(rest) == {"kill", "pause"}


@pytest.mark.parametrize(
    ("faults", "error"), [(("all", "-kil"), "did you mean 'kill'"), (("pause", "-kill"), "as in all,-kill")]
)
def test_a_fault_that_cannot_be_left_out_is_rejected(faults, error):
    with pytest.raises(BadTrial, match=error):
        resolve({"faults": faults})


def test_the_only_node_is_all_nodes(tmp_path):
    def faults(survives, *names, nodes=1):
        path = tmp_path / f"{len(survives)}.toml"
        path.write_text(f"survives_on_all_nodes = {survives}\n{SYSTEM}")
        return set(resolve({"system": str(path), "nodes": nodes, "faults": names}).faults)

    everything = faults(["kill", "power-failure"], "all")
    assert everything - faults(["kill"], "all") <= {"power-failure"}
    assert {"kill", "kill-all", "terminate", "restart", "memory"} <= everything - faults([], "all")
    assert "pause" in faults([], "all")
    assert faults([], "kill") == {"kill"}
    assert faults([], "kill:all") and faults([], "kill", nodes=3) and faults(["kill"], "kill")


def test_a_later_format_is_rejected(tmp_path):
    with pytest.raises(BadTrial, match="format = 4: this release reads format 3"):
        handwritten({"format": 4, "key_of_a_later_release": 1}, tmp_path / "trial.toml")


@pytest.mark.parametrize(
    ("declared", "options", "level"),
    [
        ("eventual", {}, "eventual"),
        ("eventual", {"consistency": "linearizable"}, "linearizable"),
        ("eventual", {"workloads": ("queue",)}, None),
        ("read-committed", {}, None),
    ],
)
def test_a_system_file_gives_the_default_level_of_its_registers(declared, options, level, tmp_path):
    path = tmp_path / "weak.toml"
    path.write_text(f'{SYSTEM}[client]\ncommand = ["true"]\nconsistency = "{declared}"\n')
    assert resolve({"system": str(path), "workloads": ("kv",), **options}).consistency == level


@pytest.mark.slow
def test_a_release_that_bypasses_the_proxies_gets_namespaces_unless_the_user_chooses():
    pytest.importorskip("kazoo")
    if reason := NETNS.unavailable():
        pytest.skip(reason)
    old = {"system": "zookeeper", "version": "3.7.1"}
    assert resolve(old).environment == "netns"
    assert resolve(old | {"environment": "local"}).environment == "local"
    assert resolve(old | {"version": "3.8.3"}).environment == "local"
