"""Convert tables and JSON objects to typed structs, with errors that give the location and the valid names."""

from __future__ import annotations

import re
from typing import Any, Final, TypeVar

import msgspec

from seatrial.inputs.suggestions import invalid_choice_message, unknown_name_message
from seatrial.text.surrogates import decode_json

T = TypeVar("T")
_PLACE: Final = re.compile(r" - at `(?:key in )?\$?(.*)`$")
_UNKNOWN_FIELD: Final = re.compile(r"Object contains unknown field `(.*)`", re.DOTALL)
_MISSING: Final = re.compile(r"Object missing required field `(.*)`")
_NO_CHOICE: Final = re.compile(r"Invalid enum value '(.*)'", re.DOTALL)


def parse_struct(table: object, kind: type[T]) -> T:
    """Convert `table` to `kind`, accepting numbers in quotes. Raises ValueError."""
    try:
        return msgspec.convert(table, kind, strict=False)
    except msgspec.ValidationError as error:
        raise ValueError(explained(error, kind)) from error


def parse_struct_json(data: bytes, kind: type[T], *, any_text: bool = False) -> T:
    """Decode the JSON object in `data` as `kind`. `any_text` allows lone surrogates. Raises ValueError."""
    try:
        return decode_json(data, kind) if any_text else msgspec.json.decode(data, type=kind)
    except msgspec.ValidationError as error:
        raise ValueError(explained(error, kind)) from error
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ValueError(f"not JSON: {error}") from error


def explained(error: msgspec.ValidationError, kind: type[Any]) -> str:
    """Reword a msgspec error, suggesting the closest valid name for an unknown key or choice."""
    message = str(error)
    found = _PLACE.search(message)
    place = found[1].lstrip(".") if found else ""
    said = message[: found.start()] if found else message
    if match := _UNKNOWN_FIELD.fullmatch(said):
        said = unknown_name_message("key", match[1], _names_at(kind, place))
    elif match := _NO_CHOICE.fullmatch(said):
        said = invalid_choice_message(match[1], _names_at(kind, place))
    elif match := _MISSING.fullmatch(said):
        said = f"{match[1]} is missing"
    else:
        said = said.replace("`", "")
    return f"{place}: {said}" if place else said


def _names_at(kind: type[Any], place: str) -> tuple[str, ...]:
    """Return the valid keys or values at the path `place`, such as `faults[...].kind`, within the type `kind`."""
    from msgspec import inspect

    here = inspect.type_info(kind)
    for step in re.findall(r"\[[^\]]*\]|[^.\[\]]+", place):
        here = _without_none(here)
        if isinstance(here, inspect.StructType):
            here = next(field.type for field in here.fields if field.encode_name == step)
        elif isinstance(here, inspect.DictType):
            here = here.value_type
        elif isinstance(here, inspect.ListType | inspect.VarTupleType):
            here = here.item_type
    here = _without_none(here)
    if isinstance(here, inspect.StructType):
        return tuple(field.encode_name for field in here.fields)
    if isinstance(here, inspect.EnumType):
        return tuple(str(member.value) for member in here.cls)
    return tuple(map(str, here.values)) if isinstance(here, inspect.LiteralType) else ()


def _without_none(here: Any) -> Any:
    from msgspec import inspect

    if not isinstance(here, inspect.UnionType):
        return here
    return next(each for each in here.types if not isinstance(each, inspect.NoneType))
