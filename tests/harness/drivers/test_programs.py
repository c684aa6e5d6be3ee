"""The version and path of the program that runs, and the user's own build of a named system."""

import json
from pathlib import Path

import pytest
from msgspec.structs import asdict

from seatrial.api import Address, Driver, Node
from seatrial.cli.parser import run_arguments
from seatrial.harness.drivers import programs, registry
from seatrial.harness.drivers.etcd import find_binary
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.resolver import resolve
from seatrial.harness.trial.settings.stored_trials import upgraded
from seatrial.systems.java import java_lacks


def script(path, text):
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return path


@pytest.mark.parametrize(
    ("output", "version"),
    [
        ("Redis server v=7.0.15 sha=00000000:0", "7.0.15"),
        ("/opt/db-1.2/mariadbd  Ver 10.11.19-MariaDB-0+deb12u1 for linux", "10.11.19-MariaDB-0+deb12u1"),
        ("built with go1.22.1\nstore: v2.15.1.", "2.15.1"),
        ("commit abc123\nclean", "commit abc123"),
    ],
)
def test_the_version_is_what_the_program_prints(output, version, tmp_path):
    driver = Driver("9.9")
    driver.program = str(script(tmp_path / "store", f"echo '{output}'"))
    driver.version_command = (driver.program,)
    programs.identify(driver)
    assert (driver.program_version, driver.program_path) == (version, driver.program)


def test_a_failed_version_command_is_reported_and_gives_no_version(capsys):
    driver = Driver()
    driver.version_command = ("sh", "-c", "echo libc 2.99 not found; exit 1")
    programs.identify(driver)
    assert driver.program_version is None
    assert "libc 2.99 not found" in capsys.readouterr().err


def test_a_mistyped_variable_or_build_is_an_error(monkeypatch, tmp_path):
    monkeypatch.setenv("SEATRIAL_ETCD", "/no/such/file")
    assert "SEATRIAL_ETCD=/no/such/file" in registry.unavailable(registry.by_name("etcd", None, {}))
    assert "not an executable file" in registry.unavailable(registry.by_name("etcd", None, {"binary": tmp_path}))
    assert "has no kafka_2.*.jar" in registry.unavailable(registry.by_name("kafka", None, {"binary": tmp_path}))


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({}, "not a separate program"),
        ({"system": "mine.py:Mine"}, "requires a system from"),
        ({"system": "etcd", "version": "3.5.1"}, "omit --system-version"),
    ],
)
def test_a_build_that_would_be_ignored_is_rejected(options, error):
    with pytest.raises(BadTrial, match=error):
        resolve(options, binary=Path("/bin/true"))


@pytest.mark.full
def test_a_replay_keeps_an_environment_that_the_version_does_not_prefer():
    trial = resolve({"system": "zookeeper", "version": "3.7.1", "environment": "local"})
    assert "--env local" in trial.command(Path("trial.toml"))


def test_a_new_trial_records_the_default_version_and_a_stored_one_keeps_its_own():
    assert resolve({"system": "kafka"}).version == registry.by_name("kafka", None, {}).default_version
    stored = upgraded(asdict(Trial(system="kafka"))).fields
    assert resolve({}, stored).version == "4.3.0"
    assert resolve({}, stored | {"version": "4.1.2"}).version == "4.1.2"
    assert resolve({"system": "etcd"}, stored | {"version": "4.1.2"}).version is None
    assert resolve({}, stored | {"version": "4.1.2"}, Path("/jars")).options["binary"] == "/jars"


@pytest.mark.parametrize(("version", "is_advertised"), [(None, True), ("3.9.1", True), ("3.8.1", False)])
def test_a_kafka_controller_advertises_its_proxy_if_the_version_allows_it(version, is_advertised, tmp_path):
    driver = registry.by_name("kafka", version, {})
    ports = {name: Address("127.0.0.1", port) for name, port in driver.ports.items()}
    proxies = {1: Address("127.0.0.1", 20001)}
    driver.configure(Node(id=1, ports=ports, peers=proxies, reached={"broker": proxies}, directory=tmp_path))
    settings = dict(line.split("=", 1) for line in (tmp_path / "conf").read_text().splitlines())
    assert ("CONTROLLER://127.0.0.1:20001" in settings["advertised.listeners"]) == is_advertised


def test_an_old_java_is_named(tmp_path, monkeypatch):
    script(tmp_path / "java", """echo 'openjdk version "11.0.24" 2024-07-16' >&2""")
    monkeypatch.setenv("PATH", str(tmp_path))
    assert java_lacks(8) is None
    assert "Java 17 or later is required" in registry.by_name("kafka", None, {}).unavailable()


@pytest.mark.slow
@pytest.mark.external
def test_the_users_build_runs_and_the_verdict_names_it(tmp_path, capsys):
    if (etcd := find_binary(None)) is None:
        pytest.skip("etcd is not installed")
    build = script(
        tmp_path / "my etcd", f'[ "$1" = --version ] && echo 3.99.0-dev && exit; : > {tmp_path}/ran\nexec {etcd} "$@"'
    )
    run = ["--faults", "none", "--nodes", "1", "--workload", "set", "--duration", "1s", "--out", str(tmp_path / "run")]
    for arguments in (["run", "--system", "etcd", "--system-binary", str(build), *run], ["check", run[-1]]):
        run_arguments([*arguments, "--json"])
        verdict = json.loads(capsys.readouterr().out)
        assert (verdict["versions"]["etcd"], verdict["program"]) == ("3.99.0-dev", str(build))
    assert (tmp_path / "ran").exists()


def test_a_stored_trial_of_patroni_keeps_its_version(monkeypatch, tmp_path):
    pytest.importorskip("psycopg")
    monkeypatch.setenv("PATH", str(tmp_path))
    assert resolve({"system": "patroni"}).version == "4.1.5"
    assert resolve({"system": "patroni", "options": {"ttl": "5"}}).version == "3.1.2"
    assert resolve({}, upgraded(asdict(Trial(system="patroni"))).fields).version == "3.1.2"
