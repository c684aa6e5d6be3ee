"""Checks a stored history against a model, allowing for records that are ambiguous or unknown.

Invariant: an operation that the model does not know, or a completion without an invocation, leaves its key undecided,
so the verdict is not VALID. A violation on any other key still counts. A history that is cut off, or has no values, is
not VALID either.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from seatrial.checkers.base import Anomaly, Checker, Evidence, Validity, Verdict, run_checkers
from seatrial.checkers.budget import OutOfBudget, paused_gc
from seatrial.checkers.cut_off import of_intact_part
from seatrial.checkers.durability import LOST_WRITE, Durability, is_marked_final, with_lost_writes
from seatrial.checkers.formats.hints import Hints
from seatrial.checkers.formats.loader import StoredHistory, load_suspects
from seatrial.checkers.formats.records import StoredOp
from seatrial.checkers.formats.spellings import WRITES, Doubt
from seatrial.checkers.formats.transaction_values import is_transaction
from seatrial.checkers.initial_value import first_unwritten
from seatrial.checkers.invariants import LongFork
from seatrial.checkers.kafka.partition_log import PartitionLog
from seatrial.checkers.kafka.read_cycles import with_read_cycles
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.linear.columns import REGISTER_OPERATIONS
from seatrial.checkers.linear.multi_register import MultiRegister
from seatrial.checkers.linear.mutex import LOCK_OPERATIONS
from seatrial.checkers.linear.string_kv import StringKv
from seatrial.checkers.notation import notation
from seatrial.checkers.registry import MODELS, Model, canonical, starting_at, with_coverage
from seatrial.checkers.registry import model as named
from seatrial.checkers.sessions import Sessions
from seatrial.checkers.txn import levels
from seatrial.checkers.txn.checker import Objects, Transactional
from seatrial.checkers.txn.ops import READ, TRANSACTION, value_of
from seatrial.checkers.weak_registers import LINEARIZABLE, WeakRegisters
from seatrial.history import History, Json, Op, OpType
from seatrial.inputs.suggestions import nearest
from seatrial.text.wording import plural

# Common synonyms of operation names, for suggestions.
_ALSO_CALLED: Final[Mapping[str, str]] = {
    "get": "read",
    "put": "write",
    "set": "write",
    "update": "write",
    "insert": "write",
    "remove": "delete",
    "del": "delete",
    "compare-and-set": "cas",
    "compare-and-swap": "cas",
    "swap": "cas",
    "acquire": "cas",
    "lock": "acquire",
    "unlock": "release",
    "release": "cas",
    "send": "append",
    "produce": "append",
    "fetch": "poll",
}
_SUGGESTED: Final = {
    name: model for name, model in MODELS.items() if name not in ("durability", "comments", "sequential")
}
_LOG_FAMILY: Final = frozenset({"append", "put", "consume", "transform"})
_OBSERVING: Final = (Linearizability, MultiRegister, StringKv, Sessions, WeakRegisters)  # these need a read
STALE_READ: Final = "stale-read"  # A stale read has no guarantee, so it is ignored.
_ONLY_SUSPECTS: Final = (
    "only the transactions around these anomalies were analyzed; to test a weaker level, name it with --consistency"
)


def judge(
    stored: StoredHistory,
    model: str,
    *,
    consistency: str | None = None,
    initial: Json = None,
    durability: bool = False,
    seconds_max: float | None = None,
    memory_bytes_max: int | None = None,
) -> Verdict:
    """Check a loaded history against the named model and return the verdict.

    The verdict numbers operations as the file does, and each anomaly has their line numbers in `detail["lines"]`.

    `consistency` is a level of transactions or of registers. `initial` is the initial value of each register or other
    object. With `durability`, the last reads count as final. `seconds_max` and `memory_bytes_max` replace the default
    limits of the linearizability search.

    Raises UnknownModel, or ValueError for an initial value that the model does not accept.
    """
    with notation(stored.edn_strings):
        whole = stored.whole

        def check(part: StoredHistory, start: Json = initial) -> Verdict:
            checker = _configured(named(model), part, consistency, start)
            if isinstance(checker, Linearizability):
                checker = checker.within(seconds_max, memory_bytes_max)
            losses = Durability(start, has_invocations=part.has_invocations, has_real_time=part.has_real_time)
            if whole is not None:
                losses = replace(losses, only_keys=whole.lossy_keys, acknowledged=whole.acknowledged)
            return _judge(part, model, checker, losses, requires_durability=durability)

        verdict = _without_guessing(stored, check)
        if initial is None and verdict.validity is Validity.INVALID:
            verdict = _with_initial_value(verdict, stored, partial(check, stored))
        if whole is None:
            return verdict
        stats = {**verdict.stats, "transactions": whole.transactions - whole.aborted}
        if not whole.is_complete:
            stats |= {"holds": [], "unproven": [], "notes": [*stats.get("notes", ()), _ONLY_SUSPECTS]}
        return replace(verdict, stats=stats, examined=whole.transactions)


def _with_initial_value(verdict: Verdict, stored: StoredHistory, check: Callable[[Json], Verdict]) -> Verdict:
    """Add a note to the verdict if `check` confirms that an initial value would explain a response."""
    if (unwritten := first_unwritten(stored.history)) is None:
        return verdict
    response, value = stored.ops[unwritten[0].index], unwritten[1]

    def blames(one: Verdict) -> bool:
        return any(response.line in anomaly.detail["lines"] for anomaly in one.anomalies)

    try:
        other = check(value)
    except (ValueError, OutOfBudget):  # The model takes no such initial value, or no time is left.
        return verdict
    if blames(other) or not (blames(verdict) or other.validity is Validity.VALID):
        return verdict
    note = f"--initial {shlex.quote(json.dumps(value)):.80} would explain the {response.f} in {response.place}"
    return _with_notes(verdict, [note])


def _with_notes(verdict: Verdict, notes: Sequence[str]) -> Verdict:
    return replace(verdict, stats={**verdict.stats, "notes": [*verdict.stats.get("notes", ()), *notes]})


def _without_guessing(stored: StoredHistory, check: Callable[[StoredHistory], Verdict]) -> Verdict:
    """Return a verdict that does not depend on a guess about the meaning of a field."""
    if not stored.guesses:
        return check(stored)
    decisive = [(op, one) for op, one in stored.guesses if one.is_decisive]
    valueless = [(op, one) for op, one in stored.guesses if one.doubt is Doubt.VALUE]
    if not decisive:
        verdict = check(stored)
        if verdict.validity is Validity.VALID or (verdict.validity is Validity.UNKNOWN and not valueless):
            return verdict
        lines = {line for anomaly in verdict.anomalies for line in anomaly.detail["lines"]}
        decisive = [(op, one) for op, one in stored.guesses if op.line in lines]
    verdict = check(stored.without_guesses())
    # A write of an unknown value could explain any read.
    if verdict.validity is Validity.INVALID and not valueless:
        return verdict
    op, guess = (valueless or decisive or stored.guesses)[0]
    reason = f"{op.place}: {guess.describe()}"
    return replace(verdict, validity=Validity.UNKNOWN, anomalies=(), not_checked="", reason=reason)


def judge_suspects(
    path: Path, model: str, *, initial: Json = None, **options: Any
) -> tuple[StoredHistory, Verdict] | None:
    """Check a long file of transactions without loading all of it. The options are those of `judge`.

    Return None if the verdict needs the whole history. Raises OSError or UnreadableHistory.
    """
    name = canonical(model)
    stored = load_suspects(path, name, initial) if name in ("list-append", "rw-register") else None
    if stored is None or stored.whole is None:
        return None
    verdict = judge(stored, model, initial=initial, **options)
    return (stored, verdict) if stored.whole.is_complete or verdict.validity is Validity.INVALID else None


def _configured(known: Model, stored: StoredHistory, consistency: str | None, initial: Json) -> Checker:
    checker = known.checker() if initial is None else starting_at(known.checker(), initial)
    if isinstance(checker, Transactional):
        if stored.whole is not None:
            objects: Callable[..., Objects] = checker.objects
            checker = replace(checker, objects=partial(objects, whole_keys=stored.whole.irregular_keys))
        default = checker.consistency if stored.has_invocations else "strong-session-serializable"
        return replace(checker, consistency=consistency or default, has_real_time=stored.has_real_time)
    if isinstance(checker, Sessions) and not consistency and any(is_marked_final(op, None) for op in stored.history):
        consistency = checker.name  # The level of this name also checks the final reads.
    if consistency and isinstance(checker, Linearizability | Sessions):
        return Linearizability(initial=initial) if consistency == LINEARIZABLE else WeakRegisters(consistency, initial)
    return checker


def _judge(
    stored: StoredHistory, model: str, checker: Checker, durability: Durability, *, requires_durability: bool
) -> Verdict:
    known, whole = named(model), stored.whole
    undecided = _unknown_operations(stored.history, model, known)
    misread = stored.misnamed
    if known.operations and not (undecided or misread):
        misread = _lack_of_values(stored)
    if misread and not undecided:
        return Verdict(checker=checker.name, validity=Validity.UNKNOWN, reason=misread)
    unusable = {*undecided, *stored.unusable}
    undecided |= {key: why for key, why in stored.undecided.items() if key not in undecided}
    history = stored.history
    keys = {key for _, key in history.first_of()}
    if unusable and (not known.by_key or None in unusable):
        unusable |= keys  # an operation without a key may have affected any key
    if unusable:
        history = history.select(lambda op: op.key not in unusable)
    if known.uses_real_time and not stored.has_invocations:
        undecided[None] = f"the history has no invocations, which the model {model} needs"
    level = levels.canonical(checker.consistency) if isinstance(checker, Transactional) else None
    if level and levels.uses_real_time(level) and not stored.has_invocations:
        undecided[None] = f"the history has no invocations, which {level} needs: try --consistency serializable"
    (verdict,) = run_checkers([checker], Evidence(history=history))
    if stored.cut_off:
        verdict = of_intact_part(verdict, stored, checker)
    try:
        verdict = with_coverage(verdict, history, checker)
        if stored.is_kafka and isinstance(checker, PartitionLog):
            verdict = with_read_cycles(verdict, stored.ops)
        evidence = Evidence(history=history, duration_ns=stored.faults_ns)
        if requires_durability and not stored.has_real_time:
            undecided.setdefault(None, "the history has neither invocations nor times, which --durability needs")
        # A level with real time forbids a lost write anyway, as a cycle that is harder to understand. A lost update
        # says more, because it names the write that is to blame.
        names = {anomaly.name for anomaly in verdict.anomalies}
        is_forbidden = level and levels.uses_real_time(level) and names and "lost-update" not in names
        hides_losses = isinstance(checker, LongFork) or (
            level and (_may_hide_losses(verdict) or not stored.has_invocations)
        )
        if not stored.cut_off and stored.has_real_time and (requires_durability or is_forbidden):
            verdict = _with_durability(verdict, durability, evidence)
        elif not stored.cut_off and hides_losses:
            verdict = _with_final_reads(verdict, durability, evidence)
        if verdict.validity is Validity.VALID and known.operations and not whole and not any(map(_has_value, history)):
            undecided.setdefault(None, "nothing to check: no operation has a value")
        if verdict.validity is Validity.VALID and isinstance(checker, _OBSERVING) and not any(map(_observes, history)):
            undecided.setdefault(None, "nothing to check: no read succeeded, so no order of the writes can be wrong")
    except OutOfBudget as limit:
        undecided.setdefault(None, str(limit))
    if not stored.has_invocations and "holds" in verdict.stats:
        verdict = replace(verdict, stats=levels.without_real_time(verdict.stats))
    if verdict.anomalies and (stored.twins or stored.readings):
        hints = Hints(stored.twins, stored.readings, stored.history)
        verdict = replace(verdict, anomalies=tuple(hints.added_to(one, stored.ops) for one in verdict.anomalies))
    verdict = replace(
        verdict,
        anomalies=tuple(_located(anomaly, stored.ops) for anomaly in verdict.anomalies),
        reason=verdict.reason and verdict.reason + _fitting(stored.history, known),
    )
    if not undecided:
        return verdict
    reasons = [*dict.fromkeys(undecided.values())]
    more = f" (and {len(reasons) - 1} more like it)" if len(reasons) > 1 else ""
    also = f"; {verdict.reason}" if verdict.reason and len(unusable) < len(keys) else ""
    validity = max(verdict.validity, Validity.UNKNOWN)
    return replace(verdict, validity=validity, reason=f"{reasons[0]}{more}{also}")


def _lack_of_values(stored: StoredHistory) -> str:
    """Return a message if the history has writes and none has a value, so that no read can be traced to a write."""
    first = None
    for op in stored.history if stored.whole is None else ():
        for value in _written(op):
            if value is not None:
                return ""
            first = first or op
    if first is None:
        return ""
    return f"nothing to check: no write has a value, starting with {first.place}; record it in the field 'value'"


def _written(op: Op) -> Iterator[Json]:
    if op.f == TRANSACTION and is_transaction(op.value):
        yield from (value_of(step) for step in op.value if step[0] != READ)
    elif op.type is OpType.INVOKE and op.f in (*WRITES, "cas"):
        yield op.value


def _has_value(op: Op) -> bool:
    values = map(value_of, op.value) if op.f == TRANSACTION and is_transaction(op.value) else [op.value]
    return any(value not in (None, []) for value in values)


def _observes(op: Op) -> bool:
    """Return whether an event reveals the state of a register."""
    if op.type is not OpType.OK:
        return op.f == "cas" and op.type is OpType.FAIL and op.error == "mismatch"
    return (
        any(part[0] == READ for part in op.value or ())
        if op.f == TRANSACTION
        else op.f in ("read", "get", "cas", *LOCK_OPERATIONS)
    )


def _may_hide_losses(verdict: Verdict) -> bool:
    """Return whether writes may have been lost without this verdict reporting it.

    Only a proof of strict serializability rules that out.
    """
    return bool(verdict.stats.get("not") or verdict.stats.get("unproven"))


def _losses(checker: Durability, evidence: Evidence) -> Verdict:
    with paused_gc():
        return run_checkers([checker], evidence)[0]


def _with_final_reads(verdict: Verdict, checker: Durability, evidence: Evidence) -> Verdict:
    """Add the writes that reads miss which are known to be final. Any other last read may be merely stale."""
    missed = _losses(checker, evidence)
    if missed.crashed:
        return max(verdict, replace(missed, checker=verdict.checker), key=lambda one: one.validity)
    if not missed.anomalies:
        return verdict
    lost = _losses(replace(checker, trusts_last_reads=False), evidence)
    if lost.anomalies or verdict.anomalies or not checker.has_real_time:
        return with_lost_writes(verdict, lost)
    count = plural(missed.stats["anomalies"][LOST_WRITE], "acknowledged write")
    note = f"the last reads miss {count}, as stale reads may at this level. If they are final reads, pass --durability"
    return _with_notes(verdict, [note])


def _with_durability(verdict: Verdict, checker: Durability, evidence: Evidence) -> Verdict:
    durable = _losses(checker, evidence)
    if durable.validity is Validity.UNKNOWN and verdict.validity is Validity.VALID:
        return replace(verdict, validity=Validity.UNKNOWN, reason=f"durability: {durable.reason}")
    return with_lost_writes(verdict, durable)


def _fitting(history: History, known: Model) -> str:
    """Return a hint that suggests another `--model`, or an empty string.

    There is a hint if the chosen model, `known`, supports none of the history's operations and another model supports
    all of them.
    """
    names = {f for f, _ in history.first_of()}
    fitting = [name for name, model in _SUGGESTED.items() if names and names <= model.operations]
    if not fitting or names & known.operations:
        return ""
    return f"; for {', '.join(sorted(names))}, use --model {' or '.join(fitting)}"


def _unknown_operations(history: History, name: str, known: Model) -> dict[str | None, str]:
    """Return, for each key, a message about the first operation that the model `known` does not support.

    A history can contain several workloads. A register model therefore ignores log operations, and a log model ignores
    register operations, unless both kinds use the same key. A log model also ignores log operations that only other log
    models check.
    """
    strange = {f for f, _ in history.first_of()} - known.operations - {STALE_READ}
    if not strange or not known.operations:
        return {}
    of_registers = bool(known.operations & REGISTER_OPERATIONS)
    # `get` is left out, so that it is reported as a misspelled `read` instead of being ignored.
    elsewhere = frozenset[str]().union(*(model.operations for model in MODELS.values())) - {"get"}
    of_others = {f for f in strange & elsewhere if (f in REGISTER_OPERATIONS) != of_registers}
    doubtful = strange if of_registers else strange - (elsewhere - of_others)
    if not of_registers and not known.operations & _LOG_FAMILY:  # no other workload shares a key with these
        doubtful, of_others = strange, strange & elsewhere
    own_keys = {key for f, key in history.first_of() if f in known.operations}
    found: dict[str | None, str] = {}
    for (f, key), index in history.first_of().items():
        if (
            f in doubtful
            and key not in found
            and (f not in of_others or key in own_keys or (f, key) == (TRANSACTION, None))
        ):
            found[key] = f"{history[index].place}: {_unknown(f, name, known)}"
    return found


def _unknown(f: str, name: str, known: Model) -> str:
    meant = _ALSO_CALLED.get(f.replace("_", "-")) or nearest(f, known.operations)
    hint = f"; did you mean {meant!r}?" if meant in known.operations else "."
    others = [other for other, model in _SUGGESTED.items() if f in model.operations]
    if others and f in _ALSO_CALLED and meant in known.operations:
        hint += f" Under this name it belongs to --model {' or '.join(others)}."
    elif others:
        hint = f", which belongs to --model {' or '.join(others)}."
    return (
        f"the model {name} has no operation {f!r}{hint} Its operations are: {', '.join(sorted(known.operations))}. "
        f"To check the history without it, pass --ignore {shlex.quote(f)}"
    )


def _located(anomaly: Anomaly, ops: Sequence[StoredOp]) -> Anomaly:
    """Rewrite an anomaly so that it refers to operations by their numbers and lines in the history file."""
    detail = {**anomaly.detail, "lines": [ops[index].line for index in anomaly.ops]}
    if "missed_by" in detail:
        detail["missed_by"] = [ops[index].number for index in detail["missed_by"]]
    if "core" in detail:
        detail["core"] = [
            {**row, **{part: ops[row[part]].number for part in ("op", "completion") if row[part] is not None}}
            | {"line": ops[row["op"]].line}
            for row in detail["core"]
        ]
    return replace(anomaly, ops=tuple(ops[index].number for index in anomaly.ops), detail=detail)
