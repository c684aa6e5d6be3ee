"""Authenticate HTTP API callers by the bearer token or, with `--http-users`, by a Kafka user's name and password.

The health routes need no authentication, because health probes have no password. With ACLs, a key of the key-value
store is treated as a topic named `kv/KEY` that is read or written. Other reads need DESCRIBE on the cluster, and other
changes need ALTER.
"""

from __future__ import annotations

import hmac
from base64 import b64decode
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from starlette.types import ASGIApp, Receive, Scope, Send

from seatrial.server.http.responses import json_response
from seatrial.server.kafka.auth.acls import CLUSTER_NAME, Access, Operation, Resource

if TYPE_CHECKING:
    from seatrial.server.kafka.auth.sasl import Users  # imported only if clients must log in

HEALTH_PATHS: Final = ("/healthz", "/readyz")
KEYS: Final = "/api/v1/kv/"


class KnownCallers:
    """ASGI middleware that authenticates each request and rejects those that are not authorized.

    Args:
        users: The store that verifies user names and passwords. If None, only the bearer token is accepted.
        access: A function that takes a principal and its host, and returns that client's ACL permissions. It returns
            None if everything is allowed.
    """

    def __init__(
        self,
        app: ASGIApp,
        token: str,
        users: Users | None = None,
        access: Callable[[str, str], Access | None] = lambda principal, host: None,
    ) -> None:
        self._app = app
        self._token = token.encode()
        self._users = users
        self._access = access

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        given = dict(scope.get("headers", ())).get(b"authorization", b"").strip()
        scheme, _, secret = given.partition(b" ")
        if scope["path"] in HEALTH_PATHS or self._is_token(scheme.lower(), secret.strip()):
            await self._app(scope, receive, send)
            return
        user = await self._user(secret) if scheme.lower() == b"basic" else None
        if user is None:
            await self._unknown(scope, receive, send)
            return
        access = self._access(f"User:{user}", (scope.get("client") or ("",))[0])
        needed = right_for(scope["method"], scope["path"])
        if access is None or access.allows(*needed):
            await self._app(scope, receive, send)
            return
        operation, resource, name = needed
        text = f"{user} is not authorized to {operation.name} on {resource.name} {name}"
        await json_response(403, {"error": text, "definite": True})(scope, receive, send)

    def _is_token(self, scheme: bytes, secret: bytes) -> bool:
        return bool(self._token) and scheme == b"bearer" and hmac.compare_digest(secret, self._token)

    async def _user(self, secret: bytes) -> str | None:
        """Return the user name from Basic credentials if the password is correct, or None."""
        try:
            user, colon, password = b64decode(secret, validate=True).decode().partition(":")
        except ValueError:
            return None
        is_known = bool(colon) and self._users is not None and await self._users.check(user, password)
        return user if is_known else None

    async def _unknown(self, scope: Scope, receive: Receive, send: Send) -> None:
        ways = ["Bearer <the token of --http-token>"] if self._token else []
        ways += ["Basic <a user and its password>"] if self._users is not None else []
        schemes = "Bearer" if self._users is None else 'Basic realm="seatrial"'
        body = {"error": f"missing or invalid credentials; send Authorization: {', or '.join(ways)}", "definite": True}
        await json_response(401, body, {"WWW-Authenticate": schemes})(scope, receive, send)


def right_for(method: str, path: str) -> tuple[Operation, Resource, str]:
    """Return the ACL permission that an HTTP request needs, as (operation, resource type, resource name)."""
    only_looks = method in ("GET", "HEAD")
    if path.startswith(KEYS):
        return Operation.READ if only_looks else Operation.WRITE, Resource.TOPIC, f"kv/{path.removeprefix(KEYS)}"
    return Operation.DESCRIBE if only_looks else Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME
