"""Decides which of the files that a run has read may leave the host with it.

Invariant: a run directory holds neither the content nor a guessable hash of any other file, or of a user's variable.
"""

from __future__ import annotations

import base64
import hashlib
import os
import re
import site
import stat
import sys
from collections.abc import Iterable, Sequence
from functools import cache
from itertools import takewhile
from pathlib import Path
from typing import Final

from seatrial import private_state
from seatrial.cache import cache_directory
from seatrial.engine.repositories import Repository

# The variables through which programs and libraries are found.
INHERITED: Final = ("PATH", "PYTHONPATH", "LD_LIBRARY_PATH", "CLASSPATH", "JAVA_HOME", "NODE_PATH", "SEATRIAL_ETCD")
PACKAGE: Final = Path(__file__).parents[1]
INCLUDE: Final = "SEATRIAL_BUNDLE_INCLUDE"
SYSTEM_FILES: Final = re.compile(r"/(usr|lib\w*|s?bin|opt|nix|snap|etc|var/lib)/")
DISTRIBUTION_LIBRARIES: Final = re.compile(r"(/usr)?/lib\w*/")
PACKAGE_FILES: Final = re.compile(r"/(site-packages|dist-packages|node_modules)/")
CODE_FILES: Final = re.compile(r"\.(py|pyc|[cm]?js|wasm|jar|class|rb|beam)$")
SOURCE_FILES: Final = re.compile(r"\.(py|[cm]?js|rb)$")
LIBRARY_DIRECTORY: Final = re.compile(r"lib\w*|share|pyvenv\.cfg")  # These are at the top of an installation.
INSTALLATION: Final = re.compile(r"(?P<prefix>.*)/(s?bin|lib\w*)/[^/]+")
SHARED_BY_APPLICATIONS: Final = (".config", ".local", ".local/share", ".cache")  # These are in the home directory.
# These are withheld even from a checkout or an installation.
CREDENTIALS: Final = re.compile(
    r"""/\.(ssh|gnupg|aws|azure|kube|docker|config/(gcloud|gh)|password-store)/
    | /(\.(netrc|pgpass|my\.cnf|npmrc|pypirc|git-credentials|vault-token|envrc|env(\.[^/]+)?))$
    | /credentials(\.json|\.toml)?$
    | /\.git/config$ | /\.m2/settings[^/]*\.xml$
    | /seatrial/exact/digest-key$
    | ^/etc/(g?shadow|ssl/private/|ssh/ssh_host_)""",
    re.VERBOSE,
)
# The header must be followed by key material, because libraries that parse keys contain it too. In source code,
# each line of a key may be a string of its own.
PRIVATE_KEY: Final = re.compile(
    rb"""PRIVATE KEY( BLOCK)?-----([\s"',+]|\\[rn])+([A-Za-z0-9+/]{40}|Proc-Type: 4,ENCRYPTED\s)"""
    rb"|PRIVATE KEY BLOCK-----\s+(Version|Comment): "  # PGP with headers
    rb"|client-key-data: LS0[t]"  # kubeconfig. The brackets keep this file from matching.
)
KEY_FILE_BYTES_MAX: Final = 1 << 20
KEY_STORES: Final = (".p12", ".pfx", ".jks", ".keytab")
ELF: Final = b"\x7fELF"


