"""etcd's operations on keys, leases, users, roles and backups, for the workload `operations`.

Source: the KV, Lease, Auth and Maintenance services of etcd's API reference.
"""

from __future__ import annotations

import json
from typing import Final

from seatrial.harness.workloads.etcd.gateway import encode
from seatrial.harness.workloads.operations import operation
from seatrial.harness.workloads.user_client import Client, Failed
from seatrial.history import Json
from seatrial.inputs.plugins import PlainError

REJECTED: Final = (3, 5, 6, 9)  # gRPC codes: invalid argument, not found, already exists, failed precondition
TIMEOUTS: Final = ("request timed out", "context deadline exceeded")  # etcd gives up on a request after about 7 s.
LASTING_TTL_S: Final = 100_000_000


def _child(key: str, number: int) -> str:
    return encode(f"operations/{key}/{number}")


def _children(key: str) -> dict[str, str]:
    return {"key": encode(f"operations/{key}/"), "range_end": encode(f"operations/{key}0")}


def _lease(key: str) -> int:
    return int(key.removeprefix("n"))


def error_of(answer: Json) -> Exception:
    """Return the exception for an error of the gateway. In a streamed response, the error is nested."""
    error = answer["error"] if isinstance(answer.get("error"), dict) else answer
    message = str(error.get("message"))
    if any(words in message for words in TIMEOUTS):
        return TimeoutError(message)
    return Failed(message) if error.get("code", error.get("grpc_code")) in REJECTED else PlainError(message)


class EtcdOperations(Client):
    """Each key stands for a range of etcd's keys, a lease, a user and a role."""

    async def _post(self, path: str, **body: Json) -> Json:
        """Return the response without its header, which describes the member and not the request's subject."""
        response = await self.http.request("POST", f"{self.node.http}/v3/{path}", content=json.dumps(body).encode())
        answer = response.json()
        if response.status_code == 200:
            return {name: value for name, value in answer.items() if name != "header"}
        raise error_of(answer)

    async def _stream(self, path: str, **body: Json) -> Json:
        """Return the last result of a streamed response. Its status is sent first, so an error can follow a 200."""
        response = await self.http.request("POST", f"{self.node.http}/v3/{path}", content=json.dumps(body).encode())
        last_line = response.content.rstrip().rpartition(b"\n")[2]
        if not last_line:
            raise PlainError(f"the response with HTTP status {response.status_code} is empty")
        last = json.loads(last_line)
        if "result" not in last:
            raise error_of(last)
        return last["result"]

    async def _describe(self, path: str, **body: Json) -> Json:
        try:
            return await self._post(path, **body)
        except Failed as rejection:
            return {"error": str(rejection)}

    @operation()
    async def grant_lease(self, key: str, value: int) -> None:
        await self._post("lease/grant", ID=_lease(key), TTL=LASTING_TTL_S)

    @operation(expires=True)
    async def put_expiring(self, key: str, value: int) -> None:
        lease = await self._post("lease/grant", TTL=value)
        await self._post("kv/put", key=_child(key, value), value=encode("expiring"), lease=lease["ID"])

    @operation()
    async def put_leased(self, key: str, value: int) -> None:
        await self._post("kv/put", key=_child(key, value), value=encode("leased"), lease=_lease(key))

    @operation()
    async def put(self, key: str, value: int) -> None:
        await self._post("kv/put", key=_child(key, value), value=encode("plain"))

    @operation()
    async def renew_lease(self, key: str, value: int) -> None:
        renewed = await self._stream("lease/keepalive", ID=_lease(key))
        if int(renewed.get("TTL", 0)) <= 0:
            raise Failed("the lease does not exist")

    @operation()
    async def revoke_lease(self, key: str, value: int) -> None:
        await self._post("lease/revoke", ID=_lease(key))

    @operation()
    async def delete_range(self, key: str, value: int) -> None:
        await self._post("kv/deleterange", **_children(key) | {"key": _child(key, value)})

    @operation()
    async def add_role(self, key: str, value: int) -> None:
        await self._post("auth/role/add", name=key)

    @operation()
    async def grant_permission(self, key: str, value: int) -> None:
        await self._post("auth/role/grant", name=key, perm={"permType": "READ", "key": _child(key, value)})

    @operation()
    async def delete_role(self, key: str, value: int) -> None:
        await self._post("auth/role/delete", role=key)

    @operation()
    async def add_user(self, key: str, value: int) -> None:
        await self._post("auth/user/add", name=key, options={"no_password": True})

    @operation()
    async def grant_role(self, key: str, value: int) -> None:
        await self._post("auth/user/grant", user=key, role=key)

    @operation()
    async def delete_user(self, key: str, value: int) -> None:
        await self._post("auth/user/delete", name=key)

    @operation()
    async def back_up(self, key: str, value: int) -> None:
        if remaining := int((await self._stream("maintenance/snapshot")).get("remaining_bytes", 0)):
            raise PlainError(f"the backup lacks its last {remaining} bytes")

    @operation(reads=True)
    async def range(self, key: str) -> Json:
        return await self._post("kv/range", **_children(key), serializable=True)

    @operation(reads=True)
    async def describe_lease(self, key: str) -> Json:
        """A member forwards the question about one lease to the leader. Only its list of leases is its own."""
        lease = await self._post("lease/timetolive", ID=_lease(key), keys=True)
        listed = (await self._post("lease/leases")).get("leases", ())
        is_listed = any(int(one["ID"]) == _lease(key) for one in listed)
        return {"granted": lease.get("grantedTTL"), "keys": sorted(lease.get("keys", ())), "listed": is_listed}

    @operation(reads=True)
    async def describe_role(self, key: str) -> Json:
        return await self._describe("auth/role/get", role=key)

    @operation(reads=True)
    async def describe_user(self, key: str) -> Json:
        return await self._describe("auth/user/get", name=key)
