"""The documented options of a container are enough for the engine, and `doctor` prints the same ones."""

import ctypes.util
import json
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from seatrial.text.container_advice import OPTIONS, is_in_container

ROOT = Path(__file__).parents[2]
UNDER_PROFILE = (sys.executable, Path(__file__).with_name("under_profile.py"))
BEYOND_DOCKER = {
    *("unshare", "setns", "sethostname", "personality", "pidfd_getfd"),
    *("mount", "open_tree", "mount_setattr", "move_mount", "umount2", "chroot", "pivot_root"),
    *("clone3", "get_mempolicy", "set_mempolicy", "mbind", "nfsservctl"),
}
PROBE = """
import ctypes, errno, socket
libc = ctypes.CDLL(None, use_errno=True)
def show(result):
    print(errno.errorcode[ctypes.get_errno()] if result < 0 else "allowed")
show(libc.socket(socket.AF_ALG, socket.SOCK_SEQPACKET, 0))
show(libc.socket(socket.AF_VSOCK, socket.SOCK_STREAM, 0))
show(libc.socketpair(socket.AF_ALG, socket.SOCK_SEQPACKET, 0, (ctypes.c_int * 2)()))
show(libc.socketpair(socket.AF_UNIX, socket.SOCK_STREAM, 0, (ctypes.c_int * 2)()))
show(libc.personality(0x400000))  # READ_IMPLIES_EXEC
show(libc.unshare(0x12000000))  # CLONE_NEWUSER | CLONE_NEWCGROUP
show(libc.syscall(425, 0, 0))  # io_uring_setup
show(libc.syscall(431, -1, 0, 0, 0, 0))  # fsconfig
show(libc.syscall(435, 0, 0))  # clone3
"""
REQUEST = """
import sys
from seatrial.engine.execution import Settings, execute
from seatrial.engine import control
from seatrial.harness.environments.exact.surroundings import shares
script = open(control.__file__).read() + "print(control(Request.ELAPSED) >= 0)"
command = [sys.executable, "-I", "-S", "-c", script]
execute(command, Settings(seed=1, shares=shares(command), environment={}), output=sys.stdout.buffer.write)
"""
needs_libseccomp = pytest.mark.skipif(not ctypes.util.find_library("seccomp"), reason="needs libseccomp")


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


def test_the_profile_denies_what_it_does_not_list():
    profile = json.loads((ROOT / "examples/docker/seccomp.json").read_text())
    assert profile["defaultAction"] == "SCMP_ACT_ERRNO"
    marked = [rule for rule in profile["syscalls"] if rule["comment"].startswith("Beyond Docker's default")]
    assert {name for rule in marked for name in rule["names"]} == BEYOND_DOCKER


@pytest.mark.slow
@needs_libseccomp
def test_the_profile_denies_what_the_engine_does_not_need():
    output = subprocess.check_output([*UNDER_PROFILE, sys.executable, "-c", PROBE], text=True, timeout=120)
    assert output.split() == [*["EPERM"] * 3, "allowed", *["EPERM"] * 4, "ENOSYS"]


@pytest.mark.slow
@pytest.mark.full
@needs_libseccomp
def test_a_failure_that_was_found_under_the_profile_replays_exactly_without_it(engine, tmp_path):
    def run(*command):
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=300)

    assert run("cc", "-g", "-pthread", "-o", "test", ROOT / "examples/flaky/commit_test.c").returncode == 0
    seatrial = (sys.executable, "-m", "seatrial")
    found = run(
        *UNDER_PROFILE, *seatrial, "stress", "-x", "--seed", "1", "--runs", "500", "--out", "out", "--", "./test"
    )
    assert found.returncode == 1, found.stdout + found.stderr
    assert "replayed exactly" in run(*seatrial, "run", "out/1").stdout


@pytest.mark.slow
@pytest.mark.full
@needs_libseccomp
def test_the_harness_reaches_the_engine_under_the_profile(engine):
    output = subprocess.check_output([*UNDER_PROFILE, sys.executable, "-c", REQUEST], text=True, timeout=300)
    assert output == "True\n"