class Sharing:
    """The rule for one run.

    Args:
        own_paths: The files that describe the trial, and its directory. Their checkouts are shared, except for
            private files.
        opened: The paths that the run has opened. The programs among them show where software is installed.
    """

    def __init__(self, own_paths: Iterable[Path], opened: Iterable[str]) -> None:
        self._home = Path.home().resolve()
        self._real_directory = cache(os.path.realpath)  # Most files share their directory with many others.
        # Files may be shared from three groups of directories. The first is those that the user has listed.
        self._included = _paths_in(INCLUDE)
        # The second is the directories and repositories that hold the trial's files.
        self._checkouts = [root for path in own_paths for root in self._checkout_of(path.resolve())]
        # The third is installed software: Python, the programs that ran, and the entries of variables such as PATH.
        self._own = [PACKAGE.resolve(), cache_directory().resolve()]
        prefixes = (sys.prefix, sys.base_prefix, *_installation_prefixes(opened))
        self._prefixes = {Path(prefix).resolve() for prefix in prefixes}
        self._installations = [*self._own, *self._prefixes, Path(site.getusersitepackages()).resolve()]
        self._installations += [path for variable in INHERITED for path in _paths_in(variable)]
        self._state = [root.resolve() for root in private_state.roots()]
        self._repositories: dict[Path, Repository | None] = {}

    def _checkout_of(self, path: Path) -> list[Path]:
        """Return the roots that are shared with a trial's file: the path, its directory, and its git repository."""
        directory = path if path.is_dir() else path.parent
        repository = next(
            (parent for parent in (directory, *directory.parents) if os.access(parent / ".git", os.F_OK)), None
        )
        return [path, directory, repository or directory]

    def _is_in(self, path: Path, roots: Iterable[Path]) -> bool:
        """Return whether a path is at or below one of the roots.

        A root that holds all kinds of files, such as /tmp or ~/.config, does not count.
        """
        too_general = {Path("/"), Path("/tmp"), *(self._home / name for name in SHARED_BY_APPLICATIONS)}
        if path.is_relative_to(self._home):  # A file in the home directory needs a root that is narrower than that.
            too_general |= {self._home, *self._home.parents}
        specific_roots = set(roots) - too_general
        return any(ancestor in specific_roots for ancestor in (path, *path.parents))

    def allows(self, name: str) -> bool:
        """Return whether the file at a path may be copied into a bundle, which may leave this host."""
        path = Path(self._real_path(name))
        # The paths in SEATRIAL_BUNDLE_INCLUDE are shared on the user's request, even if they hold credentials.
        if any(path.is_relative_to(included) for included in self._included):
            return True
        if CREDENTIALS.search(name) or CREDENTIALS.search(str(path)):  # For a link, check both it and its target.
            return False
        if any(map(path.is_relative_to, self._state)):
            return False
        # No replay can do without these, so they are shared even if they hold a key. The bundle then names them.
        if CODE_FILES.search(str(path)) or _is_program(str(path)):
            return not self._is_private_source(path)
        is_in_checkout = self._is_in(path, self._checkouts)
        is_of_system = not is_in_checkout and self._is_of_system(path)
        if not (
            is_in_checkout or is_of_system or PACKAGE_FILES.search(str(path)) or self._is_in(path, self._installations)
        ):
            return False
        content = _start_of(path, None if is_in_checkout else KEY_FILE_BYTES_MAX)
        if holds_key(path, content):
            return _came_with_wheel(path, content)
        return is_of_system or not self._is_private(path)

    def _is_private_source(self, path: Path) -> bool:
        """Return whether code is a private file of the project itself, such as local_settings.py, or its bytecode."""
        if path.parent.name == "__pycache__":
            path = path.parent.with_name(f"{path.name.partition('.')[0]}.py")
        is_source = SOURCE_FILES.search(path.name) or _start_of(path, 2) == b"#!"
        if not is_source or not self._is_in(path, self._checkouts):
            return False
        return self._is_private(path) and not self._is_ignored(path.parent)  # A build fills whole directories.

    def _is_private(self, path: Path) -> bool:
        """Return whether Git ignores a file, or only its owner can read it. Libraries are often both."""
        if not stat.S_ISREG(_mode_of(path)) or any(map(path.is_relative_to, self._own)):
            return False
        if self._is_library(path):
            return _is_owners_only(path) and not _is_owners_only(path.parent)  # A umask of 077 closes both.
        repository = self._repository_of(path.parent)
        if repository and _is_owners_only(repository.root / ".git") and repository.tracks(path):
            return False  # A umask of 077 has closed the whole checkout.
        # The mode of a checkout itself does not count, because that of any temporary directory is 0700.
        inner = takewhile(lambda parent: parent not in self._checkouts, path.parents)
        directories = list(inner) if self._is_in(path, self._checkouts) else []
        return any(map(_is_owners_only, (path, *directories))) or self._is_ignored(path)

    def _is_library(self, path: Path) -> bool:
        """A checkout with a directory `bin` is no installation, but a virtual environment or a build in it is one."""
        return bool(PACKAGE_FILES.search(str(path))) or any(
            LIBRARY_DIRECTORY.fullmatch(path.relative_to(prefix).parts[0])
            and (self._is_ignored(prefix) or not self._is_in(prefix, self._checkouts))
            for prefix in self._prefixes.intersection(path.parents)
        )

    def _is_ignored(self, path: Path) -> bool:
        repository = self._repository_of(path.parent)
        return repository is not None and repository.ignores(path)

    def _repository_of(self, directory: Path) -> Repository | None:
        """A repository of the whole home directory does not count, because it ignores nearly everything."""
        if directory in (self._home, directory.parent):
            return None
        if directory not in self._repositories:
            found = Repository(directory) if Repository.is_at(directory) else self._repository_of(directory.parent)
            self._repositories[directory] = found
        return self._repositories[directory]

    def _real_path(self, name: str) -> str:
        directory, file = os.path.split(name)
        if file in ("", ".", "..") or os.path.islink(name):  # noqa: PTH114
            return os.path.realpath(name)
        return os.path.join(self._real_directory(directory), file)  # noqa: PTH118

    def _is_of_system(self, path: Path) -> bool:
        """Return whether a file is a world-readable one of the system."""
        is_there = SYSTEM_FILES.match(str(path)) and not path.is_relative_to(self._home)
        return bool(is_there and _mode_of(path) & stat.S_IROTH)


