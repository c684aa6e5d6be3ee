"""Recognizes the directories that `seatrial stress` writes, without importing the rest of it."""

from __future__ import annotations

from pathlib import Path
from typing import Final

RESULT: Final = "stress.json"
REPORT: Final = "report.html"
FINDING: Final = "stress-finding.json"


def is_of_stress(path: Path) -> bool:
    return (path / FINDING).exists() or (path / RESULT).exists()


def failures_in(path: Path) -> list[Path]:
    """Return the directory itself if it is a stored failure, or else the stored failures in it."""
    if (path / FINDING).exists():
        return [path]
    found = [file.parent for file in path.glob(f"*/{FINDING}")]
    return sorted(found, key=lambda directory: (len(directory.name), directory.name))
