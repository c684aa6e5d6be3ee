"""Planting a bug changes what a fresh process imports, that module alone, and leaves this process as it is."""

from __future__ import annotations

import subprocess
import sys

import pytest

from seatrial.simtest.mutants.mutation import Mutant, MutantDisarmed, mutated

MAJORITY = Mutant(
    name="one-is-a-majority",
    summary="One vote is enough.",
    source="a test",
    module="seatrial.server.raft.quorum",
    before="return voters // 2 + 1",
    after="return 1",
    level="core",
)

PROGRAM = """
import sys
import seatrial.server.raft.quorum as before
from seatrial.simtest.mutants.mutation import Mutant, plant
plant(Mutant(name="x", summary="", source="", module={module!r}, before={before!r}, after={after!r}, level="core"))
import seatrial.server.raft.quorum as planted
import seatrial.server.raft.roles as other
from seatrial.sim.case import Case
assert planted is not before
print(before.majority_size(5), planted.majority_size(5), type(other.__loader__).__name__, Case.__name__)
"""


def run(program: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)


@pytest.mark.slow
@pytest.mark.full
def test_planted_bug_is_in_what_is_imported_afterwards() -> None:
    done = run(PROGRAM.format(module=MAJORITY.module, before=MAJORITY.before, after=MAJORITY.after))
    assert done.stdout == "3 1 SourceFileLoader Case\n", done.stderr


@pytest.mark.slow
@pytest.mark.full
def test_bytecode_of_a_planted_bug_is_not_kept() -> None:
    run(PROGRAM.format(module=MAJORITY.module, before=MAJORITY.before, after=MAJORITY.after))
    done = run("from seatrial.server.raft.quorum import majority_size; print(majority_size(5))")
    assert done.stdout == "3\n", done.stderr


@pytest.mark.slow
@pytest.mark.full
def test_planting_what_does_not_fit_is_refused_in_the_process_itself() -> None:
    done = run(PROGRAM.format(module=MAJORITY.module, before="no such text", after=""))
    assert done.returncode != 0
    assert "MutantDisarmed: mutant x: its `before` text occurs 0 times in seatrial.server.raft.quorum" in done.stderr


def test_text_that_occurs_twice_is_refused() -> None:
    with pytest.raises(MutantDisarmed, match="occurs 2 times"):
        mutated(MAJORITY, "return voters // 2 + 1\nreturn voters // 2 + 1\n")
