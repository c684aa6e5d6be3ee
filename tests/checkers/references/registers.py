"""Registers, from linearizability to eventual consistency."""

from dataclasses import replace
from functools import partial
from itertools import chain, product

from tests.checkers.references.calls import MISMATCH, QUIET, Reference, done, execute, has_order, possible, schedule

EMPTY = frozenset()
WRITES = ("write", "cas", "delete")


def new_value(call):
    return call.argument[1] if call.f == "cas" else call.argument


def step(state, call):
    values = dict(state)
    if call.f == "read":
        return state, values.get(call.key)
    if call.f == "cas" and values.get(call.key) != call.argument[0]:
        return state, MISMATCH
    return frozenset((values | {call.key: new_value(call)}).items()), call.argument


def generate(rng, names=("read", "read", "write", "cas"), *, may_repeat=False, has_final=False):
    keys, repeats = rng.choice(("x", "xy")), may_repeat and rng.random() < 0.5
    written = {key: [None] for key in keys}

    def request(number):
        f, key = rng.choice(names), rng.choice(keys)
        if f in ("read", "delete"):
            return f, key, None
        old, new = rng.choice(written[key][-2:]), rng.randint(1, 2) if repeats else number
        written[key].append(new)
        return f, key, [old, new] if f == "cas" else new

    def spoil(call):
        wrong = {"read": written[call.key], "cas": (MISMATCH, call.argument)}
        return rng.choice(wrong.get(call.f, [call.result]))

    final = [("read", key) for key in keys * 2] if has_final else []
    return execute(rng, schedule(rng, request, final), step, EMPTY, spoil)


def locks(rng):
    calls = schedule(rng, lambda _: ("cas", None, rng.choice(([None, "held"], ["held", None]))))
    return execute(rng, calls, step, EMPTY)


is_linearizable = partial(has_order, step=step, initial=EMPTY)


def in_session(first, second):
    return first.client == second.client and first.precedes(second)


def is_sequential(calls):
    """Lamport, 1979: one order of all operations keeps the order of each client."""
    return has_order(calls, step, EMPTY, in_session)


def keeps_sessions(calls):
    """Terry et al., 1994: each key has an order of writes that every session reads and extends only forwards."""
    return all(
        any(is_sequential(chain(*choice)) for choice in product(*(_halves(call) for call in calls if call.key == key)))
        for key in {call.key for call in calls}
    )


def _halves(call):
    """Return the ways in which a call may have happened, with a compare-and-set as a read and a write."""
    if call.f != "cas" or call.outcome == "fail" or (call.outcome, call.result) == ("ok", MISMATCH):
        return [[call]]
    old, new = call.argument
    read = replace(call, f="read", result=old, end=call.begin, outcome="ok")
    write = replace(call, f="write", argument=new, result=new, begin=call.end, outcome="ok")
    return [[read, write]] if call.outcome == "ok" else [[read, write], []]


def ended_by_errors(calls):
    failed = [call for call in calls if call.outcome == "fail"]

    def session(call):
        return call.client, sum(one.client == call.client and one.end < call.begin for one in failed)

    return [replace(call, client=session(call)) for call in calls]


def _writes(calls, key):
    attempts = [call for call in possible(calls, *WRITES) if call.key == key]
    return [call for call in attempts if (call.outcome, call.result) != ("ok", MISMATCH)]


def _final(calls):
    return [read for read in done(calls, "read") if read.begin > QUIET]


def converges(calls):
    """Vogels, 2009: reads return written values, and after the last write all return the same one of them."""
    for read in done(calls, "read"):
        writes = _writes(calls, read.key)
        allowed = [new_value(write) for write in writes if write.begin < read.end]
        if read.begin < QUIET or not done(writes, *WRITES):
            allowed.append(None)
        if read.result not in allowed:
            return False
    return all(a.result == b.result for a, b in product(_final(calls), repeat=2) if a.key == b.key)


