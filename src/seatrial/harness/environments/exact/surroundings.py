"""The parts of the host that a run can see: environment variables, shared directories and compiled Python modules.

Each of these can change an execution, so it is fixed, or stored for the replay.
"""

from __future__ import annotations

import os
import re
import site
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from seatrial.cache import cache_directory
from seatrial.engine.build import short_digest
from seatrial.engine.cache_lock import making
from seatrial.engine.execution import HOME
from seatrial.engine.sharing import INHERITED, PACKAGE
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.drivers.packages import installer
from seatrial.harness.environments.exact import bytecode_reuse
from seatrial.text.preparations import preparations

FIXED: Final = {
    "HOME": HOME,
    "USER": "nobody",
    "TMPDIR": "/tmp",
    "LANG": "C.UTF-8",
    "TZ": "UTC",
    "PYTHONHASHSEED": "0",
    "PYTHONDONTWRITEBYTECODE": "1",
}
COMPILE_TIMEOUT_S: Final = 300


def environment(modules: Sequence[str]) -> dict[str, str]:
    """Return the environment for a new run, whose Python processes will import `modules`."""
    key = short_digest(repr((sys.prefix, sys.version, PACKAGE, modules)).encode())
    return {
        **{name: os.environ[name] for name in INHERITED if name in os.environ},
        **FIXED,
        "XDG_CACHE_HOME": str(cache_directory().absolute().parent),
        "PYTHONUSERBASE": site.getuserbase(),
        "PYTHONPYCACHEPREFIX": str(cache_directory().absolute() / "exact" / f"bytecode-{key}"),
    }


def mentioned_variables(texts: Iterable[str]) -> dict[str, str]:
    """Return the other variables of this process that the user's files name. They may be secret."""
    names = {name for text in texts for name in re.findall(r"""["'${]([A-Z][A-Z0-9_]+)\b""", text)}
    return {name: os.environ[name] for name in sorted(names - {*INHERITED, *FIXED}) if name in os.environ}


def shares(texts: Iterable[str]) -> list[str]:
    """Return the entries of the host's /tmp that these texts mention, or that Python itself needs."""
    needed = [sys.prefix, sys.base_prefix, os.path.realpath(sys.executable), str(PACKAGE), *texts]
    found = {path for text in needed for path in re.findall(r"""(?<![\w.-])/tmp/[^/:"'\s\\\0]+""", text)}
    whole = {"/".join(text.split("/")[:3]) for text in needed if text.startswith("/tmp/")}  # A name may have spaces.
    return sorted(path for path in found | whole if os.path.isdir(path) or os.path.isfile(path))  # noqa: PTH112, PTH113


def compile_modules(modules: Sequence[str], variables: Mapping[str, str], warm_up: str = "") -> None:
    """Bring the run's own bytecode cache up to date. Raises CannotRunHere.

    Whether Python finds a module compiled changes the execution. The usual caches fill up as other programs run, so a
    run reads only this one, which holds exactly `modules`, what they import, and what the code `warm_up` imports.
    """
    # The client library of a named system may have been fetched into the cache.
    fetched = [place for place in sys.path if Path(place).is_relative_to(installer.packages_directory())]
    paths = [*PACKAGE.rglob("*.py"), *filter(Path.exists, map(Path, [*site.getsitepackages(), *fetched]))]
    installed = str(sum(path.stat().st_mtime_ns for path in paths))  # An edit or an installation changes it.
    stamp = Path(variables["PYTHONPYCACHEPREFIX"], "stamp")

    def is_current() -> bool:
        return stamp.exists() and stamp.read_text() == installed

    if is_current():
        return
    with preparations.of("compiling the Python modules that run under the engine"), making(stamp.parent):
        if is_current():
            return
        imports = f"import sys; sys.path += {fetched!r}; import {', '.join(modules)}"
        _run_python(f"import {bytecode_reuse.__name__} as reuse; reuse.install()\n{imports}\n{warm_up}", variables)
        with suppress(OSError):  # Without the stamp, the next run only repeats this.
            stamp.write_text(installed)


def _run_python(code: str, variables: Mapping[str, str]) -> None:
    writing = {name: value for name, value in variables.items() if name != "PYTHONDONTWRITEBYTECODE"}
    command = [sys.executable, "-P", "-c", code]
    done = subprocess.run(command, env=writing, capture_output=True, text=True, timeout=COMPILE_TIMEOUT_S)
    if done.returncode != 0:
        raise CannotRunHere(f"{sys.executable} cannot import Seatrial: {done.stderr.strip()[-500:]}")
