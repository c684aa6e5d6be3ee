"""The one registry of checker names, which `run`, `check` and pytest share.

Invariant: every checker that works without settings is listed here, with one line for `seatrial list checkers`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import cache, partial
from typing import Final

from seatrial.checkers.assumed import ClusterChecker, require_assumption
from seatrial.checkers.availability import Availability
from seatrial.checkers.base import Checker, Verdict
from seatrial.checkers.catch_up import CatchUp
from seatrial.checkers.custom import as_checker
from seatrial.checkers.durability import DURABLE_OPERATIONS, Durability
from seatrial.checkers.eventual import BROADCAST, EventualCounter, SetFull
from seatrial.checkers.gossip import TotalAvailability
from seatrial.checkers.invariants import BANK_OPERATIONS, GENERATE, Bank, Comments, LongFork, Sequential, UniqueIds
from seatrial.checkers.kafka.compacted_log import COMPACTED_OPERATIONS, CompactedLog
from seatrial.checkers.kafka.exactly_once import TRANSACTION_OPERATIONS, ExactlyOnce
from seatrial.checkers.kafka.group_offsets import GROUP_OPERATIONS, GroupOffsets
from seatrial.checkers.kafka.log_records import LOG_OPERATIONS
from seatrial.checkers.kafka.log_sessions import TAIL, LogSessions
from seatrial.checkers.kafka.partition_log import PartitionLog
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.linear.columns import REGISTER_OPERATIONS
from seatrial.checkers.linear.multi_register import MultiRegister
from seatrial.checkers.linear.mutex import LOCK_OPERATIONS, Mutex
from seatrial.checkers.linear.string_kv import STRING_OPERATIONS, StringKv
from seatrial.checkers.queues import QUEUE_OPERATIONS, Queue
from seatrial.checkers.raft_invariants import RaftInvariants
from seatrial.checkers.replica_equality import ReplicaEquality
from seatrial.checkers.sessions import Sessions
from seatrial.checkers.sets_counters import ADDING_OPERATIONS, Adding, of_counter, of_set
from seatrial.checkers.txn.checker import Transactional
from seatrial.checkers.txn.list_append import ListAppend
from seatrial.checkers.txn.ops import TRANSACTION
from seatrial.checkers.txn.rw_register import RwRegister
from seatrial.checkers.watches import WATCH_OPERATIONS, Watches
from seatrial.history import History, Json, OpType
from seatrial.inputs import plugins
from seatrial.inputs.suggestions import unknown_name_message


@dataclass(frozen=True, slots=True)
class Model:
    """A model that a stored history can be checked against."""

    summary: str
    checker: Callable[[], Checker]
    operations: frozenset[str]  # the operation names that it knows; empty accepts any
    by_key: bool = True  # each key is checked independently
    needs_invocations: bool = True  # False if a history of completions alone can be checked
    uses_real_time: bool = False  # If True, a history of only completions can be INVALID, but never VALID.


def _queue(summary: str, checker: Queue) -> Model:
    return Model(summary, lambda: checker, QUEUE_OPERATIONS, needs_invocations=False, uses_real_time=checker.once)


_TRANSACTIONS: Final = frozenset({TRANSACTION})
_REGISTER: Final = frozenset({"read", "write"})
_CAS_REGISTER: Final = frozenset({"read", "write", "cas"})

MODELS: Final[Mapping[str, Model]] = {
    "register": Model(
        "linearizable reads and writes, checked per key", lambda: Linearizability(operations=_REGISTER), _REGISTER
    ),
    "cas-register": Model(
        "linearizable reads, writes and compare-and-sets, checked per key",
        lambda: Linearizability(operations=_CAS_REGISTER),
        _CAS_REGISTER,
    ),
    "kv": Model(
        "linearizable key-value store: reads, writes, compare-and-sets and deletes",
        Linearizability,
        REGISTER_OPERATIONS,
    ),
    "mutex": Model(
        "a lock that is never acquired while it is held",
        lambda: Mutex(operations=_CAS_REGISTER),
        _CAS_REGISTER | LOCK_OPERATIONS,
    ),
    "set": Model(
        "a linearizable grow-only set whose reads return all elements", lambda: Adding("set", of_set), ADDING_OPERATIONS
    ),
    "counter": Model(
        "a counter: each read is the sum of all definite additions and some possible ones",
        lambda: Adding("counter", of_counter),
        ADDING_OPERATIONS,
    ),
    "total-queue": _queue("every enqueued element is dequeued at least once, in any order", Queue()),
    "queue": _queue("a linearizable unordered queue: each element is dequeued once", Queue(name="queue", once=True)),
    "fifo-queue": _queue("a linearizable first-in, first-out queue", Queue(name="fifo-queue", once=True, ordered=True)),
    "log": Model("Kafka-log anomalies of appends, polls and final reads", PartitionLog, LOG_OPERATIONS),
    "log-sessions": Model(
        "the end offset of a log never decreases and includes every acknowledged append",
        LogSessions,
        frozenset({"append", TAIL}),
    ),
    "groups": Model(
        "consumer groups: every acknowledged record is delivered, and committed offsets never decrease",
        GroupOffsets,
        GROUP_OPERATIONS,
        by_key=False,
    ),
    "transactions": Model(
        "consume-transform-produce transactions: each input is processed exactly once and atomically",
        ExactlyOnce,
        TRANSACTION_OPERATIONS,
        by_key=False,
    ),
    "list-append": Model(
        "transactions that append to lists and read them: Adya's anomalies, at the level of --consistency",
        lambda: Transactional(name="list-append", operations=ListAppend.operations, objects=ListAppend),
        _TRANSACTIONS,
        by_key=False,
        needs_invocations=False,
    ),
    "rw-register": Model(
        "transactions that write unique values to registers and read them: Adya's anomalies, as for list-append",
        lambda: Transactional(name="rw-register", operations=RwRegister.operations, objects=RwRegister),
        _TRANSACTIONS,
        by_key=False,
        needs_invocations=False,
    ),
    "multi-register": Model(
        "linearizable transactions on registers, in which values may repeat", MultiRegister, _TRANSACTIONS
    ),
    "long-fork": Model(
        "keys that are written once: no two reads observe two writes in opposite orders",
        LongFork,
        _TRANSACTIONS,
        by_key=False,
        needs_invocations=False,
    ),
    "bank": Model(
        "transfers between accounts: the total is constant and no balance is negative",
        Bank,
        BANK_OPERATIONS,
        needs_invocations=False,
    ),
    "bank-with-overdrafts": Model(
        "transfers between accounts: the total is constant",
        lambda: Bank(overdrafts=True),
        BANK_OPERATIONS,
        needs_invocations=False,
    ),
    "unique-ids": Model("no ID is generated twice", UniqueIds, frozenset({GENERATE}), needs_invocations=False),
    "comments": Model(
        "Jepsen's comments test: a read that sees an insert also sees those acknowledged before it",
        Comments,
        _REGISTER,
        needs_invocations=False,
        uses_real_time=True,
    ),
    "sequential": Model(
        "Jepsen's sequential test: a read that sees one of a client's inserts also sees its earlier ones",
        Sequential,
        _REGISTER | ADDING_OPERATIONS,
        needs_invocations=False,
    ),
    "set-full": Model(
        "an eventually consistent set: reads may be stale, but nothing is lost", SetFull, ADDING_OPERATIONS
    ),
    "broadcast": Model(
        "Maelstrom's broadcast: every acknowledged message is in the final read of every node",
        lambda: SetFull(name=BROADCAST, add=BROADCAST),
        frozenset({BROADCAST, "read"}),
    ),
    "eventual-counter": Model(
        "an eventually consistent counter: final reads include every acknowledged addition",
        EventualCounter,
        ADDING_OPERATIONS,
        needs_invocations=False,
    ),
    "total-availability": Model(
        "every operation succeeds, even during faults", TotalAvailability, frozenset(), by_key=False
    ),
    "durability": Model(
        "every acknowledged write to a list, register or set is in the final reads", Durability, DURABLE_OPERATIONS
    ),
    "watches": Model(
        "etcd-style watches: every change is delivered once, atomically and in order",
        Watches,
        WATCH_OPERATIONS,
        by_key=False,
    ),
    "compacted": Model(
        "compacted topics: the last record of each key is kept, and a deleted key does not reappear",
        CompactedLog,
        COMPACTED_OPERATIONS,
    ),
    "string-kv": Model("linearizable strings with get, put and append, as in Porcupine", StringKv, STRING_OPERATIONS),
    "sessions": Model(
        "monotonic reads and read-your-writes for each client; reads may be stale", Sessions, REGISTER_OPERATIONS
    ),
}

# Other names of the models: the names of their verdicts, and those that Maelstrom and elle-cli use.
ALIASES: Final[Mapping[str, str]] = {
    "linearizability": "kv",
    "partition-log": "log",
    "group-offsets": "groups",
    "exactly-once": "transactions",
    "compacted-log": "compacted",
    "lin-kv": "kv",
    "kafka": "log",
    "g-set": "set-full",
    "g-counter": "eventual-counter",
    "pn-counter": "eventual-counter",
    "txn-list-append": "list-append",
    "txn-rw-register": "rw-register",
}

# The value of each operation in its invocation and, if it differs, in its `ok` completion.
OPERATIONS: Final[Mapping[str, str]] = {
    "read": "ok: the value, which is null or omitted if the key has none; for a set, `[element, …]`",
    "write": "the new value",
    "delete": "none; equivalent to writing null",
    "cas": "compare-and-set: `[expected, new]`, with null for no value. A `fail` means that it had no effect. With "
    '`"error": "mismatch"`, it also means that the value differed from the expected one',
    "acquire": "anything; ok: anything, such as a token, or false if the lock was refused",
    "release": "like `acquire`",
    "lock": "another name of `acquire`",
    "unlock": "another name of `release`",
    "get": "ok: the string; empty or null if the key has none",
    "add": "a unique element; for a counter, a number, which may be negative",
    "broadcast": "a unique message; a `read` returns `[message, …]`",
    "transfer": '`{"from": account, "to": account, "amount": number}`; a `read` of a bank returns `{account: balance}`',
    "generate": "ok: the new ID",
    "enqueue": "a unique element",
    "dequeue": "ok: the element, or null if the queue was empty",
    "append": "a unique number or string; ok: `[offset, value]`, with a null offset if it is unknown. "
    "In `string-kv`: the text to append",
    "poll": "ok: the consumer's next records, `[[offset, value], …]`",
    "final-read": "ok: all records on `node`, `[[offset, value], …]`",
    "assign": "none; the client's position was reset, for `key` or for all keys",
    "delete-records": "the offset before which records may be deleted; ok: the new log start offset",
    "log-start": "ok: the log start offset",
    "tail": "ok: the offset after the last record",
    "consume": "ok: the records that a group member received, `{partition: [[offset, value], …]}`",
    "offset-commit": "ok: `{partition: next offset}`",
    "late-commit": "like `offset-commit`, from a member that has left the group",
    "offset-fetch": "ok: the committed offsets, `{partition: next offset}`",
    "rejoin": "none",
    "transform": 'one transaction, `{"name": …, "commits": …}`; its completion adds `"inputs": […]`. A `fail` '
    "means that it was not committed",
    "finish": 'ok: the whole output after all input was processed, `{partition: [[offset, "input:name"], …]}`',
    "txn": 'one transaction, `[["append", key, value], ["r", key, null], …]`, with `"w"` for registers; ok: the same '
    "with the values that were read",
    "change": "one transaction, `{key: value, …}`, with null to delete a key; ok: its revision",
    "watch": "ok: the events since a revision, grouped by response: "
    '`{"from": …, "told": [[[revision, key, value], …], …]}`',
    "compact": "the revision up to which history may be discarded",
    "put": 'a keyed record, `{"key": …, "value": …}`, with a unique number, or null to delete the key, and '
    '`"aborts": true` in a transaction that is aborted; ok: `[offset, …]`. In `string-kv`: the new string',
    "scan": "ok: a whole partition, `[[offset, key, value], …]`",
    "final-scan": "ok: like `scan`, from `node` or the leader, after all writes have ended",
    "drain": "ok: the remaining elements of a queue, `[element, …]`, or the remaining records of a group, "
    '`{"start": {partition: offset}, "records": {partition: [[offset, value]]}}`',
}


def _register(*summaries: tuple[ClusterChecker, str]) -> Mapping[str, str]:
    for checker, _ in summaries:
        require_assumption(checker)
    return {checker.name: summary for checker, summary in summaries}


_OVER_THE_RUN: Final = _register(
    (RaftInvariants(), "Raft's safety properties in the nodes' status: leaders, terms, commit and applied indexes"),
    (ReplicaEquality(), "equal states at equal applied indexes, and all replicas caught up at the end"),
    (CatchUp(), "after the faults, no replica stays behind the others, or its own past, without progress"),
    (Availability(), "longest time without an acknowledgement under a connected majority; recovery after faults"),
)


class UnknownModel(ValueError):
    """No history checker has this name. The message lists the valid names."""


def by_model(name: str) -> Checker:
    """Return the checker for a built-in model or a user's (`file.py:Name`). Raises UnknownModel."""
    return model(name).checker()


