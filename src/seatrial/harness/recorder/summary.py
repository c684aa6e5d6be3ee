"""Describes what a search would make of a recording, and the lines that the system's file still needs for it."""

from __future__ import annotations

import json
import os
from collections.abc import Collection, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

from seatrial.harness.drivers.toml_recording import omitted_in, rules_of
from seatrial.harness.drivers.toml_schema import SystemFile
from seatrial.harness.operations.recorded.file import Alteration, HttpExchange, rows_of
from seatrial.harness.operations.recorded.http_slices import http_slices_of
from seatrial.harness.operations.recorded.library import Understanding
from seatrial.harness.operations.recorded.resp_slices import resp_slices_of
from seatrial.harness.operations.recorded.summary import summary_rows
from seatrial.harness.recorder.objects import object_paths

LABEL_WIDTH: Final = 10


def summary_of(path: Path, system: SystemFile, file: Path, credentials: Collection[str] = ()) -> Iterator[str]:
    """Yield the lines. `credentials` are the headers that the recording omits. Raises ValueError."""
    objects: tuple[str, ...] = ()
    if system.speaks_resp:
        found = resp_slices_of(path, omitted_in(system))
    else:
        rules = rules_of(system)
        objects = rules.objects or tuple(object_paths([row for _, row in rows_of(path, HttpExchange)]))
        found = http_slices_of(path, replace(rules, objects=objects))
    for label, text in summary_rows(path, found, None if system.speaks_resp else objects):
        yield _labelled(label, text)
    if found.objects and not (found.reads or system.speaks_resp):
        yield _labelled("problem", "no request reads an object; if a change only reads, set `reads = true` for it")
    if credentials:
        yield _labelled("removed", f"the headers that may have credentials: {', '.join(sorted(credentials))}")
    lines = [*_lines_for_recording(path, system, file, objects), *_lines_for_credentials(system, found, credentials)]
    if found.objects and lines:
        yield from ("", f"Add these lines to {file}:", "", *lines)


def _labelled(label: str, text: str) -> str:
    return label.ljust(LABEL_WIDTH) + text.replace("\n", "\n" + " " * LABEL_WIDTH)


def _lines_for_recording(path: Path, system: SystemFile, file: Path, objects: tuple[str, ...]) -> Iterator[str]:
    relative = os.path.relpath(path, file.parent)
    if system.recording is None or (file.parent / system.recording.file).resolve() != path.resolve():
        yield from ("[recording]", f"file = {json.dumps(relative, ensure_ascii=False)}")
        if objects:
            yield f"object = {json.dumps(objects[0] if len(objects) == 1 else objects)}"


def _lines_for_credentials(system: SystemFile, found: Understanding, headers: Collection[str]) -> Iterator[str]:
    known = system.recording.secrets if system.recording else {}
    secrets = dict.fromkeys(name for names in found.logins.values() for name in names if name not in known)
    if secrets:
        yield "[recording.secrets]"
        yield from (f'{json.dumps(name)} = "..."  # fill in the value, which is not recorded' for name in secrets)
    names = sorted(set(headers) - {"cookie"})  # A session would not outlast its cluster.
    if names and found.altered[Alteration.CREDENTIAL_HEADER] and not (system.client and system.client.headers):
        fields = ", ".join(f'{json.dumps(name)} = "..."' for name in names)
        yield from ("[client]", f"headers = {{ {fields} }}  # fill in the credentials, which are not recorded")
