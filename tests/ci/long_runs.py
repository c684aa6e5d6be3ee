"""Reads long_runs.toml, and decides which long runs are due."""

import dataclasses
import hashlib
import json
import os
import subprocess
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TABLE = Path(__file__).with_name("long_runs.toml")
PASSED = Path(__file__).with_name("long_runs_passed.json")


@dataclasses.dataclass(frozen=True, kw_only=True)
class LongRun:
    """An entry of long_runs.toml, which describes the fields."""

    name: str
    inputs: list[str]
    tests: list[str] = dataclasses.field(default_factory=list)
    prepare: list[str] = dataclasses.field(default_factory=list)
    commands: list[str] = dataclasses.field(default_factory=list)
    workers: int = 3
    is_isolated: bool = False
    joins_main_queue: bool = False


def read_long_runs() -> dict[str, LongRun]:
    return {name: LongRun(name=name, **fields) for name, fields in tomllib.loads(TABLE.read_text()).items()}


def files_below(paths: list[str]) -> list[Path]:
    """Return the files that git tracks, and the new ones that it does not ignore."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *paths]
    listing = subprocess.check_output(command, cwd=ROOT, timeout=60)
    names = sorted(set(listing.split(b"\0")) - {b""})
    files = [ROOT / os.fsdecode(name) for name in names]
    return [file for file in files if file.is_file()]


def hash_of(paths: list[str]) -> str:
    digest = hashlib.sha256()
    for file in files_below(paths):
        digest.update(bytes(file.relative_to(ROOT)) + b"\0")
        digest.update(hashlib.sha256(file.read_bytes()).digest())
    return digest.hexdigest()[:16]


def due_runs() -> list[LongRun]:
    """Return the long runs that have not passed on their present inputs."""
    passed = json.loads(PASSED.read_text())
    return [run for run in read_long_runs().values() if passed.get(run.name) != hash_of(run.inputs)]


def record_pass(name: str, inputs_hash: str) -> None:
    passed = json.loads(PASSED.read_text()) | {name: inputs_hash}
    PASSED.write_text(json.dumps(passed, indent=2, sort_keys=True) + "\n")
