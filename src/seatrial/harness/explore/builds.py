"""Identifies the build that an exploration tests, so that `--resume` does not count the passes of another one."""

from __future__ import annotations

import hashlib
import os
import re
import shutil
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

from seatrial.harness.environments.local.linux.seccomp_confinement import OUTSIDE, Observation
from seatrial.harness.explore.bench import Bench
from seatrial.harness.explore.subject import Subject
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.inputs import plugins

NOT_COMPARED: Final = (
    "An earlier release began this exploration and did not identify its program. "
    "If the program has changed since then, explore again without --resume."
)
_WORD: Final = re.compile(r"""[^\s'"`=:;,&|<>()\[\]\0]+""")  # A possible path in a command or a system file.
_KERNEL_FILES: Final = ("/proc/", "/sys/", "/dev/")


def identify(bench: Bench) -> dict[str, str]:
    """Return the version of a bench's system, and a digest of each of its files and images."""
    driver, command = bench.cluster.driver, bench.launch(1)
    argv = [driver.program_path or "", *command.argv]
    build = dict(driver.image_digests)
    if driver.program_version:
        build["the program's version"] = driver.program_version
    for path in files_of(bench.subject, argv, command.environment.get("PATH")):
        if not bench.cluster.run.holds(path):
            with path.open("rb") as file:
                build[str(path)] = hashlib.file_digest(file, "sha256").hexdigest()[:16]
    return build


def without_outputs(build: Mapping[str, str], observed: Iterable[Observation]) -> dict[str, str]:
    """Omit the files that the program was seen to write, such as a log."""
    outputs = {os.path.realpath(one.name) for one in observed if one.kind in OUTSIDE}
    return {name: digest for name, digest in build.items() if os.path.realpath(name) not in outputs}


def require_unchanged(earlier: Mapping[str, str], now: Mapping[str, str]) -> None:
    """Raise BadTrial if a part of the earlier build differs. Further files may be the program's own output."""
    if changed := [name for name, digest in earlier.items() if now.get(name) != digest]:
        raise BadTrial(
            f"--resume: {', '.join(changed)} changed after this exploration began, so its results no longer apply; "
            "undo the change, or explore again without --resume"
        )


def files_of(subject: Subject, argv: Sequence[str], search_path: str | None) -> list[Path]:
    """Return the programs and files that a subject or its node's command names, and their local Python imports."""
    subject = subject.with_absolute_paths()
    words = [*argv, *_WORD.findall(" ".join(argv))]
    named = [*subject.files(), *map(Path, words)]
    if subject.program:  # These commands may write to the files that they name, so only their programs count.
        words += _WORD.findall(f"{subject.program.setup} {subject.program.check}")
    elif plugins.suffix_of(Path(subject.system)) == ".toml":
        named += _paths_in(Path(subject.system))
    programs = (shutil.which(word, path=search_path) for word in words)
    named += [Path(program) for program in programs if program]
    files = set(filter(_is_comparable, named))
    imports = [plugins.local_imports(file) for file in files if file.suffix == ".py"]
    return sorted(files.union(*imports))


def _paths_in(system_file: Path) -> list[Path]:
    words = _WORD.findall(system_file.read_text(errors="replace").replace("{here}", "."))
    return [system_file.parent / word for word in words if "." in word or "/" in word]


def _is_comparable(path: Path) -> bool:
    if not path.is_absolute() or str(path).startswith(_KERNEL_FILES):  # A relative path is in the node's directory.
        return False
    return os.access(path, os.R_OK) and path.is_file()
