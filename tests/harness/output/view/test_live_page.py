"""The live page in a real browser: what each button does to the cluster."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from typing import Any

import httpx
import pytest
from tests import warm
from tests.harness.output.view.conftest import open_page

pytestmark = [pytest.mark.slow, pytest.mark.external]


@pytest.fixture(scope="module")
def control() -> Iterator[httpx.Client]:
    with warm.Process([*warm.SEATRIAL, "up", "--json", "--topic", "orders:1"]) as process:
        with httpx.Client(base_url=json.loads(process.stdout.readline())["control"], timeout=60) as client:
            yield client
        assert process.stop() == 0


@pytest.fixture(scope="module")
def page(control: httpx.Client) -> Iterator[Any]:
    with open_page(str(control.base_url)) as shown:
        yield shown


@pytest.mark.parametrize(
    ("button", "fault", "state"),
    [
        ("#kill-1", "kill", "down"),
        ("#pause-2", "pause", "paused"),
        ("#isolate-3", "isolate", "running"),
        ("#cut-clients-1", "cut-clients", "running"),
    ],
)
@pytest.mark.sampled(1)
def test_a_node_s_buttons_do_and_undo(page: Any, control: httpx.Client, button: str, fault: str, state: str) -> None:
    node = int(button[-1])
    page.click(button)
    page.wait_for_selector(".undo")
    (begun,) = control.get("/faults").json()
    assert (begun["fault"], begun["targets"]) == (fault, [node])
    assert control.get("/nodes").json()[node - 1]["state"] == state
    if fault == "isolate":
        page.wait_for_selector("#network .isolated")
    page.click(f"#undo-{begun['id']}")
    page.wait_for_selector(button)
    assert control.get("/faults").json() == []
    assert control.get("/nodes").json()[node - 1]["state"] == "running"


def test_a_node_is_restarted_with_nothing_to_undo(page: Any, control: httpx.Client) -> None:
    before = control.get("/nodes").json()[1]["pid"]
    with page.expect_response("**/faults"):
        page.click("#restart-2")
    deadline = time.monotonic() + 60
    while under_way := control.get("/faults").json():
        assert time.monotonic() < deadline, under_way
        time.sleep(0.1)
    after = control.get("/nodes").json()[1]
    assert after["state"] == "running" and after["pid"] != before


def test_a_link_is_cut_slowed_down_and_healed_by_keyboard(page: Any, control: httpx.Client) -> None:
    page.focus("#link-1-2")
    page.keyboard.press("Enter")
    for button, state in (("#cut-link", "cut"), ("#slow-link", "slow")):
        page.click(button)
        page.wait_for_selector(f"#link-1-2.{state}")
        assert control.get("/faults").json()[0]["links"] == [[1, 2], [2, 1]]
        page.click("#heal-link")
        page.wait_for_selector("#link-1-2:not(.cut, .slow)")
        assert control.get("/faults").json() == []


def test_the_last_verdict_on_an_application_is_shown_as_text(page: Any, control: httpx.Client) -> None:
    assert control.post("/records", json={"topic": "orders", "count": 3, "value": "<b>{n}</b>"}).status_code == 202
    asked = {"input": "orders", "output": "orders", "exactly_once": True}
    assert control.post("/verdict", json=asked).json()["validity"] == "VALID"
    page.wait_for_function("document.querySelector('#judged').textContent.includes('3 records went in, 3 came out')")
    control.post("/records", json={"topic": "shipped", "count": 1, "value": "<b>{n}</b> again"})
    control.post("/verdict", json={"input": "orders", "output": "shipped", "settle_s": 1})
    page.wait_for_function("document.querySelector('#judged').textContent.includes(\"invented: '<b>1</b> again'\")")


def test_everything_is_undone_at_once_and_told(page: Any, control: httpx.Client) -> None:
    for node in (1, 2):
        assert control.post("/faults", json={"fault": "pause", "target": node}).status_code == 201
    page.wait_for_function("document.querySelectorAll('.undo').length === 2")
    page.click("#heal")
    healthy = "builtin: 3 of 3 nodes running, no active faults"
    page.wait_for_function(f"document.querySelector('#summary').textContent === '{healthy}'")
    assert "healed: pause node 2" in page.inner_text("#events")
    assert "orders/0" in page.inner_text("#groups")
