"""Checks the calls of [client] and [status] against their .proto file, and creates the objects that make them.

Import this module only for a system file that has such calls, because it needs optional packages.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.cluster.node import Address
from seatrial.harness.drivers.proto_files import descriptors_of
from seatrial.harness.drivers.toml_schema import ClientTable, StatusQuery
from seatrial.harness.workloads.described_client import fill_json
from seatrial.harness.workloads.described_grpc import CallTemplate, DescribedGrpcClient
from seatrial.harness.workloads.grpc_calls import OK, BadReply, Connection, Reply, Rpc, rpc_named
from seatrial.harness.workloads.user_client import Failed
from seatrial.inputs.plugins import PlainError

SAMPLE_WORDS: Final = {"key": "kv.1", "value": 1, "number": 1, "client": 1, "sequence": 1}
STATUS_PATHS: Final = ("leader", "role", "shard", "term", "commit_index", "last_index", "last_applied", "digest")


def _descriptors(table: ClientTable | StatusQuery, here: Path) -> bytes:
    paths = [(here / name.removeprefix("{here}/")).resolve() for name in (table.proto, *table.include)]
    return descriptors_of(paths[0], paths[1:])


@contextmanager
def _noting(errors: list[str], key: str) -> Iterator[None]:
    """Add a ValueError of the block to `errors`, as a mistake in this key."""
    try:
        yield
    except ValueError as error:
        errors.append(f"{key}: {error}")


def call_templates(table: ClientTable, here: Path, errors: list[str]) -> dict[str, CallTemplate]:
    """Return the call of each of the table's requests, such as `read`. Add any mistakes to `errors`."""
    templates = {}
    with _noting(errors, "proto"):
        descriptors = _descriptors(table, here)
        for name, request in table.requests.items():
            with _noting(errors, name):
                rpc = rpc_named(request.rpc, descriptors)
                rpc.request(fill_json(request.json, SAMPLE_WORDS, ()))
                templates[name] = CallTemplate(rpc, request.json)
    if "read" in templates:
        with _noting(errors, "value"):
            templates["read"].rpc.require_reply_field(table.value or DescribedGrpcClient.value)
    if "write" in templates and table.error:
        with _noting(errors, "error"):
            templates["write"].rpc.require_reply_field(table.error, may_be_message=True)
    return templates


def ignored_enums(client: DescribedGrpcClient, templates: Mapping[str, CallTemplate]) -> Iterator[str]:
    """Yield an error for each pattern that ignores a status inside the reply, and would take a timeout for a result."""

    def is_missing(reply: Reply) -> bool:
        return client.value_in(reply, "kv.1") is None

    def is_acknowledged(reply: Reply) -> bool:
        client.require_success(reply, client.acknowledged)
        return True

    for name, template in templates.items():
        key, test = ("missing", is_missing) if name == "read" else ("acknowledged", is_acknowledged)
        for field, values in template.rpc.reply_enums.items():
            accepted = [value for value in values if _passes(test, template.rpc, {field: value})]
            is_considered = any(word in getattr(client, key) for word in (field, *values))
            if len(accepted) > 1 and not is_considered:
                yield (
                    f"{name}: a reply would count as {key} whether its {field} is {' or '.join(accepted)}; name the "
                    f'right ones, as in {key} = \'"{field}": "{accepted[0]}"\''
                )


def _passes(test: Callable[[Reply], bool], rpc: Rpc, fields: Mapping[str, Any]) -> bool:
    try:
        return test(rpc.reply(rpc.reply_class(**fields)))
    except (Failed, PlainError):
        return False


class StatusCall:
    """The call of a [status] table. It keeps a connection to each node until `close`."""

    def __init__(self, rpc: Rpc, fields: object, metadata: Mapping[str, str]) -> None:
        self._rpc = rpc
        self._fields = fields
        self._metadata = metadata
        self._idle: dict[Address, Connection] = {}

    async def answer_of(self, address: Address) -> str:
        """Return a node's reply as JSON. Raises NoAnswer."""
        connection = self._idle.pop(address, None) or Connection(address, self._metadata)
        try:
            reply = await connection.call(self._rpc, self._fields, keeps_unset=True)
            self._idle.setdefault(address, connection)
        except (ConnectionError, BadReply) as error:
            raise NoAnswer(f"no status from {address}: {error}") from error
        finally:
            if self._idle.get(address) is not connection:  # After a timeout, the connection may be dead.
                connection.close()
        if reply.code != OK:
            raise NoAnswer(f"gRPC {reply.text:.200} from {address}")
        return json.dumps(reply.fields)

    def close(self) -> None:
        while self._idle:
            self._idle.popitem()[1].close()


def status_call(query: StatusQuery, client: ClientTable, here: Path, errors: list[str]) -> StatusCall | None:
    """Return the call, whose .proto file is by default the client's. Add any mistakes to `errors`."""
    call = None
    with _noting(errors, "proto"):
        descriptors = _descriptors(query if query.proto else client, here)
        with _noting(errors, "rpc"):
            rpc = rpc_named(query.rpc, descriptors)
            with _noting(errors, "json"):
                rpc.request(query.json or {})
            entry = "" if query.shards is None else f"{query.shards}.0."
            for key in STATUS_PATHS:
                with _noting(errors, key):
                    if path := getattr(query, key):
                        rpc.require_reply_field(entry + path)
            call = StatusCall(rpc, query.json or {}, client.headers)
    return call
