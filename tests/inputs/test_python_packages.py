"""The command that adds a package reaches the environment in which Seatrial runs."""

import shlex
import subprocess
import sys

import pytest

from seatrial.inputs.python_packages import install_command


def test_with_pip_it_names_this_interpreter():
    pytest.importorskip("pip")
    assert shlex.split(install_command("a[b]")) == [sys.executable, "-m", "pip", "install", "a[b]"]


@pytest.mark.slow
def test_an_environment_of_uv_or_pipx_gets_that_program(tmp_path):
    environment = tmp_path / "seatrial"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", environment], check=True)
    module = sys.modules[install_command.__module__].__file__
    code = f"import runpy; print(runpy.run_path({module!r})['install_command']('redis'))"
    command = [environment / "bin/python", "-I", "-c", code]
    assert subprocess.check_output(command, text=True) == f"uv pip install --python {command[0]} redis\n"
    (environment / "pipx_metadata.json").write_text("{}")
    assert subprocess.check_output(command, text=True) == "pipx inject seatrial redis\n"
