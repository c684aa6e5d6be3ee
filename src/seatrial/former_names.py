"""Keep the import paths and attribute names of earlier releases working.

`former_names.txt` maps each old module name to its current one. Importing an old name returns the current module
object, so `isinstance`, `except` and monkeypatching behave the same under both names.
"""

from __future__ import annotations

import functools
import importlib
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType

PREFIX = "seatrial."


@functools.cache
def current_names() -> dict[str, str]:
    """Return the current name of every module that has moved, keyed by its old name."""
    # This runs at the start of every process, so it avoids the cost of importing pathlib.
    with open(__file__.rpartition(".")[0] + ".txt", encoding="utf-8") as file:  # noqa: PTH123
        table = {PREFIX + old: PREFIX + new for old, new in map(str.split, file)}
    # `from seatrial.cluster import held` looks up the old module name under the package's current name.
    for old, new in list(table.items()):
        package, _, module = old.rpartition(".")
        if package in table and (mixed := f"{table[package]}.{module}") != new:
            table[mixed] = new
    return table


class FormerNames:
    """An import finder and loader for old module names."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if name.startswith(PREFIX) and name in current_names():
            return ModuleSpec(name, self)  # type: ignore[arg-type]
        return None

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(current_names()[module.__name__])


def sync_renamed_methods(cls: type, renamed: dict[str, str]) -> None:
    """Make an override of a method under its old or its new name apply to both names.

    Call this from `__init_subclass__`. `renamed` maps old names to new ones, and the base class must define both.
    """
    for old, new in renamed.items():
        nearest = next(vars(base) for base in cls.__mro__ if old in vars(base) or new in vars(base))
        if (old in nearest) != (new in nearest):
            method = nearest[old if old in nearest else new]
            setattr(cls, old, method)
            setattr(cls, new, method)


class _Forward:
    """A descriptor that reads another attribute of the same class or instance."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type) -> object:
        return getattr(owner if instance is None else instance, self._name)


def link_renamed_attributes(cls: type, renamed: dict[str, str]) -> None:
    """Let a class attribute be set and read under its old or its new name.

    The value is stored under the old name, and the new name forwards to it. Older code can therefore also assign the
    attribute after the class was created. Call this for the base class and from its `__init_subclass__`.
    """
    for old, new in renamed.items():
        value = next(vars(base)[new] for base in cls.__mro__ if new in vars(base))
        if not isinstance(value, _Forward):
            if old not in vars(cls):
                setattr(cls, old, value)
            setattr(cls, new, _Forward(old))


# The finder goes first. Otherwise the standard one would load a second copy through a moved package's `__path__`.
sys.meta_path.insert(0, FormerNames())
