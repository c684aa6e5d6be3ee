"""ZooKeeper's operations on znodes, sessions, watches, ACLs and quotas, from its programmer's guide."""

import struct
from collections.abc import Sequence
from contextlib import closing
from typing import Any

from kazoo import exceptions
from kazoo.client import KazooClient
from kazoo.protocol.serialization import Create2
from kazoo.security import ACL, OPEN_ACL_UNSAFE, Id

from seatrial.api import abridged, operation
from seatrial.systems.zookeeper_sessions import Session, commit, refused

CONTAINER, WITH_TTL = 4, 5  # flags of a new znode
QUOTAS = "/zookeeper/quota"
ANY_VERSION = -1
SAMPLED_MAX = 3  # children from each end of a znode's list
STAT_FIELDS = ("czxid", "mzxid", "pzxid", "ctime", "mtime", "version", "cversion", "aversion", "ephemeralOwner")

# A path is relative to the object's own znode, which is "/".
PATH = "/|{create-child.path}"
NAME = "a|b|c|ü|text 1..300"
DATA = "text 0..20|text 0..10_000"
USERS = "list 1..20 of 1..100"


class CreateContainer(Create2):  # type: ignore[misc]
    type = 19


class CreateWithTtl(Create2):  # type: ignore[misc]
    type = 21
    ttl_ms = 0

    def serialize(self) -> Any:
        return super().serialize() + struct.pack(">q", self.ttl_ms)


def path_of(key: str, *parts: str) -> str:
    return "/" + "/".join(step for part in (key, *parts) for step in part.split("/") if step)


def acl_of(key: str, users: Sequence[int]) -> list[Any]:
    """Return a list that lets anyone do anything. A server stores each distinct list once, and counts its uses."""
    return [*OPEN_ACL_UNSAFE, *(ACL(user % 31 + 1, Id("digest", f"user{user}:{key}")) for user in users)]


