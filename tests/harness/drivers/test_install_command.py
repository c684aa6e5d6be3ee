"""The `install` command of a system file."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.drivers.install_command import install_once, is_needless, without_installs
from seatrial.harness.drivers.toml_driver import TomlDriver


@pytest.fixture(autouse=True)
def cache(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


def test_it_runs_once_for_each_run_of_a_suite(tmp_path):
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(lambda suite: install_once("echo >> count", tmp_path, suite), "aaabbb"))
    assert (tmp_path / "count").read_text() == "\n\n"


def test_different_commands_in_one_directory_do_not_overlap(tmp_path):
    commands = [f"mkdir busy && sleep 0.02 && rmdir busy # {number}" for number in range(4)]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda command: install_once(command, tmp_path, command), commands))


def test_the_command_may_lock_its_directory_itself(tmp_path):
    install_once("flock --nonblock . touch built", tmp_path, "a")
    assert (tmp_path / "built").exists()


def test_it_waits_for_a_node_that_is_starting(tmp_path):
    async def start_a_node():
        async with without_installs(tmp_path), without_installs(tmp_path):
            install = asyncio.ensure_future(asyncio.to_thread(install_once, "test -e started", tmp_path, "a"))
            await asyncio.sleep(0.1)
            (tmp_path / "started").touch()
        await install

    asyncio.run(start_a_node())


def test_every_cluster_gets_the_output_of_a_failure(tmp_path):
    for _ in range(2):
        with pytest.raises(CannotRunHere, match=r"status 3:\n  \| syntax error"):
            install_once("echo >> count; echo syntax error >&2; exit 3", tmp_path, "a")
    assert (tmp_path / "count").read_text() == "\n"


@pytest.mark.parametrize(
    ("command", "install", "is_run"),
    [
        (["{here}/built"], "echo build", True),
        (["sh", "-e", "{here}/built"], "echo build", True),  # as in `java -jar`, whose jar may be out of date
        (["sh"], "cd . && echo build", True),
        (["sh"], "LEVEL=1 ./build", True),
        (["sh"], "apt-get --version; echo build", True),
        (["{here}/built"], "no-such-compiler", True),
        (["no-such-program-here"], "put it on the PATH", True),
        (["sh", "{here}/built"], "put it on the PATH", False),
        (["sh", "{here}/built"], "install a shell (any will do)", False),
        (["/bin/sh"], "apt-get install dash", False),
    ],
)
def test_only_advice_for_a_program_that_the_host_has_is_not_run(tmp_path, command, install, is_run):
    (tmp_path / "built").touch(0o755)
    file = tmp_path / "store.toml"
    file.write_text(f'name = "s"\ncommand = {json.dumps(command)}\ninstall = "{install}"\nports.peer = 7000')
    driver = TomlDriver(file)
    assert driver.build_command() == (install, tmp_path)
    assert is_needless(install, driver) != is_run
