"""A tiny correct store for `explore.py`, whose experiments cost little more than the harness itself."""

import json
import os
from pathlib import Path


class Tiny:
    """A store that replaces its only file at each write."""

    def __init__(self, directory: str) -> None:
        self.directory = os.open(directory, os.O_RDONLY)
        self.path = Path(directory, "table")
        self.table: dict[str, str] = json.loads(self.path.read_bytes()) if self.path.exists() else {}

    def read(self, key: str) -> str | None:
        return self.table.get(key)

    def write(self, key: str, value: str) -> None:
        new = self.path.with_suffix(".new")
        with new.open("w") as file:
            print(json.dumps(self.table | {key: value}), file=file, flush=True)
            os.fsync(file)
        new.replace(self.path)
        os.fsync(self.directory)
        self.table[key] = value
