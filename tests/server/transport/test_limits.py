"""The largest entry that may be proposed fits a frame."""

from __future__ import annotations

from seatrial.server.raft.ids import GroupId, Index, NodeId, Term
from seatrial.server.raft.messages import COMMAND, ENTRY_BYTES_MAX, AppendEntries, Entry
from seatrial.server.transport.codec import encode_message
from seatrial.server.transport.limits import Limits


def test_the_largest_entry_fits_a_frame_also_of_nodes_of_before() -> None:
    entry = Entry(Term(1), Index(1), COMMAND, bytes(ENTRY_BYTES_MAX))
    message = AppendEntries(NodeId(1), NodeId(2), Term(1), Index(0), Term(0), Index(0), [entry])
    size = encode_message(GroupId(7), message, [])
    assert size <= 64 << 20 <= Limits().frame_bytes_max
