"""Compiles the sources in `java/` with the project's own JDK and test framework, and caches the result."""

from __future__ import annotations

import os
import subprocess
import tempfile
import zipfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from seatrial.cache import cache_directory
from seatrial.engine.build import BUILD_TIMEOUT_S, short_digest
from seatrial.engine.cache_lock import making
from seatrial.stress.suites.model import CannotStress

SOURCES: Final = Path(__file__).with_name("java")
FLAGS: Final = ("-J-XX:TieredStopAtLevel=1", "-proc:none", "-nowarn")


def jar_of(
    classes: Sequence[str], javac: Path, *, libraries: Sequence[str] = (), flags: Sequence[str] = (), manifest: str = ""
) -> Path:
    """Return a JAR file with these classes. Raises CannotStress."""
    sources = [SOURCES / f"{name}.java" for name in classes]
    recipe = [str(javac.resolve()), *(Path(library).name for library in libraries), *flags, manifest]
    digest = short_digest(os.fsencode("\0".join(recipe)) + b"".join(source.read_bytes() for source in sources))
    jar = cache_directory() / "java" / f"{classes[0]}-{digest}.jar"
    if jar.exists():
        return jar
    try:
        jar.parent.mkdir(parents=True, exist_ok=True)
        with making(jar), tempfile.TemporaryDirectory(dir=jar.parent) as scratch:
            command = [str(javac), *FLAGS, *flags, "-cp", os.pathsep.join(libraries) or scratch, "-d", scratch]
            subprocess.run([*command, *sources], capture_output=True, check=True, timeout=BUILD_TIMEOUT_S)
            _packed(Path(scratch), manifest).replace(jar)
    except subprocess.CalledProcessError as error:
        reason = f"{javac} cannot compile Seatrial's launcher for this version of the JDK or the test framework"
        raise CannotStress(reason, error.stderr.decode(errors="replace")) from error
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CannotStress(f"Seatrial's launcher cannot be compiled, which needs a full JDK: {error}") from error
    return jar


def _packed(directory: Path, manifest: str) -> Path:
    jar = directory / "classes.jar"
    with zipfile.ZipFile(jar, "w") as archive:
        archive.writestr("META-INF/MANIFEST.MF", f"Manifest-Version: 1.0\n{manifest}\n")
        for file in sorted(directory.rglob("*.class")):
            archive.write(file, file.relative_to(directory))
    return jar
