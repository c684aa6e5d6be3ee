"""The files to which the Antithesis SDKs write a process's assertions, one JSON object a line.

Invariant: each start of a process gets a new file, because older SDKs truncate it. The files lie outside the data
directory, so that no disk fault reaches them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any, Final, Literal

import msgspec

from seatrial.harness.rundir import RunDirectory, write_whole, writing
from seatrial.history import Assertion

VARIABLE: Final = "ANTITHESIS_SDK_LOCAL_OUTPUT"
DIRECTORY: Final = "assertions"
EXCUSES: Final = "excuses.json"  # The driver's excuses, so that `seatrial check` need not load the driver.
LINE_BYTES_MAX: Final = 1 << 24


class _Record(msgspec.Struct):
    assert_type: Literal["always", "sometimes", "reachability"]
    hit: bool
    must_hit: bool
    condition: bool
    message: str = ""
    id: str = ""
    display_type: str = ""
    location: dict[str, Any] | None = None
    details: Any = None


def new_file(owner: Path, excuses: Mapping[str, Sequence[str]]) -> Path:
    """Create an empty output file below `owner`, the directory of a node's logs. Raises CannotRecord."""
    directory = owner / DIRECTORY
    with writing(directory):
        directory.mkdir(parents=True, exist_ok=True)
        if excuses:
            write_whole(directory / EXCUSES, json.dumps({name: list(kinds) for name, kinds in excuses.items()}))
        names = {path.name for path in directory.iterdir()}
        file = directory / next(name for number in count(1) if (name := f"{number}.jsonl") not in names)
        file.touch()
    return file


def discard_if_empty(file: Path) -> None:
    """Remove the file of a process that has exited without writing to it, and its directory if that is empty."""
    with suppress(OSError):
        if not file.stat().st_size:
            file.unlink()
            file.parent.rmdir()


def stored_in(run: RunDirectory) -> list[Assertion]:
    """Return the assertions of all processes of a run."""
    patterns = (f"{owner}/{DIRECTORY}/*.jsonl" for owner in ("nodes/*", "services/*", "companions/*/nodes/*"))
    return read(sorted(file for pattern in patterns for file in run.root.glob(pattern) if run.holds(file)))


def read(files: Iterable[Path]) -> list[Assertion]:
    """Return the assertions in these files, with the first example of each outcome on each node."""
    found: dict[tuple[str, str, str], Assertion] = {}
    for file in files:
        owner = file.parents[1]
        node = int(owner.name) if owner.parent.name == "nodes" and owner.name.isdecimal() else None
        try:
            for one in _assertions(file, node):
                found.setdefault((str(owner), one.name, one.outcome), one)
        except FileNotFoundError:  # It was empty.
            continue
        except (OSError, ValueError) as error:
            found[str(owner), str(file), ""] = Assertion(name=f"{file}: {error}", outcome="unreadable", node=node)
    return list(found.values())


def _assertions(file: Path, node: int | None) -> Iterator[Assertion]:
    source, stored = file.parents[1].name, file.with_name(EXCUSES)
    text = stored.read_bytes() if stored.is_file() and not stored.is_symlink() else b"{}"
    excuses = msgspec.json.decode(text, type=dict[str, tuple[str, ...]])
    with file.open(encoding="utf-8-sig", errors="replace") as lines:
        for number, line in enumerate(iter(lambda: lines.readline(LINE_BYTES_MAX), ""), 1):
            try:
                fields = json.loads(line.strip() or "{}").get("antithesis_assert")
                record = None if fields is None else msgspec.convert(fields, _Record)
            except (ValueError, AttributeError, RecursionError) as error:
                # An incomplete last record is still being written, or was cut by a kill.
                is_cut = isinstance(error, json.JSONDecodeError) and error.msg != "Extra data"
                if not is_cut or line.endswith("\n") or len(line) == LINE_BYTES_MAX:
                    yield Assertion(name=f"{file}:{number}: {error}", outcome="unreadable", node=node, source=source)
                continue
            if record is not None and (outcome := _outcome(record)):
                name, where = record.message or record.id, record.location or {}
                yield Assertion(
                    name=name,
                    outcome=outcome,
                    kind=record.display_type or record.assert_type,
                    node=node,
                    source=source,
                    location=":".join(str(where[key]) for key in ("file", "begin_line") if where.get(key)),
                    details=json.dumps(record.details, ensure_ascii=False) if record.details else "",
                    excused_under=_excused_under(name, excuses),
                )


def _outcome(record: _Record) -> Literal["held", "failed", "not-reached"] | None:
    if not record.hit:  # An entry of the program's catalog of assertions.
        return "not-reached" if record.must_hit else None
    if record.assert_type == "reachability":
        return "held" if record.must_hit else "failed"
    if record.condition:
        return "held"
    return "failed" if record.assert_type == "always" else "not-reached"


def _excused_under(name: str, excuses: Mapping[str, tuple[str, ...]]) -> tuple[str, ...] | None:
    patterns = {".*".join(map(re.escape, pattern.split("*"))): kinds for pattern, kinds in excuses.items()}
    matches = [kinds for pattern, kinds in patterns.items() if re.fullmatch(pattern, name, re.DOTALL)]
    if not matches:
        return None
    return () if () in matches else tuple(kind for kinds in matches for kind in kinds)
