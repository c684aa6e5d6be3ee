"""The names and formats of the files in a run directory.

trial.toml       all parameters of the run; the Python files that it names are copied beside it
history.jsonl    the request and the response of each operation
faults.jsonl     the start and the end of each fault, with its evidence
status.jsonl     each node's role, term and indexes over time
messages.jsonl   the times and sizes of the messages between nodes
harness.jsonl    the intervals in which the harness itself was stalled (real processes only)
log-sizes.jsonl  the size of each node's log files over time, which puts log lines on the history's clock
crashes.json     the processes that crashed, with the end of their logs; only if any did
reproduction.json  how often the script of a shrunk failure has failed under other seeds
programs.json    the digests of the files that the nodes' command names; only after a failure on real processes
observations.json  the other facts that the verdict depends on, such as the results of probes and of the audit
answers.jsonl    the answers to declared reads so far; only if they differed, and until observations.json has them
exact.json       the digests and inputs of an execution with `--env exact`, which a replay is compared with
coverage.json    the basic blocks that such an execution reached, and those at which it held a thread
bundle/          the programs and files that such an execution used, unless it was VALID
network-excerpt.log  its messages around the first anomaly
paths.json       where the checkout was, if trial.toml names a path in it
verdict.json     the run's verdict and each checker's verdict
report.html      the report, as one self-contained page
log.txt          the log of the client libraries, if they logged anything; clients.log if that name was taken
start.log        the nodes that were started again while they joined the cluster; only if any were
client-ports     the offset that `seatrial up --directory` adds to the system's port numbers
nodes/N/         data directory, command.txt, stdout.log and stderr.log of node N, and its assertions/ if it has any
nodes/N/hang-ups.json  the parts of its logs from the test of closed connections; only if a thread died
proxy/           the log of the proxy between the nodes (real processes only)
network/         the log of the network between the nodes (network namespaces only)
"""

from __future__ import annotations

import errno
import logging
import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from seatrial.history import AnyRecord, FaultEvent, History, Standstill, StatusSample, load_records, to_json


@dataclass(frozen=True, slots=True)
class RunDirectory:
    """The paths inside one run's directory."""

    root: Path

    @property
    def trial(self) -> Path:
        return self.root / "trial.toml"

    @property
    def history(self) -> Path:
        return self.root / "history.jsonl"

    @property
    def faults(self) -> Path:
        return self.root / "faults.jsonl"

    @property
    def status(self) -> Path:
        return self.root / "status.jsonl"

    @property
    def messages(self) -> Path:
        return self.root / "messages.jsonl"

    @property
    def network_excerpt(self) -> Path:
        return self.root / "network-excerpt.log"

    @property
    def standstills(self) -> Path:
        return self.root / "harness.jsonl"

    @property
    def log_sizes(self) -> Path:
        return self.root / "log-sizes.jsonl"

    @property
    def crashes(self) -> Path:
        return self.root / "crashes.json"

    @property
    def programs(self) -> Path:
        return self.root / "programs.json"

    @property
    def reproduction(self) -> Path:
        return self.root / "reproduction.json"

    @property
    def observations(self) -> Path:
        return self.root / "observations.json"

    @property
    def answers(self) -> Path:
        return self.root / "answers.jsonl"

    @property
    def verdict(self) -> Path:
        return self.root / "verdict.json"

    @property
    def report(self) -> Path:
        return self.root / "report.html"

    @property
    def client_log(self) -> Path:
        return self.spare_client_log if self.spare_client_log.exists() else self.root / "log.txt"

    @property
    def spare_client_log(self) -> Path:
        """The file that replaces log.txt once it exists, because log.txt may belong to the user."""
        return self.root / "clients.log"

    @property
    def start_log(self) -> Path:
        return self.root / "start.log"

    @property
    def client_ports(self) -> Path:
        return self.root / "client-ports"

    def node(self, node: int) -> Path:
        return self.root / "nodes" / str(node)

    def hang_ups(self, node: int) -> Path:
        return self.node(node) / "hang-ups.json"

    def command_line(self, node: int) -> Path:
        return self.node(node) / "command.txt"

    def holds(self, path: Path) -> bool:
        """Return whether `path` is a regular file inside this directory, after following symbolic links."""
        return path.is_file() and path.resolve().is_relative_to(self.root.resolve())

    def reject_outside_links(self) -> None:
        """Raise PermissionError if one of the run's data files is a symbolic link to a file outside the directory.

        The directory may come from another user, who must not be able to make the harness read arbitrary files.
        """
        records = (self.history, self.faults, self.status, self.messages, self.standstills, self.log_sizes)
        for path in (self.trial, self.verdict, self.crashes, self.observations, *records):
            if path.is_symlink() and not self.holds(path):
                raise PermissionError(
                    errno.EACCES, f"{path.name} is a link to a file outside the run directory", str(path)
                )

    def load_history(self) -> History:
        return History.load(self.history)

    def load_faults(self) -> list[FaultEvent]:
        return load_records(self.faults, FaultEvent) if self.faults.exists() else []

    def load_standstills(self) -> list[Standstill]:
        return load_records(self.standstills, Standstill) if self.standstills.exists() else []

    def load_statuses(self) -> list[StatusSample]:
        return load_records(self.status, StatusSample) if self.status.exists() else []


