"""Identifies the build that an exploration tests, so that `--resume` does not count the passes of another one."""

from __future__ import annotations

import os
import re
import shutil
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from seatrial.engine.sharing import CODE_FILES
from seatrial.harness.environments.local.linux.seccomp_confinement import OUTSIDE, Observation
from seatrial.harness.explore.bench import Bench
from seatrial.harness.explore.subject import Subject
from seatrial.harness.trial.settings.file_digests import Part, has_another_key, part_of
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.inputs import plugins

NOT_COMPARED: Final = (
    "The stored exploration does not identify its program. "
    "If the program has changed since then, explore again without --resume."
)
_WORD: Final = re.compile(r"""[^\s'"`=:;,&|<>()\[\]\0]+""")  # A possible path in a command or a system file.
_KERNEL_FILES: Final = ("/proc/", "/sys/", "/dev/")
_OUR_FILES: Final = re.compile(r"/bin/sh|.*/seatrial/(harness|systems)/[\w/]+\.py")  # Commands start in that shell.
_PYTHON: Final = re.compile(r".*/(python|pypy)[\d.]*")


@dataclass(frozen=True)
class Build:
    """The parts of a system by name. `runs_our_python` says whether Seatrial's own interpreter starts its nodes."""

    parts: Mapping[str, Part]
    runs_our_python: bool = False

    def to_store(self, observed: Iterable[Observation]) -> dict[str, str]:
        """Return the digests of the user's program, without the files that it was seen to write, such as a log."""
        outputs = {os.path.realpath(one.name) for one in observed if one.kind in OUTSIDE}
        names = (name for name in self.parts if not self._is_ours(name) and os.path.realpath(name) not in outputs)
        return {name: self.parts[name].stored for name in names}

    def continuing(self, earlier: Mapping[str, str]) -> tuple[dict[str, str], list[str]]:
        """Return the digests to store for a resumed exploration, and a note if some could not be compared.

        Raises BadTrial if a part of the earlier build differs. Further files may be the program's own output.
        """
        stored, changed, not_compared = {}, [], []
        for name, digest in earlier.items():
            if self._is_ours(name):
                continue
            candidates = [name] if name in self.parts else self.parts  # The file may have been installed elsewhere.
            if same := next((one for one in candidates if digest in self.parts[one].known_as), None):
                stored[same] = self.parts[same].stored
            elif has_another_key(digest):
                stored[name] = digest
                not_compared.append(name)
            else:
                changed.append(name)
        if changed:
            raise BadTrial(
                f"--resume: {', '.join(changed)} changed after this exploration began, so its results no longer apply; "
                "undo the change, or explore again without --resume"
            )
        note = (
            f"Seatrial could not compare {', '.join(not_compared)}, because its cache lacks the key of the stored "
            "digests. If such a file has changed, explore again without --resume."
        )
        return stored, [note] if not_compared else []

    def _is_ours(self, name: str) -> bool:
        return bool(_OUR_FILES.fullmatch(name) or (self.runs_our_python and _PYTHON.fullmatch(name)))


def identify(bench: Bench) -> Build:
    """Return the version of a bench's system, and the digests of its files and images."""
    driver, command = bench.cluster.driver, bench.launch(1)
    argv = [driver.program_path or "", *command.argv]
    texts = dict(driver.image_digests)
    if driver.program_version:
        texts["the program's version"] = driver.program_version
    parts = {name: Part(text, frozenset([text])) for name, text in texts.items()}
    copied = bench.subject.with_absolute_paths().files()
    for path in files_of(bench.subject, argv, command.environment.get("PATH")):
        if not bench.cluster.run.holds(path):
            is_script = path in copied and bool(bench.subject.program or CODE_FILES.search(path.name))
            parts[str(path)] = part_of(path, is_script=is_script)
    return Build(parts, runs_our_python=sys.executable in argv)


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
