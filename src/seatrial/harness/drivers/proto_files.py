"""Compiles a .proto file, and keeps the result in the cache under a digest of its sources.

The harness under the engine finds the result there, so it does not run the compiler in each trial.
"""

from __future__ import annotations

import hashlib
import re
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from seatrial.cache import cache_directory
from seatrial.output_files import write_output

COMPILE_TIMEOUT_S: Final = 120
ERROR_LINES_MAX: Final = 5
_IMPORT: Final = re.compile(rb"""\bimport\s*(?:public|weak)?\s*["']([^"'\n\0]+)["']""")


def descriptors_of(file: Path, include: Sequence[Path]) -> bytes:
    """Return the FileDescriptorSet of a file and its imports. Raises ValueError.

    The imports are looked for in the directories `include`, and then beside the file.
    """
    directories = [*include, file.parent]
    for directory in include:
        if not directory.is_dir():
            raise ValueError(f"include: there is no directory {directory}")
    try:
        cached = cache_directory() / "proto" / _digest_of_sources(file, directories)
    except OSError as error:
        raise ValueError(f"cannot read {error.filename}: {error.strerror}") from error
    with suppress(OSError):
        return cached.read_bytes()
    descriptors = _compile(file, directories)
    with suppress(OSError):  # A run of real processes needs no writable cache.
        cached.parent.mkdir(parents=True, exist_ok=True)
        write_output(cached, descriptors)
    return descriptors


def _digest_of_sources(file: Path, directories: Sequence[Path]) -> str:
    """Raises OSError. An import that is not found is one of protobuf's own, or an error that the compiler reports."""
    sources, digest = [file], hashlib.sha256()
    for source in sources:
        content = source.read_bytes()
        digest.update(hashlib.sha256(content).digest())
        for name in _IMPORT.findall(content):
            places = (directory / name.decode(errors="surrogateescape") for directory in directories)
            imported = next(filter(Path.is_file, places), None)
            if imported is not None and imported.resolve() not in sources:
                sources.append(imported.resolve())
    return digest.hexdigest()


def _compile(file: Path, directories: Sequence[Path]) -> bytes:
    with tempfile.NamedTemporaryFile(prefix="seatrial-proto-") as output:
        command = [sys.executable, "-P", "-m", "grpc_tools.protoc", "--include_imports"]
        command += [f"--proto_path={directory}" for directory in directories]
        command += [f"--descriptor_set_out={output.name}", str(file)]
        try:
            done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=COMPILE_TIMEOUT_S)
        except subprocess.TimeoutExpired as error:
            raise ValueError(f"{file.name} was not compiled within {COMPILE_TIMEOUT_S} s") from error
        if done.returncode == 0:
            return Path(output.name).read_bytes()
    errors = done.stderr.decode(errors="replace")
    advice = "; list the directories of its imports under include" if "File not found" in errors else ""
    quoted = "".join(f"\n    {line}" for line in errors.splitlines()[:ERROR_LINES_MAX])
    raise ValueError(f"{file.name} cannot be compiled{advice}:{quoted}")
