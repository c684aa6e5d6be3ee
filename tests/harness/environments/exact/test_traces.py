"""Following a node's code changes nothing, and the function that did something unusual comes first."""

import subprocess
from pathlib import Path

import pytest

from seatrial.harness.environments.exact.coverage import Block
from seatrial.harness.environments.exact.trial.holds import Place, describe_blocks
from seatrial.harness.environments.exact.trial.traces import Trace

PROGRAM = """
#include <pthread.h>
#include <unistd.h>
int total;
void tick(void) { total++; }
void decide(int round) {
    if (round == 29)
        total = 0;
}
void *work(void *unused) {
    for (int round = 0; round < 30; round++) usleep(5000), tick(), decide(round);
    return unused;
}
int main(void) {
    pthread_t other;
    pthread_create(&other, 0, work, 0);
    work(0);
    pthread_join(other, 0);
}
"""


@pytest.mark.slow
def test_following_a_node_keeps_its_execution_and_shows_the_rare_branch(as_node, tmp_path):
    (tmp_path / "rare.c").write_text(PROGRAM)
    subprocess.run(["cc", "-g", "-pthread", "-o", tmp_path / "rare", tmp_path / "rare.c"], check=True)
    holds = 0
    for seed in range(4):
        plain, _ = as_node(tmp_path / "rare", seed=seed)
        followed, _ = as_node(tmp_path / "rare", seed=seed, follow_node=1)
        assert (followed.digest, followed.coverage, plain.visits) == (plain.digest, plain.coverage, [])
        holds += len(plain.coverage.holds)
    assert holds
    places = describe_blocks({block for _, block in followed.visits}, followed.coverage.programs, Path)
    assert "decide (rare.c:8)" in [place.text for place in Trace(followed.visits, places).seldom_run(0)]


def trace_of(*slices):
    """Return a trace with the blocks of each slice, such as "commit:2", ten milliseconds apart."""
    visits = [(n * 10**7, Block(name, 0)) for n, names in enumerate(slices) for name in names.split()]
    return Trace(visits, {block: Place(block.program.partition(":")[0], block.program) for _, block in visits})


def texts(places):
    return [place.text for place in places]


USUAL = [*["poll:1 commit:1"] * 9, "commit:1 commit:2", "vote:1", "vote:1 vote:2"]


def test_a_status_is_blamed_on_recent_code_that_seldom_runs():
    trace = trace_of(*USUAL, "poll:1 commit:1 commit:2 load:1")
    assert texts(trace.seldom_run(len(USUAL) * 10**7))[:2] == ["load:1", "commit:2"]
