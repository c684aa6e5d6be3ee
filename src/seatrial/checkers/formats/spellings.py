"""The names that other tools give to the fields of an operation, and the guesses that an unknown name leaves.

Names are compared in lower case, without `_`, `-` and `?`.

Invariant: no verdict depends on a field that was not understood without saying so.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import Enum, auto
from functools import lru_cache
from typing import Final, NamedTuple

from seatrial.history import Json

READS: Final = frozenset({"read", "get", "dequeue", "generate"})
WRITES: Final = frozenset({"write", "put", "append", "add", "enqueue", "broadcast"})
WRITTEN: Final = ("value", "val", "arg", "v", "data", "newvalue")
RETURNED: Final = ("value", "val", "readvalue", "returnvalue", "v", "data", "result", "res", "output", "response")
FOUND: Final = ("exists", "found", "present")
NOT_FOUND: Final = ("notfound", "missing", "absent")
SWAPPED: Final = ("swapped", "matched", "casok", "cassuccess", "succeeded", "applied")
SUCCEEDED: Final = ("ok", "success")
UNANSWERED: Final = ("unknown", "timeout", "timedout", "indeterminate", "ambiguous", "uncertain", "pending", "failed")
# These describe a request or its server, and so do not say whether it took effect.
METADATA: Final = frozenset({
    *("id", "opid", "requestid", "index", "seq", "term", "version", "revision", "rev", "server", "leader", "host"),
    *("latency", "duration", "elapsed", "attempt", "attempts", "retries", "metadata", "time", "timestamp"),
    *("endpoint", "address", "replica", "shard", "partition", "nodeid", "serverid", "leaderid"),
})  # fmt: skip
# A number under one of these names may be a count, a position or a duration.
_AMOUNTS: Final = frozenset({"timeout", "failed", "pending", "missing", "absent", "present", "applied", "matched"})
_UNITS: Final = ("ns", "us", "ms")
_FLAGS: Final = {"true": True, "yes": True, "false": False, "no": False}
_OF_SWAP: Final = ("swap", "exchang")
_NAMED_MAX: Final = 5


class Doubt(Enum):
    """The reason why an operation may have been misread."""

    RESULT = auto()  # An unknown field may hold its result.
    VALUE = auto()  # It is a write of nothing, unless an unknown field holds its value.
    EMPTY_ERROR = auto()  # Go writes an error without exported fields as {}, and others write that for no error.
    CONTRADICTION = auto()  # It is a `cas` that both swapped and failed.


class Meaning(Enum):
    """The decisions that a further field can make. Each value completes the sentence "the field was taken to ..."."""

    NOT_SWAPPED = "say that the cas did not swap"
    NOT_FOUND = "say that the read found nothing"
    VALUE = "hold the operation's value"


class Guess(NamedTuple):
    """The fields of an operation whose meaning is unclear, and that were therefore ignored.

    A guess matters only to a violation, unless it `is_decisive`: then it also rules out a VALID verdict. If it
    `may_be_counter`, it is about one field with a number, which the field's other values may show to be no outcome.
    `value` is the `repr` of that one field's value, if a successful read with the same value would settle the guess.
    """

    f: str
    fields: tuple[str, ...] = ()
    doubt: Doubt = Doubt.RESULT
    is_decisive: bool = False
    may_be_counter: bool = False
    value: str | None = None

    def describe(self) -> str:
        if self.doubt is Doubt.VALUE:
            fields = unknown_fields(self.fields)
            return f"the {self.f} has {fields} but no value, whose name must be one of {', '.join(WRITTEN)}"
        if self.doubt is Doubt.EMPTY_ERROR:
            return f"the {self.f} has the error {{}}, which may mean none; write null for none, or else a message"
        if self.doubt is Doubt.CONTRADICTION:
            return "one field of the cas says that it swapped, and another that it failed; remove the wrong one"
        names: tuple[str, ...]
        if self.f == "cas":
            question, names = "whether it swapped", (*SWAPPED, *SUCCEEDED)
        elif self.f in READS:
            question, names = "what it returned", RETURNED
        else:
            question, names = "whether it took effect", (*SUCCEEDED, "status", "error")
        return (
            f"the {self.f} has {unknown_fields(self.fields)}, and no known field says {question}; the names that "
            f"Seatrial understands are {', '.join(names)}, and for an unknown outcome true in "
            f"{', '.join(UNANSWERED)}"
        )


class Reading(NamedTuple):
    """A further field that has decided what an event means, under the name that the file gives it."""

    field: str
    meaning: Meaning

    def describe(self) -> str:
        return f"the field {self.field!r:.60} was taken to {self.meaning.value}"


def reading_of(fields: Mapping[str, Json], names: Iterable[str], meaning: Meaning) -> Reading | None:
    """Return the first of the normalized `names` that has a value in `fields`, which has the file's own names."""
    spelled = {plain(name): name for name, value in fields.items() if value is not None}
    return next((Reading(spelled[name], meaning) for name in names if name in spelled), None)


