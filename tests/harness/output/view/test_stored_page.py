"""`seatrial view` and `seatrial run --view`: a run on the page, asked by HTTP and seen in a real browser."""

from __future__ import annotations

import json
import re
import subprocess
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import psutil
import pytest
from tests import warm
from tests.harness.output.view.conftest import open_page

pytestmark = pytest.mark.slow

RELEASED = Path(__file__).parents[3] / "released/2e84b85.zip"


@contextmanager
def viewed(*words: str, cwd: Path) -> Iterator[str]:
    """The page's address; it is ended politely."""
    with warm.Process([*warm.SEATRIAL, "view", *words], cwd=cwd) as process:
        yield process.stdout.readline().split()[0]
        assert process.stop() == 0


@pytest.fixture(scope="module")
def old_run(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """That of a release."""
    directory = tmp_path_factory.mktemp("released")
    zipfile.ZipFile(RELEASED).extractall(directory)
    return directory / "run"


@pytest.mark.full
def test_any_moment_of_an_old_run_is_told(old_run: Path) -> None:
    with viewed("run", cwd=old_run.parent) as url, httpx.Client(base_url=url) as client:
        end = client.get("/state").json()
        assert (end["verdict"], [node["state"] for node in end["nodes"]], end["faults"]) == (
            "VALID",
            ["running"] * 3,
            [],
        )
        begin_ns, end_ns, description = end["rates"]["faults"][0]
        during = client.get("/state", params={"at": (begin_ns + end_ns) // 2}).json()
        assert description in [fault["description"] for fault in during["faults"]]
        assert sum(end["rates"]["ok"]) > 0 and end["rates"] == during["rates"]
        assert client.get("/state?at=soon").status_code == 400


@pytest.mark.full
def test_the_chart_follows_a_run_in_which_no_operation_has_ended(tmp_path: Path) -> None:
    (tmp_path / "status.jsonl").touch()
    with viewed(".", cwd=tmp_path) as url, (tmp_path / "status.jsonl").open("a") as statuses:
        for time_ns in (10**9, 5 * 10**9):
            print(f'{{"time_ns":{time_ns},"node":1,"group":"a","role":"leader"}}', file=statuses, flush=True)
            rates = httpx.get(f"{url}/state", timeout=60).json()["rates"]
            assert (set(rates["ok"]), rates["end_ns"]) == ({0}, time_ns + 1)


@pytest.mark.full
def test_other_machines_need_a_token_and_what_is_no_run_is_refused(old_run: Path) -> None:
    for words, says in ((["run", "--listen", "0.0.0.0:0"], "--listen-token"), (["."], "not a run directory")):
        done = warm.run([*warm.SEATRIAL, "view", *words], cwd=old_run.parent, timeout=60)
        assert done.returncode == 64 and says in done.stderr
    with viewed("run", "--listen-token", "secret", cwd=old_run.parent) as url:
        assert httpx.get(f"{url}/state").status_code == 401
        assert httpx.get(f"{url}/state", headers={"Authorization": "Bearer secret"}).status_code == 200


@pytest.fixture(scope="module")
def page() -> Iterator[Any]:
    with open_page("about:blank") as shown:
        yield shown


@pytest.mark.external
def test_the_slider_replays_a_run(old_run: Path, page: Any) -> None:
    with viewed("run", cwd=old_run.parent) as url:
        page.goto(url)
        page.wait_for_selector("#player:not([hidden])")
        assert page.locator("#heal").is_hidden() and not page.locator(".buttons button").count()
        page.focus("#moment")
        page.keyboard.press("Home")
        page.wait_for_function("document.querySelector('#clock').textContent.startsWith('0.0 s')")
        page.keyboard.press("End")
        page.wait_for_function("document.querySelector('#summary').textContent.includes('3 nodes running, no active')")
        page.keyboard.press("Home")
        page.click("#play")
        page.wait_for_function("parseFloat(document.querySelector('#clock').textContent) > 1")
        page.goto("about:blank")


# A checker that holds back the verdict until the test has seen the run without one.
GATE = """
import pathlib, time

def until_opened(run):
    while not pathlib.Path(__file__).with_name("opened").exists():
        time.sleep(0.05)
    return ()
"""
KILL = {"kind": "kill", "target": [1], "at_us": 500_000, "duration_us": 200_000}


@pytest.mark.external
def test_a_run_is_shown_while_it_goes_on_and_then_how_it_ended(tmp_path: Path, page: Any) -> None:
    (tmp_path / "gate.py").write_text(GATE)
    (tmp_path / "plan.json").write_text(json.dumps([KILL]))
    words = (
        "run --view --workload kv --plan plan.json --checker gate.py:until_opened --duration 2s --rate 20 --out shown"
    )
    with warm.Process([*warm.SEATRIAL, *words.split()], cwd=tmp_path, stderr=subprocess.STDOUT) as process:
        url = next(found[1] for line in process.stdout if (found := re.match(r"view +(\S+)", line)))
        # The page's server ends with its input. Keep that open, because a busy browser can be slower than the run.
        children = psutil.Process(process.pid).children()
        server = next(child for child in children if "seatrial.harness.output.view" in child.cmdline())
        with Path(f"/proc/{server.pid}/fd/0").open("wb"):
            assert httpx.get(url.rstrip("/") + "/state", timeout=60, trust_env=False).json()["verdict"] is None
            (tmp_path / "opened").touch()
            page.goto(url)
            page.wait_for_function("document.querySelector('#events').textContent.includes('kill node')")
            page.wait_for_selector("rect.ok")
            page.wait_for_function("document.querySelector('path.arrived')?.getAttribute('d').length > 100")
            page.wait_for_selector("#player")
        assert process.wait(timeout=120) == 0, process.stdout.read()
    page.wait_for_function("document.querySelector('#summary').textContent.includes('seatrial view shown')")
