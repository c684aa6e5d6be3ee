"""Kafka's logs, groups, transactions and compaction, and etcd's watches, as their documentation defines them."""

from collections import Counter
from itertools import chain, combinations, pairwise, product

from tests.checkers.references.calls import Reference, damaged, done, execute, possible, schedule

KEY = "t/0"


def _calls(rng, names, final=(), argument=lambda number: number):
    """Return calls with these names. The first name is that of the write, which alone has an argument."""

    def request(number):
        f = rng.choice(names)
        return f, KEY, argument(number) if f == names[0] else None

    return schedule(rng, request, [(f, KEY) for f in final])


def _append(log, call):
    record = [2 * len(log), call.argument]  # Offsets may have gaps.
    return [*log, record], record


def _is_one_to_one(pairs):
    return all((a[0] == b[0]) == (a[1] == b[1]) for a, b in combinations(pairs, 2))


def logs(rng):
    positions = Counter()

    def step(log, call):
        if call.f == "append":
            return _append(log, call)
        if call.f == "assign":
            positions[call.client] = rng.randint(0, len(log))
            return log, None
        records = log[positions[call.client] :][: 2 if call.f == "poll" else None]
        positions[call.client] += len(records) * (call.outcome == "ok")
        return log, records

    def spoil(call):
        return damaged(rng, call.result, [50, 99]) if call.f in ("poll", "final-read") else call.result

    return execute(rng, _calls(rng, ("append", "poll") * 3 + ("assign",), ["final-read"]), step, [], spoil)


def is_one_log(calls):
    """All clients see one log of sent records in real-time order. Consumers read it in order, and it loses nothing."""
    reads, sent = done(calls, "poll", "final-read"), {call.argument: call for call in possible(calls, "append")}
    seen = [(read, tuple(record)) for read in reads for record in read.result]
    seen += [(call, tuple(call.result)) for call in done(calls, "append")]
    log = sorted({record for _, record in seen})
    if not _is_one_to_one(log) or any(value not in sent or call.precedes(sent[value]) for call, (_, value) in seen):
        return False
    if any(sent[second].precedes(sent[first]) for (_, first), (_, second) in combinations(log, 2)):
        return False
    streams = {}
    for read in reads:
        assigns = [call for call in calls if (call.f, call.client) == ("assign", read.client)]
        stream = streams.setdefault((read.client, sum(call.end < read.begin for call in assigns)), [])
        stream += [log.index(tuple(record)) for record in read.result]
    is_in_order = all(b == a + 1 for stream in streams.values() for a, b in pairwise(stream))
    return is_in_order and all(len(read.result) == len(log) for read in done(calls, "final-read"))


def tails(rng):
    def step(end, call):
        return (end, end) if call.f == "tail" else (end + 1, [end, call.argument])

    return execute(rng, _calls(rng, ("append", "tail")), step, 0)


def has_fresh_tails(calls):
    for first, tail in product(done(calls, "append", "tail"), done(calls, "tail")):
        least = first.result[0] + 1 if first.f == "append" else first.result * (first.client == tail.client)
        if first.precedes(tail) and tail.result < least:
            return False
    return True


def groups(rng):
    def step(state, call):
        log, position, committed = state
        if call.f == "append":
            log, record = _append(log, call)
            return (log, position, committed), record
        if call.f == "consume":
            return (log, len(log) if call.outcome == "ok" else position, committed), {"0": log[position:]}
        if call.f == "offset-commit":
            return (log, position, position), {"0": 2 * position}
        start = {"0": 2 * committed}
        return state, {"start": start, "records": {"0": log[committed:]}} if call.f == "drain" else start

    calls = _calls(rng, ("append", "consume", "offset-commit", "offset-fetch"), ["drain"])
    return execute(rng, calls, step, ([], 0, 0))


def delivers_at_least_once(calls):
    received = [one for call in done(calls, "consume", "drain") for one in call.result.get("records", call.result)["0"]]
    for append in done(calls, "append"):
        if {value for offset, value in received if offset == append.result[0]} != {append.argument}:
            return False
    views = done(calls, "offset-fetch", "drain")
    offsets = {call: call.result.get("start", call.result)["0"] for call in views + done(calls, "offset-commit")}
    return all(offsets[first] <= offsets[view] for first, view in product(offsets, views) if first.precedes(view))


def transforms(rng):
    def step(state, call):
        waiting, output = state
        if call.f == "append":
            return ([*waiting, call.argument], output), [call.argument, call.argument]
        if call.f == "poll":
            return state, output
        name = f"t{call.begin}"
        longer = output + [[offset, f"{value}:{name}"] for offset, value in enumerate(waiting, len(output))]
        if call.f == "finish":
            return state, {"0": longer, "1": longer}
        call.argument = {"name": name, "inputs": waiting, "commits": rng.random() < 0.8}
        return ([], longer) if call.argument["commits"] else state, call.argument

    def spoil(call):
        if call.f != "finish":
            return call.result
        return call.result | {"1": damaged(rng, call.result["1"], [50, "99:t"])}

    return execute(rng, _calls(rng, ("append", "transform", "poll"), ["finish"]), step, ([], []), spoil)


