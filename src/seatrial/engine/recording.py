"""exact.json: how a run was started, what it read, and its digests. A replay is compared with it.

Invariant: a run is called a replay only if its digest equals the recorded one.
"""

from __future__ import annotations

import hashlib
import os
import platform
import re
import sys
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Final, Literal

import msgspec

from seatrial.engine.build import short_digest, source_digest
from seatrial.engine.execution import ErrorExit, Execution
from seatrial.private_state import KEYED, keyed_digest
from seatrial.text.surrogates import decode_json, encode_json

CHECKPOINT_NS: Final = 100_000_000  # A checkpoint is taken up to this long after its nominal time.
HIDDEN: Final = ("__pycache__", ".pytest_cache", ".hypothesis")  # The engine omits these from listings.
UNREPEATABLE: Final = {"x86_64": "the CPU's random numbers (rdrand)", "aarch64": "the CPU's counter (cntvct_el0)"}
INPUTS_SHOWN: Final = 5
SETTLED_S: Final = 2  # Timestamps are coarse, so a file that changed more recently can change again and keep them.

_digests: dict[tuple[int, ...], bytes] = {}


class Launch(msgspec.Struct, frozen=True):
    """Everything that a replay must repeat to start the same execution. See `Launcher`."""

    python: str
    environment: dict[str, str]
    shares: list[str]
    order: str
    prepared: str

    def can_repeat(self, order: str) -> bool:
        """Return whether it had this order and this Python, and whether this user can read the cache that it used."""
        is_same = (self.python, self.order) == (sys.executable, order)
        return is_same and os.access(self.environment.get("XDG_CACHE_HOME", ""), os.R_OK | os.X_OK)


class Recording(msgspec.Struct, frozen=True, kw_only=True):
    """One execution.

    Attributes:
        subject: What was run: a digest of the stored trial, or the ID of a test.
        origin_ns: The engine's time at which the history's time is 0.
        inputs: A digest of each file, directory and variable that the run used, and a description of the host.
        ended_early: Whether the trial could not be finished. Its times then count from the start of the cluster.
    """

    format: Literal[1] = 1
    subject: str
    launch: Launch
    origin_ns: int
    elapsed_ns: int
    calls: int
    digest: str
    checkpoints: list[tuple[int, str]]
    inputs: dict[str, str]
    error_exits: list[ErrorExit] = []
    ended_early: bool = False

    @classmethod
    def load(cls, path: Path) -> Recording:
        """Read a recording. Raises ValueError."""
        try:
            return decode_json(path.read_bytes().removeprefix(b"\xef\xbb\xbf"), cls)
        except (OSError, msgspec.DecodeError) as error:
            raise ValueError(f"cannot read the recording {path}: {error}; remove it to start a new run") from error

    def save(self, path: Path) -> None:
        new = path.with_name(f"{path.name}.tmp")  # An interrupt must not destroy an earlier version.
        new.unlink(missing_ok=True)
        new.write_bytes(encode_json(self) + b"\n")
        new.replace(path)

    def divergence_ns(self, execution: Execution, before_ns: int | None = None) -> int | None:
        """Return the last time at which the execution was still the recorded one, or None if it never differed.

        An execution that was stopped early is compared as far as it went, and none is compared beyond `before_ns`.
        """
        agreed = 0
        for recorded, seen in zip(self.checkpoints, execution.checkpoints, strict=False):
            if before_ns is not None and min(recorded[0], seen[0]) + CHECKPOINT_NS > before_ns:
                return None
            if recorded != seen:
                return agreed
            agreed = recorded[0]
        is_prefix = execution.ending == "until" and len(execution.checkpoints) <= len(self.checkpoints)
        return None if is_prefix or execution.digest == self.digest else agreed

    def has_changed(self, path: Path) -> bool:
        """Return whether one of the inputs has other contents now."""
        digest = self.inputs[str(path)]
        return not digest.startswith(KEYED) and digest not in ("missing", _digest_of(path, is_secret=False))

    def describe_divergence(self, at_ns: int, inputs: Mapping[str, str]) -> str:
        """Say when a run with these inputs left the recorded execution, and which inputs differ."""
        when = f"at {(at_ns - self.origin_ns) / 1e9:.1f} s" if at_ns >= self.origin_ns else "during start-up"
        # A file that this run did not reach is more likely an effect of the divergence than its cause.
        unreached = self.inputs.keys() - inputs.keys()
        now = {name: _digest_of(Path(name), self.inputs[name].startswith(KEYED)) for name in unreached} | dict(inputs)
        changed = [name for name, value in self.inputs.items() if now[name] != value]
        # A directory's listing changes often, and seldom matters.
        changed = [name for name in changed if not Path(name).is_dir()] or changed
        if not self.inputs:
            cause = "its search ended before it had stored the programs, and one of them has probably changed since"
        elif not changed:
            cause = f"no recorded input differs, so a program may use {UNREPEATABLE[platform.machine()]}"
        else:
            more = f" and {len(changed) - INPUTS_SHOWN} more" if len(changed) > INPUTS_SHOWN else ""
            cause = f"these inputs differ: {', '.join(changed[:INPUTS_SHOWN])}{more}"
        return f"this run is not a replay: it left the recorded execution {when}; {cause}"


def fingerprint(
    paths: Iterable[str], variables: Mapping[str, str], is_secret: Callable[[str], bool] = lambda _: False
) -> dict[str, str]:
    """Return the `inputs` of a run on this host that opened these paths and was given these variables.

    `is_secret` is called with each path, and with each variable as $NAME.
    """
    texts = {f"${name}": os.fsencode(value) for name, value in variables.items()}
    processor = Path("/proc/cpuinfo").read_text().partition("\n\n")[0]
    model, flags = (
        " ".join(re.findall(rf"^{key}\s*: (.*)", processor, re.MULTILINE))
        for key in ("(?:model name|CPU part)", "(?:flags|Features)")
    )
    return {
        "the engine": source_digest(),
        "the kernel": platform.release(),
        "the CPU": f"{model}, features {short_digest(flags.encode())}",
        **{name: keyed_digest(text) if is_secret(name) else short_digest(text) for name, text in texts.items()},
        **{os.fsencode(path).decode(errors="replace"): _digest_of(Path(path), is_secret(path)) for path in paths},
    }


def _digest_of(path: Path, is_secret: bool) -> str:
    try:
        if path.is_dir():
            names = sorted(entry.name for entry in path.iterdir() if entry.name not in HIDDEN)
            return short_digest(os.fsencode("/".join(names)))
        if not path.is_file():
            return "missing"
        digest = _sha256_of(path)
        return keyed_digest(digest) if is_secret else digest.hex()[:16]
    except OSError:
        return "unreadable"


def _sha256_of(path: Path) -> bytes:
    """Return the digest of a file. Every run opens the same large libraries, so an unchanged file is read only once."""
    with path.open("rb") as file:
        status = os.fstat(file.fileno())
        version = (status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
        is_settled = status.st_ctime < time.time() - SETTLED_S
        digest = _digests.get(version) or hashlib.file_digest(file, "sha256").digest()
    if is_settled:
        _digests[version] = digest
    return digest
