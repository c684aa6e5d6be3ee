"""The key-value protocols that scenarios support: the built-in HTTP API and etcd's JSON gateway.

Each call is one attempt on the node whose URL is `base`. It raises AttemptFailed if the exchange failed, with
`definite` if it cannot have had an effect, and Refused if the system rejects the request permanently.

`write` deletes the key if `text` is None. If the key's version differs from a given `version`, it changes nothing and
returns False.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, Literal, TypeAlias

import httpx

from seatrial.harness.scripted.errors import NotSupported, Refused
from seatrial.harness.workloads import kv_api
from seatrial.harness.workloads.etcd.gateway import EtcdError, decode, encode, post, put_of
from seatrial.harness.workloads.http_outcomes import NEVER_SENT, REFUSALS
from seatrial.scenario.retries import AttemptFailed

Consistency: TypeAlias = Literal["linearizable", "lease", "stale"]
# (client ID, sequence). The server applies a write with the same pair only once.
Session: TypeAlias = tuple[str, int] | None

# The client waits this much longer than the server's timeout, so that the server's error can arrive.
BEYOND_SERVER_S: Final = 0.3
ABSENT: Final = "*"  # in place of a version: the key must not exist


@dataclass(frozen=True, slots=True)
class Found:
    """A key's text and version. Both are None if the key does not exist."""

    text: str | None = None
    version: str | None = None


class OwnApi:
    """The built-in server's `GET|PUT|DELETE /api/v1/kv/{key}`."""

    resends = True  # an unanswered write may be resent in its session

    async def read(self, http: Any, base: str, key: str, consistency: Consistency, timeout_s: float) -> Found:
        response = await _send(http, "GET", base, key, timeout_s, None, {}, consistency=consistency)
        if response.status_code == 404:
            return Found()
        _require_success(response)
        return Found(response.content.decode("utf-8", "replace"), response.headers.get("etag"))

    async def write(
        self, http: Any, base: str, key: str, text: str | None, version: str | None, session: Session, timeout_s: float
    ) -> bool:
        headers = {} if session is None else kv_api.session_headers(*session)
        if version is not None:
            headers |= {"If-None-Match": "*"} if version == ABSENT else {"If-Match": version}
        method, content = ("DELETE", None) if text is None else ("PUT", text.encode())
        response = await _send(http, method, base, key, timeout_s, content, headers)
        if response.status_code == 412:
            return False
        _require_success(response)
        return True


async def _send(
    http: Any, method: str, base: str, key: str, timeout_s: float, body: bytes | None, headers: Any, **query: str
) -> Any:
    query = {"timeout_ms": str(max(1, int(timeout_s * 1000))), **query}
    limit_s = timeout_s + BEYOND_SERVER_S
    try:
        return await kv_api.send(
            http, method, base, key, parameters=query, content=body, headers=headers, timeout_s=limit_s
        )
    except TimeoutError as error:
        raise AttemptFailed(f"no response within {timeout_s:g} s", definite=False) from error
    except httpx.HTTPError as error:
        raise _failed(error) from error


def _require_success(response: Any) -> None:
    if response.status_code != 200:
        text, definite = kv_api.read_error(response)
        raise Refused(text) if response.status_code in REFUSALS else AttemptFailed(text, definite=definite)


class EtcdApi:
    """etcd's JSON gateway under /v3. An unanswered put cannot be resent, because it might be applied twice."""

    resends = False

    async def read(self, http: Any, base: str, key: str, consistency: Consistency, timeout_s: float) -> Found:
        if consistency == "lease":
            raise NotSupported("etcd does not support lease reads; use linearizable or stale reads")
        body = {"key": encode(key), "serializable": consistency == "stale"}
        answer = await self._ask(http, base, "kv/range", body, timeout_s)
        for found in answer.get("kvs", ()):
            return Found(decode(found.get("value", "")), str(found.get("mod_revision", "0")))
        return Found()

    async def write(
        self, http: Any, base: str, key: str, text: str | None, version: str | None, session: Session, timeout_s: float
    ) -> bool:
        if version is None and text is not None:
            await self._ask(http, base, "kv/put", {"key": encode(key), "value": encode(text)}, timeout_s)
            return True
        if version is None:
            await self._ask(http, base, "kv/deleterange", {"key": encode(key)}, timeout_s)
            return True
        revision = "0" if version == ABSENT else version
        compare = {"key": encode(key), "target": "MOD", "result": "EQUAL", "mod_revision": revision}
        change = put_of(key, text) if text is not None else {"requestDeleteRange": {"key": encode(key)}}
        answer = await self._ask(http, base, "kv/txn", {"compare": [compare], "success": [change]}, timeout_s)
        return answer.get("succeeded") is True

    async def _ask(self, http: Any, base: str, path: str, body: dict[str, Any], timeout_s: float) -> dict[str, Any]:
        try:
            return await post(http, base, path, body, exchange_s=timeout_s)
        except (httpx.HTTPError, EtcdError) as error:
            raise _failed(error) from error


KeyValueProtocol: TypeAlias = OwnApi | EtcdApi
PROTOCOLS: Final[Mapping[str, KeyValueProtocol]] = {"own": OwnApi(), "etcd": EtcdApi()}


def _failed(error: BaseException) -> AttemptFailed | Refused:
    if isinstance(error, EtcdError):
        return AttemptFailed(str(error), definite=error.definite) if error.passing else Refused(str(error))
    text = f"{type(error).__name__}: {error}".rstrip(": ")
    return AttemptFailed(text, definite=isinstance(error, NEVER_SENT))
