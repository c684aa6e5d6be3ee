"""A client's session with one ZooKeeper server, and the errors after which a request has definitely failed."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from kazoo import exceptions
from kazoo.client import KazooClient

from seatrial.api import Client, Failed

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
