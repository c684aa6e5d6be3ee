"""An accepted finding covers the faults with the same effect, and no others."""

import pytest

from seatrial.checkers.problems import Harm, Signature
from seatrial.harness.faults.registry import FAULTS
from seatrial.harness.search.effects import SAME_EFFECT
from seatrial.harness.search.stored_findings import Cause, Cover, StoredFinding


def test_the_table_names_only_faults_that_exist():
    assert {kind for row in SAME_EFFECT for kind in row} <= set(FAULTS)


@pytest.mark.parametrize(
    ("accepted", "seen", "cover"),
    [
        (("isolate", 3), ("cut partition", 5), Cover.CERTAIN),
        (("isolate", 3), ("cut kill", 3), Cover.POSSIBLE),
        (("isolate", 3), ("pause", 3), Cover.NONE),
        (("kill", 1), ("kill-all", 1), Cover.CERTAIN),
        (("kill-all", 1), ("kill-all", 3), Cover.CERTAIN),
        (("kill", 3), ("kill-all", 3), Cover.NONE),
        (("kill", 1), ("power-failure", 1), Cover.NONE),
        (("kill", 1), ("terminate", 1), Cover.NONE),
    ],
)
def test_faults_are_compared_by_their_effect_on_a_cluster_of_that_size(accepted, seen, cover):
    cause = Cause(harm=Harm.DATA, anomaly="lost", faults=accepted[:1], is_minimal=True)
    entry = StoredFinding(title="", accepted="known", cause=cause, trial={"nodes": accepted[1]})
    assert entry.cover(Signature("lost"), seen[0].split(), seen[1]) is cover
