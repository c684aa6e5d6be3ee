"""etcd's operations on keys, leases, users, roles and backups, for the workload `operations`.

Source: the KV, Lease, Auth and Maintenance services of etcd's API reference. No read names a revision that a later
compaction could remove, so a compaction changes no other object's answers.
"""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Sequence
from typing import Final

from seatrial.harness.operations.declaration import operation
from seatrial.harness.workloads.etcd.gateway import decode, encode
from seatrial.harness.workloads.user_client import Client, Failed
from seatrial.history import Json
from seatrial.inputs.plugins import PlainError
from seatrial.text.abridging import abridged

# These gRPC codes are: invalid argument, not found, already exists, failed precondition, out of range.
REJECTED: Final = (3, 5, 6, 9, 11)
TIMEOUTS: Final = ("request timed out", "context deadline exceeded")  # etcd gives up on a request after about 7 s.
LEASES: Final = (1, 2)
ROLES: Final = ("reader", "writer")
COMPARED_FIELDS: Final = {"VERSION": "version", "CREATE": "create_revision", "MOD": "mod_revision", "LEASE": "lease"}

CHILD: Final = "0..3|0..3|0..200"
VALUE: Final = "text 0..20|text 0..10_000"
LEASE: Final = "{grant-lease.lease}"
ROLE: Final = "{add-role.role}"
STEP: Final = "put|put|delete|range|nested"


def _child(key: str, number: int) -> str:
    return encode(f"operations/{key}/{number:03}")


def _children(key: str, first: int = 0, count: int | None = None) -> dict[str, str]:
    """Return a range of keys. Without a count, it reaches the object's end."""
    end = encode(f"operations/{key}0") if count is None else _child(key, first + count)
    return {"key": _child(key, first), "range_end": end}


def _permitted(key: str, first: int, count: int | None) -> dict[str, str]:
    return {"key": _child(key, first)} if count is None else _children(key, first, count)


def _name_of(encoded: str) -> str:
    return decode(encoded).rpartition("/")[2]


def _lease_id(key: str, lease: int) -> int:
    """Return the id of one of the object's leases. The lease 0 is none."""
    return lease and int(key.removeprefix("n")) * 10 + lease


def _revision(response: Json) -> Json:
    return {"revision": int(response["header"]["revision"])}


def _step(kind: str, key: str, child: int, value: str) -> Json:
    """Return one request of a transaction."""
    one = {"key": _child(key, child)}
    put = {"request_put": one | {"value": encode(value)}}
    return {
        "put": put,
        "delete": {"request_delete_range": one},
        "range": {"request_range": _children(key) | {"count_only": True}},
        "nested": {"request_txn": {"success": [put]}},
    }[kind]


def error_of(answer: Json) -> Exception:
    """Return the exception for an error of the gateway. In a streamed response, the error is nested."""
    error = answer["error"] if isinstance(answer.get("error"), dict) else answer
    message = str(error.get("message"))
    if any(words in message for words in TIMEOUTS):
        return TimeoutError(message)
    return Failed(message) if error.get("code", error.get("grpc_code")) in REJECTED else PlainError(message)


