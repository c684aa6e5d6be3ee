"""The pipelined pairs of the side-by-side suite, on the built-in server alone."""

from __future__ import annotations

import contextlib

import pytest
from about_order import pipelined
from client_brokers import started_brokers
from conversation import Conversation


@pytest.mark.slow
@pytest.mark.full
def test_a_request_sees_the_effect_of_the_one_before_it() -> None:
    with started_brokers(1) as brokers, contextlib.closing(Conversation(str(brokers.addresses[1].kafka))) as talk:
        talk.wait_for_coordinators()
        assert dict(pipelined(talk)) == {
            "ListOffsets: behind Produce": list(range(2, 12)),
            "ListOffsets: behind DeleteRecords": list(range(1, 11)),
            "OffsetFetch: behind OffsetCommit": list(range(1, 11)),
        }
