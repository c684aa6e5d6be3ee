"""A run's bytecode cache gets a module's code from `__pycache__` only if that is current and whole."""

import os
import py_compile
import subprocess
import sys

import pytest

from seatrial.harness.environments.exact import bytecode_reuse


@pytest.fixture
def module(tmp_path):
    """A module that prints "source", whose current file in `__pycache__` prints "cached" instead."""
    source, compiled = tmp_path / "mine.py", tmp_path / f"__pycache__/mine.{sys.implementation.cache_tag}.pyc"
    for word in ("cached", "source"):
        source.write_text(f"print('{word}')")
        os.utime(source, (1000, 1000))
        if word == "cached":
            py_compile.compile(source, compiled, invalidation_mode=py_compile.PycInvalidationMode.TIMESTAMP)
    return source, compiled


@pytest.mark.slow
def test_the_code_reaches_the_other_cache(module, tmp_path):
    def output(code):
        command = [sys.executable, "-I", "-S", "-X", f"pycache_prefix={tmp_path / 'other'}", "-c"]
        return subprocess.check_output([*command, f"import sys; sys.path += [{str(tmp_path)!r}]; {code}"], text=True)

    (tmp_path / "reuse.py").symlink_to(bytecode_reuse.__file__)
    assert output("import reuse; reuse.install(); import mine") == output("import mine") == "cached\n"


@pytest.mark.parametrize("damage", ["edited", "truncated", "missing"])
def test_an_outdated_or_damaged_file_is_not_used(damage, module):
    source, compiled = module
    assert bytecode_reuse.compiled_code(source) is not None
    if damage == "edited":
        os.utime(source, (1001, 1001))
    elif damage == "truncated":
        compiled.write_bytes(compiled.read_bytes()[:30])
    else:
        compiled.unlink()
    assert bytecode_reuse.compiled_code(source) is None


@pytest.mark.parametrize(("mode", "is_used"), [("UNCHECKED_HASH", True), ("CHECKED_HASH", False)])
def test_a_file_with_a_hash_is_used_only_if_python_would_not_check_it(mode, is_used, module):
    source, compiled = module
    py_compile.compile(source, compiled, invalidation_mode=py_compile.PycInvalidationMode[mode])
    assert (bytecode_reuse.compiled_code(source) is not None) == is_used