def may_copy(files: Sequence[Path]) -> bool:
    """Return whether a result may hold a copy of each of these files, which the user has named."""
    return all(map(Sharing(files, ()).allows, map(str, files)))


def _installation_prefixes(opened: Iterable[str]) -> set[str]:
    """Return the directories in which the opened programs are installed, such as /opt/etcd for /opt/etcd/bin/etcd."""
    prefixes = set()
    for path in opened:
        if not INSTALLATION.fullmatch(path) or not _is_program(path):
            continue
        resolved = INSTALLATION.fullmatch(os.path.realpath(path))  # For a link, the target's installation counts.
        if resolved and resolved["prefix"]:  # The prefix is empty for a path such as /bin/sh.
            prefixes.add(resolved["prefix"])
    return prefixes


def _paths_in(variable: str) -> list[Path]:
    return [Path(each).resolve() for each in os.environ.get(variable, "").split(os.pathsep) if each]


def _mode_of(path: Path) -> int:
    try:
        return path.stat().st_mode
    except OSError:
        return 0


def _is_owners_only(path: Path) -> bool:
    mode = _mode_of(path)
    return not mode & (stat.S_IXGRP | stat.S_IXOTH if stat.S_ISDIR(mode) else stat.S_IRGRP | stat.S_IROTH)


def _start_of(path: Path, size: int | None) -> bytes:
    if not stat.S_ISREG(_mode_of(path)) or not os.access(path, os.R_OK):
        return b""
    with path.open("rb") as file:
        return file.read(size)


def _is_program(path: str) -> bool:
    """Return whether a file is an ELF file or an executable script."""
    start = _start_of(Path(path), len(ELF))
    return start == ELF or (start.startswith(b"#!") and os.access(path, os.X_OK))


def holds_key(path: Path, content: bytes) -> bool:
    """Return whether a file is a key store, or contains a private key in the PEM format.

    The keys in the distribution's libraries, such as GnuTLS, are public test data.
    """
    if content.startswith(ELF) and DISTRIBUTION_LIBRARIES.match(str(path)):
        return False
    return path.suffix in KEY_STORES or PRIVATE_KEY.search(content) is not None


def _came_with_wheel(path: Path, content: bytes) -> bool:
    """Return whether a Python package has installed this content, as libraries do with their test keys."""
    packages = PACKAGE_FILES.search(str(path))
    if packages is None:
        return False
    records = Path(str(path)[: packages.end()]).glob("*.dist-info/RECORD")
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=")
    return any(digest in record.read_bytes() for record in records if os.access(record, os.R_OK))
