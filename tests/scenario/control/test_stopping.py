"""Stopping `seatrial up` while a request waits for an application, or before a test has made its final check."""

from __future__ import annotations

import asyncio

import httpx
import pytest

from seatrial.scenario import ScenarioCluster
from seatrial.scenario.control import up
from seatrial.scenario.control.api import ControlApi


@pytest.mark.full
@pytest.mark.slow
async def test_a_waiting_request_gets_an_error_when_the_cluster_stops(cluster: ScenarioCluster) -> None:
    async with cluster.feed("orders", count=1):
        pass
    control = ControlApi(cluster)
    async with httpx.AsyncClient(transport=httpx.ASGITransport(control.app), base_url="http://127.0.0.1") as client:
        waiting = asyncio.ensure_future(client.post("/drain", json={"input": "orders", "group": "shop"}))
        await asyncio.sleep(0.5)
        await control.stop()
        response = await waiting
    assert (response.status_code, "was stopped" in response.json()["error"]) == (409, True)


@pytest.mark.full
@pytest.mark.slow
async def test_the_check_of_an_unfinished_test_says_that_it_ran_out_of_time(cluster, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(up, "UNFINISHED_CHECK_S", 0)
    await up._verify_unfinished(ControlApi(cluster, runs=tmp_path, test="unfinished"))
    (kept,) = tmp_path.glob("*-unfinished-*/verdict.json")
    for text in (capsys.readouterr().err, kept.read_text()):
        assert "could not be checked within" in text