def processes_exactly_once(calls):
    """Both partitions hold each input once. Transactions are whole, and what was read as committed stays."""
    final = done(calls, "finish")[0].result
    first, second = (sorted(text for _, text in final[partition]) for partition in "01")
    values = Counter(int(text.partition(":")[0]) for text in first)
    least, most = (Counter(call.argument for call in some(calls, "append")) for some in (done, possible))
    for call in calls:
        if call.f == "transform":
            present = {f"{value}:{call.argument['name']}" in first for value in call.argument["inputs"]}
            commits = call.argument["commits"]
            allowed = {"ok": {commits}, "fail": {False}, "info": {commits, False}}[call.outcome]
            if len(present) > 1 or not present <= allowed:
                return False
    stays = all(record in final["0"] for poll in done(calls, "poll") for record in poll.result)
    return stays and first == second and least <= values <= most


def compacted(rng):
    def step(log, call):
        if call.f == "put":
            return [*log, [len(log), *call.argument.values()]], [len(log)]
        last = {key: offset for offset, key, _ in log}
        return log, [record for record in log if last[record[1]] == record[0] or rng.random() < 0.2]

    def record(number):
        return {"key": rng.choice("ab"), "value": rng.choice((number, number, None))}

    def spoil(call):
        return call.result if call.f == "put" else damaged(rng, call.result, [50, "a", 99])

    return execute(rng, _calls(rng, ("put", "put", "scan"), ["final-scan"], record), step, [], spoil)


def keeps_last_records(calls):
    """Offsets never change, and a scan misses a record only if a later one of its key may have replaced it."""
    puts, scans = possible(calls, "put"), done(calls, "scan", "final-scan")
    placed = {put: (put.result[0], *put.argument.values()) for put in done(calls, "put")}
    log = {*placed.values(), *(tuple(record) for scan in scans for record in scan.result)}
    if not _is_one_to_one([(offset, (key, value or -offset)) for offset, key, value in log]):
        return False
    for scan in scans:
        sent = [put for put in puts if put.begin < scan.end]
        if any({"key": key, "value": value} not in [put.argument for put in sent] for _, key, value in scan.result):
            return False
        if any(a[0] >= b[0] for a, b in pairwise(scan.result)):
            return False
        if any(_is_missing(placed[put], scan, sent) for put in placed if put.precedes(scan)):
            return False
    return True


def _is_missing(record, scan, sent):
    offset, key, value = record
    shown = [one for one in scan.result if one[1] == key]
    if shown and shown[-1][0] >= offset:
        return False
    later = [put for put in sent if put.outcome == "info" or put.result[0] > offset]
    if any(put.argument["key"] == key for put in later):  # It may take effect during the scan.
        return False
    if scan.f == "scan":  # It may end early, and a tombstone may be removed ahead of it.
        return value is not None and any(one[0] >= offset for one in scan.result)
    return value is not None or any(one[2] is not None for one in shown[-1:])


def watches(rng):
    def step(revisions, call):
        if call.f == "change":
            revision = len(revisions) + 1
            return [*revisions, [[revision, *change] for change in call.argument.items()]], revision
        start = rng.randint(1, 2)
        return revisions, {"from": start, "told": revisions[start - 1 :]}

    def spoil(call):
        if call.f == "change":
            return call.result
        told = call.result["told"]
        torn = [[event] for response in told for event in response]
        return {"from": rng.randint(1, 2), "told": rng.choice((torn, damaged(rng, told, [[9, "a", 99]])))}

    def change(number):
        return dict.fromkeys(rng.choice(("a", "b", "ab")), number)

    return execute(rng, _calls(rng, ("change", "watch"), ["watch"], change), step, [], spoil)


def delivers_each_change(calls):
    """etcd's guarantees: a watch is ordered, unique, reliable and atomic, over one history of revisions."""
    changes = {max(call.argument.values()): call for call in possible(calls, "change")}
    revisions = {(call.result, value) for value, call in changes.items() if call.outcome == "ok"}
    streams = {watch: [*chain(*watch.result["told"])] for watch in done(calls, "watch")}
    for watch, events in streams.items():
        if any(value not in changes or watch.precedes(changes[value]) for _, _, value in events):
            return False
        revisions |= {(revision, value) for revision, _, value in events}
    log = [[[at, key, value] for key in changes[value].argument] for at, value in sorted(revisions)]
    for watch in streams:
        due = [events for events in log if events[0][0] >= watch.result["from"]]
        if watch.result["told"] != due[: len(watch.result["told"])]:
            return False
    return _is_one_to_one(revisions)


MODELS = {
    "log": Reference(logs, is_one_log),
    "log-sessions": Reference(tails, has_fresh_tails),
    "groups": Reference(groups, delivers_at_least_once),
    "transactions": Reference(transforms, processes_exactly_once),
    "compacted": Reference(compacted, keeps_last_records),
    "watches": Reference(watches, delivers_each_change),
}
