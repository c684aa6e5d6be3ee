"""Checks and configures the Java runtime of the systems that need one."""

import functools
import re
import shutil
import subprocess

INSTALL = "apt-get install openjdk-17-jre-headless, or dnf install java-latest-openjdk-headless"
# Nodes restart often, so these options make a start cheaper. Java 8 lacks some of them.
CHEAP_START = (
    *("-XX:+IgnoreUnrecognizedVMOptions", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"),
    *("-XX:CompileThresholdScaling=4", "-XX:-UseDynamicNumberOfCompilerThreads", "-XX:-UsePerfData"),
)


@functools.cache
def _release(java: str) -> int | None:
    try:
        done = subprocess.run([java, "-version"], capture_output=True, text=True, timeout=60)
    except (OSError, subprocess.TimeoutExpired):
        return None
    found = re.search(r'version "(?:1\.)?(\d+)', done.stderr)  # Java 8 reports 1.8.
    return int(found[1]) if found else None


def java_lacks(minimum: int) -> str | None:
    """Return why the `java` on the PATH cannot run a program that needs this release, or None."""
    if (java := shutil.which("java")) is None:
        return f"java is not on the PATH: {INSTALL}"
    if (release := _release(java)) is not None and release < minimum:
        return f"Java {minimum} or later is required, but {java} is Java {release}: {INSTALL}"
    return None
