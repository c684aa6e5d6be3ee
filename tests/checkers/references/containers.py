"""Sets, counters, queues and the invariants of Jepsen's workloads."""

from functools import partial
from itertools import combinations, product

from tests.checkers.references.calls import QUIET, Reference, damaged, done, execute, has_order, possible, schedule

FINAL = [("read", None)] * 2


def grow(elements, call):
    return (elements, sorted(elements)) if call.f == "read" else (elements | {call.argument}, call.argument)


def sets(rng, add="add", final=()):
    def spoil(call):
        if call.f != "read":
            return call.result
        elements = damaged(rng, call.result, 99)
        return sorted(elements if final else {*elements})  # As in Jepsen, only set-full looks at repetitions.

    calls = schedule(rng, lambda number: rng.choice((("read", None, None), (add, None, number))), final)
    return execute(rng, calls, grow, frozenset(), spoil)


def _reads_only_additions(calls, add):
    for read in done(calls, "read"):
        added = {call.argument for call in possible(calls, add) if call.begin < read.end}
        if not added.issuperset(read.result):
            return False
    return True


def loses_nothing(calls, add, quantifier):
    """Jepsen's set-full: what was acknowledged or read is in the final reads, and nothing is repeated or invented."""
    reads = done(calls, "read")
    final = [read.result for read in reads if read.begin > QUIET]
    known = {call.argument for call in done(calls, add)}.union(*(read.result for read in reads if read.begin < QUIET))
    is_kept = all(quantifier(element in result for result in final) for element in known)
    has_repeats = any(len({*read.result}) < len(read.result) for read in reads)
    return is_kept and not has_repeats and _reads_only_additions(calls, add)


def has_no_causal_reverse(calls):
    """Jepsen's comments: a read that contains a write contains all that were acknowledged before it began."""
    writes = [call for call in calls if call.f == "write"]
    return all(
        first.argument in read.result
        for read, first, second in product(done(calls, "read"), writes, writes)
        if first.precedes(second) and second.argument in read.result
    )


def count(total, call):
    return (total, total) if call.f == "read" else (total + call.argument, call.argument)


def counters(rng, final=()):
    deltas = rng.choice(((1, 2), (-3, 0, 5, 20), (7, -(10**9), 10**15)))
    calls = schedule(rng, lambda _: rng.choice((("read", None, None), ("add", None, rng.choice(deltas)))), final)
    return execute(rng, calls, count, 0, lambda call: call.result + (call.f == "read"))


def each_read_is_a_sum(calls, since=0):
    """A read counts the additions that preceded it, and any subset of those that may have."""
    for read in done(calls, "read"):
        adds = [add for add in possible(calls, "add") if add.begin < read.end]
        terms = [[add.argument] if add.precedes(read) else [0, add.argument] for add in adds]
        if read.begin > since and read.result not in map(sum, product(*terms)):
            return False
    return True


def fifo(queue, call):
    if call.f == "enqueue":
        return (*queue, call.argument), call.argument
    if call.f == "drain":
        return (), sorted(queue)
    return queue[1:], queue[0] if queue else None


def bag(queues, call):
    """Step an unordered queue. The state is all contents that it may have, because a dequeue takes any element."""
    following = set()
    for queue in queues:
        for first in range(len(queue) or 1):
            after, result = fifo(queue[first:] + queue[:first], call)
            if call.outcome == "info" or result == call.result:
                following.add(tuple(sorted(after)))
    return frozenset(following), call.result if following else "impossible"


def queues(rng):
    def request(number):
        return rng.choice((("dequeue", None, None), ("enqueue", None, number)))

    return execute(rng, schedule(rng, request, [("drain", None)]), fifo, ())


def delivers_everything(calls):
    """Jepsen's total-queue: what goes in comes out, and nothing else. An unanswered dequeue may have taken one."""
    taken = [(call, call.result) for call in done(calls, "dequeue") if call.result is not None]
    taken += [(call, element) for call in done(calls, "drain") for element in call.result]
    sent = {call.argument: call.begin for call in possible(calls, "enqueue")}
    missing = {call.argument for call in done(calls, "enqueue")} - {element for _, element in taken}
    is_sent = all(element in sent and sent[element] < call.end for call, element in taken)
    return is_sent and len(missing) <= _unanswered_dequeues(calls)


def _unanswered_dequeues(calls):
    return len(possible(calls, "dequeue")) - len(done(calls, "dequeue"))


def all_dequeues_answered(calls):
    return not _unanswered_dequeues(calls)


def responses(f, result):
    """Return a generator of histories in which each call of `f` has an independent random result."""

    def generate(rng):
        return execute(rng, schedule(rng, lambda _: (f, None, None)), lambda *_: (0, result(rng)), 0)

    return generate


def balances(rng):
    first = rng.randint(-1, 10)
    return {"a": first, "b": rng.choices((10 - first, 3, None), (20, 1, 1))[0]}


def keeps_the_total(calls, least):
    reads = [[*call.result.values()] for call in done(calls, "read")]
    return all(None not in read and min(read) >= least for read in reads) and len({*map(sum, reads)}) <= 1


def subkeys(rng):
    return [name if rng.random() < share else None for name, share in (("k_2", 0.3), ("k_1", 0.8), ("k_0", 0.95))]


def sees_earlier_inserts(calls):
    pairs = (pair for read in done(calls, "read") for pair in combinations(read.result, 2))
    return all(earlier or not later for later, earlier in pairs)


def has_unique_ids(calls):
    return all(a.result != b.result for a, b in combinations(done(calls, "generate"), 2))


ids = responses("generate", lambda rng: rng.choice((int, str, float, lambda n: [n]))(rng.randrange(6)))
MODELS = {
    "set": Reference(sets, partial(has_order, step=grow, initial=frozenset())),
    "set-full": Reference(partial(sets, final=FINAL), partial(loses_nothing, add="add", quantifier=any)),
    "broadcast": Reference(
        partial(sets, add="broadcast", final=FINAL), partial(loses_nothing, add="broadcast", quantifier=all)
    ),
    "comments": Reference(partial(sets, add="write"), has_no_causal_reverse),
    "counter": Reference(counters, each_read_is_a_sum),
    "eventual-counter": Reference(partial(counters, final=FINAL), partial(each_read_is_a_sum, since=QUIET)),
    "total-queue": Reference(queues, delivers_everything),
    "queue": Reference(queues, partial(has_order, step=bag, initial=frozenset({()})), all_dequeues_answered),
    "fifo-queue": Reference(queues, partial(has_order, step=fifo, initial=()), all_dequeues_answered),
    "bank": Reference(responses("read", balances), partial(keeps_the_total, least=0)),
    "bank-with-overdrafts": Reference(responses("read", balances), partial(keeps_the_total, least=-100)),
    "sequential": Reference(responses("read", subkeys), sees_earlier_inserts),
    "unique-ids": Reference(ids, has_unique_ids),
    "total-availability": Reference(ids, lambda calls: all(call.outcome == "ok" for call in calls)),
}
