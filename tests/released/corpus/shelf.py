"""An embedded store with one file for each key, which it replaces atomically."""

import os
from pathlib import Path


class Shelf:
    def __init__(self, directory):
        self.directory = Path(directory)

    def read(self, key):
        file = self.directory / f"{key}.value"
        return file.read_text() if file.exists() else None

    def write(self, key, value):
        new = self.directory / "new"
        new.write_text(value)
        new.replace(self.directory / f"{key}.value")
        os.utime(self.directory)
