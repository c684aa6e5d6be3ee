"""The engine's records of the lines that runtimes have announced (`native/holds/line_places.c`)."""

from __future__ import annotations

from functools import lru_cache
from typing import Final, NamedTuple

from seatrial.frames import Frame

# Why the lines of an interpreter are no places, if it has reported nothing itself.
SILENT_RUNTIMES: Final = {
    "Python": "it did not load the engine's library; it must be linked dynamically, and inherit LD_PRELOAD",
    "Java": "it did not load the engine's agent; it must inherit JAVA_TOOL_OPTIONS",
}


class LineVisits(NamedTuple):
    """How often the threads of a command have reached a line while another thread existed."""

    key: int
    visits: int
    frame: Frame

    @classmethod
    def parse(cls, record: str) -> LineVisits:
        key, visits, number, function, file = record.split()
        return cls(int(key), int(visits), Frame(decode_text(function), decode_text(file), number))


class Unheld(NamedTuple):
    """An interpreter that has run several threads, although its lines were no places."""

    language: str
    problem: str

    @classmethod
    def parse(cls, record: str) -> Unheld:
        problem, _, language = record.partition(" ")
        return cls(language, decode_text(problem) or SILENT_RUNTIMES.get(language, "the engine lacks that language"))

    @property
    def has_one_thread(self) -> bool:
        """Whether the user's code runs in only one of the threads. Its calls are then all the places that it needs."""
        return self.language == "Node.js"


@lru_cache(maxsize=4096)
def decode_text(digits: str) -> str:
    return bytes.fromhex(digits).removesuffix(b"\0").decode(errors="replace")
