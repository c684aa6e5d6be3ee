"""Reject confluent-kafka clients in simulated tests, where they would wait forever for their threads.

Importing the library is allowed, and so are clients that a module creates at import time.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib.machinery import ExtensionFileLoader, ModuleSpec, PathFinder
from types import ModuleType
from typing import Any, Final

from seatrial.sim.sandbox import escape

MODULE: Final = "confluent_kafka.cimpl"
CLIENTS: Final = ("Producer", "Consumer", "_AdminClientImpl")
_refusing: Final[list[bool]] = []


def watch_imports() -> None:
    """Install the import hook that wraps the client classes. Call this before the library is imported."""
    sys.meta_path.insert(0, _Finder())


def refuse_clients() -> None:
    """Make client constructors raise SimEscape in this process from now on."""
    _refusing.append(True)


class _Finder:
    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name == MODULE else None
        if spec is not None and spec.origin is not None:
            spec.loader = _Loader(name, spec.origin)
        return spec


class _Loader(ExtensionFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        for name in CLIENTS:
            if hasattr(module, name):
                setattr(module, name, _refused(getattr(module, name)))


def _refused(client: Any) -> Any:
    def init(self: Any, *arguments: Any, **named: Any) -> None:
        if _refusing:
            why = "confluent-kafka uses real threads and sockets, so it cannot run in a simulated test"
            raise escape(f"{why}; use cluster.log(...) or aiokafka")
        client.__init__(self, *arguments, **named)

    return type(client.__name__, (client,), {"__init__": init, "__module__": client.__module__})
