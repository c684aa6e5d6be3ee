"""The diagram of messages, and its place in the report."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from seatrial.harness.output.report.html import render
from seatrial.harness.output.report.spacetime import draw_messages
from seatrial.history import MessageSeen, to_json

S, MS = 1_000_000_000, 1_000_000


def message(sent_ns: int, took_ms: int | None, source: int = 1, target: int = 2) -> MessageSeen:
    arrived_ns = None if took_ms is None else sent_ns + took_ms * MS
    return MessageSeen(time_ns=sent_ns, source=source, target=target, arrived_ns=arrived_ns)


def test_messages_go_from_line_to_line_late_or_in_time_or_to_nowhere() -> None:
    seen = [message(S, 1), message(S, 500), message(S + 250 * MS, None), message(9 * S, 1), message(S, 1, target=7)]
    drawn = draw_messages(seen, [1, 2, 3], S, 2 * S)
    assert drawn is not None
    assert (drawn["ontime"], drawn["late"]) == ("M0.0 27L1.0 81", "M0.0 27L500.0 81")
    assert (drawn["lost"], drawn["arrived"]) == ("M250.0 27V54", "M1.0 81h0M500.0 81h0")
    assert draw_messages(seen, [1, 2, 3], 3 * S, 4 * S) is None


@pytest.mark.full
def test_a_report_shows_them_around_each_fault_where_they_were_seen(synthetic: Callable[..., Any]) -> None:
    run = synthetic().write()
    assert 'id="messages"' not in render(run).read_text()
    faults = [fault for fault in run.load_faults() if fault.type == "inject"]
    run.messages.write_text("".join(f"{to_json(message(fault.time_ns, 1))}\n" for fault in faults))
    page = render(run).read_text()
    assert page.count('<svg class="spacetime"') == min(10, len(faults)) > 0
