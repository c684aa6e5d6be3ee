"""Named deadlines for state machines that receive the time as an argument."""

from __future__ import annotations

from heapq import heappop, heappush


class Timers:
    """A set of named deadlines. Postponing a deadline is cheap, because the heap is updated lazily."""

    def __init__(self) -> None:
        self._due_ms: dict[tuple[str, str], int] = {}
        self._armed_ms: dict[tuple[str, str], int] = {}
        self._heap: list[tuple[int, tuple[str, str]]] = []

    def set(self, name: tuple[str, str], due_ms: int) -> None:
        self._due_ms[name] = due_ms
        if due_ms < self._armed_ms.get(name, due_ms + 1):
            self._arm(name)

    def _arm(self, name: tuple[str, str]) -> None:
        self._armed_ms[name] = self._due_ms[name]
        heappush(self._heap, (self._due_ms[name], name))

    def __contains__(self, name: tuple[str, str]) -> bool:
        return name in self._due_ms

    def drop(self, name: tuple[str, str]) -> None:
        self._due_ms.pop(name, None)

    @property
    def next_ms(self) -> int | None:
        """The time at which to check for due timers next, or None. No timer is due before that time."""
        return self._heap[0][0] if self._heap else None

    def take_due(self, now_ms: int) -> list[tuple[str, str]]:
        """Remove and return the names of the timers that are due."""
        due = []
        while self._heap and self._heap[0][0] <= now_ms:
            armed_ms, name = heappop(self._heap)
            if self._armed_ms.get(name) != armed_ms:
                continue
            del self._armed_ms[name]
            until_ms = self._due_ms.get(name)
            if until_ms is None:
                continue
            if until_ms > now_ms:
                self._arm(name)
            else:
                del self._due_ms[name]
                due.append(name)
        return due
