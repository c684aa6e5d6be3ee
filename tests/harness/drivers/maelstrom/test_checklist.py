"""A Maelstrom node gets the whole checklist, although it has no file in which to ask for it."""

import sys
from pathlib import Path

import pytest

from seatrial.cli.doctor.checklist import run_checklist
from seatrial.harness.search.checklist.items import Checklist
from seatrial.harness.search.checklist.opening import planned_items
from seatrial.harness.search.checklist.table import CHECKLIST
from seatrial.harness.search.draw.facts import Facts
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.search.probes import first_facts

NODE = f"maelstrom:{sys.executable} -IS {Path(__file__).with_name('logging_node.py')}"


def test_every_item_is_listed():
    assert [item.name for item in planned_items(Space.of({"system": NODE}), 1)] == list(CHECKLIST)


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(("flaw", "state"), [("", "passed"), ("keeps-torn-record", "failed")])
def test_a_torn_record_must_not_hide_later_writes(flaw, state, engine, tmp_path):
    settings = {"nodes": 1, "environment": "exact", "seed": 1, "bundle": False, "deletions": "never"}
    space = Space.of({"system": f"{NODE} {flaw}", **settings})
    checklist = Checklist(item for item in planned_items(space, 1) if item.name == "write-cut-short")
    (item,) = run_checklist(checklist, Facts(first_facts(space)), space, tmp_path)
    assert item.state == state, item.detail
    assert ("lost-write" in item.detail) == bool(flaw)
