"""Reject confluent-kafka clients in simulated tests, where they would wait forever for their threads.

Importing the library is allowed, and so are clients that a module creates at import time.
"""

from __future__ import annotations

import importlib.machinery
import importlib.util
import sys
from collections.abc import Sequence
from types import ModuleType
from typing import Any, Final

from seatrial.sim.sandbox import escape

MODULE: Final = "confluent_kafka.cimpl"
CLIENTS: Final = ("Producer", "Consumer", "_AdminClientImpl")


def watch_imports() -> None:
    """Install the import hook that wraps the client classes. Call this before the library is imported."""
    sys.meta_path.insert(0, _Finder())


def refuse_clients() -> None:
    """Make client constructors raise SimEscape in this process from now on."""
    _refusing.append(True)


_refusing: Final[list[bool]] = []


class _Finder:
    """A finder that locates the module normally and wraps its loader to replace the client classes."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        if name != MODULE:
            return None
        spec = importlib.machinery.PathFinder.find_spec(name, path, target)
        if spec is not None and spec.loader is not None:
            # Implements all that the import system needs.
            spec.loader = _Loader(spec.loader)  # type: ignore[assignment]
        return spec


class _Loader:
    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def create_module(self, spec: importlib.machinery.ModuleSpec) -> ModuleType | None:
        created: ModuleType | None = self._loader.create_module(spec)
        return created

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        for name in CLIENTS:
            if hasattr(module, name):
                setattr(module, name, _refused(getattr(module, name)))


def _refused(client: Any) -> Any:
    def init(self: Any, *arguments: Any, **named: Any) -> None:
        if not _refusing:
            client.__init__(self, *arguments, **named)
            return
        raise escape(
            "confluent-kafka uses real threads and sockets, so it cannot run in a simulated test; use "
            "cluster.log(...) or aiokafka"
        )

    return type(client.__name__, (client,), {"__init__": init, "__module__": client.__module__})
