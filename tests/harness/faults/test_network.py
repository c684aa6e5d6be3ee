"""The descriptions of cuts, which summaries and reports quote."""

from unittest.mock import MagicMock

import pytest

from seatrial.env import Rng
from seatrial.harness.faults.clients import CutClients
from seatrial.harness.faults.network import Isolate, OneWayCut, Partition


@pytest.mark.parametrize("kind", [Partition, Isolate, OneWayCut, CutClients])
@pytest.mark.parametrize(("mode", "words"), [("hold", "traffic held back"), ("reset", "connections reset")])
def test_a_cut_says_what_happens_to_the_traffic(kind, mode, words):
    cluster = MagicMock(**{"others.return_value": (2, 3)})
    description, _ = kind(mode=mode).begin(cluster, Rng(1), (1,))
    assert description.endswith(f" ({words})")
