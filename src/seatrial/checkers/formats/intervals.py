"""Reads histories with one record for each operation, which has the times of its call and its return.

Porcupine's users write these, as its `Operation` with a nested input and output, or as flat records and tables.

    {"ClientId": 0, "Input": {"Op": "put", "Key": "x", "Value": "a"}, "Call": 10, "Output": {}, "Return": 20}

Invariant: an operation counts as failed only if its record says so. After any other error, its outcome is unknown.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import product
from typing import Final, NamedTuple

from seatrial.checkers.formats import spellings
from seatrial.checkers.formats.decoding import UnreadableHistory
from seatrial.checkers.formats.spellings import READS, RETURNED, WRITTEN, Doubt, Guess, Meaning, Reading, first, flag
from seatrial.checkers.formats.transaction_values import is_transaction
from seatrial.checkers.formats.unknown_values import guesses_about
from seatrial.history import Json

_CALL: Final = ("call", "start", "invoke", "begin", "called", "started", "invoked")
_RETURN: Final = ("return", "end", "ret", "complete", "finish", "returned", "ended", "completed", "finished")
_SUFFIXES: Final = ("ns", "us", "ms", "timestamp", "time", "ts", "at")
_NEVER: Final = 2**63 - 1  # Porcupine needs a time of return, so its users give this one to a request that has none.
_NUMBERED: Final = {"0": "get", "1": "put", "2": "append"}  # as in Porcupine's key-value model
_OPERATION: Final = ("f", "op", "operation", "optype", "kind", "method", "type")
_CLIENT: Final = ("client", "clientid", "process", "thread", "worker")
_OUTPUT: Final = ("output", "result", "response")
_OLD: Final = ("arg1", "from", "old", "expected", "expect", "oldvalue", "expectedvalue")
_NEW: Final = ("arg2", "to", "new", "newvalue", "desired", "value")
_USUAL_PAIRS: Final = (("arg1", "arg2"), ("from", "to"), ("old", "new"), ("expected", "new"), ("expected", "value"))
_PAIRS: Final = (*_USUAL_PAIRS, *product(_OLD, _NEW))  # A record may also have a `to` that names its server.
_USUAL_VALUE: Final = ("value", "val")
_STATUS: Final = ("status", "outcome")
_ERROR: Final = ("error", "err")
_NO_ERROR: Final = ("ok", "nil", "<nil>", "none", "null")
_NO_KEY: Final = ("errnokey", "nokey", "notfound", "keynotfound")
_OUTCOMES: Final = {
    **dict.fromkeys(("ok", "success", "true"), "ok"),
    **dict.fromkeys(("fail", "failed", "mismatch"), "fail"),
    **dict.fromkeys(("info", "unknown", "timeout", "timedout", "indeterminate", "error", "pending", "false"), "info"),
}
_OF_REQUEST: Final = frozenset({*_CALL, *_RETURN, *_OPERATION, *_CLIENT, *_OLD, *_NEW, *WRITTEN, "key", "node"})
_OF_OUTCOME: Final = (*_STATUS, *_ERROR, *spellings.SUCCEEDED, *spellings.SWAPPED, *spellings.UNANSWERED)
_KNOWN: Final = _OF_REQUEST | {"input", *RETURNED, *_OF_OUTCOME, *spellings.FOUND, *spellings.NOT_FOUND}


class Interval(NamedTuple):
    """The meaning of one record.

    Attributes:
        events: Its invocation, and its completion if the outcome is known.
        ignored: Its unknown fields, with their values.
        guesses: What had to be assumed about it.
        results: What a write returned, if that was read as a failure. It may be the previous value instead.
        has_null_error: Whether it has a field for an error, and null in it.
        is_respelled: Whether a read has its value from a field such as `data`, which may also hold something else.
        reading: The flag which says that a `cas` did not swap, or that a read found nothing.
    """

    events: list[dict[str, Json]]
    ignored: Mapping[str, Json]
    guesses: Sequence[Guess]
    results: Sequence[Json]
    has_null_error: bool
    is_respelled: bool = False
    reading: Reading | None = None


class _Outcome(NamedTuple):
    """The type of a completion and its error. Unless `is_stated`, it is "ok" only because the operation returned."""

    kind: str
    error: Json = None
    is_stated: bool = True
    is_contradictory: bool = False


@lru_cache(maxsize=1024)
def _name(field: str) -> str:
    """Normalize a field's name, for example `ClientId` to `clientid` and `call_time_ns` to `call`."""
    name = bare = spellings.plain(field)
    for suffix in _SUFFIXES:
        if (bare := bare.removesuffix(suffix)) in (*_CALL, *_RETURN):
            return bare
    return name


