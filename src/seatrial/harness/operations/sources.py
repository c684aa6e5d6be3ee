"""The seam for changes that nobody has declared: those of a recording, or those that a server describes.

A source yields ordinary operations, so their answers are compared, shrunk and verified like any others. It has one
read, `object`, which returns the whole state of an object.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, ClassVar, Final, NamedTuple

import msgspec

from seatrial.checkers.replays import ReplayedStep
from seatrial.env import Rng
from seatrial.harness.operations.declaration import Operation
from seatrial.harness.workloads.user_client import Client
from seatrial.history import Json

READ: Final = "object"
Settings = Mapping[str, Mapping[str, Any]]  # fields of `Operation`, by the operation's name


class Call(NamedTuple):
    """A change with its arguments, in the form that a script stores."""

    operation: str
    arguments: Json

    @property
    def identity(self) -> bytes:
        """A key that equal calls share."""
        return msgspec.json.encode(self, order="sorted")


class Row(NamedTuple):
    """A part of a summary. Its text may have several lines."""

    label: str
    text: str


class Supply(NamedTuple):
    """The endless changes of one object. The first `length` of them precede its first fault."""

    length: int
    calls: Iterator[Call]


@dataclass(frozen=True, kw_only=True, eq=False)
class SourcedChange(Operation):
    """A change whose arguments come from its source."""

    source: Source

    def draw(self, rng: Rng) -> Json:
        return self.source.draw(self.name, rng)

    def simpler(self, value: Json) -> list[Json]:
        return self.source.simpler(self.name, value)

    def check(self, value: Json) -> None:
        self.source.check(self.name, value)

    def texts(self, value: Json) -> list[str]:
        return [] if self.adds_read else self.source.texts(value)


class Source(ABC):
    """The source of one run. `settings` are the entries of the system's file for its operations.

    Attributes:
        is_queued: Returns whether an object has a change that the system has only promised to apply.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self.is_queued: Callable[[str], bool] = lambda key: False

    def change(self, name: str) -> Operation:
        """Return the operation with this name. That needs neither the recording nor a server."""

        async def send(client: Any, key: str, arguments: Json) -> Json:
            return await self.send(client, key, Call(name, arguments))

        change = SourcedChange(name=name, send=send, source=self, **self.traits(name))
        return replace(change, **self._settings.get(name, {}))

    def traits(self, name: str) -> dict[str, Any]:
        """Return the fields of `Operation` that are known of a change."""
        return {}

    def texts(self, arguments: Json) -> list[str]:
        """Return the texts that a change writes, if a read that returns them can be recognized."""
        return []

    @abstractmethod
    def is_change(self, name: str) -> bool:
        """Return whether a name has the form of this source's changes."""

    @abstractmethod
    def load(self) -> None:
        """Read the files that `supply` needs. A trial that has only sequences does not call this. Raises ValueError."""

    async def connect(self, client: Any) -> None:  # noqa: B027
        """Learn what only the running system knows."""

    @abstractmethod
    def summary(self) -> list[Row]:
        """Return what it has understood of its recording, after `load`."""

    @abstractmethod
    def replayed(self) -> list[ReplayedStep]:
        """Return the outcomes so far of the steps of its recording."""

    @abstractmethod
    def note_health(self, *, is_healthy: bool) -> None:
        """Note that a fault has begun, or that the cluster has recovered."""

    @abstractmethod
    def changes(self) -> list[str]:
        """Return the names of the changes that it can draw, after `load` and `connect`."""

    @abstractmethod
    def supply(self, rng: Rng) -> Supply: ...

    @abstractmethod
    def draw(self, name: str, rng: Rng) -> Json:
        """Return arguments for a single change."""

    @abstractmethod
    def simpler(self, name: str, arguments: Json) -> list[Json]: ...

    @abstractmethod
    def check(self, name: str, arguments: Json) -> None:
        """Raise ValueError unless these arguments can be sent."""

    @abstractmethod
    async def send(self, client: Any, key: str, call: Call) -> Json: ...

    @abstractmethod
    async def read(self, client: Any, key: str) -> Json:
        """Return a list of values for each field of each kind of read, or None if the object does not exist."""


class Sourced:
    """The base of a client class that has a source. The workload sets `source` in a subclass for each run."""

    new_source: ClassVar[Callable[[], Source]]
    source: ClassVar[Source]


def with_source(base: type[Client], new_source: Callable[[Settings], Source], settings: Settings) -> type[Client]:
    """Return a subclass of a client class that also sends the changes of a source."""

    async def read(client: Sourced, key: str) -> Json:
        return await client.source.read(client, key)

    attributes = {
        "__module__": base.__module__,
        "new_source": staticmethod(lambda: new_source(settings)),
        f"operation {READ}": Operation(name=READ, send=read, **{**settings.get(READ, {}), "reads": True}),
    }
    return type(base.__name__, (base, Sourced), attributes)