class Trees(Session):
    """Each key stands for a tree of znodes with a quota. A server answers reads from its own copy."""

    @operation(arguments={"data": DATA, "users": f"optional {USERS}"}, weight=0.3)
    def create(self, key: str, data: str, users: Sequence[int] = ()) -> None:
        with refused():
            self.zookeeper.create(f"/{key}", data.encode(), acl_of(key, users))

    @operation(
        arguments={"parent": "optional {create-child.path}", "name": NAME, "data": DATA, "users": f"optional {USERS}"},
        weight=3,
    )
    def create_child(self, key: str, name: str, data: str, parent: str = "/", users: Sequence[int] = ()) -> Any:
        path = path_of(key, parent, name)
        with refused():
            self.zookeeper.create(path, data.encode(), acl_of(key, users), include_data=True)
        return {"path": path.removeprefix(f"/{key}")}

    @operation(arguments={"count": "1..3|1..300", "data": "text 0..200"}, weight=1.5)
    def create_sequential(self, key: str, count: int, data: str) -> None:
        transaction = self.zookeeper.transaction()
        for _ in range(count):
            transaction.create(f"/{key}/item-", data.encode(), sequence=True)
        commit(transaction)

    def send(self, request: Any) -> None:
        """Send a request for which the library has no method."""
        response = self.zookeeper.handler.async_result()
        self.zookeeper._call(request, response)
        with refused():
            response.get(timeout=self.timeout)

    @operation(arguments={"number": "1..9", "data": DATA}, weight=0.5)
    def create_container(self, key: str, number: int, data: str) -> Any:
        """A container stays until it has had a child."""
        self.send(CreateContainer(f"/{key}/container-{number}", data.encode(), OPEN_ACL_UNSAFE, CONTAINER))
        return {"path": f"/container-{number}"}

    @operation(arguments={"path": "{create-container.path}"}, expires=True, volatile=["*"], weight=0.1)
    def empty_container(self, key: str, path: str) -> None:
        transaction = self.zookeeper.transaction()
        transaction.create(path_of(key, path, "last"))
        transaction.delete(path_of(key, path, "last"))
        commit(transaction)

    @operation(arguments={"number": "1..9", "data": DATA, "ttl_ms": "1_000_000_000..1_099_511_627_775"}, weight=0.5)
    def create_with_ttl(self, key: str, number: int, data: str, ttl_ms: int) -> None:
        request = CreateWithTtl(f"/{key}/ttl-{number}", data.encode(), OPEN_ACL_UNSAFE, WITH_TTL)
        request.ttl_ms = ttl_ms
        self.send(request)

    @operation(arguments={"count": "1..50", "users": f"optional {USERS}"}, expires=True, volatile=["*"], weight=0.4)
    def create_ephemeral(self, key: str, count: int, users: Sequence[int] = ()) -> None:
        transaction = self.zookeeper.transaction()
        for _ in range(count):
            transaction.create(f"/{key}/owner-", acl=acl_of(key, users), ephemeral=True, sequence=True)
        commit(transaction)

    @operation(arguments={"count": "1..200", "users": f"optional {USERS}"}, weight=0.7, atomic=False)
    def close_session(self, key: str, count: int, users: Sequence[int] = ()) -> Any:
        """Create ephemeral znodes in a new session, and close it. The response counts those that outlive it."""
        guest = Trees()
        guest.node = self.node
        with closing(guest):
            guest.open()
            session, password = guest.zookeeper.client_id
            guest.create_ephemeral(key, count, users)
        if not self.count_ephemerals(key, session):
            return {"remaining": 0}
        if self.can_resume(session, password):
            raise ConnectionError("the session was still open")
        return {"remaining": self.count_ephemerals(key, session)}

    def count_ephemerals(self, key: str, session: int) -> int:
        names = [name for name in self.zookeeper.get_children(f"/{key}") if name.startswith("owner-")]
        stats = filter(None, (self.zookeeper.exists(f"/{key}/{name}") for name in names))
        return sum(stat.ephemeralOwner == session for stat in stats)

    def can_resume(self, session: int, password: bytes) -> bool:
        """Return whether a session is open. The library hides whether the request to close it has succeeded."""
        with closing(KazooClient(str(self.node.address("client")), client_id=(session, password))) as client:
            try:
                client.start(timeout=self.timeout)
                return bool(client.client_id[0] == session)
            finally:
                client.stop()

    @operation(arguments={"path": PATH, "data": DATA}, after=["create-child"], weight=2)
    def set_data(self, key: str, path: str, data: str, version: int = ANY_VERSION) -> Any:
        with refused():
            stat = self.zookeeper.set(path_of(key, path), data.encode(), version)
        return {"version": stat.version} if path == "/" else None

    @operation(arguments={"version": "{describe.version}|0..{describe.version}", "data": DATA}, weight=0.7)
    def set_data_if(self, key: str, version: int, data: str) -> Any:
        return self.set_data(key, "/", data, version)

    @operation(arguments={"data": "text 10_000..1_048_000"}, weight=0.1)
    def set_large_data(self, key: str, data: str) -> Any:
        return self.set_data(key, "/", data)

    @operation(arguments={"path": PATH}, after=["create-child"], weight=0.3)
    def set_null(self, key: str, path: str) -> None:
        with refused():
            self.zookeeper.set(path_of(key, path), None)

    @operation(arguments={"path": PATH, "users": "list 0..20 of 1..100"}, after=["create-child"], weight=1.5)
    def set_acl(self, key: str, path: str, users: Sequence[int]) -> None:
        with refused():
            self.zookeeper.set_acls(path_of(key, path), acl_of(key, users))

    @operation(arguments={"path": "{create-child.path}|{describe.some_children.*}"}, after=["create-child"], weight=2)
    def delete_child(self, key: str, path: str) -> None:
        with refused():
            self.zookeeper.delete(path_of(key, path))

    @operation(
        arguments={
            "steps": "list 1..20 of set|toggle|toggle|sequential|check",
            "data": "text 0..2000",
            "users": f"optional {USERS}",
            "version": "optional 0..8",
        },
        weight=2,
    )
    def multi(self, key: str, steps: list[str], data: str, users: Sequence[int] = (), version: int = -1) -> None:
        """The step `toggle` creates a child or deletes it. The step `check` requires the version, and may fail."""
        root, child = f"/{key}", f"/{key}/toggled"
        transaction, exists = self.zookeeper.transaction(), bool(self.zookeeper.exists(child))
        for step in steps:
            match step:
                case "set":
                    transaction.set_data(child if exists else root, data.encode())
                case "toggle" if exists:
                    transaction.delete(child)
                case "toggle":
                    transaction.create(child, data.encode(), acl_of(key, users))
                case "sequential":
                    transaction.create(f"{root}/item-", data.encode(), sequence=True)
                case "check":
                    transaction.check(root, version)
            exists ^= step == "toggle"
        commit(transaction)

    @operation(arguments={"path": PATH, "read": "get|get_children|exists"}, after=["create-child"], weight=0.3)
    def watch(self, key: str, path: str, read: str) -> None:
        with refused():
            getattr(self.zookeeper, read)(path_of(key, path), watch=lambda event: None)

    @operation(arguments={"count": "-1|1..1000", "size": "-1|1..1_000_000"}, weight=1.5)
    def set_quota(self, key: str, count: int, size: int) -> None:
        quota, limits = f"{QUOTAS}/{key}", f"count={count},bytes={size}".encode()
        transaction = self.zookeeper.transaction()
        transaction.check(f"/{key}", ANY_VERSION)
        if self.zookeeper.exists(quota):
            transaction.set_data(f"{quota}/zookeeper_limits", limits)
        else:
            transaction.create(quota)
            transaction.create(f"{quota}/zookeeper_limits", limits)
            transaction.create(f"{quota}/zookeeper_stats", b"count=0,bytes=0")
        commit(transaction)

    @operation(arguments={}, after=["set-quota"], weight=0.2)
    def delete_quota(self, key: str) -> None:
        self.delete_all(f"{QUOTAS}/{key}")

    @operation(arguments={}, resets=True, weight=0.4)
    def delete_tree(self, key: str) -> None:
        self.delete_all(f"/{key}")

    def delete_all(self, root: str) -> None:
        paths, transaction = [root], self.zookeeper.transaction()
        with refused():
            for path in paths:  # The list grows.
                is_leaf = path.rpartition("/")[2].startswith(("item-", "owner-"))
                paths += [] if is_leaf else [f"{path}/{name}" for name in self.zookeeper.get_children(path)]
        for path in reversed(paths):
            transaction.delete(path)
        commit(transaction)

    def described(self, path: str) -> Any:
        """Return all that a client can see of a znode, or None if it does not exist."""
        content, acl = self.zookeeper.get_async(path), self.zookeeper.get_acls_async(path)
        try:
            (data, stat), (entries, _) = content.get(), acl.get()
            children = sorted(self.zookeeper.get_children(path)) if stat.numChildren else []
        except exceptions.NoNodeError:
            return None
        return {
            **{name: getattr(stat, name) for name in STAT_FIELDS},
            "data": None if data is None else abridged(data),
            "acl": abridged((entry.id.id.partition(":")[0], entry.perms) for entry in entries),
            "children": abridged(children),
            "some_children": sorted({*children[:SAMPLED_MAX], *children[-SAMPLED_MAX:]}),
        }

    @operation(reads=True, grows=["version", "cversion", "aversion"])
    def describe(self, key: str) -> Any:
        return self.described(f"/{key}")

    @operation(reads=True)
    def descendants(self, key: str) -> Any:
        """Return each field of a sample of the znodes below the object's own."""
        paths, znodes = [f"/{key}"], []
        for path in paths:  # The list grows.
            if znode := self.described(path):
                paths += [f"{path}/{name}" for name in znode.pop("some_children")]
                znodes.append(znode)
        if len(znodes) < 2:
            return None
        return {field: abridged(znode[field] for znode in znodes[1:]) for field in znodes[0]}

    @operation(reads=True, after=["set-quota"])
    def quota_usage(self, key: str) -> Any:
        try:
            limits, usage = (self.zookeeper.get(f"{QUOTAS}/{key}/zookeeper_{name}")[0] for name in ("limits", "stats"))
        except exceptions.NoNodeError:
            return None
        return {"limits": limits.decode(), "usage": usage.decode()}
