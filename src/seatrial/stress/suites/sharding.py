"""Divides the tests of a command among the jobs of `--shard`."""

from __future__ import annotations

import hashlib
from dataclasses import replace

from seatrial.inputs.shards import Shard
from seatrial.stress.suites.model import Program, Suite
from seatrial.text.surrogates import encode_json


def part_of(suite: Suite, shard: Shard) -> Suite:
    """Return every N-th test. Those of other shards remain its neighbours, so each program can still run whole."""
    own = set(shard.part_of(_names_in(suite)))
    programs = []
    for program in suite.programs:
        cases = [case for case in program.cases if (case.group, case.name) in own]
        foreign = frozenset(case.name for case in program.cases if (case.group, case.name) not in own)
        programs.append(Program(cases, program.whole, program.neighbours + len(foreign), foreign))
    return replace(suite, programs=programs)


def digest_of(suite: Suite) -> str:
    """Return a digest of the names of all tests. Shards cover them all only if they agree on it."""
    return hashlib.sha256(encode_json(_names_in(suite))).hexdigest()[:16]


def _names_in(suite: Suite) -> list[tuple[str, str]]:
    return sorted({(case.group, case.name) for case in suite.cases})
