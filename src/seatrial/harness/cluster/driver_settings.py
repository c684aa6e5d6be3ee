"""Checks a driver's settings against the types that `Driver` declares for them."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import cache
from typing import Any, Final, get_origin, get_type_hints

import msgspec

from seatrial.harness.cluster.driver import Driver

# These may also hold paths, or factories in place of classes.
_UNCHECKED: Final = ("program", "program_path", "version_command", "clients")


def check_settings(driver: Driver) -> None:
    """Raise ValueError, with the setting's name, if a setting has the wrong type."""
    for name, kind in _types().items():
        value = getattr(driver, name)
        is_list = get_origin(kind) is Sequence and isinstance(value, Collection) and not isinstance(value, str)
        try:
            msgspec.convert(list(value) if is_list else value, kind)
        except msgspec.ValidationError as error:
            raise ValueError(
                f"the setting `{name}` cannot be {value!r:.80} ({error}); "
                "if the driver uses this name for something else, rename that"
            ) from error


@cache
def _types() -> dict[str, Any]:
    declared = {"name": str, "group": str, **get_type_hints(Driver)}
    return {name: kind for name, kind in declared.items() if name not in _UNCHECKED}
