"""Names a command's output directory, and gives the command its exclusive use.

The claim is a lock on the directory itself, so it leaves no file behind and ends with the process.
"""

from __future__ import annotations

import fcntl
import itertools
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

from seatrial.harness.output.rundir import RunDirectory, settle_client_log, writing
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.table import BadTrial
from seatrial.inputs.system_names import shown_name

# What runs write besides the files that `RunDirectory` names.
OTHER_RUN_FILES = (
    *("nodes", "companions", "disks", "network", "proxy", "paths.json", "exact.json", "bundle"),
    *("shrinking", "smallest.toml"),
)
REPEATED_RUN = re.compile(r"seed-\d+")


def fresh_directory(trial: Trial) -> Path:
    """Return the run directory to use without --out."""
    stamp = datetime.now().strftime("%Y%m%d-%H%M%S")
    system = re.sub(r"[^\w.-]+", "-", Path(shown_name(trial.system)).name)  # the system may be a file path
    return Path("runs") / f"{stamp}-{system}-{trial.seed}"


def require_place_for_junit(file: Path | None) -> None:
    """Raise BadTrial if the JUnit file's directory is missing, so that this is noticed before the run."""
    if file is not None and not file.parent.is_dir():
        raise BadTrial(f"--junit {file}: there is no directory {file.parent}")


@contextmanager
def new_output(out: Path | None, default: Path) -> Iterator[Path]:
    """Claim the empty directory `out`, or else a new one that is named after `default`. Raises BadTrial."""
    root = out or _create_numbered(default)
    not_empty = BadTrial(f"{root} is not an empty directory; give another --out")
    if root.exists() and not root.is_dir():
        raise not_empty
    root.mkdir(parents=True, exist_ok=True)
    with claimed(root):
        if any(root.iterdir()):
            raise not_empty
        yield root


@contextmanager
def run_output(out: Path | None, default: Path) -> Iterator[RunDirectory]:
    """Claim a directory for a run, like `new_output`. Raises BadTrial or CannotRecord.

    `out` may hold other files, such as the log of a script, but no data under a name that a run writes.
    """
    with writing(out or default):
        root = out or _create_numbered(default)
        if root.is_file():
            raise BadTrial(f"{root} is not a directory; give another --out")
        root.mkdir(parents=True, exist_ok=True)
    run = RunDirectory(root)
    with claimed(root):
        _require_no_run_files(run)
        if os.path.lexists(run.client_log):
            with writing(run.spare_client_log):
                run.spare_client_log.touch()
        try:
            yield run
        finally:
            settle_client_log(run)


def _require_no_run_files(run: RunDirectory) -> None:
    """Raise BadTrial if a run would overwrite anything in the directory."""
    if run.history.exists():
        raise BadTrial(f"{run.root} already holds a run; give another --out")
    if _did_not_start(run):
        return
    # Each property of RunDirectory is the path of something that a run writes.
    paths = [getattr(run, name) for name, member in vars(RunDirectory).items() if isinstance(member, property)]
    paths.remove(run.client_log)  # The clients log to the spare file instead.
    paths += [run.root / name for name in OTHER_RUN_FILES]
    paths += [path for path in run.root.iterdir() if REPEATED_RUN.fullmatch(path.name)]
    for path in paths:
        if _holds_data(path):
            raise BadTrial(f"a run would overwrite {path}; give another --out")


def _holds_data(path: Path) -> bool:
    """Return whether something exists at the path, other than an empty file or directory that a script prepared."""
    if path.is_symlink():
        return True
    if path.is_dir():
        return any(path.iterdir())
    return path.exists() and path.stat().st_size > 0


def _did_not_start(run: RunDirectory) -> bool:
    """Return whether the directory holds only a run whose cluster did not start, which the user may try again."""
    has_launched_first_node = run.command_line(1).exists()
    return has_launched_first_node and run.trial.exists() and not run.verdict.exists()


@contextmanager
def claimed(root: Path) -> Iterator[Path]:
    """Keep other commands out of an existing directory during the block. Raises BadTrial if one is using it."""
    descriptor = os.open(root, os.O_RDONLY | os.O_DIRECTORY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise BadTrial(f"another command is writing to {root}; choose another directory") from None
        except OSError:  # NFS cannot lock a directory. A default name is still unique there.
            pass
        yield root
    finally:
        os.close(descriptor)


def _create_numbered(default: Path) -> Path:
    """Create the directory `default`, with a number after its name if that is taken."""
    default.parent.mkdir(parents=True, exist_ok=True)
    for number in itertools.count(1):
        root = default if number == 1 else default.with_name(f"{default.name}.{number}")
        try:
            root.mkdir()
        except FileExistsError:
            continue
        return root
    raise AssertionError("the numbers do not end")
