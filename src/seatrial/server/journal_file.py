"""Writes the `--test-journal` file, in which nodes log every append and offset commit (see `kafka.journal`)."""

from __future__ import annotations

from typing import Final

from seatrial.env import SharedAppendFile
from seatrial.server.json_logging import Logger

BYTES_MAX: Final = 256 << 20  # a test cluster may run for days


class JournalFile:
    """Appends lines to a file that other nodes append to as well.

    A line that cannot be written is dropped, because the journal must not change how the node serves its clients. The
    journal's reader can detect such a gap, because it finds a record or a committed offset that has no line.
    """

    def __init__(self, path: str, logger: Logger) -> None:
        self._path = path
        self._logger = logger
        self._file: SharedAppendFile | None = None  # opened for the first line, and kept until the process exits
        self._has_warned = False

    def write(self, line: bytes) -> None:
        try:
            if self._file is None:
                self._file = SharedAppendFile(self._path)
            if self._file.size() < BYTES_MAX:
                self._file.append(line)
            else:
                self._warn(f"the file has reached its limit of {BYTES_MAX} bytes")
        except OSError as error:
            self._warn(str(error))

    def _warn(self, reason: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            self._logger.warning("test_journal_incomplete", path=self._path, reason=reason)