def model(name: str) -> Model:
    """Return the built-in or user model with this name. Raises UnknownModel."""
    if plugins.is_reference(name):
        checker = as_checker(plugins.find(name))
        return Model(name, lambda: checker, frozenset(), by_key=False)
    name = canonical(name)
    if name in _OVER_THE_RUN:
        raise UnknownModel(
            f"{name} needs the faults and node statuses of a run: check the run directory without --model"
        )
    if name not in MODELS:
        raise UnknownModel(unknown_name_message("model", name, MODELS, more=", or FILE.py:NAME for your own"))
    return MODELS[name]


def canonical(name: str) -> str:
    """Return the name that an alias stands for, or the name itself."""
    return ALIASES.get(name, name)


def starting_at(checker: Checker, initial: Json) -> Checker:
    """Return a copy of the checker that assumes `initial` as the initial value of each register or counter.

    Raises ValueError if the checker takes no initial value or does not accept this one.
    """
    match checker:
        case Linearizability() | MultiRegister() | Durability() | Sessions():
            return replace(checker, initial=initial)
        case Transactional() if checker.objects is RwRegister:
            return replace(checker, objects=partial(RwRegister, initial=initial))
        case Adding(name="counter") | EventualCounter() | Bank():
            numbers = initial.values() if isinstance(checker, Bank) and type(initial) is dict else [initial]
            if not all(type(number) is int for number in numbers):
                raise ValueError(f"the initial value of {checker.name} must be a whole number, not {initial!r}")
            return replace(checker, initial=initial)
    raise ValueError(f"{checker.name} takes no initial value; only the register, counter and bank models accept one")


