"""The files to which the Antithesis SDKs write a process's assertions, one JSON object a line.

Invariant: each start of a process gets a new file, because older SDKs truncate it. The files lie outside the data
directory, so that no disk fault reaches them.
"""

from __future__ import annotations

import json
import os
import re
import stat
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any, Final, Literal

import msgspec

from seatrial.harness.output.rundir import RunDirectory, write_whole, writing
from seatrial.history import Assertion
from seatrial.text.surrogates import decode_json

VARIABLE: Final = "ANTITHESIS_SDK_LOCAL_OUTPUT"
SHARED: Final = "sdk.jsonl"  # The file in $ANTITHESIS_OUTPUT_DIR to which programs without an SDK append.
DIRECTORY: Final = "assertions"
EXCUSES: Final = "excuses.json"  # The driver's excuses, so that `seatrial check` need not load the driver.
LINE_BYTES_MAX: Final = 1 << 24
NEW_MODE, CPP_SDK_MODE = 0o664, 0o644  # The C++ SDK sets the mode of the file when it opens it.
CPP_SDK: Final = '{"antithesis_sdk":{"language":{"name":"C++"'
UNFLUSHED: Final = "the C++ SDK had not written its buffered records; call fflush(nullptr) after assertions"
DECODER: Final = json.JSONDecoder(strict=False)
CUT_TOKEN: Final = re.compile(r"[\w.+\\-]*[\s\0]*")
NOT_SPACE: Final = re.compile(r"\S")
# The C++ SDK prints these numbers as words, which JSON lacks. The first alternative skips strings.
NOT_FINITE: Final = re.compile(r'"(?:[^"\\]|\\.)*+"?|(-?\b(?:nan|inf)\b)')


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
        file.chmod(NEW_MODE)
    return file


def variables(file: Path) -> dict[str, str]:
    """Return the environment variables that direct a process's assertions to this file, or beside it."""
    return {VARIABLE: str(file), "ANTITHESIS_OUTPUT_DIR": str(file.parent)}


def open_to_all_users(file: Path) -> None:
    """Let every user of a container write its assertions. Raises CannotRecord."""
    with writing(file):
        file.parent.chmod(0o777)
        file.chmod(0o666)
        with suppress(FileExistsError), file.with_name(SHARED).open("x") as shared:
            os.fchmod(shared.fileno(), 0o666)


def discard_if_empty(file: Path) -> None:
    """Remove the file of a process that has exited without writing to it, and its directory if that is empty."""
    with suppress(OSError):
        if (status := file.stat()).st_size:
            return
        if stat.S_IMODE(status.st_mode) == CPP_SDK_MODE and not file.is_symlink():
            file.write_text(CPP_SDK)  # Its whole output was lost, which is reported like output that was cut.
            return
        file.unlink()
        file.parent.rmdir()


def stored_in(run: RunDirectory) -> list[Assertion]:
    """Return the assertions of all processes of a run."""
    patterns = (f"{owner}/{DIRECTORY}/*.jsonl" for owner in ("nodes/*", "services/*", "companions/*/nodes/*"))
    files = [file for pattern in patterns for file in run.root.glob(pattern)]
    # Programs may keep other logs in that directory, and a service's directory is a link to that of its node.
    files = [file for file in files if file.stem.isdecimal() or file.name == SHARED]
    return read(sorted(file for file in files if run.holds(file) and not file.parents[1].is_symlink()))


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
    excuses = decode_json(text, dict[str, tuple[str, ...]])
    for record in _records(file):
        if isinstance(record, str):
            yield Assertion(name=record, outcome="unreadable", node=node, source=source)
        elif outcome := _outcome(record):
            name = record.message or record.id
            where = record.location or {}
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


def _records(file: Path) -> Iterator[_Record | str]:
    """Yield a file's assertions, and an error message for each line that cannot be read."""
    is_buffered = False
    with file.open(encoding="utf-8-sig", errors="replace") as lines:
        for number, line in enumerate(iter(lambda: lines.readline(LINE_BYTES_MAX), ""), 1):
            is_buffered |= line.startswith(CPP_SDK)
            try:
                for value in _values(line):
                    if "antithesis_assert" in value.keys():  # noqa: SIM118 (Only an object has keys.)
                        yield msgspec.convert(value["antithesis_assert"], _Record)
                    elif "assert_type" in value:
                        raise ValueError("an assertion must be the value of the key `antithesis_assert`")
            except (ValueError, AttributeError, RecursionError) as error:
                # An incomplete last record is still being written, or was cut by a kill.
                is_last = not line.endswith("\n") and len(line) < LINE_BYTES_MAX
                if not (is_last and _is_truncated_object(error)):
                    yield f"{file}:{number}: {error}"
                elif is_buffered:
                    yield f"{file}: {UNFLUSHED}"


def _is_truncated_object(error: Exception) -> bool:
    """Return whether parsing failed only because the end of a JSON object is missing."""
    if not isinstance(error, json.JSONDecodeError) or not error.doc.lstrip().startswith("{"):
        return False
    ends_within_string = error.msg.startswith("Unterminated string")
    # `CUT_TOKEN` matches at most one partial token, such as `tru`, and any padding.
    ends_at_error = CUT_TOKEN.fullmatch(error.doc, error.pos) is not None
    return ends_within_string or ends_at_error


def _values(line: str) -> Iterator[Any]:
    """Yield the JSON values in a line. The Rust SDK writes the line break separately, so threads can join records."""
    if "nan" in line or "inf" in line:
        line = NOT_FINITE.sub(lambda found: f'"{found[1]}"' if found[1] else found[0], line)
    at = 0
    while start := NOT_SPACE.search(line, at):
        value, at = DECODER.raw_decode(line, start.start())
        yield value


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
