"""Seatrial is not on PyPI, so a command that installs it by name would fail or install somebody else's code."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
BY_NAME = re.compile(
    r"""(pipx?3? install|uv add|uv tool install)(\s+-\S+)*\s+['"]?seatrial(?![\w/-])|['"`]seatrial\["""
)


@pytest.mark.parametrize("arguments", ["seatrial", "-U seatrial pytest", "'seatrial[etcd]'", "\n  seatrial==0.2"])
def test_an_installation_by_name_is_recognized(arguments: str) -> None:
    assert BY_NAME.search(f"pip install {arguments}")


@pytest.mark.full
def test_nothing_tells_users_to_install_seatrial_by_name() -> None:
    trees = [(ROOT / name).rglob("*") for name in ("src", "docs", "examples", "scripts", "benchmarks")]
    files = [*ROOT.glob("*.md"), *(path for tree in trees for path in tree)]
    texts = (path for path in files if path.suffix in (".py", ".md", ".sh", ".yml", ".toml", ".html", ".txt"))
    assert [str(path) for path in texts if BY_NAME.search(path.read_text())] == []
