"""etcd's operations of the edition 0.6, which stored trials send. operations.py has those of the edition 0.7."""

from __future__ import annotations

import json
from typing import Final

from seatrial.harness.operations.declaration import operation
from seatrial.harness.workloads.etcd.gateway import encode
from seatrial.harness.workloads.user_client import Client, Failed
from seatrial.history import Json
from seatrial.inputs.plugins import PlainError

REJECTED: Final = (3, 5, 6, 9)  # gRPC codes: invalid argument, not found, already exists, failed precondition
LASTING_TTL_S: Final = 100_000_000


def _child(key: str, number: int) -> str:
    return encode(f"operations/{key}/{number}")


def _children(key: str) -> dict[str, str]:
    return {"key": encode(f"operations/{key}/"), "range_end": encode(f"operations/{key}0")}


def _lease(key: str) -> int:
    return int(key.removeprefix("n"))


class BaseOperations(Client):
    """Each key stands for a range of etcd's keys, a lease, a user and a role."""

    async def _post(self, path: str, **body: Json) -> Json:
        """Return the response without its header, which describes the member and not the request's subject."""
        response = await self.http.request("POST", f"{self.node.http}/v3/{path}", content=json.dumps(body).encode())
        answer = response.json()
        if response.status_code == 200:
            return {name: value for name, value in answer.items() if name != "header"}
        raise (Failed if answer.get("code") in REJECTED else PlainError)(str(answer.get("message")))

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
        await self._post("lease/keepalive", ID=_lease(key))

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
        response = await self.http.request("POST", f"{self.node.http}/v3/maintenance/snapshot", content=b"{}")
        if response.status_code != 200:
            raise PlainError(f"HTTP status {response.status_code}")

    @operation(reads=True)
    async def range(self, key: str) -> Json:
        return await self._post("kv/range", **_children(key), serializable=True)

    @operation(reads=True)
    async def describe_lease(self, key: str) -> Json:
        lease = await self._post("lease/timetolive", ID=_lease(key), keys=True)
        return {"granted": lease.get("grantedTTL"), "keys": sorted(lease.get("keys", ()))}

    @operation(reads=True)
    async def describe_role(self, key: str) -> Json:
        return await self._describe("auth/role/get", role=key)

    @operation(reads=True)
    async def describe_user(self, key: str) -> Json:
        return await self._describe("auth/user/get", name=key)
