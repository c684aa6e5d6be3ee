"""Histories as people have them: read, put in order of time, and paired.

`seatrial check` takes the history of a run, and any other: a file with one record for each event of an operation, such
as a JSON object a line.

```json
{"type": "invoke", "f": "write", "key": "x", "value": 1, "client": 0, "time_ns": 1000}
{"type": "ok", "f": "write", "key": "x", "value": 1, "client": 0, "time_ns": 2000}
```

| field | meaning |
| --- | --- |
| `type` | `invoke`: the client sent it. The answer: `ok`, it took effect; `fail`, it did not and never will; `info`, |
| | as without an answer: it may take effect at any time after it was sent, or never. |
| `f` | The operation, from the table below. |
| `client` or `process` | Who asked: a number or a name. What `nemesis` did is passed over. |
| `time_ns`, `time` or `timestamp` | When, by one clock for all: a number, or a date as in ISO 8601. Optional. |
| `key` | What it was about: text, a number or a list. Each key is judged alone. Optional: one register needs none. |
| `value` | See the table below. |
| `index` | How the verdict calls the event. Optional; gaps are allowed. |
| `error`, `node` | What a failure said, and the number of the node that answered. Optional. |

**Time decides**, and not the order of lines: files of several clients can simply be joined. Equal times are concurrent.
Without any times, `index` decides where each event has its own, and the order of lines where not.

**An answer belongs to its client's request.** Where a client has several requests under way, `f`, `key` and `value`
tell which one. If they cannot, the verdict is UNKNOWN and names the line; so it is for an answer without a request and
for an operation that the model does not have. A violation on another key is INVALID all the same.

**A client that goes on** after a request without an answer gave it up: it may take effect at any time, or never. Not so
where any client was answered out of turn.

**Files** hold JSON objects, one a line or in an array; EDN, as Jepsen's `history.edn`; or a table whose header has the
names of the fields, with commas, semicolons or tabs between its cells, where an empty cell is no value. The text may be
in UTF-8 or UTF-16, and compressed (gzip, bzip2, xz, zstd, zip). If the last line is cut off, the rest is judged, with a
warning. A damaged line before it is an error. A record that stands there twice, as where exports overlap, counts once.

**Other tools' runs.** A directory stands for the history in it: a run of Seatrial's, a test of Jepsen's or Maelstrom's,
or their `store`, of which the latest test is taken. Jepsen's `jepsen.log` and `history.txt` are read too, and so are
Porcupine's logs: those of etcd with `--model cas-register`, those with get, put and append with `--model string-kv`.
Maelstrom's `lin-kv` takes the model `kv`, `txn-list-append` takes `list-append`, `txn-rw-register` `rw-register`.

**Values as others write them.** Where no record has a key and each value is `[key, value]`, as in Jepsen's
`independent` workloads, the keys are taken from there. Where numbers were written and only text was read, the text is
taken for numbers. What was read as `""`, `"nil"` or `"null"` is no value, unless somebody wrote that. A
`cas` may have `{"from": 1, "to": 2}` for `[1, 2]`, and `acquire` and `release` of a lock are taken for one from null to
`"held"` and back.

**Transactions** are taken as Jepsen writes them: `:f :txn, :value [[:append 1 2] [:r 1 [1 2]]]`. They are judged by
Adya's anomalies under Elle's names, at the level that `--consistency` names. Each value has to be written once a key.
Of lists (`list-append`) all that is serializable is told exactly; registers (`rw-register`) tell less of their order,
so that VALID says that none of the anomalies was found.

**Limits.** `--time-limit` and `--memory-limit` hold for the whole check. What is undecided by then is UNKNOWN, and
violations that were found are told. Without them, the search for an order stops after 60 s. Where every written value
is different, no search is needed, and time grows with the length of the history alone.
"""

from __future__ import annotations

import contextlib
import gc
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from importlib.util import find_spec
from operator import is_
from pathlib import Path
from typing import Final, cast

from seatrial.checkers.formats.decoding import UnreadableHistory
from seatrial.checkers.formats.fast_jsonl import NotPlain, PlainOps
from seatrial.checkers.formats.normalize import NOTHING, translate
from seatrial.checkers.formats.ordering import put_in_order, separate_equal_times
from seatrial.checkers.formats.pairing import Pairs, pair
from seatrial.checkers.formats.records import StoredOp, key_text, read_records
from seatrial.checkers.kafka.log_columns import LogHistory, logs_of
from seatrial.checkers.kafka.log_records import LOG_OPERATIONS
from seatrial.checkers.linear.columns import (
    REGISTER_OPERATIONS,
    ColumnHistory,
    Columns,
    MalformedHistory,
    columns_as_they_end,
)
from seatrial.history import History, Op

