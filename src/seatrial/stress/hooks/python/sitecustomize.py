"""Attaches Seatrial's hooks to pytest and unittest when a process imports one of them.

`stress` puts this directory on PYTHONPATH, so nothing is installed in the tests' interpreter.

Invariant: the modules here import only the standard library and the runner, and run on Python 3.8 and later.
"""

from __future__ import annotations

import sys
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader

HOOKS = {"_pytest.config": "seatrial_pytest", "unittest.runner": "seatrial_unittest"}
DIRECTORY = __file__.rpartition("/")[0]


class HookFinder:
    """A finder that passes a runner's module to the function `attach` of its hook, once the module has run."""

    def find_spec(self, name: str, path: list[str] | None = None, target: object = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in HOOKS else None
        if spec is None or not isinstance(spec.loader, SourceFileLoader):  # Only that kind serves a single module.
            return None
        execute = spec.loader.exec_module

        def execute_and_attach(module: object) -> None:
            execute(module)  # type: ignore[arg-type]
            sys.path.append(DIRECTORY)
            try:
                __import__(HOOKS[name]).attach(module)
            finally:
                sys.path.pop()

        spec.loader.exec_module = execute_and_attach  # type: ignore[method-assign]
        return spec


def run_next_sitecustomize() -> None:
    """Remove this directory from the path, and run the module of the same name that this one hides."""
    sys.path[:] = [entry for entry in sys.path if entry != DIRECTORY]
    own = sys.modules.pop(__name__)
    if PathFinder.find_spec(__name__):
        __import__(__name__)
    sys.modules.setdefault(__name__, own)


sys.meta_path.insert(0, HookFinder())  # type: ignore[arg-type]
run_next_sitecustomize()