class EtcdOperations(Client):
    """Each key stands for a range of etcd's keys, a user, and two leases and roles."""

    async def _post(self, path: str, **body: Json) -> Json:
        response = await self.http.request("POST", f"{self.node.http}/v3/{path}", content=json.dumps(body).encode())
        if response.status_code != 200:
            raise error_of(response.json())
        return response.json()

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

    async def _find(self, path: str, **body: Json) -> Json:
        try:
            return await self._post(path, **body)
        except Failed as rejection:
            if not str(rejection).endswith("not found"):
                raise
            return None

    # -- keys

    @operation(arguments={"child": CHILD, "value": VALUE}, weight=3)
    async def put(self, key: str, child: int, value: str, lease: int = 0) -> Json:
        response = await self._post("kv/put", key=_child(key, child), value=encode(value), lease=_lease_id(key, lease))
        return {"child": child} | _revision(response)

    @operation(arguments={"child": CHILD, "value": "text 10_000..1_572_000"}, weight=0.1)
    async def put_large(self, key: str, child: int, value: str) -> Json:
        return await self.put(key, child, value)

    @operation(arguments={"first": CHILD, "count": "2..128", "value": "text 0..500", "lease": f"optional {LEASE}"})
    async def put_many(self, key: str, first: int, count: int, value: str, lease: int = 0) -> Json:
        fields = {"value": encode(value), "lease": _lease_id(key, lease)}
        puts = [{"request_put": fields | {"key": _child(key, first + number)}} for number in range(count)]
        return _revision(await self._post("kv/txn", success=puts))

    @operation(arguments={"child": "{put.child}"}, weight=1.5)
    async def delete(self, key: str, child: int) -> Json:
        return _revision(await self._post("kv/deleterange", key=_child(key, child), prev_kv=True))

    @operation(arguments={"first": CHILD, "count": "optional 1..200"}, weight=1.5)
    async def delete_range(self, key: str, first: int, count: int | None = None) -> Json:
        return _revision(await self._post("kv/deleterange", **_children(key, first, count)))

    @operation(
        arguments={
            "child": "{put.child}",
            "target": tuple(COMPARED_FIELDS),
            "result": "EQUAL|NOT_EQUAL|GREATER|LESS",
            "operand": "0..3|{put.revision}",
            "success": f"list 1..8 of {STEP}",
            "failure": f"list 0..4 of {STEP}",
            "value": VALUE,
        },
        weight=2,
    )
    async def transact(
        self, key: str, child: int, target: str, result: str, operand: int, value: str, **branches: Sequence[str]
    ) -> Json:
        """The steps of each branch concern successive keys, because etcd rejects two changes of one."""
        comparison = {"key": _child(key, child), "target": target, "result": result, COMPARED_FIELDS[target]: operand}
        requests = {}
        for branch, kinds in branches.items():
            requests[branch] = [_step(kind, key, number, value) for number, kind in enumerate(kinds, child)]
        response = await self._post("kv/txn", compare=[comparison], **requests)
        return {"succeeded": response.get("succeeded", False)} | _revision(response)

    @operation(arguments={"first": STEP, "lease": LEASES}, after=["grant-lease"], weight=0.4)
    async def transact_with_lease(self, key: str, first: str, lease: int) -> Json:
        """If the lease does not exist, the first step must have no effect either."""
        leased = {"request_put": {"key": _child(key, 1), "lease": _lease_id(key, lease)}}
        steps = [_step(first, key, 0, "first"), leased]
        return _revision(await self._post("kv/txn", success=steps))

    # Another object may already have compacted this revision.
    @operation(
        arguments={"revision": "{range.revision}|{delete.revision}", "physical": "optional true"},
        after=["delete"],
        weight=0.3,
        ignore=["*"],
    )
    async def compact(self, key: str, revision: int, physical: bool = False) -> Json:
        await self._post("kv/compaction", revision=revision, physical=physical)
        return {"revision": revision}

    @operation(reads=True, arguments={"revision": "{compact.revision}"}, after=["compact"])
    async def before_compaction(self, key: str, revision: int) -> Json:
        try:
            await self._post("kv/range", key=_child(key, 0), revision=revision - 1, serializable=True)
        except Failed as rejection:
            return {"error": str(rejection)}
        return {"error": None}

    @operation(arguments={}, weight=0.05)
    async def back_up(self, key: str) -> None:
        if remaining := int((await self._stream("maintenance/snapshot")).get("remaining_bytes", 0)):
            raise PlainError(f"the backup lacks its last {remaining} bytes")

    @operation(reads=True, grows=["revision"], ignore=["revision"])  # All objects share the revision.
    async def range(self, key: str) -> Json:
        response = await self._post("kv/range", **_children(key), serializable=True)
        pairs = response.get("kvs", ())
        answer = {
            "count": int(response.get("count", 0)),
            "values": abridged((_name_of(one["key"]), b64decode(one.get("value", ""))) for one in pairs),
        }
        for name in COMPARED_FIELDS.values():
            answer[f"{name}s"] = abridged(one.get(name, 0) for one in pairs)
        return answer | _revision(response)

    # -- leases

    @operation(arguments={"lease": LEASES, "ttl": "1_000_000..9_000_000_000"}, weight=0.5)
    async def grant_lease(self, key: str, lease: int, ttl: int) -> Json:
        await self._post("lease/grant", ID=_lease_id(key, lease), TTL=ttl)
        return {"lease": lease}

    @operation(arguments={"child": CHILD, "value": VALUE, "lease": LEASE}, weight=1.5)
    async def put_leased(self, key: str, child: int, value: str, lease: int) -> Json:
        return await self.put(key, child, value, lease)

    @operation(arguments={"child": "{put-leased.child}", "value": VALUE}, weight=0.5)
    async def put_keeping_lease(self, key: str, child: int, value: str) -> Json:
        return _revision(await self._post("kv/put", key=_child(key, child), value=encode(value), ignore_lease=True))

    @operation(arguments={"child": "{put-leased.child}|{put.child}", "lease": f"0|{LEASE}"}, after=["put-leased"])
    async def change_lease(self, key: str, child: int, lease: int) -> Json:
        fields = {"key": _child(key, child), "lease": _lease_id(key, lease)}
        return _revision(await self._post("kv/put", **fields, ignore_value=True))

    @operation(arguments={"child": CHILD, "ttl": "1..8"}, expires=True, weight=0.3)
    async def put_expiring(self, key: str, child: int, ttl: int) -> None:
        lease = await self._post("lease/grant", TTL=ttl)
        await self._post("kv/put", key=_child(key, child), value=encode("expiring"), lease=lease["ID"])

    @operation(arguments={"lease": LEASE}, weight=0.4)
    async def renew_lease(self, key: str, lease: int) -> None:
        renewed = await self._stream("lease/keepalive", ID=_lease_id(key, lease))
        if int(renewed.get("TTL", 0)) <= 0:
            raise Failed("the lease does not exist")

    @operation(arguments={"lease": LEASE}, after=["put-leased"])
    async def revoke_lease(self, key: str, lease: int) -> Json:
        return _revision(await self._post("lease/revoke", ID=_lease_id(key, lease)))

    @operation(reads=True, after=["grant-lease"])
    async def describe_lease(self, key: str) -> Json:
        """A member forwards the question about one lease to the leader. Only its list of leases is its own."""
        listed = {int(one["ID"]) for one in (await self._post("lease/leases")).get("leases", ())}
        leases = []
        for lease in LEASES:
            if _lease_id(key, lease) in listed:
                found = await self._post("lease/timetolive", ID=_lease_id(key, lease), keys=True)
                keys = abridged(sorted(map(_name_of, found.get("keys", ()))))
                leases.append({"lease": lease, "granted": found.get("grantedTTL"), "keys": keys})
        return {"leases": leases} if leases else None

    # -- users and roles

    @operation(arguments={"role": ROLES}, weight=0.3)
    async def add_role(self, key: str, role: str) -> Json:
        await self._post("auth/role/add", name=f"{key}-{role}")
        return {"role": role}

    @operation(arguments={"role": ROLE, "access": "READ|WRITE|READWRITE", "first": CHILD, "count": "optional 1..200"})
    async def grant_permission(self, key: str, role: str, access: str, first: int, count: int | None = None) -> Json:
        permission = {"permType": access} | _permitted(key, first, count)
        await self._post("auth/role/grant", name=f"{key}-{role}", perm=permission)
        return {"permission": [role, first, count]}

    @operation(arguments={"permission": "{grant-permission.permission}"}, weight=0.4)
    async def revoke_permission(self, key: str, permission: Json) -> None:
        role, first, count = permission
        await self._post("auth/role/revoke", role=f"{key}-{role}", **_permitted(key, first, count))

    @operation(arguments={"role": ROLE}, weight=0.3)
    async def delete_role(self, key: str, role: str) -> None:
        await self._post("auth/role/delete", role=f"{key}-{role}")

    @operation(arguments={}, weight=0.2)
    async def add_user(self, key: str) -> None:
        """The user has no password, because hashing one takes as long as a hundred other requests."""
        await self._post("auth/user/add", name=key, options={"no_password": True})

    @operation(arguments={"hashed": "text 1..60"}, after=["add-user"], weight=0.1)
    async def change_password(self, key: str, hashed: str) -> None:
        await self._post("auth/user/changepw", name=key, hashedPassword=encode(hashed))

    @operation(arguments={"role": ROLE}, after=["add-user"], weight=0.5)
    async def grant_role(self, key: str, role: str) -> Json:
        await self._post("auth/user/grant", user=key, role=f"{key}-{role}")
        return {"role": role}

    @operation(arguments={"role": "{grant-role.role}"}, weight=0.3)
    async def revoke_role(self, key: str, role: str) -> None:
        await self._post("auth/user/revoke", name=key, role=f"{key}-{role}")

    @operation(arguments={}, after=["add-user"], weight=0.2)
    async def delete_user(self, key: str) -> None:
        await self._post("auth/user/delete", name=key)

    @operation(reads=True, after=["add-role"])
    async def describe_role(self, key: str) -> Json:
        answer = {}
        for role in ROLES:
            if found := await self._find("auth/role/get", role=f"{key}-{role}"):
                answer[role] = list(map(_permission_text, found.get("perm", ())))
        return answer or None

    @operation(reads=True, after=["add-user"])
    async def describe_user(self, key: str) -> Json:
        found = await self._find("auth/user/get", name=key)
        return found and {"roles": found.get("roles", [])}


def _permission_text(permission: Json) -> str:
    ends = (_name_of(permission[end]) for end in ("key", "range_end") if end in permission)
    return f"{permission.get('permType', 'READ')} {'..'.join(ends)}"
