"""Reads a driver's edition, and tells its hooks and settings from its own members with the same names.

Invariant: a driver that was written before Seatrial gave a name a meaning may use that name for its own purpose.
"""

from __future__ import annotations

import dis
import inspect
import re
from collections.abc import Iterator
from functools import cache, cached_property
from types import CodeType
from typing import Any, Final, TypeVar

from seatrial.assumptions import Edition

T = TypeVar("T")
_EDITION_FORMAT: Final = re.compile(r"0\.\d+(\.\d+)?")


class WithoutEditionSetting:
    """A base class of the drivers whose users have no file or class in which to declare an edition."""


def edition_of(driver: object) -> Edition:
    return Edition.newest()


def require_known_edition(driver: object) -> None:
    """Raise ValueError if a driver means to declare an edition, but this release does not have it."""
    value = inspect.getattr_static(driver, "edition", None)
    if _EDITION_FORMAT.fullmatch(str(value)) and not uses_itself(driver, "edition"):
        Edition.parse(value)


def declared_by(driver: object, name: str, kind: type[T]) -> T | None:
    """Return a setting of a driver, or None if the driver has something else under that name, such as a method."""
    value = getattr(driver, name, None)
    return value if isinstance(value, kind) else None


def has_members_api(driver: object) -> bool:
    return declared_by(driver, "has_members_api", bool) is True


def is_witness(driver: object, node: int) -> bool:
    """Return whether a driver declares that a node stores no data."""
    listed = getattr(driver, "witnesses", None)
    if not isinstance(listed, list | tuple | set | range) or node not in listed:
        return False
    return edition_of(driver) is not Edition.BASE or not uses_itself(driver, "witnesses")


def takes_one_node(method: Any) -> bool:
    try:
        (name,) = inspect.signature(method).bind(None).arguments
    except (TypeError, ValueError):
        return False
    return name not in ("nodes", "members", "cluster")


def uses_itself(driver: object, name: str) -> bool:
    """Return whether another method of the user's classes reads an attribute, or calls a method, with this name."""
    classes = (kind for kind in type(driver).__mro__ if not kind.__module__.startswith("seatrial."))
    return any(_class_reads(kind, name) for kind in classes)


@cache
def _class_reads(kind: type, name: str) -> bool:
    others = (member for its_name, member in vars(kind).items() if its_name != name)
    return any(name in _attributes_read_by(code) for code in map(_code_of, others) if code)


def _code_of(member: object) -> CodeType | None:
    if isinstance(member, property):
        member = member.fget
    elif isinstance(member, cached_property):
        member = member.func
    elif isinstance(member, classmethod):
        member = member.__func__
    return getattr(inspect.unwrap(member), "__code__", None) if callable(member) else None


def _attributes_read_by(code: CodeType) -> Iterator[str]:
    yield from (step.argval for step in dis.get_instructions(code) if step.opname in ("LOAD_ATTR", "LOAD_METHOD"))
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _attributes_read_by(constant)
