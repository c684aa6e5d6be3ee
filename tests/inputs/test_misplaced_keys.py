"""A top-level key that was appended to a system or trial file, and so belongs to its last table."""

import pytest

from seatrial.harness.drivers import registry
from seatrial.harness.drivers.notices import file_warnings_of
from seatrial.harness.trial.settings.model import BadTrial, Trial

SYSTEM = 'name = "s"\ncommand = ["sleep", "{node}"]\nports.peer = 7000\n'
ENDPOINTS = '[endpoints]\nhttp = "http://{peer_address}"\n'
SHOW = '[operations.show]\npath = "/{key}"\n'
PLAN = '[[plan]]\nat_us = 0\nduration_us = 1000\nkind = "kill"\ntarget = "all"\n'


def driver_of(directory, text):
    (directory / "s.toml").write_text(text)
    return registry.by_name(str(directory / "s.toml"), None, {})


@pytest.mark.parametrize(
    ("table", "line"),
    [
        ("[endpoints]", 'serves = "all"'),
        ("[environment]  # of each node", "leaderless = true"),
        ("[tunables]", 'default_workloads = ["kv"]'),
        ('[ "files" ]', 'start_timeout = "90s"'),
        (f"{ENDPOINTS}[client.headers]", 'serves = "all"'),
        (
            f'{ENDPOINTS}{SHOW}[operations.add]\npath = "/{{key}}"\n[operations.add.json]',
            "node_count = 3",
        ),
    ],
)
def test_below_a_table_of_free_names_it_warns(tmp_path, table, line):
    (warning,) = file_warnings_of(driver_of(tmp_path, f"{SYSTEM}{table}\n{line}\n".replace("\n", "\r\n")))
    assert f"s.toml: {line.split()[0]} is below [" in warning and "move it up" in warning


@pytest.mark.parametrize("value", ['"0.6"', '"0.9"', '"enterprise"', "0.9"])
def test_any_edition_is_accepted_and_ignored(tmp_path, value):
    assert file_warnings_of(driver_of(tmp_path, f"{SYSTEM}edition = {value}")) == []


def test_it_stays_an_entry(tmp_path):
    driver = driver_of(tmp_path, f'{SYSTEM}[tunables]\ndefault_workloads = ["set"]')
    assert driver.tunables == {"default_workloads": ["set"]} and not driver.default_workloads


@pytest.mark.parametrize(
    "table",
    ["[peers]", "[tunables]", "[log_events]", "[lists]", "[companions]", "[lists.all]", '[health]\ncommand = ["true"]'],
)
def test_below_other_tables_the_error_gives_the_advice(tmp_path, table):
    with pytest.raises(ValueError, match=r"serves is below \[.*move it up"):
        driver_of(tmp_path, f'{SYSTEM}{table}\nserves = "all"\n')


@pytest.mark.parametrize(
    "text",
    [
        'environment = { serves = "all" }',
        '[environment]\nedition = "0.9"',
        '[environment]\nname = "n"\nstatus = "up"',
        '[health]\ncommand = ["true"]',
        '[tunables]\ndata = ["a"]\n[environment]\nDATA = "{data}"',
        '[files]\n"a.ini" = """\n[server]\nuser = "u"\n"""',
    ],
)
def test_an_entry_that_is_evidently_meant_gets_no_warning(tmp_path, text):
    assert file_warnings_of(driver_of(tmp_path, SYSTEM + text)) == []


def test_a_trial_file_gets_the_same_advice(tmp_path):
    path = tmp_path / "trial.toml"
    path.write_text('[options]\nduration_s = "5s"\nunsafe = "x"\n')
    (warning,) = Trial.warnings_about(path)
    assert "duration_s is below [options]" in warning and "duration_s" in Trial.load(path).options
    Trial(format=2, options={"clients": "3"}).save(path)
    assert Trial.warnings_about(path) == []
    path.write_text(f"{PLAN}seed = 4\n")
    with pytest.raises(BadTrial, match=r"seed is below \[plan\].*move it up"):
        Trial.load(path)


def test_an_absurd_duration_names_its_key(tmp_path):
    (warning,) = file_warnings_of(driver_of(tmp_path, f'{SYSTEM}start_timeout = "9999h"\nfailover_time = "2m"'))
    assert "start_timeout is 417 days" in warning
    with pytest.raises(ValueError, match="failover_time: it is over a day"):
        driver_of(tmp_path, f'{SYSTEM}failover_time = "9999h"')
    with pytest.raises(ValueError, match=r"\[client\] timeout: 9+… is too long"):
        driver_of(tmp_path, f'{SYSTEM}[client]\ntimeout = "{"9" * 400}"')


@pytest.mark.parametrize("line", ['duration_s = "soon"', "unavailability_max_s = nan", "unavailability_max_s = -1"])
def test_an_absurd_duration_of_a_trial_names_its_key(tmp_path, line):
    (tmp_path / "trial.toml").write_text(line)
    with pytest.raises(BadTrial, match=f"trial.toml: {line.split()[0]}"):
        Trial.load(tmp_path / "trial.toml")
