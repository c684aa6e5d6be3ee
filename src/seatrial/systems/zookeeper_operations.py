"""ZooKeeper's sessions, and its operations for a driver without an edition. zookeeper_trees.py has the newer ones."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from kazoo import exceptions
from kazoo.client import KazooClient
from kazoo.security import OPEN_ACL_UNSAFE, make_digest_acl

from seatrial.api import Client, Failed, operation

REFUSED = (  # A server returns these errors before it proposes a change, so the request definitely failed.
    exceptions.BadArgumentsError,
    exceptions.BadVersionError,
    exceptions.InvalidACLError,
    exceptions.NoAuthError,
    exceptions.NodeExistsError,
    exceptions.NoNodeError,
    exceptions.NotEmptyError,
    exceptions.NotReadOnlyCallError,
    exceptions.UnimplementedError,
)
QUOTAS = "/zookeeper/quota"


@contextmanager
def refused() -> Iterator[None]:
    try:
        yield
    except REFUSED as error:
        raise Failed(repr(error)) from error


class Session(Client):
    """A session with one server."""

    def open(self) -> None:  # type: ignore[override]  # blocking methods run in a thread
        once = {"max_tries": 0}  # A request without a response must not be sent again.
        self.zookeeper = KazooClient(str(self.node.address("client")), connection_retry=once, command_retry=once)
        self.zookeeper.start(timeout=self.timeout)

    def close(self) -> None:  # type: ignore[override]
        self.zookeeper.stop()
        self.zookeeper.close()


def commit(transaction: Any) -> None:
    """Commit a transaction. A response that lists an error means that the server has applied none of its steps."""
    errors = [result for result in transaction.commit() if isinstance(result, Exception)]
    if errors:
        causes = (error for error in errors if not isinstance(error, exceptions.RolledBackError))
        raise Failed(repr(next(causes, errors[0])))


class TreeOperations(Session):
    """Each key stands for a znode with children and a quota. A server answers reads from its own copy."""

    @operation()
    def create(self, key: str, value: int) -> None:
        with refused():
            self.zookeeper.create(f"/{key}", bytes(value))

    @operation()
    def set_data(self, key: str, value: int) -> Any:
        with refused():
            return {"version": self.zookeeper.set(f"/{key}", bytes(value)).version}

    @operation()
    def create_sequential(self, key: str, value: int) -> None:
        with refused():
            self.zookeeper.create(f"/{key}/item-", bytes(value), sequence=True)

    @operation(expires=True)
    def create_ephemeral(self, key: str, value: int) -> None:
        with refused():
            self.zookeeper.create(f"/{key}/owner-{value}", ephemeral=True)

    @operation()
    def multi(self, key: str, value: int) -> None:
        transaction = self.zookeeper.transaction()
        transaction.set_data(f"/{key}", bytes(value))
        transaction.create(f"/{key}/child-{value % 2}")
        transaction.check(f"/{key}", -1 if value % 3 else value)  # -1 matches any version.
        commit(transaction)

    @operation()
    def delete_child(self, key: str, value: int) -> None:
        with refused():
            if children := self.zookeeper.get_children(f"/{key}"):
                self.zookeeper.delete(f"/{key}/{min(children)}")

    @operation()
    def watch(self, key: str, value: int) -> None:
        read = self.zookeeper.get if value % 2 else self.zookeeper.get_children
        with refused():
            read(f"/{key}", watch=lambda event: None)

    @operation()
    def grant_user(self, key: str, value: int) -> None:
        with refused():
            self.zookeeper.set_acls(f"/{key}", [*OPEN_ACL_UNSAFE, make_digest_acl(f"user{value}", key, read=True)])

    @operation()
    def set_quota(self, key: str, value: int) -> None:
        transaction = self.zookeeper.transaction()
        transaction.check(f"/{key}", -1)
        transaction.create(f"{QUOTAS}/{key}")
        transaction.create(f"{QUOTAS}/{key}/zookeeper_limits", f"count={value},bytes=-1".encode())
        transaction.create(f"{QUOTAS}/{key}/zookeeper_stats", b"count=0,bytes=0")
        commit(transaction)

    @operation(resets=True)
    def delete_tree(self, key: str, value: int) -> None:
        transaction = self.zookeeper.transaction()
        with refused():
            for child in self.zookeeper.get_children(f"/{key}"):
                transaction.delete(f"/{key}/{child}")
        transaction.delete(f"/{key}")
        commit(transaction)

    @operation(reads=True, grows=["version"])
    def describe(self, key: str) -> Any:
        try:
            children, stat = self.zookeeper.get_children(f"/{key}", include_data=True)
            acl, _ = self.zookeeper.get_acls(f"/{key}")
        except exceptions.NoNodeError:
            return None
        return {**stat._asdict(), "children": sorted(children), "acl": [entry.id.id for entry in acl]}

    @operation(reads=True)
    def quota_usage(self, key: str) -> Any:
        try:
            return self.zookeeper.get(f"{QUOTAS}/{key}/zookeeper_stats")[0].decode()
        except exceptions.NoNodeError:
            return None
