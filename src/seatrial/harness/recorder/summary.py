"""Describes what a search would make of a recording, and the lines that the system's file still needs for it."""

from __future__ import annotations

import json
import os
from collections import Counter
from collections.abc import Collection, Iterator
from dataclasses import replace
from pathlib import Path
from textwrap import wrap
from typing import Final

from seatrial.harness.drivers.toml_recording import omitted_in, rules_of
from seatrial.harness.drivers.toml_schema import SystemFile
from seatrial.harness.recorder.objects import object_paths
from seatrial.harness.workloads.recorded.file import HttpExchange, rows_of
from seatrial.harness.workloads.recorded.http_slices import http_slices_of
from seatrial.harness.workloads.recorded.resp_slices import resp_slices_of
from seatrial.text.wording import plural

LABEL_WIDTH: Final = 10
LINE_WIDTH: Final = 120
NO_OBJECTS: Final = 'none was found; under [recording], set `object` to the path of one, such as "/tables/{key}"'


def summary_of(path: Path, system: SystemFile, file: Path, credentials: Collection[str] = ()) -> Iterator[str]:
    """Yield the lines. `credentials` are the headers that the recording omits. Raises ValueError."""
    objects: tuple[str, ...] = ()
    if system.speaks_resp:
        found = resp_slices_of(path, omitted_in(system))
    else:
        rules = rules_of(system)
        objects = rules.objects or tuple(object_paths([row for _, row in rows_of(path, HttpExchange)]))
        found = http_slices_of(path, replace(rules, objects=objects))
    yield _labelled("recorded", f"{plural(found.requests, 'request')} in {path}")
    place = f" at {', '.join(objects)}" if objects else ""
    yield _labelled("objects", f"{found.objects:,}{place}" if found.objects or system.speaks_resp else NO_OBJECTS)
    yield from _kinds("changes", found.changes, is_compact=system.speaks_resp)
    yield from _kinds("reads", found.reads, is_compact=system.speaks_resp)
    for number, (reason, count) in enumerate(found.omitted.most_common()):
        yield _labelled("" if number else "omitted", f"{count:,} that {reason}")
    if found.objects and not (found.reads or system.speaks_resp):
        yield _labelled("problem", "no request reads an object; if a change only reads, set `reads = true` for it")
    lines = list(_lines_to_add(path, system, file, objects, credentials))
    if found.objects and lines:
        yield from ("", f"Add these lines to {file}:", "", *lines)


def _labelled(label: str, text: str) -> str:
    return f"{label:{LABEL_WIDTH}}{text}"


def _kinds(label: str, counts: Counter[str], *, is_compact: bool) -> Iterator[str]:
    if is_compact:
        names = ", ".join(name.replace(" ", "\0") for name in sorted(counts))
        rows = [row.replace("\0", " ") for row in wrap(names, LINE_WIDTH - LABEL_WIDTH, break_on_hyphens=False)]
    else:
        width = max(map(len, counts), default=0)
        rows = [f"{kind:{width}}  {count:6,}" for kind, count in counts.most_common()]
    for number, row in enumerate(rows):
        yield _labelled("" if number else label, row)


def _lines_to_add(
    path: Path,
    system: SystemFile,
    file: Path,
    objects: tuple[str, ...],
    credentials: Collection[str],
) -> Iterator[str]:
    relative = os.path.relpath(path, file.parent)
    if system.recording is None or (file.parent / system.recording.file).resolve() != path.resolve():
        yield from ("[recording]", f"file = {json.dumps(relative, ensure_ascii=False)}")
        if objects:
            yield f"object = {json.dumps(objects[0] if len(objects) == 1 else objects)}"
    if credentials and not (system.client and system.client.headers):
        names = sorted(set(credentials) - {"cookie"}) or ["authorization"]  # A session would not outlast its cluster.
        headers = ", ".join(f'{json.dumps(name)} = "..."' for name in names)
        yield from ("[client]", f"headers = {{ {headers} }}  # fill in the credentials, which are not recorded")
