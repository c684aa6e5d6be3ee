"""The declaration of a system's own operations, as methods of a client class."""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, wraps
from typing import Any, Final, TypeVar

from seatrial.checkers.answers.log import Declaration
from seatrial.checkers.answers.written import constants_in
from seatrial.env import Rng
from seatrial.harness.operations.argument_domains import Field, Integers, Reference
from seatrial.harness.operations.arguments import Arguments
from seatrial.history import Json
from seatrial.inputs.suggestions import unknown_name_message

Method = TypeVar("Method", bound=Callable[..., Any])
NUMBERS: Final = Integers(1, 8)  # for a change that declares no arguments
SETTLING_S_MAX: Final = 120
_MARK: Final = "declared_operation"


@dataclass(frozen=True, kw_only=True, eq=False)
class Operation:
    """One declared operation. `operation` describes most of its fields.

    Attributes:
        send: The client's method. After the key, it takes a dict of the arguments, or else a change's number.
        has_key: False if the request names no key, and so may concern all of them.
        adds_read: True for a recorded read. It is a step like a change, after which its object's read includes it.
        body: The body of its HTTP request, with the placeholders.
        ids: The paths in its response of the ids by which the reads find the object.
    """

    name: str
    send: Callable[..., Any]
    reads: bool = False
    ignore: Sequence[str] = ()
    grows: Sequence[str] = ()
    expires: bool = False
    resets: bool = False
    has_key: bool = True
    adds_read: bool = False
    arguments: Arguments | None = None
    weight: float = 1.0
    deferred: bool = False
    atomic: bool = True
    after: Sequence[str] = ()
    unordered: Sequence[str] = ()
    volatile: Sequence[str] = ()
    settles_within: float = 0
    body: str = ""
    ids: Sequence[str] = ()

    def __post_init__(self) -> None:
        if not isinstance(self.weight, int | float) or not 0 < self.weight < math.inf:
            raise ValueError(f"weight must be a number above 0, not {self.weight!r}")
        if not isinstance(self.settles_within, int | float) or not 0 <= self.settles_within <= SETTLING_S_MAX:
            raise ValueError(f"settles_within must be from 0 to {SETTLING_S_MAX} seconds, not {self.settles_within!r}")
        if not self.reads and (self.unordered or self.settles_within):
            raise ValueError("unordered and settles_within describe a read, but this operation is a change")
        if not (self.reads and self.arguments):
            return
        for name, one in self.arguments.by_name.items():
            if one.is_optional or not isinstance(one.domain, Reference):
                raise ValueError(
                    f"argument {name}: a read must ask the same each time, so it can only refer to the response to a "
                    'change, as in "{create.id}"'
                )

    def draw(self, rng: Rng) -> Json:
        """Return the value of a new request. References in it stay symbolic."""
        if self.reads:
            return None
        return self.arguments.draw(rng) if self.arguments else rng.integer(NUMBERS.low, NUMBERS.high)

    def simpler(self, value: Json) -> list[Json]:
        """Return the candidates for shrinking a request's value, the simplest first."""
        return [] if self.reads else list((self.arguments or NUMBERS).simpler(value))

    def check(self, value: Json) -> None:
        """Raise ValueError unless a change could have drawn this value."""
        if self.arguments:
            self.arguments.check(value)
        elif not NUMBERS.contains(value):
            raise ValueError(f"the value must be a number from {NUMBERS.low} to {NUMBERS.high}, not {value!r:.80}")

    def texts(self, value: Json) -> list[str]:
        """Return the long texts that a request writes, apart from generated ones."""
        return []

    @property
    def fields(self) -> list[Field]:
        """The fields to which its arguments may refer."""
        return self.arguments.fields() if self.arguments else []

    @cached_property
    def needs(self) -> list[str]:
        """The operations that should precede it. The reads among them are sent for it."""
        fields = self.arguments.required_fields() if self.arguments else []
        return list(dict.fromkeys([*(field.operation for field in fields), *self.after]))

    @cached_property
    def f(self) -> str:
        """Its name in the history."""
        return self.declaration.f

    @property
    def declaration(self) -> Declaration:
        """The part of it that a run stores."""
        return Declaration(
            name=self.name,
            reads=bool(self.reads),
            ignore=tuple(self.ignore),
            grows=tuple(self.grows),
            expires=bool(self.expires),
            deferred=bool(self.deferred),
            atomic=bool(self.atomic),
            resets=bool(self.resets),
            has_key=self.has_key,
            adds_read=self.adds_read,
            unordered=tuple(self.unordered),
            volatile=tuple(self.volatile),
            settles_within=self.settles_within,
            constants=constants_in(self.body),
            ids=tuple(self.ids),
        )


