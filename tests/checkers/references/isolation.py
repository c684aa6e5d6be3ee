"""Isolation levels: those of `_isolation_reference`, and the others as Adya's graphs over every commit order."""

from functools import partial
from itertools import permutations

from tests.checkers.references.calls import Reference

import _isolation_reference
from _isolation_reference import holds, stale_history
from _random_transactions import history_of, random_history, run
from seatrial.checkers.base import Evidence


def generate(rng, write):
    return rng.choice((random_history, stale_history))(rng, write, transactions=rng.randint(2, 5))


def _graph(order):
    """Return the dependencies and anti-dependencies of a commit order, or None if a read fits no version."""
    objects, versions = {}, {key: [(None, None)] for one in order for _, key, _ in one.asked}
    depends, reads = set(), []
    for place, one in enumerate(order):
        for f, key, value in one.told:
            if f != "r":
                run([[f, key, value]], objects)
                depends |= {(writer, place) for writer, _ in versions[key][1:]}
                versions[key].append((place, objects[key]))
            elif one.outcome == "ok":
                states = [state for _, state in versions[key]]
                state = tuple(value) or None if isinstance(value, list) else value
                if state not in states:
                    return None
                reads.append((place, key, states.index(state)))
    depends |= {(versions[key][at][0], reader) for reader, key, at in reads if at}
    misses = {(reader, writer) for reader, key, at in reads for writer, _ in versions[key][at + 1 :]}
    return [{(a, b) for a, b in edges if a != b} for edges in (depends, misses)]


def _closure(edges):
    longer = edges | {(a, d) for a, b in edges for c, d in edges if b == c}
    return edges if longer == edges else _closure(longer)


def _sees_dependencies(order, depends, misses):
    return not any((writer, reader) in depends for reader, writer in misses)


def _has_no_g_single(order, depends, misses):
    return _sees_dependencies(order, _closure(depends), misses)


def _has_no_g_update(order, depends, misses):
    updates = {place for place, one in enumerate(order) for f, _, _ in one.asked if f != "r"}
    for reader in range(len(order)):
        edges = {edge for edge in depends | misses if {*edge} <= {reader, *updates}}
        if (reader, reader) in _closure(edges):
            return False
    return True


def _by_graph(made, base, rule):
    if not holds(made, base):
        return False
    possible = [one for one in made if one.outcome != "fail"]
    committed = sum(one.outcome == "ok" for one in made)
    for size in range(committed, len(possible) + 1):
        for order in permutations(possible, size):
            graph = sum(one.outcome == "ok" for one in order) == committed and _graph(order)
            if graph and rule(order, *graph):
                return True
    return False


DEFINITIONS = {
    **{one: partial(holds, level=one) for one in (*_isolation_reference.LEVELS, *_isolation_reference.PARTLY_CHECKED)},
    "consistent-view": partial(_by_graph, base="read-committed", rule=_has_no_g_single),
    # A history does not show start points. If all come first, G-SIb is G-single.
    "forward-consistent-view": partial(_by_graph, base="read-committed", rule=_has_no_g_single),
    # Likewise, each read is an action with a snapshot of its own. Only the committed reads of PL-MSR are observable.
    "monotonic-snapshot-read": partial(holds, level="read-committed"),
    "update-serializable": partial(_by_graph, base="read-committed", rule=_has_no_g_update),
    "update-atomic": partial(_by_graph, base="read-atomic", rule=_sees_dependencies),
    "parallel-snapshot-isolation": partial(_by_graph, base="read-atomic", rule=_has_no_g_single),
}


def reference(model, level):
    return Reference(
        partial(generate, write="append" if model == "list-append" else "w"),
        DEFINITIONS[level],
        lambda _: level in _isolation_reference.LEVELS,
        lambda made: Evidence(history=history_of(made)),
    )
