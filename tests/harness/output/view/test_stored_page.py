"""`seatrial view` and `seatrial run --view`: a run on the page, asked by HTTP and seen in a real browser."""

from __future__ import annotations

import re
import subprocess
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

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
    process = subprocess.Popen([*warm.SEATRIAL, "view", *words], cwd=cwd, stdout=subprocess.PIPE, text=True)
    try:
        assert process.stdout is not None
        yield process.stdout.readline().split()[0]
        process.terminate()
        assert process.wait(timeout=30) == 0
    finally:
        process.kill()
        process.wait()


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


@pytest.mark.external
def test_the_slider_replays_a_run(old_run: Path) -> None:
    with viewed("run", cwd=old_run.parent) as url, open_page(url) as page:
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


@pytest.mark.external
def test_a_run_is_shown_while_it_goes_on_and_then_how_it_ended(tmp_path: Path) -> None:
    words = ["run", "--view", "--workload", "kv", "--faults", "kill", "--duration", "15s", "--out", "shown"]
    words += ["--rate", "40"]
    with open_page("about:blank") as page:
        process = subprocess.Popen([*warm.SEATRIAL, *words], cwd=tmp_path, stderr=subprocess.PIPE, text=True)
        try:
            assert process.stderr is not None
            url = next(found[1] for line in process.stderr if (found := re.match(r"view +(\S+)", line)))
            seen = "document.querySelector('#summary').textContent"
            # The page's server ends with its input. Keep that open, because a busy browser can be slower than the run.
            children = psutil.Process(process.pid).children()
            server = next(child for child in children if "seatrial.harness.output.view" in child.cmdline())
            with Path(f"/proc/{server.pid}/fd/0").open("wb"):
                assert httpx.get(url.rstrip("/") + "/state", timeout=60, trust_env=False).json()["verdict"] is None
                page.goto(url)
                page.wait_for_function("document.querySelector('#events').textContent.includes('kill node')")
                page.wait_for_selector("rect.ok")
                page.wait_for_function("document.querySelector('path.arrived')?.getAttribute('d').length > 100")
                page.wait_for_selector("#player")
            process.communicate(timeout=120)
            page.wait_for_function(f"{seen}.includes('seatrial view shown')")
            assert process.returncode == 0
        finally:
            process.kill()
            process.wait()