def operation(
    *,
    reads: bool = False,
    ignore: Sequence[str] = (),
    grows: Sequence[str] = (),
    expires: bool = False,
    resets: bool = False,
    arguments: Mapping[str, str | Sequence[str | float]] | None = None,
    weight: float = 1.0,
    deferred: bool = False,
    atomic: bool = True,
    after: Sequence[str] = (),
    unordered: Sequence[str] = (),
    volatile: Sequence[str] = (),
    settles_within: float = 0,
) -> Callable[[Method], Method]:
    """Declare a method of a `Client` as one of the system's operations, which the workload `operations` sends.

    The method receives a key such as "n7", and must concern only that key. One that changes state also receives its
    `arguments` by name, or else a number from 1 to 8, and raises `Failed` if the system rejects it. One that reads
    returns the node's answer, also if that is "not found".

    Args:
        reads: Whether the operation only reads.
        ignore: The paths of the fields of a read's answer that may differ between nodes or over time. For a
            change, those of the fields that it may set differently in two equal objects.
        grows: The paths of its counters, which never fall below a value in an earlier answer, also that of a change.
        expires: Whether the result of a change disappears or changes by itself.
        resets: Whether a change may lower a counter. Old keys also get it.
        arguments: The values to draw for each parameter, such as `dict(size="1..65536", id="optional {add.id}")`.
            `seatrial docs guides/operations` describes the notation.
        weight: How often a change is sent, relative to the others.
        deferred: Whether the system stores a change only some time after its response, so that a crash may undo it.
        atomic: False if a fault may leave a change half done, for example because it consists of several requests.
        after: The changes that an object should get before this operation. Until then, a read is not sent.
        unordered: The paths of the lists in a read's answer whose order may vary, or `["*"]` for all.
        volatile: The paths of the fields that a restart may discard, such as a login, or `["*"]` for the whole object.
            For a change, this applies only to the objects that have received it.
        settles_within: The seconds within which a read shows a change, such as the refresh interval of an index.
            Every read needs it if a change is answered with the status 202.
    """
    paths: dict[str, Any] = {"ignore": ignore, "grows": grows, "unordered": unordered, "volatile": volatile}
    traits: dict[str, Any] = {"expires": expires, "resets": resets, "deferred": deferred, "atomic": atomic}
    traits |= {"weight": weight, "settles_within": settles_within}
    for name, value in paths.items():
        if isinstance(value, str):
            raise TypeError(f"{name} must be a list of paths, such as [{value!r}]")
    if isinstance(after, str):
        raise TypeError(f"after must be a list of operations, such as [{after!r}]")

    def declare(method: Method) -> Method:
        name = method.__name__.replace("_", "-")
        try:
            declared = None if arguments is None else Arguments(arguments)
            send = sender_of(method, declared, reads=reads)
            one = Operation(name=name, send=send, reads=reads, arguments=declared, after=after, **paths, **traits)
        except ValueError as error:
            raise ValueError(f"operation {name}: {error}") from None
        setattr(method, _MARK, one)
        return method

    return declare


def sender_of(method: Callable[..., Any], arguments: Arguments | None, *, reads: bool) -> Callable[..., Any]:
    """Adapt a method that takes its arguments by name. Raises ValueError if its parameters do not fit them."""
    if arguments is None:
        return method
    for names, advice in ((arguments.by_name, ""), (arguments.required, "; an optional argument needs a default")):
        try:
            inspect.signature(method).bind("self", "key", **names)
        except TypeError as error:
            raise ValueError(f"the parameters of {method.__name__} do not fit its arguments: {error}{advice}") from None

    def send(client: object, key: str, values: Mapping[str, Json]) -> Json:
        result = method(client, key, **values)
        return result if reads else response_of(result)

    async def send_async(client: object, key: str, values: Mapping[str, Json]) -> Json:
        result = await method(client, key, **values)
        return result if reads else response_of(result)

    sender: Callable[..., Any] = send_async if inspect.iscoroutinefunction(method) else send
    return wraps(method, updated=())(sender)


def response_of(result: Json) -> Json:
    """Return what to record for a change. For None or True, a session would record the arguments, however large."""
    return {} if result is None or result is True else result


def reference_errors(operations: Collection[Operation]) -> Iterator[str]:
    """Yield a message for each reference that can never have a value."""
    by_name = {one.name: one for one in operations}
    for one in operations:
        for source in dict.fromkeys([*(field.operation for field in one.fields), *one.after]):
            if source not in by_name:
                yield f"{one.name}: {unknown_name_message('operation', source, by_name)}"
            elif one.reads and by_name[source].reads:
                yield f"{one.name}: a read can refer only to a change, and {source} is a read"
    waiting = set(by_name)
    while ready := {name for name in waiting if waiting.isdisjoint(by_name[name].needs)}:
        waiting -= ready
    if waiting:
        yield f"{', '.join(sorted(waiting))} can never be sent, because the references form a cycle; make one optional"


def operations_of(kind: type | None) -> list[Operation]:
    """Return the operations of a client class, in the order of their definition."""
    attributes: dict[str, object] = {}
    for base in reversed(kind.__mro__ if kind else ()):
        attributes |= vars(base)
    found = (getattr(value, _MARK, None) if inspect.isfunction(value) else value for value in attributes.values())
    return list({one.name: one for one in found if isinstance(one, Operation)}.values())
