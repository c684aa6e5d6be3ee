"""The report tells the final reads from the load."""

import pytest

from seatrial.checkers.access import DECLARED_CHANGE, DECLARED_READ
from seatrial.harness.output.report.loading import Operation
from seatrial.history import Op, OpType


@pytest.mark.parametrize(
    ("f", "node", "is_final"),
    [
        ("read", None, False),
        ("read", 1, True),
        ("final-read", None, True),
        (f"{DECLARED_READ}describe", 1, True),
        ("write", 1, False),
        (f"{DECLARED_CHANGE}add", 1, False),
    ],
)
def test_a_change_that_names_its_node_is_no_final_read(f, node, is_final):
    request = Op(index=0, time_ns=0, client=0, type=OpType.INVOKE, f=f, node=node)
    assert Operation(request, None).is_final is is_final