class CannotRecord(OSError):
    """A write to the run directory failed. Continuing would lose records."""


@contextmanager
def writing(path: Path) -> Iterator[None]:
    """Convert an OSError to CannotRecord, adding the file name that a failed write lacks."""
    try:
        yield
    except OSError as error:
        raise CannotRecord(error.errno, error.strerror, str(error.filename or path)) from error


@contextmanager
def client_log_of(run: RunDirectory) -> Iterator[None]:
    """Send this process's library logs to a file, so that they do not mix with the output. Raises CannotRecord."""
    path = run.client_log
    with writing(path):
        handler = _Quiet(path, encoding="utf-8", errors="backslashreplace")
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
    root = logging.getLogger()
    root.addHandler(handler)
    try:
        yield
    finally:
        root.removeHandler(handler)
        with suppress(OSError):
            handler.close()
            if not path.stat().st_size:
                path.unlink()


def settle_client_log(run: RunDirectory) -> None:
    """Delete the spare log of the clients if it is empty, and otherwise rename it to log.txt if that name is free."""
    spare, usual = run.spare_client_log, run.root / "log.txt"
    with suppress(FileNotFoundError):
        if not spare.stat().st_size:
            spare.unlink()
        elif not os.path.lexists(usual):
            spare.rename(usual)


class _Quiet(logging.FileHandler):
    """A log handler that ignores write errors. The record files report a full disk first."""

    def handleError(self, record: logging.LogRecord) -> None:  # noqa: N802
        pass


def write_whole(path: Path, text: str) -> None:
    """Write a file atomically, so that it is either complete or absent if the process is killed."""
    new = path.with_name(f"{path.name}.tmp")
    try:
        # Remove a leftover file first, because it could be a symbolic link to a file elsewhere.
        new.unlink(missing_ok=True)
        with new.open("x", encoding="utf-8", errors="backslashreplace") as file:
            file.write(text)
        new.replace(path)
    finally:
        new.unlink(missing_ok=True)


class RecordWriter:
    """A JSON Lines writer that appends whole lines only, so that an interrupted run leaves a readable file.

    After the first CannotRecord, every further write raises it too.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._size = 0
        self._error: OSError | None = None  # the first error; later records would leave a gap
        with writing(path):
            path.parent.mkdir(parents=True, exist_ok=True)
            self._file = path.open("wb", buffering=0)

    def write(self, record: AnyRecord) -> None:
        line = to_json(record).encode() + b"\n"
        try:
            if self._error is not None:
                raise self._error
            written = 0
            while written < len(line):
                written += self._file.write(line[written:])
        except OSError as error:
            self._error = error
            with suppress(OSError):
                self._file.truncate(self._size)
            with writing(self._path):  # It is entered only here, because that costs as much as the write.
                raise
        self._size += len(line)

    def close(self) -> None:
        self._file.close()


def copy_logs(files: Iterable[Path], directory: Path) -> None:
    """Copy those of a node's log files that exist into a directory. Raises OSError."""
    directory.mkdir(parents=True, exist_ok=True)
    for file in filter(Path.is_file, files):
        shutil.copyfile(file, directory / file.name)
