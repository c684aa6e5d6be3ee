"""The arguments of a step that replays an HTTP request, and the request that they become.

A step's operation is its kind, such as "PUT /tables/{key}/rows/{id}". Its arguments are all optional:

    path      the path with its query, if that differs from the kind's
    headers   the headers, apart from those that `json` and `encoding` imply; a list repeats its header
    json, body, base64    the body
    encoding  the Content-Encoding that the body gets when it is sent
    returns   the place in the response of each id that later steps use: a path in its JSON, or "header:NAME"
    login     the request that issues the step's credentials, which `http_logins` describes

In these, {key} stands for the object's fresh name, and {@NAME} for an id. An object that the server names is {@id}.
"""

from __future__ import annotations

import gzip
import json
import re
import zlib
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping
from functools import partial
from typing import Annotated, Final, Literal, NamedTuple
from urllib.parse import quote

import msgspec

from seatrial.harness.operations.recorded import http_values
from seatrial.harness.operations.recorded.file import REDACTED, Alteration, Headers, HttpExchange
from seatrial.harness.operations.recorded.http_values import Value
from seatrial.harness.workloads.user_client import Failed
from seatrial.history import Json

KEY: Final = "{key}"
PLACEHOLDER: Final = re.compile(r"\{(?:key|@(?P<id>\w+))\}")
JSON_TYPE: Final = "application/json"
METHOD: Final = re.compile(r"[A-Z][A-Z-]*")
KIND: Final = re.compile(rf"{METHOD.pattern} /[!-~]*")
ENCODERS: Final[Mapping[str, Callable[[bytes], bytes]]] = {
    "gzip": partial(gzip.compress, mtime=0),
    "deflate": zlib.compress,
}


class Template(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The arguments that describe a request."""

    path: Annotated[str, msgspec.Meta(pattern=r"\A/[!-~]*\Z")] | None = None
    headers: Headers = {}
    json: str = ""
    body: str = ""
    base64: Annotated[str, msgspec.Meta(pattern=r"\A(?:[A-Za-z0-9+/=]{4})*\Z")] = ""
    encoding: Literal["", "gzip", "deflate"] = ""


class Request(NamedTuple):
    method: str
    path: str
    headers: tuple[tuple[str, str], ...]
    content: bytes

    def with_headers(self, headers: Mapping[str, str]) -> Request:
        """Return it with these headers in place of its own of the same names."""
        own = (pair for pair in self.headers if pair[0] not in headers)
        return self._replace(headers=(*own, *headers.items()))


def arguments_of(row: HttpExchange, kind: str) -> dict[str, Json]:
    """Return the fields of the `Template` of a row that differ from their defaults."""
    headers = dict(row.headers)
    is_json = bool(row.body) and headers.get("content-type") == JSON_TYPE
    if is_json:
        del headers["content-type"]
    encoding = str(headers.get("content-encoding")).lower()
    if is_encoded_later := Alteration.RECOMPRESSED in row.altered and encoding in ENCODERS:
        del headers["content-encoding"]
    arguments: Mapping[str, Json] = {
        "path": "" if row.path == kind.partition(" ")[2] else row.path,
        "headers": headers,
        "json" if is_json else "body": row.body,
        "base64": b64encode(row.binary).decode(),
        "encoding": encoding if is_encoded_later else "",
    }
    return {name: value for name, value in arguments.items() if value}


def request_of(kind: str, template: Template, key: str, ids: Mapping[str, str], secrets: Mapping[str, str]) -> Request:
    """Fill in the placeholders, and the redacted values that `secrets` names. Raises Failed if an id has no value."""

    def filled(text: str, escape: Callable[[str], str]) -> str:
        def value(placeholder: re.Match[str]) -> str:
            if placeholder["id"] and placeholder["id"] not in ids:
                raise Failed(f"not sent, because {placeholder[0]} has no value")
            return escape(ids[placeholder["id"]] if placeholder["id"] else key)

        return PLACEHOLDER.sub(value, text)

    method, _, path = kind.partition(" ")
    headers = [("content-type", JSON_TYPE)] if template.json and "content-type" not in template.headers else []
    headers += [(name, filled(text, _escaped_for_header)) for name, text in http_values.pairs_of(template.headers)]
    text = template.json or template.body
    escape = _escaped_for_json if http_values.is_json(text) else _escaped_for_url
    path, text = filled(template.path or path, _escaped_for_url), filled(text, escape)
    if secrets:
        path, text = path_with_secrets(path, secrets), http_values.in_body(text, partial(_secret, secrets, escape))
    content = b64decode(template.base64) or text.encode()
    if template.encoding:
        headers.append(("content-encoding", template.encoding))
        content = ENCODERS[template.encoding](content)
    return Request(method, path, tuple(headers), content)


def path_with_secrets(path: str, secrets: Mapping[str, str]) -> str:
    resource, mark, query = path.partition("?")
    return resource + mark + http_values.in_query(query, partial(_secret, secrets, _escaped_for_url))


def redacted_names(path: str, body: str) -> list[str]:
    """Return the names of the parameters and fields whose values the recorder has removed."""
    values: list[Value] = []
    http_values.in_query(path.partition("?")[2], values.append)
    http_values.in_body(body, values.append)
    return list(dict.fromkeys(value.name for value in values if value.text == REDACTED))


def _secret(secrets: Mapping[str, str], escape: Callable[[str], str], value: Value) -> str | None:
    return escape(secrets[value.name]) if value.text == REDACTED and value.name in secrets else None


def _escaped_for_url(text: str) -> str:
    return quote(text, safe="")


def _escaped_for_json(text: str) -> str:
    return json.dumps(text)[1:-1]


def _escaped_for_header(text: str) -> str:
    return text.encode("unicode_escape").decode()
