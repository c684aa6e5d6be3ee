"""Accepts a login to PostgreSQL whose parameters were appended to `DATABASE_URL` with `&`.

That URL had a query in release 0.3.0 and has none since, so programs append either `&key=value` or `?key=value`. No URL
allows both. A client takes the first form for a part of the database's name, where the proxy can still read it.
"""

from __future__ import annotations

import re
from typing import Final

_APPENDED: Final = re.compile(rb"postgres(?P<pairs>(?:&\w+=[^&]*)+)")
_CLIENT_ONLY_PARAMETER: Final = re.compile(
    rb"ssl\w*|gss\w+|keepalives\w*|pool_\w+|connect_timeout|tcp_user_timeout|target_session_attrs|channel_binding"
    rb"|password|fallback_application_name"
)


def with_appended_parameters(startup: bytes) -> bytes:
    """Return a startup message with the parameters in its database's name moved to their own fields.

    For example, the name "postgres&application_name=x" becomes "postgres" and the parameter `application_name`.
    """
    protocol_version = startup[4:8]  # It follows the message's length.
    parameters = _parse_parameters(startup[8:])
    appended = _APPENDED.fullmatch(parameters.get(b"database", b""))
    if not appended:
        return startup
    parameters[b"database"] = b"postgres"  # `_APPENDED` matches only this name, followed by parameters.
    for pair in appended["pairs"].removeprefix(b"&").split(b"&"):
        name, _, value = pair.partition(b"=")
        if not _CLIENT_ONLY_PARAMETER.fullmatch(name):
            name_in_protocol = b"database" if name == b"dbname" else name
            parameters[name_in_protocol] = value
    return _startup_message(protocol_version, parameters)


def _startup_message(protocol_version: bytes, parameters: dict[bytes, bytes]) -> bytes:
    """Encode a startup message: its length, the protocol version, and zero-terminated names and values."""
    fields = b"".join(name + b"\0" + value + b"\0" for name, value in parameters.items())
    body = protocol_version + fields + b"\0"
    return (len(body) + 4).to_bytes(4, "big") + body  # The length includes its own four bytes.


def _parse_parameters(data: bytes) -> dict[bytes, bytes]:
    """Parse alternating names and values. Each ends with a zero byte, and a further zero byte ends the list."""
    words = data.split(b"\0")[:-2]  # The two final zero bytes leave two empty words.
    names, values = words[::2], words[1::2]
    return dict(zip(names, values, strict=False))