LOG_BYTES_MIN: Final = 1 << 20  # of a file with logs, from which importing NumPy pays
HISTORY_NAMES: Final = ("history.jsonl", "history.edn", "history.txt", "jepsen.log")  # the most exact first


@dataclass(frozen=True, slots=True)
class StoredHistory:
    """A history with what its file leaves open: see `Pairs` for `undecided` and `unusable`."""

    history: History
    ops: Sequence[StoredOp]  # the same events: `ops[i].index` is i
    warnings: Sequence[str]
    undecided: dict[str | None, str]
    unusable: set[str | None]


def history_in(path: Path) -> Path:
    """The file itself, or the history that a directory stands for.  Raises OSError, UnreadableHistory."""
    if not path.is_dir():
        return path
    for directory in (path, path / "latest"):
        for name in HISTORY_NAMES:
            if (directory / name).is_file():
                return directory / name
    raise UnreadableHistory(f"it is a directory, and neither it nor its latest/ has {' or '.join(HISTORY_NAMES)}")


def load(path: Path, operations: Collection[str] = ()) -> StoredHistory:
    """Read a stored history, to judge these operations.  Raises OSError, UnreadableHistory."""
    if path.is_file():  # and no pipe, which can be read but once
        with contextlib.suppress(NotPlain), _without_collecting():
            return _load_plain(path, operations)
    records = read_records(path)
    for op in records.ops:
        if op.client is None:
            raise UnreadableHistory(f"{op.place} has no client (or process, as Jepsen calls it)")
        if type(op.client) in (list, dict):
            op.client = key_text(op.client)
        if type(op.node) in (list, dict):
            op.node = key_text(op.node)
    translate(records.ops)
    ops = put_in_order(records.ops)
    pairs = pair(ops)
    ranked, requests = _ranked(ops, pairs)
    # `StoredOp` has all that an `Op` has, and is made several times sooner.
    history = History.paired(cast(list[Op], ranked), requests)
    return StoredHistory(history, ranked, records.warnings, pairs.undecided, pairs.unusable)


@contextlib.contextmanager
def _without_collecting() -> Iterator[None]:
    """Records hold no cycles, and to look for some among their values takes a fifth of the time."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def _load_plain(path: Path, operations: Collection[str]) -> StoredHistory:
    """Raises OSError, NotPlain."""
    ops = PlainOps(path)
    pairs = cast(Iterator[tuple[Op, Op | None]], ops.operations())
    history: History
    if REGISTER_OPERATIONS & {*operations}:
        columns = _columns(pairs)
        history = ColumnHistory.paired(cast(Sequence[Op], ops), ops.requests, ops.first_of)
        history.columns = {key: columns[key] for key in dict.fromkeys(key for _, key in ops.first_of) if key in columns}
    elif {*operations} == LOG_OPERATIONS and path.stat().st_size >= LOG_BYTES_MIN and find_spec("numpy"):
        logs = logs_of(pairs)
        history = LogHistory.paired(cast(Sequence[Op], ops), ops.requests, ops.first_of)
        history.logs = logs
    else:
        raise NotPlain
    return StoredHistory(history, ops, (), {}, set())


def _columns(pairs: Iterator[tuple[Op, Op | None]]) -> dict[str | None, Columns]:
    try:
        columns = columns_as_they_end(pairs)
    except MalformedHistory as error:
        raise NotPlain from error
    kinds = {type(value) for one in columns.values() for value in one.values}
    if str in kinds and (int in kinds or any(word in one.values for one in columns.values() for word in NOTHING)):
        raise NotPlain  # text may stand for numbers, or for no value
    return columns


def _ranked(ops: list[StoredOp], pairs: Pairs) -> tuple[list[StoredOp], Sequence[int]]:
    """The events with their ranks as `index`, so that one precedes another exactly when it surely came first."""
    for place, op in enumerate(ops):
        op.index = place
    # Some requests may have been given an earlier time.
    by_time = sorted(ops, key=lambda op: op.time_ns) if pairs.undecided else ops
    ranked = separate_equal_times(by_time, pairs.several)
    if all(map(is_, ranked, ops)):
        return ranked, pairs.requests
    rank = [0] * (len(ops) + 1)
    rank[-1] = -1  # where -1 leads: an answer without a request
    for number, op in enumerate(ranked):
        rank[op.index] = number
    requests = [rank[pairs.requests[op.index]] for op in ranked]
    for number, op in enumerate(ranked):
        op.index = number
    return ranked, requests
