"""The system call numbers for arm64 are those of the kernel's headers. scripts/test-arm64.sh tests their use."""

import re
from pathlib import Path

import pytest

from seatrial.harness.environments.local.linux import seccomp_exec
from seatrial.harness.environments.local.linux.seccomp_calls import CALL_NAMES

HEADER = Path("/usr/include/asm-generic/unistd.h")


@pytest.mark.skipif(not HEADER.exists(), reason="the kernel's headers are not installed")
def test_every_intercepted_call_that_arm64_has_is_translated():
    numbers = {
        name: int(number) for name, number in re.findall(r"#define __NR(?:3264)?_(\w+) (\d+)", HEADER.read_text())
    }
    numbers["newfstatat"] = numbers["fstatat"]
    names = {"seccomp", *CALL_NAMES.values()} & numbers.keys()
    assert {name: numbers[name] for name in names if numbers[name] < seccomp_exec.SHARED_FROM} == seccomp_exec.ARM64