def reading_of_refusal(fields: Mapping[str, Json]) -> Reading | None:
    """Return the flag which says that a `cas` did not swap."""
    denials = {name: value for name, value in fields.items() if flag({plain(name): value}, [plain(name)]) is False}
    return reading_of(denials, (*SWAPPED, *SUCCEEDED, *RETURNED), Meaning.NOT_SWAPPED)


@lru_cache(maxsize=1024)
def plain(field: str) -> str:
    """Normalize a field's name, for example `Timed_Out` to `timedout`."""
    return field.lower().replace("_", "").replace("-", "").removesuffix("?")


def is_metadata(field: str) -> bool:
    name = plain(field)
    return name in METADATA or (name.endswith(_UNITS) and name[:-2] in METADATA)


def is_amount(name: str, value: Json) -> bool:
    """Return whether a field has the name of a flag, but may hold something else. Zero failures mean none."""
    return name in _AMOUNTS and as_flag(value) is None and not (value == 0 and name in UNANSWERED)


def first(fields: Mapping[str, Json], *names: str) -> Json:
    return next((fields[name] for name in names if fields.get(name) is not None), None)


def as_flag(value: Json) -> bool | None:
    """Return the meaning of a boolean, also as a spreadsheet writes it, or None for any other value."""
    return value if type(value) is bool else _FLAGS.get(value.strip().lower()) if type(value) is str else None


def flag(fields: Mapping[str, Json], names: Iterable[str]) -> bool | None:
    """Return the first of these fields that is a boolean, or else 0 or 1 under a name that is no amount."""
    for name in names:
        if (value := fields.get(name)) is None:
            continue
        if type(value) is int and value in (0, 1) and name not in _AMOUNTS:
            return bool(value)
        if (meaning := as_flag(value)) is not None:
            return meaning
    return None


def unknown_fields(names: Iterable[str]) -> str:
    """Return text such as "the unknown field 'Payload'"."""
    listed = [f"{name!r:.60}" for name in names]
    more = f" and {len(listed) - _NAMED_MAX:,} more" if len(listed) > _NAMED_MAX else ""
    return f"the unknown field{'s' * (len(listed) > 1)} {', '.join(listed[:_NAMED_MAX])}{more}"


def guess_about_flags(unknown: Mapping[str, Json]) -> Guess | None:
    """Return the guess that a `cas` needs if it is only marked as ok, because an unknown flag may hold its result."""
    flags = {name: meaning for name, one in unknown.items() if (meaning := as_flag(one)) is not None}
    denies = any(part in plain(name) for name, meaning in flags.items() if not meaning for part in _OF_SWAP)
    return Guess("cas", tuple(flags), is_decisive=denies) if flags else None


def values_in(f: str, value: Json) -> list[Json]:
    """Return what an operation may store: its value, the elements of lists, and the arguments of a `cas`."""
    found = list(value.values()) if f == "cas" and type(value) is dict else [value]
    for one in found:
        found.extend(one if type(one) is list else ())
    return found
