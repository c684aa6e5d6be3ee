"""On real processes, the files of a program are known only if its command names all of its code."""

import os
import shlex
import shutil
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
    "store.toml": "",
}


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
    ],
)
def test_a_command_that_may_load_further_code_has_no_list(command, is_rebuilt, names, tmp_path):
    for name, text in SOURCES.items():
        (tmp_path / name).write_text(text)
    (tmp_path / "start.sh").chmod(0o755)
    shutil.copy(shutil.which("true"), tmp_path / "store")
    run = RunDirectory(tmp_path / "run")
    run.command_line(1).parent.mkdir(parents=True)
    run.command_line(1).write_text(command.format(here=shlex.quote(str(tmp_path)), python=sys.executable))
    run.trial.touch()
    began = (tmp_path / "store").stat().st_mtime + (-1 if is_rebuilt else 1)
    os.utime(run.trial, (began, began))
    files = used_files(run, Trial(system=str(tmp_path / "store.toml"), environment="local"))
    assert [Path(file).name for file in files if file.startswith(str(tmp_path))] == names.split()
