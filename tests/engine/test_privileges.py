"""The documented options of a container are enough for the engine, and `doctor` prints the same ones."""

import ctypes
import ctypes.util
import errno
import json
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from seatrial.text.container_advice import OPTIONS, is_in_container

ROOT = Path(__file__).parents[2]
ACTIONS = {"SCMP_ACT_ALLOW": 0x7FFF0000, "SCMP_ACT_ERRNO": 0x50000 | errno.EPERM}
PROBE = """
import ctypes, os
from seatrial.engine.availability import unavailable
libc = ctypes.CDLL(None, use_errno=True)
libc.syscall(425, 0, 0)  # io_uring_setup
print(os.strerror(ctypes.get_errno()), unavailable(), sep="\\n")
"""


def test_the_manual_has_the_options_that_doctor_prints():
    assert OPTIONS in " ".join((ROOT / "docs/start/install.md").read_text().replace("\\\n", " ").split())


def test_the_image_gets_every_file_that_the_wheel_is_built_from():
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    project, wheel = settings["project"], settings["tool"]["hatch"]["build"]["targets"]["wheel"]
    needed = {project["readme"], *project["license-files"], *wheel["force-include"], wheel["hooks"]["custom"]["path"]}
    assert {f"!{path}" for path in needed} <= set((ROOT / ".dockerignore").read_text().splitlines())


@pytest.mark.parametrize(
    ("file", "text", "expected"),
    [
        (".dockerenv", "", True),
        ("run/.containerenv", "", True),
        ("proc/self/status", "Name:\tpython\nSeccomp:\t2\n", True),
        ("proc/self/status", "Name:\tpython\nSeccomp:\t0\nSeccomp_filters:\t2\n", False),
    ],
)
def test_a_container_is_recognized(file, text, expected, tmp_path):
    (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / file).write_text(text)
    assert is_in_container(tmp_path) == expected


def load_profile():
    """Restrict this process as a container's runtime does, with the same library."""
    profile = json.loads((ROOT / "examples/docker/seccomp.json").read_text())
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    context = ctypes.c_void_p(library.seccomp_init(ACTIONS[profile["defaultAction"]]))
    for rule in profile["syscalls"]:
        for name in rule["names"]:
            number = library.seccomp_syscall_resolve_name(name.encode())
            assert library.seccomp_rule_add(context, ACTIONS[rule["action"]], number, 0) == 0, name
    assert library.seccomp_load(context) == 0


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.skipif(not ctypes.util.find_library("seccomp"), reason="needs libseccomp")
def test_the_engine_runs_under_the_profile(engine):
    output = subprocess.check_output([sys.executable, "-c", PROBE], preexec_fn=load_profile, text=True, timeout=120)
    assert output == "Operation not permitted\nNone\n"
