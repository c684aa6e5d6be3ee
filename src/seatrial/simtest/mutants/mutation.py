"""The definition of a mutant, and the import hook that applies it by rewriting a module's source.

    mutant = Mutant(name=…, module="seatrial.server.raft.election", before="if granted:", after="if True:", …)
    plant(mutant)  # later imports of seatrial contain the bug

Production code needs no switches for this. The text `before`, which must occur exactly once in its module, is replaced
by `after` before compilation. All other Seatrial modules are also imported from source, so that compiled (mypyc)
extensions cannot keep the original code.

Invariant: a mutant changes, adds or removes one line. A mutant that no longer matches its module is an error, so
unmodified code is never mistaken for a mutant.
"""

from __future__ import annotations

import importlib.abc
import importlib.util
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, Final

from seatrial.inputs import files
from seatrial.sim.case import Level

PACKAGE: Final = "seatrial"


class MutantDisarmed(Exception):
    """The mutant no longer matches its module, because the code changed and the mutant was not updated."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Mutant:
    """One deliberate bug.

    Attributes:
        summary: One sentence that describes the incorrect behaviour.
        source: Where the bug is documented: a section of the Raft paper or dissertation, a KIP or an incident.
        module: The dotted name of the Seatrial module to change.
        level: The simulation level at which to search for it.
        cases: The name of the case generator that is used to detect it (see `cases.FAMILIES`). "swarm" is the
            general-purpose random generator.
    """

    name: str
    summary: str
    source: str
    module: str
    before: str
    after: str
    level: Level
    cases: str = "swarm"


def source_path(module: str) -> Path:
    """Return the source path of a Seatrial module, whether or not it is imported or compiled."""
    assert module.startswith(f"{PACKAGE}."), f"{module} is not a module of {PACKAGE}"
    path = files.PACKAGE.joinpath(*module.split(".")[1:])
    return path / "__init__.py" if path.is_dir() else path.with_suffix(".py")


def mutated(mutant: Mutant, source: str) -> str:
    """Return the module's source with the mutant applied. Raises MutantDisarmed."""
    count = source.count(mutant.before)
    if count != 1:
        raise MutantDisarmed(
            f"mutant {mutant.name}: its `before` text occurs {count} times in {mutant.module}, but must occur once; "
            f"update `before` and `after` to match the current code:\n{mutant.before}"
        )
    return source.replace(mutant.before, mutant.after)


class _MutatedLoader(SourceFileLoader):
    """A loader that compiles the mutated source, and neither reads nor writes the bytecode cache."""

    def __init__(self, fullname: str, path: str, mutant: Mutant) -> None:
        super().__init__(fullname, path)
        self._mutant = mutant

    def get_code(self, fullname: str) -> CodeType:
        source = mutated(self._mutant, self.get_data(self.path).decode())
        code: CodeType = compile(source, self.path, "exec", dont_inherit=True)
        return code


class MutantFinder(importlib.abc.MetaPathFinder):
    """A finder that loads every Seatrial module from source and mutates one of them."""

    def __init__(self, mutant: Mutant) -> None:
        self.mutant = mutant

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if not fullname.startswith(f"{PACKAGE}."):
            return None
        source = source_path(fullname)
        if not source.is_file():
            return None
        loader: SourceFileLoader = SourceFileLoader(fullname, str(source))
        if fullname == self.mutant.module:
            loader = _MutatedLoader(fullname, str(source), self.mutant)
        packages = [str(source.parent)] if source.name == "__init__.py" else None
        return importlib.util.spec_from_file_location(
            fullname, source, loader=loader, submodule_search_locations=packages
        )


def plant(mutant: Mutant) -> None:
    """Make this process import Seatrial with the mutant applied, discarding the modules imported so far.

    Use this only in a dedicated process, because existing objects belong to the old modules. Raises MutantDisarmed.
    """
    path = source_path(mutant.module)
    if not path.is_file():
        raise MutantDisarmed(f"mutant {mutant.name}: there is no module {mutant.module} ({path})")
    mutated(mutant, path.read_text())
    assert not any(isinstance(finder, MutantFinder) for finder in sys.meta_path), "a process can apply only one mutant"
    finders: list[Any] = sys.meta_path
    finders.insert(0, MutantFinder(mutant))
    for name in [name for name in sys.modules if name.startswith(f"{PACKAGE}.")]:
        del sys.modules[name]