def _at_level(order):
    """Return the definition of a level. The final value must not be one that a session saw and then overwrote."""

    def allows(calls):
        calls = ended_by_errors(calls)
        for final in _final(calls):
            writes = done(_writes(calls, final.key), *WRITES)
            saw = [read for read in done(calls, "read") if (read.key, read.result) == (final.key, final.result)]
            saw += [write for write in writes if new_value(write) == final.result]
            if any(in_session(first, write) for first, write in product(saw, writes)):
                return False
            if any(write.argument[0] == final.result for write in done(writes, "cas")):
                return False
        return converges(calls) and order(calls)

    return allows


def is_durable(calls):
    """No acknowledged write began after the writes of all final values had ended."""
    for key in {call.key for call in calls}:
        values, writes = {read.result for read in _final(calls) if read.key == key}, _writes(calls, key)
        sources = [write for write in writes if new_value(write) in values]
        if not sources and values != {None}:
            continue  # Another checker reports a value that nobody wrote.
        if any(all(source.precedes(write) for source in sources) for write in done(writes, *WRITES)):
            return False
    return True


def transact(state, call):
    values, result = dict(state), []
    for f, key, value in call.argument:
        if f == "w":
            values[key] = value
        result.append([f, key, values.get(key)])
    return frozenset(values.items()), result


def multi_register(rng):
    def part():
        return ["r", rng.choice("xy"), None] if rng.random() < 0.5 else ["w", rng.choice("xy"), rng.randint(1, 3)]

    return execute(rng, schedule(rng, lambda _: ("txn", None, [part(), part()]), size=7), transact, EMPTY)


def written_once(rng):
    def request(key):
        return "txn", None, [["w", key, 1]] if key < 4 else [["r", one, None] for one in rng.sample((1, 2, 3), 2)]

    calls = schedule(rng, request, size=12)
    for call in calls:
        call.result = [[f, key, value or rng.choice((1, None))] for f, key, value in call.argument]
    return calls


def has_no_fork(calls):
    """Jepsen's long-fork: on their common keys, one of any two reads contains the other."""
    reads = [call.result for call in done(calls, "txn") if call.argument[0][0] == "r"]

    def is_ahead(one, other):
        return any(value and ["r", key, None] in other for _, key, value in one)

    return not any(is_ahead(a, b) and is_ahead(b, a) for a, b in product(reads, repeat=2))


def edit(text, call):
    if call.f == "get":
        return text, text
    return (text if call.f == "append" else "") + call.argument, call.argument


def strings(rng):
    def request(_):
        f = rng.choice(("get", "get", "put", "append", "append"))
        return f, "x", None if f == "get" else rng.choice(("a", "b", "ab", ""))

    return execute(rng, schedule(rng, request), edit, "")


with_final = partial(generate, has_final=True)


def at_rest(rng):
    """Return a history in which no unanswered write may be arriving during the final reads, as convergence assumes."""
    calls = with_final(rng)
    unanswered = {new_value(call) for call in possible(calls, *WRITES) if call.outcome == "info"}
    differing = {a.result for a, b in product(_final(calls), repeat=2) if a.key == b.key and a.result != b.result}
    return at_rest(rng) if unanswered & differing else calls


_ALL = ("read", "read", *WRITES)
MODELS = {
    "register": Reference(partial(generate, names=("read", "write"), may_repeat=True), is_linearizable),
    "cas-register": Reference(partial(generate, may_repeat=True), is_linearizable),
    "kv": Reference(partial(generate, names=_ALL, may_repeat=True), is_linearizable),
    "mutex": Reference(locks, is_linearizable),
    "multi-register": Reference(multi_register, partial(has_order, step=transact, initial=EMPTY)),
    "long-fork": Reference(written_once, has_no_fork),
    "string-kv": Reference(strings, partial(has_order, step=edit, initial="")),
    "sessions": Reference(generate, keeps_sessions),
    "durability": Reference(partial(with_final, names=_ALL, may_repeat=True), is_durable),
}
LEVELS = {
    "linearizable": Reference(with_final, is_linearizable),
    "sequential": Reference(with_final, _at_level(is_sequential)),
    "sessions": Reference(with_final, _at_level(keeps_sessions)),
    "eventual": Reference(partial(with_final, names=_ALL, may_repeat=True), converges),
}
