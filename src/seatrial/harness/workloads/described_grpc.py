"""The gRPC calls and replies of a described client.

Invariant: only `missing` can say that a key is missing. Many stores report errors and redirects inside a reply with the
status OK, whose other fields then have the same default values as for a missing key.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final

from seatrial.harness.cluster.node import Address
from seatrial.harness.workloads.described_client import (
    ERROR_FIELDS,
    SUCCESS_FIELDS,
    DescribedClient,
    field_of,
    fill,
    fill_json,
)
from seatrial.harness.workloads.grpc_calls import OK, BadReply, Connection, NotSent, Reply, Rpc
from seatrial.harness.workloads.unreadable import UNPARSABLE
from seatrial.harness.workloads.user_client import Failed
from seatrial.inputs.plugins import PlainError

_REDIRECT: Final = re.compile(
    r"(is_?)?(redirect(_?to|_?id|_?addr|_?address)?|not_?leader|wrong_?leader)", re.IGNORECASE
)
_HINT: Final = re.compile(r"leader_?hint", re.IGNORECASE)
_STATUS_FIELDS: Final = frozenset({"status", "code", *ERROR_FIELDS, *SUCCESS_FIELDS})


@dataclass(frozen=True, slots=True)
class CallTemplate:
    """A method, and the fields of its request with their placeholders."""

    rpc: Rpc
    json: object


class DescribedGrpcClient(DescribedClient):
    """A client whose requests are of the class `CallTemplate`. Its `headers` are sent as metadata.

    A pattern is searched in the name of the status code, a space, and the reply as JSON or the error's message.
    """

    value = "value"
    missing = "^NOT_FOUND "
    leaves_after_refusal = False  # A new HTTP/2 connection costs more than a call.

    async def open(self) -> None:
        self._connection = Connection(Address.of(self.node.endpoints["grpc"]), self.headers)
        try:
            await self._connection.connect()
        except NotSent as error:
            raise Failed(f"not connected: {error}") from error

    async def close(self) -> None:
        self._connection.close()

    async def _send(self, request: CallTemplate, words: Mapping[str, object]) -> Reply:
        try:
            return await self._connection.call(request.rpc, fill_json(request.json, words, ()))
        except NotSent as error:
            raise Failed(f"not connected: {error}", reconnect=True) from error
        except BadReply as error:
            raise PlainError(f"{UNPARSABLE if request is self.read_request else ''}{error}") from error

    def value_in(self, response: Reply, key: str) -> object:
        self._require_no_refusal(response, key)
        if self._fits(self.missing, response):
            self._require_known_error(response)
            return None
        self.require_success(response, key=key)
        value = field_of(response.fields, fill(self.value, {"key": key}))
        if not value:
            raise PlainError(f"{self._describe(response)} has no value, and does not match `missing`")
        try:
            return self._decoded(value)
        except ValueError as error:
            raise PlainError(f"{UNPARSABLE}{self._describe(response)} is not {self.encoding}: {error}") from error

    def _require_known_error(self, reply: Reply) -> None:
        """Raise PlainError if a reply that matches `missing` has an error, and would also match without that error."""
        errors = {path.partition(".")[0] for path in self._errors_in(reply)}
        others = {name: value for name, value in reply.fields.items() if name not in errors}
        if errors and self._fits(self.missing, replace(reply, fields=others)):
            raise PlainError(f"{self._describe(reply)} has an error that `missing` does not describe")

    def _error_fields(self, answer: object) -> list[str]:
        """By default, a redirect is an error too. A reply with a status may name the leader although it has served."""
        errors = super()._error_fields(answer)
        if self.error or not isinstance(answer, dict):
            return errors
        patterns = [_REDIRECT, _HINT] if _STATUS_FIELDS.isdisjoint(answer) else [_REDIRECT]
        redirects = [name for name in answer if any(pattern.fullmatch(name) for pattern in patterns)]
        return errors + [name for name in redirects if answer[name]]

    def _errors_in(self, reply: Reply) -> list[str]:
        """Return the fields that report an error. The first value of an enum, such as NO_ERROR, reports none."""
        reported = ((path, field_of(reply.fields, path)) for path in self._error_fields(reply.fields))
        return [path for path, value in reported if value is False or value != reply.defaults.get(path)]

    def _has_failed(self, response: Reply) -> bool:
        return response.code != OK or bool(self._errors_in(response))

    def _describe(self, response: Reply) -> str:
        return f"gRPC {' '.join(response.text.split()):.200}"

    def _fits(self, pattern: str, response: Reply, read_key: str | None = None) -> bool:
        return re.search(pattern, response.text) is not None
