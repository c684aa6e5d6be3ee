"""Files that are read at the start, and again when they change while the node runs.

Rule: what cannot be used ends the start; later it is told in the log, once, and what was taken before stays in use.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from seatrial.server.json_logging import Logger

LOOK_S: Final = 2.0


class WatchedFiles:
    """Some that belong together; `what` they hold names them in the log."""

    def __init__(
        self,
        what: str,
        paths: Sequence[str],
        read_file: Callable[[str], bytes],
        take: Callable[[Sequence[bytes]], None],
        logger: Logger,
    ) -> None:
        """take: given their contents, raises ValueError where they cannot be used; so does this, and OSError."""
        self._what = what
        self._paths = paths
        self._read_file = read_file
        self._take = take
        self._logger = logger
        self._content = self._read()
        self._looked_s = 0.0
        self._is_refused = False  # what is in the files now, and that has been told
        take(self._content)

    def _read(self) -> list[bytes]:
        return [self._read_file(path) for path in self._paths]

    def look(self, now_s: float) -> None:
        """Take them anew where they have changed; called often, looks now and then."""
        if now_s - self._looked_s < LOOK_S:
            return
        self._looked_s = now_s
        try:
            content = self._read()
            if content != self._content:
                self._take(content)
                self._content = content
                self._logger.info(f"{self._what}_changed", files=list(self._paths))
        except (ValueError, OSError) as error:
            if not self._is_refused:
                self._logger.warning(f"{self._what}_unusable", reason=f"{error}; those before stay in use")
            self._is_refused = True
        else:
            self._is_refused = False
