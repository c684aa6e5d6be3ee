"""Bred cases: within the budget, from rare marks, replayed from their seeds, and kept from night to night."""

import json
import shlex
from collections import Counter

import msgspec
import pytest

from seatrial.cli.parser import run_arguments
from seatrial.harness.environments.simulated.budget import malformed, over_budget
from seatrial.simtest.search.campaign import Draw, hunt, run_quietly
from seatrial.simtest.search.checkpoint import Checkpoint
from seatrial.simtest.search.corpus import CHILDREN_MAX, LINE_MAX, Corpus

SHORT = Draw(level="core", duration_us=500_000, nodes=3)


@pytest.mark.full
@pytest.mark.parametrize("level", ["core", "full"])
def test_the_longest_lines_stay_within_the_budget(level):
    for first in range(0, 20 * LINE_MAX, LINE_MAX):
        *parents, seed = range(first, first + LINE_MAX)
        case = Draw(level=level).case(seed, tuple(parents))
        assert (case.seed, malformed(case), over_budget(case)) == (seed, None, None)
        assert all(fault.at_us < case.duration_us for fault in case.faults)


def test_a_case_that_reached_a_rare_mark_has_most_children_until_it_is_replaced():
    corpus = Corpus()
    for seed in range(100):
        corpus.note((seed,), {"common": 1} | ({"rare": 1} if seed == 7 else {}))
    first = Counter(corpus.parent_for(seed) for seed in range(100, 120))
    assert first[()] == 5 and first[7,] >= 13
    assert first[7,] + [corpus.parent_for(seed) for seed in range(120, 200)].count((7,)) == CHILDREN_MAX


def test_the_command_of_a_bred_case_replays_it(capsys):
    case = SHORT.case(9, (3, 5))
    assert case != SHORT.case(9)
    assert run_arguments(shlex.split(SHORT.command(9, "--json", bred_from=(3, 5)))[1:]) == 0
    assert json.loads(capsys.readouterr().out)["outcome"]["digest"] == run_quietly(case).digest


@pytest.mark.slow
@pytest.mark.full
def test_the_next_search_breeds_from_what_the_last_one_found(tmp_path):
    checkpoint = Checkpoint(tmp_path, SHORT)
    corpus = checkpoint.corpus()
    report = hunt(range(24), SHORT, corpus=corpus)
    checkpoint.record(report, last=True)
    assert not report.failing
    assert any(len(parent.line) > 1 for parents in corpus.parents.values() for parent in parents)
    assert Checkpoint(tmp_path, SHORT).corpus() == corpus
    assert Checkpoint(tmp_path, msgspec.structs.replace(SHORT, nodes=5)).corpus() == Corpus()
