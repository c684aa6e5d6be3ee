"""Loads a stored history: reads its records, orders them by time, and pairs invocations with completions.

`seatrial check` accepts the history of a run, or any other file with one record per event of an operation, such as one
JSON object per line.

```json
{"type": "invoke", "f": "write", "key": "x", "value": 1, "client": 0, "time_ns": 1000}
{"type": "ok", "f": "write", "key": "x", "value": 1, "client": 0, "time_ns": 2000}
```

| field | meaning |
| --- | --- |
| `type` | `invoke`: the client sent the request. `ok`: it took effect. `fail`: it did not and never will. |
| | `info`, like a missing response: it may take effect at any time after it was sent, or never. |
| `f` | The operation, from the table below. |
| `client` or `process` | The client, as a number or a name. Events of `nemesis` are ignored. |
| `time_ns`, `time` or `timestamp` | The time on a clock that clients share: a number or an ISO 8601 date. Optional. |
| `key` | A string, a number or a list. Each key is checked separately. Optional for a single register. |
| `value` | See the table below. |
| `index` | The number by which the verdict refers to the event. Optional; gaps are allowed. |
| `error`, `node` | The error message of a failure, and the number of the node that responded. Optional. |

**Order.** Events are ordered by time, not by line, so the files of several clients can simply be concatenated. Events
with equal times are concurrent. Events without times are ordered by `index`, or by line if they have no distinct
indexes. That order is also used, with a warning, if the times carry no information or contradict the indexes. A history
with neither invocations nor times supports no claim about real time or lost writes.

**One record for each operation.** As in Porcupine, a record may have the times `call` and `return` (or `start` and
`end`) in place of `type`. It has an `op`, a `key` and a `value`, which may be nested in `input`, and the result in
`output`. The outcome is unknown if it has an `error`, unless its `status` is `ok` or `fail`. It is also unknown if
`return` is missing, -1 or the largest 64-bit integer. These names are understood, in any case, with or without `_`:

| to say | names |
| --- | --- |
| what a read returned | `value`, `val`, `v`, `data`, `result`, `res`, `output`, `response`, `read_value` |
| | or `return_value` |
| that a read found nothing | false in `exists`, `found` or `present`; true in `not_found`, `missing` or `absent` |
| whether a `cas` swapped | `swapped`, `succeeded`, `applied`, `matched`, `cas_ok`, `cas_success`, `ok`, `success` |
| that the outcome is unknown | true in `unknown`, `timeout`, `timed_out`, `indeterminate`, `ambiguous`, `uncertain`, |
| | `pending` or `failed` |

If any read has a `value`, a read without one found nothing, whatever its `data` or `v`. A number does not count as true
or false under a name that may be an amount, such as `failed` or `applied`.

The result of a write may be a word such as `failed` or `pending`. It names the outcome, unless the history also writes
or reads it as a value of that key. An `error` of `{}` counts as one if another such operation has null there.

**Unknown fields.** An operation may have an unknown field, and no known field for its result. The field matters only if
its values could be that result. An address, a name such as `n1`, a counter or a duration cannot be an outcome. Nor
is a value a failure if a successful read has it too, except zero and false. The verdict is UNKNOWN in these cases, and
the message names the field:

- An anomaly depends on the result that the field may hold.
- The field belongs to a `cas`, and is a flag, an error code, a word such as `conflict`, or a previous value that
  the `cas` did not expect.
- The fields of a `cas` contradict each other, or an unknown flag such as `didSwap` is false although the `cas` is ok.
- An anomaly depends on any other unknown flag of a `cas` that is only marked as ok, or on an unclear `error` of `{}`.
- A write has an unknown field and no value, and there is an anomaly or no write has a value.

If no record has a key, the verdict is also UNKNOWN if an unknown field divides the operations into groups, as a key
does. The same holds if no record has a time or an index, and an unknown field looks like a time and contradicts the
order of the lines. Rename such a field, or pass its name to `--ignore`.

Other unknown fields only cause a warning. An event with a `type` may also use the names above for its value, or to say
that a `cas` did not swap. An anomaly that rests on such a field names it.

**Pairing.** A response belongs to its client's request. If a client has several requests in flight, `f`, `key` and
`value` identify the right one. If these fields are ambiguous, the verdict is UNKNOWN and names the line. The verdict is
also UNKNOWN for a response that has no request or contradicts it, and for an operation that the model does not have. An
anomaly on another key still makes the verdict INVALID. If an operation neither reads nor changes data, such as
`commit`, pass its name to `--ignore`.

**Abandoned requests.** If a client sends a new request and never gets a response to its previous one, the previous
request may take effect at any time, or never. Seatrial does not treat requests as abandoned if any client received
responses out of order, because such clients have several requests in flight.

**Files** can be JSON, EDN (such as Jepsen's `history.edn`) or a table. JSON objects are one per line or in an array. A
table has the field names as its header, and its cells are separated by commas, semicolons or tabs. An empty cell has no
value. The text may be UTF-8 or UTF-16, and may be compressed (gzip, bzip2, xz, zstd, zip).
A damaged line is an error, unless it is the last one and is merely truncated. A duplicate record, as from overlapping
exports, counts once.

**Files that are cut off.** A file is cut off if its last record or its compressed data is truncated, if its array is
not closed, or if it ends with zero bytes. Its verdict is INVALID if the missing records cannot explain an anomaly, and
otherwise UNKNOWN. They can explain a loss, because the last reads need not be the final ones. Unless the events of the
clients alternate in the order of time, they can also explain a read of a value that no write stored, and a stale read
if the history deletes keys or repeats values. A cut between two lines of plain text cannot be seen, nor can one within
the last value of a table or a log.

**Files without values.** The verdict is UNKNOWN if no write has a value, or if nothing is written and no read returns a
value.

**Other tools' runs.** You can pass a directory in place of its history: a Seatrial run, or a Jepsen or Maelstrom test.
For a whole `store` directory, the latest test is used. Seatrial also reads Jepsen's `jepsen.log` and `history.txt`. For
Porcupine's etcd logs, use `--model cas-register`. For its logs of get, put and append, use `--model string-kv`.
For Maelstrom, `lin-kv` uses the model `kv`, `txn-list-append` uses `list-append`, and `txn-rw-register` uses
`rw-register`.

**Other tools' values.** If no record has a key and each value is `[key, value]`, as in Jepsen's `independent`
workloads, the keys are taken from the values. A `cas` is then `[key, [old, new]]` or `[key, old, new]`.
If numbers were written and only strings were read, the strings are
parsed as numbers. A read of `""`, `"nil"` or `"null"` means no value, unless that string was written.
A warning mentions these conversions. A `cas` may use
`{"from": 1, "to": 2}` instead of `[1, 2]`. The `acquire` and `release` of a lock are treated as a `cas` from null to
`"held"` and back. If they have values, such as tokens, use `--model mutex` or your own model.

**Transactions** have Jepsen's shape, `:value [[:append 1 2] [:r 1 [1 2]]]`, with any `:f` or none, and `:read` and
`:write` may stand for `:r` and `:w`. They are checked for Adya's anomalies under Elle's names, at the level that
`--consistency` names. Each value must be written to a key only once, except in `multi-register`. If the reads do not
determine the order of writes, Seatrial searches for a valid order. The search is exact, and limited to 12
million steps plus 1,000 for each transaction. Beyond that, it covers windows of 200 transactions, and the verdict is
UNKNOWN unless it finds an anomaly. Levels without real-time
constraints need only the completions, and a history without invocations is checked at `strong-session-serializable` by
default. Completions are also enough for the models
`bank`, `unique-ids`, `long-fork`, `total-queue` and `eventual-counter`.

**Kafka histories.** The model `log` also reads the Kafka workload of Jepsen and Maelstrom (`send`, `poll`, `txn`,
`assign`, `subscribe`). A consumer keeps its position on the keys that it retains in an `assign`. After a `subscribe`,
the order across polls is not checked, because a rebalance may move the position.
Transactions that read each other's records are an anomaly (G1c). Interleaved writes (G0) are not, because Kafka does
not isolate writes.

**Lost writes.** An acknowledged write that the final reads miss is an anomaly at every isolation level. A read is final
if it has Jepsen's flag `:final? true`, or if it follows the faults and the writes in the directory of a Seatrial run.
Any other last read may be merely stale, which a level without real time allows. The check mentions such reads, and
`--durability` treats them as final.

**Initial values.** `--initial` gives the value that registers and counters start with, as JSON. For `bank` it is the
total or the opening balances; without it, every read must have the most common total. If an initial value would explain
a read, the verdict suggests it.

**Limits.** `--time-limit` and `--memory-limit` apply to the whole check. Anything undecided by then is UNKNOWN, and
anomalies that were found are reported. By default the search for an order stops after 60 s, and the check may use
three quarters of the memory available to the process. A line may be 256 MiB long, an integer may have 4,300 digits,
and values may be nested 200 levels deep.
A compressed file may unpack to 256 MiB or 500 times its size, whichever is more, and to at most 16 GiB.
"""