def has_interval(fields: Iterable[str]) -> bool:
    """Return whether a record with these fields is a whole operation."""
    names = set(map(_name, fields))
    return not names.isdisjoint(_CALL) and (not names.isdisjoint(_RETURN) or "type" not in names)


def _fields(value: Json) -> dict[str, Json]:
    return {_name(name): one for name, one in value.items()} if type(value) is dict else {}


def _unknown(value: Json) -> dict[str, Json]:
    """Return the fields of an object that have no known meaning, under their own names, except empty ones."""
    fields = value.items() if type(value) is dict else ()
    return {name: one for name, one in fields if name and one not in (None, "") and not _is_known(_name(name), one)}


def _is_known(name: str, value: Json) -> bool:
    return name in _KNOWN and not spellings.is_amount(name, value)


def _word(value: Json) -> str:
    return spellings.plain(str(value).replace(" ", "")) if type(value) in (str, bool) else ""


def read(record: dict[str, Json], line: int, is_stored: Callable[[Json, Json], bool]) -> Interval:
    """Return the invocation of an operation, and its completion if it returned. Raises UnreadableHistory.

    `is_stored(key, result)` says whether a result is a value of that key, and so says nothing about an outcome.
    """
    flat = _fields(record)
    given, output = flat.get("input"), first(flat, *_OUTPUT)
    request = flat | _fields(given)
    value = first(request, *WRITTEN) if given is None or type(given) is dict else given
    f, key = _operation(request, value, line), request.get("key")
    if f == "cas":
        value = _arguments_of_cas(request) or value
    returned, remark = _returned(f, value, flat, output)
    if f in READS and remark is output and not value and is_stored(key, output):
        returned, remark = output, None
    envelope = None if returned == output or is_stored(key, output) else output
    of_record, of_input, of_output = _unknown(record), _unknown(given), _unknown(envelope)
    ignored = of_record | of_input | of_output
    lacks_value = value is None and f in spellings.WRITES and request.keys().isdisjoint(WRITTEN)
    guesses = [Guess(f, tuple(of_input), Doubt.VALUE)] if lacks_value and of_input else []
    common = {"f": f, "client": first(flat, *_CLIENT) or 0, "key": key, "node": flat.get("node")}
    call, end = first(flat, *_CALL), first(flat, *_RETURN)
    if call is None:
        raise UnreadableHistory("the operation has no time of its call", line)
    invocation = {**common, "type": "invoke", "time": call, "value": None if f in READS else value}
    response = flat | _fields(envelope)
    # A cas of booleans may return one as the previous value.
    is_boolean = type(remark) is bool and type(output) is dict and bool in map(type, spellings.values_in(f, value))
    is_value = f not in READS and (is_boolean or is_stored(key, remark))
    outcome = _outcome(f, response, None if is_value else remark, line)
    results = [one for one in (output, remark) if one and type(one) in (str, dict) and _may_be_value(f, value, outcome)]
    has_null_error = any(name in response and response[name] is None for name in _ERROR)
    if _never_returned(call, end) or outcome.kind == "info":
        return Interval([invocation], ignored, guesses, results, has_null_error)
    is_absent = f in READS and _says_absent(response)
    completion = {**common, "type": outcome.kind, "time": end, "error": outcome.error}
    events = [invocation, {**completion, "value": None if is_absent else returned}]
    if outcome.is_contradictory:
        guesses.append(Guess(f, doubt=Doubt.CONTRADICTION, is_decisive=True))
    is_confirmed = first(response, *_STATUS) is not None or flag(response, spellings.SUCCEEDED)
    if first(response, *_ERROR) == {} and not is_confirmed:
        guesses.append(Guess(f, doubt=Doubt.EMPTY_ERROR))
    if outcome.kind != "ok" or is_absent:
        spelled = record | (envelope if type(envelope) is dict else {})
        reading = None
        if is_absent:
            reading = spellings.reading_of(spelled, (*spellings.FOUND, *spellings.NOT_FOUND), Meaning.NOT_FOUND)
        elif f == "cas" and outcome.kind == "fail":
            reading = spellings.reading_of_refusal(spelled)
        return Interval(events, ignored, guesses, results, has_null_error, reading=reading)
    # Beside an output, only a flag can be a part of the result.
    beside = {name: one for name, one in of_record.items() if type(output) is not dict or type(one) is bool}
    suspects = of_output | {name: one for name, one in beside.items() if not spellings.is_metadata(name)}
    if f != "cas":
        if remark is False:  # A write may return false on success.
            suspects["result = false"] = remark
        guesses += _guesses_about_other(f, suspects, returned, is_stated=outcome.is_stated)
    elif flag(response, spellings.SWAPPED) is None and remark is not True:
        result = first(_fields(output), *RETURNED) if remark is None else remark
        guesses += _guesses_about_cas(suspects, result, value, is_stated=outcome.is_stated)
    is_respelled = f in READS and returned not in (None, output, value) and first(response, *_USUAL_VALUE) is None
    return Interval(events, ignored, guesses, results, has_null_error, is_respelled)


