"""The `txn` workload: transactions that append to and read several lists, like Jepsen's list-append.

Every read reveals all earlier appends and their order, so the checker can find any cycle. There are few keys, so that
transactions conflict, and they are replaced before their lists grow long. At the end, all lists are read from every
node.

On etcd, a transaction reads first and then writes on the condition that no key it read has changed.
"""

from __future__ import annotations

from collections.abc import Collection, Generator, Mapping, Sequence
from typing import Any, ClassVar, Final

import httpx

from seatrial.checkers.registry import by_model
from seatrial.checkers.txn.list_append import APPEND
from seatrial.checkers.txn.ops import READ, TRANSACTION
from seatrial.env import Rng
from seatrial.harness.workloads.base import Completion, Endpoint, Request, Unsupported
from seatrial.harness.workloads.detect_protocol import Dialect, find_dialect
from seatrial.harness.workloads.etcd.gateway import EtcdError, decode, encode, post, put_of, transact
from seatrial.harness.workloads.http_outcomes import NEVER_SENT
from seatrial.harness.workloads.user_client import Client, Failed
from seatrial.harness.workloads.user_workload import Workload, integer
from seatrial.history import Json
from seatrial.inputs.plugins import BadExtension

ACTIVE: Final = 5  # The number of keys in use at a time.
APPENDS_MAX: Final = 60  # The most appends to one key.
OPERATIONS_MAX: Final = 4  # The most operations in one transaction.
READ_AT_ONCE: Final = 10  # The number of lists in one final read.
ATTEMPTS: Final = 5  # The most attempts of an etcd transaction that keeps conflicting.


class EtcdLists(Client):
    """The etcd client for `txn`. A list is stored as space-separated numbers under one key."""

    async def require_etcd(self) -> None:
        """Raise Unsupported if the node is not etcd."""
        at = Endpoint(id=self.node.id, http=self.node.http)
        if self.node.http is None or await find_dialect([at], timeout=self.timeout) is not Dialect.ETCD:
            raise Unsupported(
                "the workload txn has a built-in client only for etcd; provide your own with --client FILE.py:NAME"
            )

    async def txn(self, operations: Sequence[Sequence[Json]]) -> Json:
        for _ in range(ATTEMPTS):
            try:
                lists, revisions = await self._read(sorted({key for _, key, _ in operations}))
            except (httpx.HTTPError, EtcdError) as error:
                raise Failed(f"nothing was written: {type(error).__name__}: {error}") from error
            results: list[Json] = []
            for f, key, value in operations:
                if f == APPEND:
                    lists[key] = [*lists[key], value]
                results.append([f, key, value if f == APPEND else lists[key]])
            changed = {key: lists[key] for f, key, _ in operations if f == APPEND}
            if not changed or await self._write(changed, self.unchanged(revisions, changed)):
                return results
        raise Failed("aborted by a conflict with other transactions")

    def unchanged(self, revisions: Mapping[str, str], changed: Collection[str]) -> Mapping[str, str]:
        """Return the keys, with their revisions, that must not have changed if the transaction is to commit.

        `revisions` holds the revision of each key that the transaction read, and `changed` names the keys that it
        writes. This implementation returns all of `revisions`.
        """
        return revisions

    async def _write(self, lists: Mapping[str, Sequence[int]], revisions: Mapping[str, str]) -> bool:
        """Write the lists if the keys still have these revisions, and return whether they did."""
        compare = [
            {"key": encode(key), "target": "MOD", "result": "EQUAL", "mod_revision": revision}
            for key, revision in revisions.items()
        ]
        puts = [put_of(key, " ".join(map(str, numbers))) for key, numbers in lists.items()]
        try:
            return await transact(self.http, self.node.http or "", compare=compare, success=puts)
        except NEVER_SENT as error:
            raise Failed(f"nothing was written: {type(error).__name__}: {error}") from error
        except EtcdError as error:
            if error.definite:
                raise Failed(str(error)) from error
            raise

    async def _read(self, keys: Sequence[str]) -> tuple[dict[str, list[int]], dict[str, str]]:
        """Read the lists and their modification revisions atomically."""
        ranges = [{"requestRange": {"key": encode(key)}} for key in keys]
        answer = await post(self.http, self.node.http or "", "kv/txn", {"success": ranges})
        lists, revisions = {key: list[int]() for key in keys}, dict.fromkeys(keys, "0")
        for response in answer["responses"]:
            for pair in response["response_range"].get("kvs", ()):
                key = decode(pair["key"])
                lists[key] = [int(number) for number in decode(pair.get("value", "")).split()]
                revisions[key] = pair["mod_revision"]
        return lists, revisions


class Txn(Workload):
    """A workload of transactions that append to lists and read them.

    The client must have a method `txn(operations)`. It runs the operations as one transaction, and returns them with
    the values that were read filled in.
    """

    client: ClassVar[type[Client]] = EtcdLists
    methods = (TRANSACTION,)
    first = Request(TRANSACTION, value=[[READ, "txn.first", None]])
    checkers = (by_model("list-append"),)
    clients = 10
    rate = 200.0

    def __init__(self) -> None:
        self._keys: list[str] = []
        self._active: dict[str, int] = {}  # keys in use, with their number of appends
        self._values = 0

    async def setup(self, client: Any) -> None:
        if isinstance(client, EtcdLists):
            await client.require_etcd()

    def answer(self, request: Request, answer: Any) -> Any:
        if [(f, key) for f, key, _ in answer] != [(f, key) for f, key, _ in request.value]:
            raise BadExtension(
                "the client's method txn must return the operations with the values that were read, not "
                f"{answer!r:.200}"
            )
        return [
            [f, key, [integer(one, TRANSACTION) for one in value or ()] if f == READ else value]
            for f, key, value in answer
        ]

    def requests(self, rng: Rng) -> Generator[Request, Completion, None]:
        while True:
            yield Request(TRANSACTION, value=[self._operation(rng) for _ in range(rng.integer(1, OPERATIONS_MAX))])

    def _operation(self, rng: Rng) -> Json:
        while len(self._active) < ACTIVE:
            self._keys.append(f"txn.{len(self._keys)}")
            self._active[self._keys[-1]] = 0
        key = rng.choice(list(self._active))
        if rng.chance(0.5):
            return [READ, key, None]
        self._values += 1
        self._active[key] += 1
        if self._active[key] == APPENDS_MAX:
            del self._active[key]
        return [APPEND, key, self._values]

    def final(self) -> Sequence[Request]:
        keys = self._keys
        parts = [keys[place : place + READ_AT_ONCE] for place in range(0, len(keys), READ_AT_ONCE)]
        return [Request(TRANSACTION, value=[[READ, key, None] for key in part]) for part in parts]
