"""`seatrial docs` and `seatrial examples`: what a checkout has beside the source."""

from __future__ import annotations

from pathlib import Path

import pytest

from seatrial.cli import run_arguments
from seatrial.harness.systems import builtin


def test_the_examples_are_written_once_and_replace_nothing(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    directory = tmp_path / "a" / "b"
    assert run_arguments(["examples", str(directory)]) == 0
    written = [Path(line) for line in capsys.readouterr().out.splitlines()]
    assert directory / "registers.toml" in written and directory / "zoo" / "etcd-14370.toml" in written
    assert sorted(path for path in directory.rglob("*") if path.is_file()) == sorted(written)
    assert run_arguments(["examples", str(directory)]) == 0
    (directory / "registers.js").write_text("mine")
    (directory / "registers.toml").unlink()
    assert run_arguments(["examples", str(directory)]) == 2
    assert (directory / "registers.js").read_text() == "mine" and not (directory / "registers.toml").exists()


def test_pages_are_listed_and_printed_by_name(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_arguments(["docs"]) == 0
    assert "how-to" in (listed := capsys.readouterr().out) and "tutorial/1-first-trial" in listed
    assert run_arguments(["docs", "how-to"]) == run_arguments(["docs", "docs/how-to.md"]) == 0
    assert capsys.readouterr().out.count("# How to\n") == 2
    assert run_arguments(["docs", "howto"]) == 2
    assert "did you mean 'how-to'" in capsys.readouterr().err


def test_the_built_in_systems_are_copied_as_ordinary_files(tmp_path: Path) -> None:
    assert run_arguments(["examples", str(tmp_path)]) == 0
    package = Path(builtin.__file__).parent
    sources = [path for path in package.rglob("[a-z]*") if path.is_file() and "__pycache__" not in path.parts]
    assert package / "redis_with_sentinel.py" in sources
    for source in sources:
        copy = tmp_path / source.relative_to(package)
        assert not copy.is_symlink() and copy.read_bytes() == source.read_bytes()