from __future__ import annotations

import contextlib
import dataclasses
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from operator import is_
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from msgspec.structs import replace

from seatrial.checkers.budget import can_use_numpy, paused_gc
from seatrial.checkers.formats import jepsen_kafka, misnamed_fields
from seatrial.checkers.formats.decoding import UnreadableHistory
from seatrial.checkers.formats.fast_jsonl import NotPlain, PlainOps
from seatrial.checkers.formats.hints import TwinKeys, keys_in, twin_keys
from seatrial.checkers.formats.normalize import NOTHING, translate
from seatrial.checkers.formats.ordering import has_times, put_in_order, separate_equal_times
from seatrial.checkers.formats.pairing import Pairs, pair, pair_by_line
from seatrial.checkers.formats.records import StoredOp, StoredRecords, key_text, read_records
from seatrial.checkers.formats.spellings import Guess, Reading
from seatrial.checkers.formats.transaction_values import is_same_transaction
from seatrial.checkers.kafka.log_columns import LogHistory, logs_of
from seatrial.checkers.kafka.log_records import LOG_OPERATIONS
from seatrial.checkers.linear.columns import (
    REGISTER_OPERATIONS,
    ColumnHistory,
    Columns,
    MalformedHistory,
    columns_of,
)
from seatrial.checkers.txn.ops import TRANSACTION
from seatrial.history import History, Json, Op, OpType

