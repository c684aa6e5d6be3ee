"""The depth of a search counts only what today's build of the system did."""

import pytest
from tests.harness.search.made_up import finished, searched

from seatrial.engine.coverage import Coverage, ProgramCoverage


def reaching(offset, path="/store", build="a", **more):
    program = ProgramCoverage(hash=path + build, path=path, blocks=9, reached={offset: 0})
    return finished(coverage=Coverage(programs=[program]), cpu_s=1, **more)


@pytest.mark.parametrize(
    ("last", "is_gaining", "blocks"),
    [
        (reaching(1, situations=["overlap kill cut", "site file:1"]), False, 1),
        (reaching(2, "/lib/ld-linux-x86-64.so.2"), False, 1),
        (reaching(2, "/lib/libraft.so.3"), True, 2),
        (reaching(1, situations=["log installed a snapshot"]), True, 1),
        (reaching(2, build="b"), True, 1),
    ],
)
def test_what_counts_as_new(last, is_gaining, blocks, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    totals = searched(reaching(1), reaching(1), last).totals
    assert (totals.is_still_gaining, totals.situations.code) == (is_gaining, blocks)