def with_coverage(verdict: Verdict, history: History, checker: Checker) -> Verdict:
    """Return a copy of the verdict that says how many operations the checker examined and how many it ignored.

    The verdict of a user-defined checker is returned unchanged.
    """
    known = _operations_by_type().get(type(checker))
    if known is None:
        return verdict
    strange = {f for f, _ in history.first_of()} - known
    if verdict.examined is not None and not strange:
        return verdict
    requests = [op.f for op in history if op.type is OpType.INVOKE]
    ignored = sum(f in strange for f in requests)
    examined = len(requests) - ignored if verdict.examined is None else verdict.examined
    return replace(verdict, examined=examined, ignored=ignored, unknown_operations=tuple(sorted(strange)))


@cache
def _operations_by_type() -> dict[type, frozenset[str]]:
    found: dict[type, frozenset[str]] = {}
    for one in MODELS.values():
        kind = type(one.checker())
        found[kind] = found.get(kind, frozenset()) | one.operations
    return found


def models() -> tuple[str, ...]:
    """Return the names that `by_model` accepts."""
    return tuple(MODELS)


def names() -> dict[str, str]:
    """Return every checker's name with a one-line summary, models first."""
    return {name: model.summary for name, model in MODELS.items()} | dict(_OVER_THE_RUN)
