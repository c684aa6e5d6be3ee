"""Reads skips.toml, which declares the skips that a host may have."""

import dataclasses
import fnmatch
import subprocess
import tomllib
from pathlib import Path

TABLE = Path(__file__).with_name("skips.toml")


@dataclasses.dataclass(frozen=True, kw_only=True)
class DeclaredSkip:
    """An entry of skips.toml, which describes the fields."""

    reasons: list[str]
    when: str

    def applies_to_this_host(self) -> bool:
        return subprocess.run(self.when, shell=True, capture_output=True, timeout=60).returncode == 0


def read_declared_skips() -> list[DeclaredSkip]:
    return [DeclaredSkip(**fields) for fields in tomllib.loads(TABLE.read_text()).get("skip", [])]


def undeclared(reasons: set[str]) -> set[str]:
    """Return the reasons that are not declared for this host."""
    remaining = set(reasons)
    for skip in read_declared_skips():
        matching = {reason for pattern in skip.reasons for reason in fnmatch.filter(remaining, pattern)}
        if matching and skip.applies_to_this_host():
            remaining -= matching
    return remaining