def _never_returned(call: Json, end: Json) -> bool:
    if end is None or (end in (0, -1) and end != call):
        return True
    # A clock may itself be beyond the largest integer, and the time of the call is then close to that of the return.
    return {type(call), type(end)} <= {int, float} and end >= max(_NEVER, 2 * call)


def _may_be_value(f: str, value: Json, outcome: _Outcome) -> bool:
    """Return whether it matters that a result may be a stored value. A read may have a zero in its column `value`."""
    return not value if f in READS and outcome.kind != "ok" else outcome.kind != "ok" or outcome.is_contradictory


def _guesses_about_cas(unknown: Mapping[str, Json], result: Json, arguments: Json, *, is_stated: bool) -> list[Guess]:
    """Return the guesses that a `cas` needs if no field says whether it swapped."""
    if is_stated:
        return list(filter(None, [spellings.guess_about_flags(unknown)]))
    guesses = guesses_about("cas", unknown, arguments)
    if not _is_echo(result, arguments):
        guesses.append(Guess("cas", (f"result = {json.dumps(result, default=str):.40}",), is_decisive=True))
    return guesses


def _arguments_of_cas(request: Mapping[str, Json]) -> list[Json] | None:
    return next(([request[old], request[new]] for old, new in _PAIRS if old in request and new in request), None)


def _is_echo(result: Json, arguments: Json) -> bool:
    """Return whether the result of a `cas` is empty or repeats its arguments. A 0 or a 1 may be a flag instead."""
    is_argument = type(arguments) is list and result in arguments and result not in (0, 1)
    return is_argument or result in (None, "", arguments)


def _guesses_about_other(f: str, unknown: Mapping[str, Json], returned: Json, *, is_stated: bool) -> list[Guess]:
    """Return the guesses about the fields that may hold the result of an operation, because no known field does."""
    if f in READS and returned is None:
        return [Guess(f, tuple(unknown))] if unknown else []
    if is_stated or (f in READS and returned):
        return []
    # A read that failed often has the zero value of its type, and a flag that says so.
    return guesses_about(f, {name: one for name, one in unknown.items() if one or f not in READS}, None)


def _operation(request: Mapping[str, Json], value: Json, line: int) -> str:
    f = first(request, *_OPERATION)
    if f is None and value and is_transaction(value):
        return "txn"
    if type(f) is int and "key" in request:
        f = _NUMBERED.get(str(f))
    if type(f) is not str:
        raise UnreadableHistory('the record needs the name of its operation, such as "op": "put"', line)
    return f.strip().lower()