if TYPE_CHECKING:
    from seatrial.checkers.formats.transaction_steps import TransactionSteps

LOG_BYTES_MIN: Final = 1 << 20  # minimum size of a log history for which importing NumPy pays off
SUSPECTS_BYTES_MIN: Final = 1 << 18  # likewise for a history of transactions, which may be compressed
INCOMPLETE_MIN: Final = 20_000  # Fewer transactions are checked whole if their suspects may not show every anomaly.
SHOWN_MAX: Final = 4_000  # the transactions that a report shows beside the suspects
# The file names to look for in a directory, the most precise format first.
HISTORY_NAMES: Final = ("history.jsonl", "history.edn", "history.json", "history.csv", "history.txt", "jepsen.log")
_PORCUPINE_NAMES: Final = {"get": "read", "put": "write"}


class Whole(NamedTuple):
    """The figures of a history of which only some transactions were loaded."""

    events: int
    transactions: int
    aborted: int
    irregular_keys: frozenset[int | str]  # all of their transactions were loaded
    lossy_keys: frozenset[int | str]  # no other key can have lost a write
    acknowledged: int  # the writes that are followed by a final read of their key
    is_complete: bool  # False if the other transactions may have anomalies too
    load_sample: Callable[[], StoredHistory]  # loads the same transactions, a sample of the others, and the faults


@dataclass(frozen=True, slots=True)
class StoredHistory:
    """A history that was loaded from a file, and the problems that were found in it.

    `undecided` maps each key with ambiguous events to the reason why it cannot be VALID. For the keys in `unusable`,
    not even a violation would be reliable.
    """

    history: History
    ops: Sequence[StoredOp]  # the same events: `ops[i].index` is i
    warnings: Sequence[str]
    undecided: dict[str | None, str]
    unusable: set[str | None]
    has_invocations: bool = True  # False if the file has only completions, and the invocations were inferred
    is_kafka: bool = False  # the file has Jepsen's Kafka shape, so events with the same `number` are one transaction
    has_real_time: bool = True  # False if the file has neither invocations nor times
    faults: Sequence[StoredOp] = ()  # the events of Jepsen's nemesis, as the file has them
    edn_strings: Collection[str] | None = None  # None unless the file is EDN, in which any other text was a keyword
    whole: Whole | None = None  # None if every event was loaded
    guesses: Sequence[tuple[StoredOp, Guess]] = ()  # the events that may have been misread
    requests: Sequence[int] = ()  # if there are guesses: for each event, the position of its invocation, or -1
    readings: Sequence[tuple[StoredOp, Reading]] = ()  # the events whose meaning a further field has decided
    twins: Sequence[TwinKeys] = ()
    cut_off: str = ""  # what shows that the end of the history is missing, if it is
    complete_events: int = 0  # if it is cut off: no event is missing before this many
    misnamed: str = ""  # a message about an unknown field that may hold the keys or the times
    faults_ns: int = 0  # for the history of a run: when its faults ended

    def without_guesses(self) -> StoredHistory:
        """Return the history in which the operations of `guesses` have an unknown outcome."""
        guessed = {id(op) for op, _ in self.guesses if op.type is not OpType.INVOKE}
        ops = [replace(op, type=OpType.INFO) if id(op) in guessed else op for op in self.ops]
        history = History.paired(cast(list[Op], ops), self.requests)
        return dataclasses.replace(self, history=history, ops=ops, guesses=())


