"""Another build replaces the program under test, and never the wrapper or the interpreter that starts it."""

import json
import shlex
from pathlib import Path

import pytest

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.drivers.older_build import substitute_program
from seatrial.harness.drivers.registry import by_name
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.planned import with_stored_plan


def load_with_binary(directory, name, **commands):
    lines = [f"{key} = {json.dumps(shlex.split(command))}" for key, command in commands.items()]
    (directory / "s.toml").write_text("\n".join(['name = "s"', "ports.peer = 7000", *lines]))
    for program in ("store", name):
        (directory / program).touch(0o755)
    Trial(system=str(directory / "s.toml"), workloads=("kv",), faults=()).save(directory / "trial.toml")
    return with_stored_plan(directory / "trial.toml", {}, directory / name)


def substituted(command, program):
    class System(Driver):
        def start(self, node):
            return shlex.split(command)

    substitute_program(driver := System(), program)
    return " ".join("NEW" if word == program else word for word in driver.start(None))


@pytest.mark.parametrize(
    ("command", "name", "expected"),
    [
        ("./store --hook a.sh", "new.sh", "NEW --hook a.sh"),
        ("env A=1 ./store {node}", "new", "env A=1 NEW {node}"),
        ("env DATA=/var/store ./store", "store", "env DATA=/var/store NEW"),
        ("env -C {data_dir} ./store", "new", "env -C {data_dir} NEW"),
        ("env -C /opt/store ./store", "store", "env -C /opt/store NEW"),
        ("nice env --chdir data A=1 python3 store.py", "new.py", "nice env --chdir data A=1 python3 NEW"),
        ("env --chdir=/opt/store ./store", "store", "env --chdir=/opt/store NEW"),
        ("./wrap -C ./store", "store", "./wrap -C NEW"),
        ("/usr/bin/nice -n 5 timeout 9s stdbuf -oL store", "new", "/usr/bin/nice -n 5 timeout 9s stdbuf -oL NEW"),
        ("env python3 -u store.py", "new.py", "env python3 -u NEW"),
        ("uv run store.py", "new.py", "uv run NEW"),
        ("python3 store.py", "python3.12", "NEW store.py"),
        ("./wrap ./store", "store", "./wrap NEW"),
    ],
)
def test_the_program_is_replaced(command, name, expected, tmp_path):
    load_with_binary(tmp_path, name, command=command)
    assert substituted(command, tmp_path / name) == expected


@pytest.mark.parametrize(
    "commands",
    [
        {"command": "env -u NAME store"},
        {"command": "env -C {data_dir}"},
        {"command": "env -C {data_dir} ./wrap {here}/store"},
        {"command": "./wrap {here}/store"},
        {"command": "sh -c 'exec store -v'"},
        {"command": "python3 -m store"},
        {"command": "./store", "first_command": "./create"},
    ],
)
def test_a_binary_without_a_clear_place_is_rejected(commands, tmp_path):
    with pytest.raises(BadTrial, match="cannot tell which word"):
        load_with_binary(tmp_path, "new", **commands)


@pytest.mark.parametrize(
    ("command", "name"),
    [
        ("java -cp lib/*:app.jar Main", "new.jar"),
        ("java -cp /l/dep.jar:/b/app.jar Main", "app.jar"),
        ("sh -c 'cd a; ./run.sh'", "new.sh"),
    ],
)
def test_a_word_that_names_more_than_the_program_is_not_replaced(command, name, tmp_path):
    with pytest.raises(BadTrial, match="cannot tell which word"):
        load_with_binary(tmp_path, name, command=command)


def test_an_older_build_without_a_clear_place_replaces_the_first_word(tmp_path):
    assert substituted("python3 -m store", tmp_path / "old") == "NEW -m store"


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("java -cp /l/dep.jar:/b/app.jar Main", "java -cp /l/dep.jar:/old/app.jar Main"),
        ("java -cp 'app.jar:/my libs/*:webapp.jar' Main", "java -cp /old/app.jar:/my libs/*:webapp.jar Main"),
        ("java --class-path=b/app.jar:conf Main", "java --class-path=/old/app.jar:conf Main"),
        ("env CLASSPATH=lib/*:b/app.jar java Main", "env CLASSPATH=lib/*:/old/app.jar java Main"),
        ("java -jar app-2.0.jar", "java -jar NEW"),
    ],
)
def test_an_older_jar_replaces_one_entry_of_a_class_path(command, expected):
    assert substituted(command, Path("/old/app.jar")) == expected


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("java -cp dep.jar:app-2.0.jar Main", "java -cp /old/app.jar Main"),
        ("java -classpath lib/* Main", "java -classpath /old/app.jar Main"),
        ("java -cp a/app.jar:b/app.jar Main", "java -cp /old/app.jar Main"),
        ("java --class-path=a.jar:conf Main", "java --class-path=/old/app.jar Main"),
        ("java -p a.jar:b.jar -m store", "java -p /old/app.jar -m store"),
    ],
)
def test_an_older_jar_that_is_named_like_no_single_entry_replaces_the_whole_path(command, expected):
    assert substituted(command, Path("/old/app.jar")) == expected


@pytest.mark.parametrize(
    "command",
    [
        "./start",
        "sh -c 'java -jar b/app.jar'",
    ],
)
def test_an_older_jar_without_a_clear_place_is_rejected_at_once(command, tmp_path):
    (file := tmp_path / "s.toml").write_text(
        f'name = "s"\nports.peer = 7000\ncommand = {json.dumps(shlex.split(command))}'
    )
    with pytest.raises(ValueError, match=r"--upgrade-from .* cannot tell which jar"):
        by_name(str(file), None, {"upgrade_from": "/old/app.jar"})
