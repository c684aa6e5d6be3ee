"""Stores with a base file and a log, generated from a seed, that run on a file system in memory.

A store is created, takes writes, compacts its log three times, and is reopened after a crash. Most stores have one
mistake, an omitted sync or two swapped calls, in one of those routines or in one run of it.
"""

import random
from collections import Counter

from seatrial.harness.environments.local.persistence import Operation, Tree
from seatrial.harness.explore.records import Incarnation, Phase, Step
from seatrial.harness.workloads.base import Completion, Request
from seatrial.history import OpType

HEADER = b"base\n"
REPLACE = [("open", "new"), ("empty", "new"), ("dump", "new"), ("sync", "new"), ("rename", "new"), ("sync", ".")]
IN_PLACE = [("open", "base"), ("dump", "base"), ("sync", "base")]
TRIM = [("empty", "log"), ("sync", "log")]


def generate(seed):
    """Return a function that gives the calls of the nth run of a routine."""
    rng = random.Random(seed)
    save = rng.choice((REPLACE, IN_PLACE))
    routines = {
        "create": [("open", "log"), *TRIM, *rng.choice((REPLACE, IN_PLACE))],
        "write": [("append", "log"), ("sync", "log")],
        "compact": save + TRIM,
        "reopen": rng.choice(([("sync", "base"), ("sync", "log")], save + TRIM)),
    }
    faulty = rng.choice(list(routines))
    runs = rng.choice(([0], [1], range(99))) if faulty in ("write", "compact") else [0]
    calls = list(routines[faulty])
    if rng.random() < 0.6:
        del calls[rng.choice([index for index, (name, _) in enumerate(calls) if name == "sync"])]
    elif swappable := [index for index in range(1, len(calls)) if calls[index - 1][0] == "sync"]:
        index = rng.choice(swappable)
        calls[index - 1 : index + 1] = calls[index], calls[index - 1]
    return lambda routine, nth: calls if routine == faulty and nth in runs else routines[routine]


class Store:
    """One run of a store, from the `state` after a crash or from nothing. `lost` is what it no longer has."""

    def __init__(self, code, state=None):
        self._code, self._runs = code, Counter()
        operations = list(state.operations) if state else []
        if state and not state.unsynced_remain:
            operations = [operation._replace(external=True, phase="") for operation in operations]
        self._tree = Tree(operations)
        steps = list(state.steps) if state else []
        self.run = Incarnation(configuration={}, operations=operations, first=len(operations), steps=steps)
        is_new = not self._content("base").startswith(HEADER)
        self._keys = [] if is_new else (self._content("base")[len(HEADER) :] + self._content("log")).split()
        self.lost = {step.request.key.encode() for step in steps if step.ok} - set(self._keys)
        self._perform("create" if is_new else "reopen", Phase.RECOVERY if state else Phase.FIRST_BOOT)
        if state:
            self._write(2, Phase.RECOVERED)
            return
        for _ in range(3):
            self._write(3, Phase.STEADY)
            self._perform("compact", Phase.MAINTENANCE + "compact")
        self._write(3, Phase.STEADY)

    def _content(self, name):
        return self._tree.content(name) if name in self._tree.paths() else b""

    def _write(self, count, phase):
        for _ in range(count):
            key, sent = f"k{len(self.run.steps)}", len(self.run.operations)
            self._keys.append(key.encode())
            self._perform("write", phase)
            self.run.steps.append(
                Step(Request("write", key), Completion(type=OpType.OK), sent, len(self.run.operations))
            )

    def _perform(self, routine, phase):
        moved = {}  # An open file keeps its identity when it is renamed.
        for call, name in self._code(routine, self._runs[routine]):
            if operation := self._operation(call, moved.get(name, name)):
                self.run.operations.append(operation._replace(phase=str(phase)))
                self._tree.apply(operation)
            if call == "rename":
                moved[name] = "base"
        self._runs[routine] += 1

    def _operation(self, call, name):
        file, size = self._tree.paths().get(name, 0), len(self._content(name))
        match call:
            case "open" if not file:
                return Operation("create", name, len(self._tree.files) + 1, new=(0, name))
            case "empty" if size:
                return Operation("truncate", name, file)
            case "append":
                return Operation("write", name, file, offset=size, data=self._keys[-1] + b"\n")
            case "dump":
                return Operation("write", name, file, data=HEADER + b"".join(key + b"\n" for key in self._keys))
            case "sync":
                return Operation("sync", name, file)
            case "rename":
                return Operation("rename", name, file, old=(0, name), new=(0, "base"), target="base")
        return None
