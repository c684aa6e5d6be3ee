"""The user's private state: the secrets that replays and clusters need, and that no result directory may hold.

replays/   the variables and private files of stored failures, named by their keyed digests
running/   a directory for each process, with the secrets of its containers
login/     the password of the named systems

Invariant: only the user can enter these directories.
"""

from __future__ import annotations

import atexit
import fcntl
import hmac
import os
import re
import secrets
import shutil
import tempfile
import time
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from platformdirs import user_state_path

from seatrial.cache import cache_directory

KEYED: Final = "keyed:"
KEPT_MAX: Final = 10_000
KEPT_BYTES_MAX: Final = 1 << 30
IN_USE_S: Final = 60  # Nothing is removed that was created or used more recently.


def roots() -> tuple[Path, Path]:
    """Return the usual place of the state, and the one for a user whose home directory is not writable."""
    return user_state_path("seatrial").absolute(), cache_directory().absolute() / "private"


def directory(name: str) -> Path:
    """Return a directory of the state, and create it if necessary. Raises OSError."""
    usual, spare = roots()
    with suppress(OSError):
        return _created(usual / name)
    return _created(spare / name)


def _created(path: Path) -> Path:
    for each in (path.parent, path):
        each.mkdir(mode=0o700, parents=True, exist_ok=True)
        each.chmod(0o700)  # This also fails if the directory is read-only, or is another user's.
    return path


def _write_once(path: Path, content: bytes) -> Path:
    """Create a file with the mode 0600, unless it exists. Of concurrent writers, the first one wins."""
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.NamedTemporaryFile(dir=path.parent) as file, suppress(FileExistsError):
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
            path.hardlink_to(file.name)
    return path


def keyed_digest(content: bytes) -> str:
    """Return a digest that only this user, on this host, can compare with a guess. Raises OSError."""
    key = _write_once(cache_directory() / "exact" / "digest-key", secrets.token_bytes(32)).read_bytes()
    return KEYED + hmac.new(key, content, "sha256").hexdigest()[:16]


def keep(content: bytes) -> str:
    """Keep a secret for a replay, and return the keyed digest with which `find` returns it. Raises OSError."""
    digest = keyed_digest(content)
    os.utime(_write_once(directory("replays") / digest.removeprefix(KEYED), content))
    return digest


def find(digest: str) -> Path | None:
    """Return the file with a secret that this user has kept, or None. The digest may come from anyone."""
    if found := re.fullmatch(rf"{KEYED}([0-9a-f]{{16}})", digest):
        for path in (root / "replays" / found[1] for root in roots()):
            if os.access(path, os.R_OK):
                with suppress(OSError):
                    os.utime(path)
                return path
    return None


def remove_oldest() -> None:
    """Remove the least recently used secrets of replays, until the others are within the limits. Raises OSError."""
    with suppress(FileNotFoundError):  # A concurrent run is doing the same.
        files = [(path.stat(), path) for path in directory("replays").iterdir()]
        size = 0
        for count, (status, path) in enumerate(sorted(files, key=lambda file: -file[0].st_mtime), 1):
            size += status.st_size
            if (count > KEPT_MAX or size > KEPT_BYTES_MAX) and status.st_mtime < time.time() - IN_USE_S:
                path.unlink()


def process_directory() -> Path:
    """Return a directory for secrets that are needed only while this process runs. Raises OSError."""
    return _locked_directory(directory("running"), os.getpid())


@cache
def _locked_directory(parent: Path, process: int) -> Path:
    """Create a directory that stays locked until the process ends, and remove those of processes that were killed."""
    for other in list(parent.iterdir()):
        with suppress(OSError), (other / "lock").open() as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if other.stat().st_mtime < time.time() - IN_USE_S:
                shutil.rmtree(other)
    path = Path(tempfile.mkdtemp(dir=parent))
    fcntl.flock(os.open(path / "lock", os.O_CREAT | os.O_WRONLY, 0o600), fcntl.LOCK_EX)

    @atexit.register
    def remove() -> None:
        if os.getpid() == process:  # A fork inherits this function.
            shutil.rmtree(path, ignore_errors=True)

    return path


def password() -> str:
    """Return the user's password for test clusters. It is random, and has only letters and digits."""
    return _write_once(directory("login") / "password", secrets.token_hex(16).encode()).read_text()


def password_file(name: str) -> Path:
    """Return a file that holds `password()`, and that only the user can read.

    Args:
        name: The file's name, for a system that requires a certain one.
    """
    path = directory("login") / name
    if path.exists() and path.read_text() != password():  # The user has deleted the password to get a new one.
        path.unlink(missing_ok=True)
    return _write_once(path, password().encode())
