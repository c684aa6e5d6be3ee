"""Reads the fields that an event has beyond Seatrial's own, such as `result` in place of `value`.

The `type` of an event states its outcome, so only two things can be elsewhere: its value, and whether a `cas` that was
answered has swapped.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from seatrial.checkers.formats import spellings
from seatrial.checkers.formats.spellings import Doubt, Guess, Meaning, Reading
from seatrial.history import Json

_REPLIES: Final = ("result", "res", "output", "response")
_WITH_VALUE: Final = {"ok": spellings.READS | {"txn"}, "invoke": spellings.WRITES}


class Extras(NamedTuple):
    """The meaning of an event's further fields.

    Attributes:
        has_not_swapped: Whether it is an answered `cas` that did not take effect.
        value: A value under another name, if the event lacks one.
        guess: The unknown fields that may hold that value, or the result of a `cas`.
        reply: The result of a `cas`, if only that says that it has not swapped. It may be a stored value instead.
        reading: The field that gives `has_not_swapped` or `value`.
    """

    has_not_swapped: bool = False
    value: Json = None
    guess: Guess | None = None
    reply: Json = None
    reading: Reading | None = None


def extras_of(event: Mapping[str, Json], own_names: Collection[str]) -> Extras | None:
    """Return the meaning of the fields that are not among `own_names`, or None if they cannot matter."""
    kind, f = str(event.get("type")), str(event.get("f")).strip().removeprefix(":").lower()
    is_answered_cas = (kind, f) == ("ok", "cas")
    if not is_answered_cas and (event.get("value") is not None or f not in _WITH_VALUE.get(kind, ())):
        return None
    further = {name: value for name, value in event.items() if name and name not in own_names and value is not None}
    fields = {spellings.plain(name): value for name, value in further.items()}
    if type(reply := spellings.first(fields, *_REPLIES)) is dict:
        fields = {spellings.plain(name): value for name, value in reply.items()}
        further = {name: value for name, value in reply.items() if value is not None}
    if is_answered_cas:
        extras = _of_cas(fields, further, reply)
        return extras and extras._replace(reading=spellings.reading_of_refusal(further))
    if spellings.flag(fields, spellings.FOUND) is False or spellings.flag(fields, spellings.NOT_FOUND):
        return None
    names_of_value = spellings.RETURNED if kind == "ok" else spellings.WRITTEN
    if (value := spellings.first(fields, *names_of_value)) is not None:
        return Extras(value=value, reading=spellings.reading_of(further, names_of_value, Meaning.VALUE))
    unknown = tuple(name for name in further if not spellings.is_metadata(name))
    return Extras(guess=Guess(f, unknown, Doubt.RESULT if kind == "ok" else Doubt.VALUE)) if unknown else None


def _of_cas(fields: Mapping[str, Json], further: Mapping[str, Json], reply: Json) -> Extras | None:
    if (swapped := spellings.flag(fields, spellings.SWAPPED)) is not None:
        return None if swapped else Extras(has_not_swapped=True)
    if (succeeded := spellings.flag(fields, spellings.SUCCEEDED)) is False:
        return Extras(has_not_swapped=True)
    if succeeded is None and (swapped := spellings.as_flag(reply)) is not None:
        return None if swapped else Extras(has_not_swapped=True, reply=reply)
    known = (*spellings.SUCCEEDED, *spellings.FOUND, *spellings.NOT_FOUND, *spellings.UNANSWERED, *spellings.RETURNED)
    guess = spellings.guess_about_flags(
        {name: one for name, one in further.items() if spellings.plain(name) not in known}
    )
    return Extras(guess=guess) if guess else None