def _returned(f: str, value: Json, flat: Mapping[str, Json], output: Json) -> tuple[Json, Json]:
    """Return the value of a completion, and a result that is not that value, and so may name the outcome."""
    reply = _fields(output)
    result = first(reply, "result", "res") if type(output) is dict else output
    if f not in READS and f != "txn":
        return value, None if type(result) is str and result == value else result
    if type(output) is dict and ("input" in flat or not reply.keys().isdisjoint(_USUAL_VALUE)):
        name = next((name for name in RETURNED if name in reply), None)
        returned = reply[name] if name else None
        return value if returned is None and f == "txn" else returned, None if returned is result else result
    if "input" not in flat and value is not None and _word(output) in _OUTCOMES and type(output) is str:
        return value, output  # A table has the columns `value` and `result`.
    if output is not None or (f in READS and ("output" in flat or "result" in flat)):
        return output, None
    return first(flat, *RETURNED) if value is None else value, None


def _says_absent(response: Mapping[str, Json]) -> bool:
    is_not_found = flag(response, spellings.FOUND) is False or bool(flag(response, spellings.NOT_FOUND))
    return is_not_found or any(_word(response.get(name)) in _NO_KEY for name in (*_ERROR, *_STATUS))


def _outcome(f: str, response: Mapping[str, Json], remark: Json, line: int) -> _Outcome:
    """Return the outcome of an operation that has returned. Raises UnreadableHistory."""
    error = first(response, *_ERROR)
    status = first(response, *_STATUS, *(["type"] if str(response.get("type")) in _OUTCOMES else []))
    if response.get("unknown") or any(flag(response, [name]) for name in spellings.UNANSWERED):
        return _Outcome("info")
    if f in READS and (_word(error) in _NO_KEY or _word(status) in _NO_KEY):
        return _Outcome("ok")
    is_stated = error is not None or flag(response, spellings.UNANSWERED) is not None
    error = None if not error or _word(error) in _NO_ERROR else error
    succeeded = flag(response, spellings.SUCCEEDED)
    stated = (status, first(response, *spellings.SUCCEEDED) if succeeded is None else succeeded)
    names_outcome = _word(remark) in _OUTCOMES and (f == "cas" or remark is not False)
    word = next((one for one in stated if one is not None), remark if names_outcome else None)
    kind = ("info" if error else "ok") if word is None else _OUTCOMES.get(_word(word))
    if kind is None:
        raise UnreadableHistory(f"the outcome must be ok, fail or unknown, not {str(word)[:80]}", line)
    if f == "cas":
        return _outcome_of_cas(_Outcome(kind, error, word is not None), word, response, remark)
    if word is False and not error and "exists" in response:  # Porcupine's etcd model sets `ok` only for a cas
        return _Outcome("ok")
    return _Outcome(kind, error, is_stated or word is not None)


def _outcome_of_cas(request: _Outcome, word: Json, response: Mapping[str, Json], remark: Json) -> _Outcome:
    """Return the outcome of a `cas`, given that of its request. An answered request need not have swapped."""
    is_refused = _word(word) in ("false", "mismatch")
    if request.error or (request.kind == "info" and not is_refused):
        return request
    is_refused |= request.kind == "ok" and flag(response, spellings.SUCCEEDED) is False
    swapped = flag(response, spellings.SWAPPED)
    if swapped is None:
        swapped = spellings.as_flag(remark)
    if not is_refused and request.kind == "ok":
        return request if swapped is None else _swapped(swapped)
    # A server also applies a command whose comparison fails.
    if swapped and (remark is True or flag(response, (name for name in spellings.SWAPPED if name != "applied"))):
        return _Outcome("ok", is_contradictory=True)
    return _swapped(False) if is_refused else request


def _swapped(has_swapped: bool) -> _Outcome:
    return _Outcome("ok") if has_swapped else _Outcome("fail", "mismatch")
