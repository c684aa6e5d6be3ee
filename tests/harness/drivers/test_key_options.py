"""`--option KEY=VALUE` sets the keys that describe a system's behavior."""

import pytest

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.drivers.key_options import KEYS
from seatrial.harness.drivers.registry import by_name
from seatrial.harness.drivers.toml_schema import SystemFile
from seatrial.harness.operations.declaration import operations_of
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve

SYSTEM = 'name = "s"\ncommand = ["true"]\nports.peer = 7000\nendpoints.http = "http://{peer_address}"\n'


@pytest.mark.parametrize("system", ["own", "etcd", "kafka", "maelstrom:true", "s.toml"])
def test_a_key_describes_any_system_and_does_not_reach_its_server(system, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "s.toml").write_text(SYSTEM)
    plain, described = by_name(system, None, {}), by_name(system, None, {"busy_polling": "true"})
    assert (plain.busy_polling, described.busy_polling) == (False, True)
    assert described.options == plain.options


@pytest.mark.parametrize(
    ("key", "given", "value"),
    [
        ("majority_serves", "false", False),
        ("stops_promptly", "False", False),  # as a pytest mark passes it
        ("supports_deletion", True, True),
        ("witnesses", "[2, 3]", (2, 3)),
        ("witnesses", "3", (3,)),
        ("survives_on_all_nodes", "[]", ()),
        ("survives_on_all_nodes", "kill,power-failure", ("kill", "power-failure")),
        ("serves", "leader", "leader"),
        ("serves", '"leader"', "leader"),
        ("failover_time", "500ms", 0.5),
        ("start_timeout", "90", 90),
    ],
)
def test_a_value_is_written_as_in_a_file_or_without_punctuation(key, given, value):
    assert getattr(by_name("maelstrom:true", None, {key: given}), key) == value


@pytest.mark.parametrize(
    ("option", "given", "message"),
    [
        ("majority_serves", "no", "majority_serves=no: the value must be true or false"),
        ("witnesses", "[3", "must be a list of node numbers"),
        ("witnesses", "0", "must be a list of node numbers"),
        ("failover_time", "soon", "failover_time=soon"),
        ("failover_time", "99999h", "must be at most 24h"),
        ("majority-serve", "false", "did you mean 'majority_serves'"),
        ("operations.none.ignore", "a", "there is no operation 'none'"),
        ("operations.none.ignor", "a", "did you mean 'ignore'"),
    ],
)
def test_a_wrong_key_or_value_is_rejected(option, given, message):
    with pytest.raises(ValueError, match=message):
        by_name("etcd", None, {option: given})


def test_a_setting_of_the_server_with_a_similar_name_is_passed_on():
    assert "statement_timeout" in by_name("kafka", None, {"statement_timeout": "1"}).options


@pytest.mark.parametrize("system", ["etcd", "kafka"])
def test_a_key_of_an_operation_changes_only_that_operation_of_that_driver(system):
    def declarations(options):
        client = by_name(system, None, options).clients["operations"]
        return {one.name: one.declaration for one in operations_of(client)}

    before = declarations({})
    read = next(name for name, one in before.items() if one.reads)
    after = declarations({f"operations.{read}.ignore": '["a.b"]'})
    assert after[read].ignore == ("a.b",)
    assert [name for name in before if before[name] != after[name]] == [read]
    assert list(after) == list(before) and declarations({}) == before


def test_a_stored_trial_keeps_the_keys(tmp_path):
    resolve({"system": "maelstrom:true", "options": {"majority_serves": "false"}}).save(tmp_path / "trial.toml")
    assert Prepared.of(Trial.load(tmp_path / "trial.toml")).driver.majority_serves is False


def test_a_tunable_cannot_have_the_name_of_a_key(tmp_path):
    (tmp_path / "s.toml").write_text(f'{SYSTEM}tunables.serves = ["a"]')
    with pytest.raises(ValueError, match="the tunable serves has the name of a key"):
        by_name(str(tmp_path / "s.toml"), None, {})


def test_a_tunable_may_resemble_a_key(tmp_path):
    (tmp_path / "s.toml").write_text(f"{SYSTEM}tunables.startup_timeout = [1, 2]")
    assert by_name(str(tmp_path / "s.toml"), None, {"startup_timeout": "2"}).options == {"startup_timeout": "2"}


def test_each_key_is_one_of_a_file_and_of_a_driver():
    assert set(KEYS) <= set(SystemFile.__struct_fields__) & set(vars(Driver))
