"""Gives the client of a system's TOML file its source of changes: a recording, or a RESP server's commands."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

from msgspec import structs

from seatrial.harness.drivers.toml_operations import Responses
from seatrial.harness.drivers.toml_schema import ClientTable, OperationTable, RecordingTable, SystemFile
from seatrial.harness.operations.declaration import operations_of
from seatrial.harness.operations.recorded.http_slices import Rules
from seatrial.harness.operations.recorded.http_source import HttpSource
from seatrial.harness.operations.resp.source import RespSource
from seatrial.harness.operations.sources import READ, Settings, Source, with_source
from seatrial.harness.workloads.described_http import DescribedHttpClient
from seatrial.harness.workloads.user_client import Client

OF_REQUESTS: Final = ("path", "method", "json", "body", "arguments", "after", "weight")  # The source decides these.
_OBJECT: Final = re.compile(r"(?:/[^\s/{}?]+)*/\{key\}", re.ASCII)


def sourced_client(
    system: SystemFile, base: type[Client] | None, here: Path, problems: list[str]
) -> type[Client] | None:
    """Return a subclass of the file's client `base` with its source, or None. Add any errors to `problems`."""
    if not system.has_source or problems:
        return None
    problems += _errors(system, base)
    if problems:
        return None
    table, recording = system.client or ClientTable(), system.recording
    file = here / recording.file.removeprefix("{here}/") if recording else None
    new_source: Callable[[Settings], Source]
    if system.speaks_resp:
        new_source = partial(RespSource, recording=file, omitted=omitted_in(system))
    else:
        assert file is not None
        assert recording is not None
        judge = Responses(table.refused)
        new_source = partial(
            HttpSource,
            recording=file,
            rules=rules_of(system),
            headers=table.headers,
            judge=judge,
            secrets=recording.secrets,
        )
    settings = {name: _settings_of(entry) for name, entry in system.sourced_operations.items()}
    try:
        client = with_source(base or DescribedHttpClient, new_source, settings)
        for name in settings.keys() - {READ}:
            new_source(settings).change(name)
    except ValueError as error:
        problems.append(f"[operations] {error}")
        return None
    return client.configured(**table.attributes)


def omitted_in(system: SystemFile) -> frozenset[str]:
    return frozenset(name for name, entry in system.sourced_operations.items() if entry.omit)


def rules_of(system: SystemFile) -> Rules:
    entries = system.sourced_operations
    return Rules(
        objects=(system.recording or RecordingTable("")).objects,
        omitted=omitted_in(system),
        reads=frozenset(name for name, entry in entries.items() if entry.reads),
        changes=frozenset(name for name, entry in entries.items() if entry.reads is False),
    )


def _settings_of(entry: OperationTable) -> dict[str, Any]:
    """Return the fields of an operation that an entry sets."""
    defaults = structs.asdict(OperationTable())
    given = {name: value for name, value in structs.asdict(entry).items() if value != defaults[name]}
    return {name: value for name, value in given.items() if name not in ("reads", "omit")}


def _errors(system: SystemFile, base: type[Client] | None) -> Iterator[str]:
    if any(one.name == READ for one in operations_of(base)):
        yield f"[operations] the name {READ!r} is taken by the read of a recording or of RESP; rename your operation"
    for name, entry in system.sourced_operations.items():
        yield from (f"[operations] {name} cannot have {key}" for key in OF_REQUESTS if key in _settings_of(entry))
        if entry.reads is not None and (system.speaks_resp or name == READ):
            yield f"[operations] {name} cannot have reads"
        if entry.omit and name == READ:
            yield f"[operations] {name} cannot have omit"
    if system.recording and system.recording.secrets and system.speaks_resp:
        yield "[recording] omit secrets, and set password under [client]"
    objects = system.recording.objects if system.recording else ()
    if system.speaks_resp:
        yield from ["[recording] omit object, because a RESP server names its keys itself"] if objects else ()
        return
    if "http" not in system.endpoints:
        yield '[recording] requires http under [endpoints], or protocol = "resp" under [client]'
    if not objects:
        yield '[recording] object is missing; give the path of an object, such as "/tables/{key}"'
    for path in objects:
        if not (_OBJECT.fullmatch(path) and path.isascii()):
            yield f'[recording] object must be a path that ends in /{{key}}, such as "/tables/{{key}}", not {path!r}'
