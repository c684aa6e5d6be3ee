"""Files that are loaded at startup and reloaded when they change.

If a file is unusable at startup, the node does not start. If it becomes unusable later, the problem is logged once and
the previous contents stay in use.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from seatrial.server.json_logging import Logger

LOOK_S: Final = 2.0


class WatchedFiles:
    """A set of related files. `what` names them in the log."""

    def __init__(
        self,
        what: str,
        paths: Sequence[str],
        read_file: Callable[[str], bytes],
        take: Callable[[Sequence[bytes]], None],
        logger: Logger,
    ) -> None:
        """Read the files at `paths` and pass their contents to the callback `take`.

        `take` must raise ValueError if the contents are unusable. That error propagates from here, as does OSError.
        `what` describes the files in log messages.
        """
        self._what = what
        self._paths = paths
        self._read_file = read_file
        self._take = take
        self._logger = logger
        self._content = self._read()
        self._looked_s = 0.0
        self._is_refused = False  # the current contents are unusable and this has been logged
        take(self._content)

    def _read(self) -> list[bytes]:
        return [self._read_file(path) for path in self._paths]

    def reload_if_changed(self, now_s: float) -> None:
        """Reload the files if they have changed. Calls within LOOK_S of the last check do nothing."""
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
                self._logger.warning(f"{self._what}_unusable", reason=f"{error}; the previous version stays in use")
            self._is_refused = True
        else:
            self._is_refused = False
