import subprocess
import sys

import pytest

from seatrial.engine import build
from seatrial.errors import CannotRunHere


@pytest.fixture
def broken_compiler(tmp_path, monkeypatch):
    try:
        build.require_platform()
    except CannotRunHere as reason:
        pytest.skip(str(reason))
    compiler = tmp_path / "cc"
    compiler.write_text("#!/bin/sh\necho 'no stdio.h' >&2\nexit 1\n")
    compiler.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


@pytest.mark.usefixtures("broken_compiler")
@pytest.mark.parametrize("is_terminal", [True, False])
def test_a_terminal_is_told_of_the_compilation_and_its_error_is_shown(is_terminal, capsys, monkeypatch):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: is_terminal)
    with pytest.raises(CannotRunHere, match=r"cc failed: no stdio\.h"):
        build.built()
    assert ("compiling the engine" in capsys.readouterr().err) == is_terminal


@pytest.mark.usefixtures("broken_compiler")
def test_the_engine_of_a_wheel_is_used_without_a_compilation(tmp_path, capsys, monkeypatch):
    (tmp_path / build.engine_name()).write_bytes(b"from the wheel")
    monkeypatch.setattr(build, "PREBUILT", tmp_path)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    engine = build.built()
    assert (engine.read_bytes(), engine.stat().st_mode & 0o777) == (b"from the wheel", 0o755)
    assert capsys.readouterr().err == ""


@pytest.mark.skipif(sys.platform != "linux" or not build.find_compiler(), reason="needs Linux and a C compiler")
def test_the_base_of_the_engine_calls_nothing_above_it(tmp_path):
    def link(*sources):
        flags = [*build.COMMON_FLAGS, "-shared", "-fPIC", "-Wl,--no-undefined", "-o", tmp_path / "base.so"]
        return subprocess.run([build.find_compiler(), *flags, *sources], capture_output=True, text=True, check=False)

    (tmp_path / "upward.c").write_text("void schedule(void);\nvoid upward(void) { schedule(); }\n")
    base = sorted(build.SOURCES.glob("base/*.c"))
    assert link(*base).stderr == ""
    assert "schedule" in link(tmp_path / "upward.c").stderr
