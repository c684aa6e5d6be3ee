"""On real processes, the files of a program are known only if its command names all of its code."""

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.checklist.used_files import used_files
from seatrial.harness.trial.settings.model import Trial

SOURCES = {
    "store.py": "import json, log",
    "log.py": "import os",
    "installed.py": "import mystore",
    "start.sh": "#!/bin/sh\nexec ./store",
    "store.conf": "",
}


@pytest.fixture
def here(tmp_path):
    for name, text in SOURCES.items():
        (tmp_path / name).write_text(text)
    (tmp_path / "start.sh").chmod(0o755)
    shutil.copy(shutil.which("true"), tmp_path / "store")
    return tmp_path


def names_used_by(command, here, description="", *, is_rebuilt=False):
    (here / "store.toml").write_text(description)
    run = RunDirectory(here / "run")
    run.command_line(1).parent.mkdir(parents=True)
    run.command_line(1).write_text(command.format(here=shlex.quote(str(here)), python=sys.executable))
    run.trial.touch()
    began = (here / "store").stat().st_mtime - 1 if is_rebuilt else run.trial.stat().st_mtime + 1
    os.utime(run.trial, (began, began))
    files = used_files(run, Trial(system=str(here / "store.toml"), environment="local"))
    return [Path(file).name for file in files if file.startswith(str(here))]


@pytest.mark.parametrize(
    ("command", "is_rebuilt", "names"),
    [
        ("{here}/store --id 1", False, "store store.toml"),
        ("{here}/store --id 1", True, ""),
        ("{python} {here}/store.py", False, "log.py store.py store.toml"),
        ("{python} {here}/installed.py", False, ""),
        ("{python} -m mystore", False, ""),
        ("{here}/start.sh", False, ""),
        ("sh -c 'exec {here}/store'", False, ""),
        ("{here}/store --config={here}/store.conf", False, "store store.conf store.toml"),
        ("env -C {here} make run", False, ""),
    ],
)
def test_a_command_that_may_load_further_code_has_no_list(command, is_rebuilt, names, here):
    assert names_used_by(command, here, is_rebuilt=is_rebuilt) == names.split()


@pytest.mark.parametrize(
    ("description", "names"),
    [
        ('environment = { CONFIG = "{here}/store.conf" }', "store store.conf store.toml"),
        ('client.proto = "store.conf"', "store store.conf store.toml"),
        ('client.command = ["python", "store.py"]', "log.py store store.py store.toml"),
        ('client.command = ["{here}/start.sh"]', ""),
    ],
)
def test_the_files_of_the_description_count(description, names, here, monkeypatch):
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    assert names_used_by("{here}/store", here, description) == names.split()


@pytest.mark.parametrize(("options", "names"), [(["-Wl,-rpath,$ORIGIN"], "liblog.so store store.toml"), ([], "")])
def test_a_shared_library_counts_and_must_be_found(options, names, here):
    (here / "log.c").write_text("int append(void) { return 0; }")
    (here / "store.c").write_text("int append(void); int main(void) { return append(); }")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", "liblog.so", "log.c"], cwd=here, check=True)
    subprocess.run(["cc", "-o", "store", "store.c", "-L.", "-llog", *options], cwd=here, check=True)
    assert names_used_by("{here}/store", here) == names.split()
