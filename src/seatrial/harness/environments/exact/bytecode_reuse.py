"""Lets the process that fills a run's bytecode cache take each module's code from the usual `__pycache__`."""

from __future__ import annotations

import marshal
import sys
from importlib.machinery import SourceFileLoader
from importlib.util import MAGIC_NUMBER
from pathlib import Path
from types import CodeType
from typing import Any, Final

UNCHECKED: Final = MAGIC_NUMBER + (1).to_bytes(4, "little")  # Python never compares such a file with its source.


def install() -> None:
    """Make this process compile only the modules that have no current file in `__pycache__`."""
    compile_source = SourceFileLoader.source_to_code

    def source_to_code(loader: Any, data: bytes, path: str, *more: Any, **options: Any) -> CodeType:
        return compiled_code(Path(path)) or compile_source(loader, data, path, *more, **options)

    SourceFileLoader.source_to_code = source_to_code  # type: ignore[method-assign,assignment]


def compiled_code(source: Path) -> CodeType | None:
    """Return the code in a module's `__pycache__`, if Python itself would use it (PEP 552)."""
    try:
        status = source.stat()
        content = (source.parent / "__pycache__" / f"{source.stem}.{sys.implementation.cache_tag}.pyc").read_bytes()
        fields = 0, int(status.st_mtime), status.st_size
        header = MAGIC_NUMBER + b"".join((field % 2**32).to_bytes(4, "little") for field in fields)
        code = marshal.loads(content[len(header) :]) if content.startswith((header, UNCHECKED)) else None
    except (OSError, ValueError, EOFError, TypeError):
        return None
    return code if isinstance(code, CodeType) else None