def history_in(path: Path) -> Path:
    """Return the path itself, or the history file in a directory. Raises OSError or UnreadableHistory."""
    if not path.is_dir():
        return path
    for directory in (path, path / "latest"):
        for name in HISTORY_NAMES:
            for suffix in ("", ".gz", ".zst", ".xz", ".bz2", ".zip"):
                if (directory / (name + suffix)).is_file():
                    return directory / (name + suffix)
    raise UnreadableHistory(
        f"it is a directory, and neither it nor its subdirectory latest/ has {' or '.join(HISTORY_NAMES)}"
    )


def load(
    path: Path, operations: Collection[str] = (), *, needs_invocations: bool = True, ignore: Collection[str] = ()
) -> StoredHistory:
    """Read a history from a file. Raises OSError or UnreadableHistory.

    `operations` names the operations of the model that will check the history. If `needs_invocations` is false, the
    file may contain only completions. `ignore` names operations and unknown fields to leave out.
    """
    with paused_gc():
        if path.is_file() and not ignore:  # a pipe can be read only once
            with contextlib.suppress(NotPlain):
                return _load_plain(path, operations)
        records = read_records(path)
        if ignore:
            records.drop(ignore)
        return _load_any(records, operations, needs_invocations=needs_invocations)


def load_suspects(path: Path, model: str = "list-append", initial: Json = None) -> StoredHistory | None:
    """Read only those transactions of a long `list-append` or `rw-register` history that can take part in an anomaly.

    Return None if the file needs `load`. Raises OSError or UnreadableHistory.
    """
    if not path.is_file() or path.stat().st_size < SUSPECTS_BYTES_MIN or not can_use_numpy():
        return None
    from seatrial.checkers.formats.transaction_steps import ListSteps, RegisterSteps
    from seatrial.checkers.txn import register_suspects, suspects

    with paused_gc(), contextlib.suppress(NotPlain):
        steps = ListSteps(path) if model == "list-append" else RegisterSteps(path, initial)
        chosen = suspects.select(steps) if isinstance(steps, ListSteps) else register_suspects.select(steps)
        count = len(steps.begins)
        if not chosen.is_complete and (count < INCOMPLETE_MIN or len(chosen.transactions) > count / 2):
            return None

        def load_sample() -> StoredHistory:
            sample = range(0, count, 1 + count // SHOWN_MAX)
            return _load_some(path, steps, {*chosen.transactions, *sample}, steps.other_lines)

        whole = Whole(len(steps.lines), count, len(steps.aborted), *chosen[1:], load_sample)
        return dataclasses.replace(_load_some(path, steps, chosen.transactions), whole=whole)
    return None


def _load_some(
    path: Path, steps: TransactionSteps, transactions: Collection[int], other_lines: Sequence[int] = ()
) -> StoredHistory:
    events = (at for number in transactions for at in (steps.begins[number], steps.ends[number]) if at >= 0)
    positions = {int(steps.lines[at]): int(at) for at in events}
    records = read_records(path, sorted([*positions, *other_lines]))
    for op in () if steps.has_indexes else records.ops:
        op.index = positions[op.line]
    return _load_any(records, (TRANSACTION,), needs_invocations=False, trusts_times=True)


def _load_any(
    records: StoredRecords, operations: Collection[str], *, needs_invocations: bool, trusts_times: bool = False
) -> StoredHistory:
    has_invocations = needs_invocations or not records.ops or any(op.type is OpType.INVOKE for op in records.ops)
    if not needs_invocations and all(op.client is None for op in records.ops):
        _assign_clients(records.ops, has_invocations=has_invocations)
    for op in [op for op in records.ops if type(op.client) is not int or op.node is not None]:
        if op.client is None:
            raise UnreadableHistory(f"{op.place} has no client (or process, as Jepsen calls it)")
        if type(op.client) in (list, dict):
            op.client = key_text(op.client)
        if type(op.node) in (list, dict):
            op.node = key_text(op.node)
    is_kafka = jepsen_kafka.is_kafka(records.ops)
    if records.has_intervals and "get" not in operations:
        for op in records.ops:
            op.f = _PORCUPINE_NAMES.get(op.f, op.f)
    if not is_kafka:
        knows_locks = not operations or "acquire" in operations
        records.warnings += translate(records.ops, transactions=TRANSACTION in operations, locks=knows_locks)
    has_real_time = has_invocations or has_times(records.ops)
    misnamed = _misnamed(records) if records.columns else ""
    has_positions = bool(records.cut_off) and _has_positions(records.ops)
    ops = put_in_order(records.ops, records.warnings, trusts_times=trusts_times or records.has_intervals)
    is_prefix = bool(records.cut_off) and has_invocations and not records.has_intervals and ops is records.ops
    if has_real_time or TRANSACTION in operations:
        ops = ops if has_invocations else _with_invocations(ops)
        pairs = pair_by_line(ops) if records.has_intervals else pair(ops)
    else:  # Any operation may have begun before all others ended. (Transactions need the order of each session.)
        pairs = Pairs([-1] * len(ops) + [*range(len(ops))], several={op.client for op in ops})
        ops = [replace(op, type=OpType.INVOKE, time_ns=ops[0].time_ns) for op in ops] + ops
    ranked, requests = _ranked(ops, pairs)
    if is_kafka:
        ranked, requests = jepsen_kafka.expand(ranked, requests)
    twins = twin_keys(keys_in(op for op in ranked if op.type is OpType.INVOKE))
    return StoredHistory(
        # `StoredOp` has all the attributes of `Op` and is several times faster to create.
        History.paired(cast(list[Op], ranked), requests),
        ranked,
        [*records.warnings, *_warning_about(twins)],
        pairs.undecided,
        pairs.unusable,
        has_invocations=has_invocations,
        is_kafka=is_kafka,
        has_real_time=has_real_time,
        faults=records.faults,
        edn_strings=records.edn_strings,
        guesses=records.guesses,
        requests=requests if records.guesses else (),
        readings=records.readings,
        twins=twins,
        cut_off=records.cut_off,
        complete_events=_complete_events(ranked, has_positions=has_positions) if is_prefix else 0,
        misnamed=misnamed,
    )


def _has_positions(ops: Sequence[StoredOp]) -> bool:
    """Return whether times or indexes order the events. Call this before `put_in_order`, which assigns times."""
    return has_times(ops) or any(op.index is not None for op in ops)


def _complete_events(ops: Sequence[StoredOp], *, has_positions: bool) -> int:
    """Return the number of events that certainly precede the missing ones, in a file whose lines are in order."""
    if not has_positions:
        return len(ops)
    turns = [client for client, _ in groupby(op.client for op in ops)]
    if len(turns) == len({*turns}):  # The files of the clients may have been concatenated.
        return 0
    times = [op.time_ns for op in ops]
    return len(ops) if len({*times}) == len(ops) else bisect_left(times, times[-1])


def _misnamed(records: StoredRecords) -> str:
    """Return a message about an unknown field that may hold the keys or the times, or an empty string."""
    ops = records.ops
    doubted = {name for _, guess in records.guesses for name in guess.fields}
    columns = {name: column for name, column in records.columns.items() if name not in doubted}
    found = {}
    if all(op.key is None and op.f != TRANSACTION for op in ops) and not jepsen_kafka.is_kafka(ops):
        found["key"] = misnamed_fields.as_key(columns, sum(op.type is OpType.INVOKE for op in ops) or len(ops))
    if not _has_positions(ops):
        found["time"] = misnamed_fields.as_time(columns, len(ops))
    for usual, name in found.items():
        if name:
            return (
                f"no record has a {usual}, but the field {name!r:.60} looks like one; rename it to {usual}, or else "
                f"pass --ignore {name:.60}"
            )
    return ""


def _warning_about(twins: Sequence[TwinKeys]) -> list[str]:
    more = f" (and {len(twins) - 1:,} more like them)" if len(twins) > 1 else ""
    return [twins[0].describe() + more] if twins else []


def _assign_clients(ops: Sequence[StoredOp], *, has_invocations: bool) -> None:
    """Invent a client for each operation, in a file that names no clients.

    A completion gets the client of an invocation only if exactly one pending invocation matches it.
    """
    pending: list[int] = []
    for place, op in enumerate(ops):
        if op.type is OpType.INVOKE:
            pending.append(place)
            op.client = place
        elif not has_invocations:
            op.client = place
        else:
            fitting = [one for one in pending if ops[one].f == op.f and is_same_transaction(ops[one].value, op.value)]
            if len(fitting) == 1:
                op.client = fitting[0]
                pending.remove(fitting[0])


def _with_invocations(completions: Sequence[StoredOp]) -> list[StoredOp]:
    """Return the completions together with an invented invocation for each.

    Each invocation is placed as early as possible, right after the previous completion of the same client.
    """
    first: list[StoredOp] = []
    following: dict[int, StoredOp] = {}
    previous: dict[Json, int] = {}
    for place, op in enumerate(completions):
        before = previous.get(op.client)
        invocation = replace(op, type=OpType.INVOKE, time_ns=completions[before or 0].time_ns)
        if before is None:
            first.append(invocation)
        else:
            following[before] = invocation
        previous[op.client] = place
    return first + [one for place, op in enumerate(completions) for one in (op, following.get(place)) if one]


def _load_plain(path: Path, operations: Collection[str]) -> StoredHistory:
    """Load a history with the fast JSON Lines reader, which stores operations as integer columns.

    Raises OSError, or NotPlain if the file or the model needs the general reader.
    """
    ops = PlainOps(path)
    pairs = cast(Iterator[tuple[Op, Op | None]], ops.operations())
    history: History
    if REGISTER_OPERATIONS & {*operations}:
        columns = _columns(pairs)
        history = ColumnHistory.paired(cast(Sequence[Op], ops), ops.requests, ops.first_of)
        history.columns = {key: columns[key] for key in dict.fromkeys(key for _, key in ops.first_of) if key in columns}
    elif {*operations} == LOG_OPERATIONS and path.stat().st_size >= LOG_BYTES_MIN and can_use_numpy():
        logs = logs_of(pairs)
        history = LogHistory.paired(cast(Sequence[Op], ops), ops.requests, ops.first_of)
        history.logs = logs
    else:
        raise NotPlain
    twins = twin_keys(key for _, key in ops.first_of)
    return StoredHistory(history, ops, _warning_about(twins), {}, set(), twins=twins)


def _columns(pairs: Iterator[tuple[Op, Op | None]]) -> dict[str | None, Columns]:
    try:
        columns = columns_of(pairs)
    except MalformedHistory as error:
        raise NotPlain from error
    kinds = {type(value) for one in columns.values() for value in one.values}
    if str in kinds and (int in kinds or any(word in one.values for one in columns.values() for word in NOTHING)):
        raise NotPlain  # The strings may stand for numbers or for "no value", which only the general reader converts.
    return columns


def _ranked(ops: list[StoredOp], pairs: Pairs) -> tuple[list[StoredOp], Sequence[int]]:
    """Put the events in their final order, and set each event's `index` to its position.

    The order is by time, and operations with equal times count as concurrent. Return the events and, for each, the
    position of the invocation that it completes, or -1.
    """
    for place, op in enumerate(ops):
        op.index = place
    # Pairing may have moved some invocations to an earlier time.
    by_time = sorted(ops, key=lambda op: op.time_ns) if pairs.undecided else ops
    ranked = separate_equal_times(by_time, pairs.several)
    if all(map(is_, ranked, ops)):
        return ranked, pairs.requests
    rank = [0] * (len(ops) + 1)
    rank[-1] = -1  # This maps -1, which marks a completion without an invocation, to itself.
    for number, op in enumerate(ranked):
        rank[op.index] = number
    requests = [rank[pairs.requests[op.index]] for op in ranked]
    for number, op in enumerate(ranked):
        op.index = number
    return ranked, requests
