"""What the page promises: everything is on it, nothing outside it is needed, and big runs stay small and quick."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from dataclasses import replace
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

import pytest
from tests.harness.output.view.conftest import open_page

from seatrial.harness.output.report.html import render
from seatrial.harness.output.report.summary import MalformedVerdict, RunSummary
from seatrial.harness.output.report.synopsis import synopsis
from seatrial.harness.output.rundir import RunDirectory
from seatrial.history import FaultEvent, MalformedRecord, Op, OpType, to_json

Synthetic = Callable[..., Any]
InBrowser = Callable[[Path], str]
VOID = frozenset({"meta", "line", "rect", "path", "circle", "br"})
STALL = {
    "problems": [{"signature": {"anomaly": "majority-stalls"}, "message": "no write was acknowledged"}],
    "stories": [{"signature": {"anomaly": "majority-stalls"}, "stalled_nodes": ["node 1: follower in term 2"]}],
}


class Page(HTMLParser):
    """A page's text, links, elements by id and class; fails on elements that are not closed in order."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.text = ""
        self.links: list[str] = []
        self.classes: list[str] = []
        self.ids: list[str] = []
        self.data = ""
        self._open: list[str] = []
        self._optional = frozenset({"li", "td", "th", "tr", "dt", "dd", "p"})
        self.feed(path.read_text(encoding="utf-8"))
        assert self._open == [], f"left open: {self._open}"

    def handle_starttag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        values = {name: value or "" for name, value in attributes}
        self.links += [values[name] for name in ("href", "src") if name in values]
        self.classes += values.get("class", "").split()
        self.ids += [values["id"]] if "id" in values else []
        if tag not in VOID:
            self._open.append(tag)

    def handle_startendtag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        self.handle_starttag(tag, attributes)
        if tag not in VOID:
            self._open.pop()

    def handle_endtag(self, tag: str) -> None:
        assert self._open, f"</{tag}> closes nothing"
        assert self._open.pop() == tag, f"</{tag}> closes another element"

    def handle_data(self, data: str) -> None:
        if self._open and self._open[-1] == "script":
            self.data = self.data or data
        elif self._open and self._open[-1] != "style":
            self.text += data + " "


@pytest.mark.full
@pytest.mark.parametrize("validity", ["VALID", "INVALID", "UNKNOWN", "UNFINISHED"])
def test_the_page_is_whole_html_that_needs_nothing_from_outside(synthetic: Synthetic, validity: str) -> None:
    run = synthetic(seconds=6.0, rate=60.0).write(validity)
    path = render(run)
    assert path == run.report
    page = Page(path)
    assert validity in page.text
    assert not re.search(r"https?://|//[a-z]+\.[a-z]+|@import|url\(", path.read_text())
    for link in page.links:
        assert link[1:] in page.ids if link.startswith("#") else (run.root / link).is_file(), f"{link} leads nowhere"
    assert len(page.ids) == len(set(page.ids))


def test_the_verdict_comes_first_with_its_reason_the_seed_and_the_replay_command(synthetic: Synthetic) -> None:
    run = synthetic(seconds=6.0, rate=60.0).write("INVALID")
    page = Page(render(run))
    verdict = json.loads(run.verdict.read_text())
    reason = verdict["checkers"][1]["anomalies"][0]["message"]  # the earliest anomaly
    first = page.text.index("INVALID", page.text.index("Light / dark"))
    assert first < page.text.index(reason[1:]) < page.text.index(verdict["replay"]) < page.text.index("Timeline")
    assert "seed 7" in page.text


@pytest.mark.parametrize("validity", ["INVALID", "UNKNOWN"])
def test_a_failure_begins_with_its_reason_and_then_has_its_timeline(synthetic: Synthetic, validity: str) -> None:
    run = synthetic().write(validity)
    signature = {"anomaly": "no-recovery"}
    fact = {"rule": "sync-before-acknowledging", "text": "node 3 did not sync", "node": 3, "time_ns": 1}
    life = {"facts": [fact | {"is_breach": True}]}
    story = {
        "signature": signature,
        "complaint": {"node": 3, "text": "<torn>", "count": 2, "spared": [1]},
        "life": life,
    }
    changes = {"problems": [{"signature": signature, "message": "no write"}], "stories": [story], "node_ids": [3]}
    html = render(run, json.loads(run.verdict.read_text()) | changes).read_text()
    in_order = [
        "<b>Why:</b> node 3 did not sync",
        "never did: &#34;&lt;torn&gt;",
        'id="timeline"',
        'id="life"',
        'id="story"',
    ]
    assert sorted(in_order, key=html.index) == in_order
    assert html.index('<p class="why') == html.index('<p class="why lead"><b>Why:')


def test_an_unknown_verdict_says_why_and_that_it_is_no_pass(synthetic: Synthetic) -> None:
    page = Page(render(synthetic(seconds=6.0, rate=60.0).write("UNKNOWN")))
    assert "No pause had an observable effect. This is not a pass." in page.text


def test_the_page_counts_acknowledged_operations_as_the_run_does(synthetic: Synthetic) -> None:
    """The console has only the run's count, which takes in final reads."""
    run = synthetic(seconds=6.0, rate=60.0).write("VALID")
    read = Op(index=10**6, time_ns=5_900_000_000, client=999, type=OpType.INVOKE, f="final-read", key="log/0")
    with run.history.open("a") as file:
        for op in (read, replace(read, index=read.index + 1, type=OpType.OK, value=[])):
            file.write(to_json(op) + "\n")
    counted = run.history.read_text().count('"type":"ok"')
    page = Page(render(run))
    assert f"found no anomaly in {counted:,} acknowledged operations" in page.text


def test_every_anomaly_is_shown_with_its_message_and_each_of_its_operations(synthetic: Synthetic) -> None:
    run = synthetic(seconds=8.0, rate=100.0).write("INVALID")
    page = Page(render(run))
    ops = {op.index: op for op in run.load_history()}
    for checker in json.loads(run.verdict.read_text())["checkers"]:
        for anomaly in checker["anomalies"]:
            assert page.text.lower().count(anomaly["message"].lower()) >= 1
            for index in anomaly["ops"]:
                assert f"client {ops[index].client} " in page.text
    assert page.classes.count("bar") >= 5
    assert "open" in page.classes  # an operation whose outcome nobody knows has no end


def test_many_anomalies_are_all_listed(synthetic: Synthetic) -> None:
    run = synthetic(seconds=6.0, rate=60.0).write("INVALID")
    verdict = json.loads(run.verdict.read_text())
    found = [{"name": "lost-write", "message": f"value number {n} is gone", "ops": [0]} for n in range(300)]
    verdict["checkers"][0]["anomalies"] = found
    run.verdict.write_text(json.dumps(verdict))
    page = Page(render(run))
    assert all(f"value number {n} is gone" in page.text.lower() for n in range(300))
    assert "In all, 301 anomalies were found." in page.text


@pytest.mark.full
def test_every_fault_is_shown_with_whether_it_bit_and_its_evidence(synthetic: Synthetic) -> None:
    made = synthetic(seconds=14.0, rate=60.0)
    run = made.write("VALID")
    page = Page(render(run))
    assert page.classes.count("fault") == len(made.outages)
    for event in run.load_faults():
        assert event.description in page.text
        for name in event.evidence or {}:
            assert name.replace("_", " ") in page.text
    assert "had no effect" in page.text
    assert "the run was about to end" in page.text  # why the last fault was skipped


@pytest.mark.full
def test_every_node_has_a_lane_with_its_roles_and_outages(synthetic: Synthetic) -> None:
    page = Page(render(synthetic(seconds=14.0, rate=60.0).write("VALID")))
    for node in (1, 2, 3):
        assert f"Node {node}" in page.text
    assert {"leader", "follower", "down", "hit", "term"} <= set(page.classes)


def test_every_checker_is_shown_with_its_verdict_and_figures(synthetic: Synthetic) -> None:
    run = synthetic(seconds=6.0, rate=60.0).write("INVALID")
    page = Page(render(run))
    for checker in json.loads(run.verdict.read_text())["checkers"]:
        assert checker["checker"] in page.text
    assert "longest unavailability s" in page.text
    assert page.text.rindex("INVALID") < page.text.index("raft-invariants")  # the worst first


def test_what_a_cluster_said_cannot_break_out_of_the_page(tmp_path: Path) -> None:
    run = RunDirectory(tmp_path)
    evil = '</script><script>alert("x")</script>'
    op = Op(index=0, time_ns=1, client=0, type=OpType.INVOKE, f=evil, key=evil, value=evil)
    run.history.write_text(to_json(op) + "\n")
    fault = FaultEvent(time_ns=5, type="inject", id=1, fault=evil, description=evil, targets=(1,))
    run.faults.write_text(to_json(fault) + "\n")
    (run.node(1)).mkdir(parents=True)
    (run.node(1) / "stderr.log").write_text(evil)
    path = render(run)
    assert path.read_text().count("<script") == 2
    assert json.loads(Page(path).data)["faults"][0][3] == evil


def test_the_timeline_labels_the_pauses_that_seatrial_itself_caused(synthetic: Synthetic) -> None:
    run = synthetic(seconds=2, rate=20).write()
    assert "Seatrial paused" not in render(run).read_text()
    pause = {"time_ns": 10**9, "end_ns": 125 * 10**7, "nodes": [1, 2, 3], "purpose": "to check the clients"}
    run.observations.write_text(json.dumps({"claims": {"pauses": [pause]}}))
    run.standstills.write_text(json.dumps({"time_ns": 0, "end_ns": 5 * 10**8, "place": "<Client>.read"}) + "\n")
    page = render(run).read_text()
    assert page.count('class="hit own"') == 3 and "Seatrial paused all nodes to check the clients" in page
    assert "Seatrial was blocked by &lt;Client&gt;.read" in page


def test_an_anomalys_name_links_to_its_entry_on_the_page(synthetic: Synthetic) -> None:
    page = render(synthetic(seconds=20, rate=20).write("INVALID")).read_text()
    linked = set(re.findall(r'href="#(name-[^"]+)"', page))
    assert linked and linked <= set(re.findall(r'id="(name-[^"]+)"', page)) and "Usual causes" in page


def test_an_empty_run_still_gives_a_page(tmp_path: Path) -> None:
    run = RunDirectory(tmp_path)
    run.history.write_text("")
    page = Page(render(run))
    assert "UNFINISHED" in page.text
    assert "No fault was injected" in page.text


def test_a_directory_without_a_run_is_refused_by_name(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match="is not a run directory"):
        render(RunDirectory(tmp_path))


def test_a_damaged_line_is_refused_with_its_number_and_a_torn_last_one_is_dropped(synthetic: Synthetic) -> None:
    run = synthetic(seconds=3.0, rate=30.0).write("UNFINISHED")
    assert "UNFINISHED" in Page(render(run)).text
    lines = run.history.read_text().split("\n")
    run.history.write_text("\n".join([lines[0], "{damaged", *lines[2:]]))
    with pytest.raises(MalformedRecord, match=r"history\.jsonl:2: not a Op record"):
        render(run)


def test_a_verdict_that_cannot_be_read_is_refused_by_name(synthetic: Synthetic) -> None:
    run = synthetic(seconds=3.0, rate=30.0).write("VALID")
    run.verdict.write_text('{"validity": 3}')
    with pytest.raises(MalformedVerdict, match=r"verdict\.json.*validity"):
        render(run)


@pytest.mark.slow
@pytest.mark.full
def test_a_run_of_100_000_operations_renders_to_under_3_mb(synthetic: Synthetic) -> None:
    run = synthetic(seconds=30.0, rate=60.0).write("INVALID")
    with run.history.open("w") as file:
        for number in range(100_000):
            at, client, key = number * 300_000, number % 12, f"kv.{number // 300}"
            f = ("read", "write")[number % 2]
            shared = f'"client":{client},"f":"{f}","key":"{key}","value":{number}'
            file.write(f'{{"index":{2 * number},"time_ns":{at},"type":"invoke",{shared}}}\n')
            file.write(f'{{"index":{2 * number + 1},"time_ns":{at + 250_000},"type":"ok",{shared},"node":1}}\n')
    path = render(run)  # with anything quadratic it would outlast the time limit of a test
    assert "100,000" in Page(path).text
    assert path.stat().st_size < 3_000_000


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    with open_page("about:blank") as opened:
        yield opened


@pytest.fixture
def in_browser(browser: Any) -> InBrowser:
    """Return a function that returns a page's document after its scripts have run. They must log nothing."""
    browser.set_viewport_size({"width": 780, "height": 580})
    logged: list[object] = []
    browser.on("console", lambda message: logged.append(message))
    browser.on("pageerror", lambda error: logged.append(error))

    def load(page: Path) -> str:
        logged.clear()
        browser.goto(page.as_uri())
        document = browser.content()
        assert not logged
        return document

    return load


@pytest.mark.slow
@pytest.mark.external
def test_the_first_screen_of_a_failure_has_the_debug_command_and_the_timeline_around_it(
    synthetic: Synthetic, in_browser: InBrowser
) -> None:
    run = synthetic(seconds=20.0, rate=30.0).write("INVALID")
    changes = {"environment": "exact", "run_directory": "my run", "duration_s": 900}
    run.verdict.write_text(json.dumps(json.loads(run.verdict.read_text()) | changes))
    page = render(run)
    assert "seatrial debug 'my run'" in Page(page).text and "900.00 s" not in Page(page).text
    measure = "<script>document.title = `top ${timeline.getBoundingClientRect().top}`</script></body>"
    page.write_text(page.read_text().replace("</body>", measure))
    document = in_browser(page)
    assert float(re.findall(r"<title>top ([\d.]+)", document)[0]) < 500
    assert float(ticks_of(document)[-1].split()[0]) < 10


def ticks_of(document: str) -> list[str]:
    return re.findall(r'class="xtick"[^>]*>([^<]*)<', document)


@pytest.mark.slow
@pytest.mark.external
def test_a_browser_loads_the_page_without_an_error_and_its_script_draws_the_axis(
    synthetic: Synthetic, in_browser: InBrowser
) -> None:
    document = in_browser(render(synthetic(seconds=10.0, rate=100.0).write("VALID")))
    assert ticks_of(document)[:3] == ["0 s", "2 s", "4 s"]


@pytest.mark.slow
@pytest.mark.external
def test_showing_an_anomaly_in_the_timeline_zooms_every_chart_to_it(
    synthetic: Synthetic, in_browser: InBrowser
) -> None:
    page = render(synthetic(seconds=10.0, rate=100.0).write("INVALID"))
    click = "<script>document.querySelectorAll('[data-zoom]')[0].click()</script></body>"
    page.write_text(page.read_text().replace("</body>", click))
    document = in_browser(page)
    # The earliest anomaly is one append of a few milliseconds at the very beginning.
    spans = {float(width) for width in re.findall(r'class="zoomable[^>]*viewBox="[\d.]+ 0 ([\d.]+) ', document)}
    assert len(spans) == 1
    assert max(spans) < 100
    assert len(ticks_of(document)) >= 2
    assert ticks_of(document)[-1] != "10 s"


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.parametrize("topic", ["log", "__consumer_offsets", "payments.transactions-of-a-region.v3"])
def test_no_name_of_a_lane_is_cut_off_or_stands_beside_another_lane(
    synthetic: Synthetic, in_browser: InBrowser, topic: str
) -> None:
    run = synthetic(seconds=3.0, rate=30.0).write("VALID")
    run.status.write_text(run.status.read_text().replace('"log/', f'"{topic}/'))
    page = render(run)
    measure = """<script>
      const wrong = [];
      for (const name of document.querySelectorAll(".groups small, .row.node .name")) {
        if (name.scrollWidth > name.clientWidth) wrong.push(`cut: ${name.textContent}`);
      }
      for (const row of document.querySelectorAll(".row.node")) {
        const names = [...row.querySelectorAll(".groups small")];
        const plot = row.querySelector(".plot").getBoundingClientRect();
        names.forEach((name, place) => {
          const box = name.getBoundingClientRect(), middle = (box.top + box.bottom) / 2;
          const lane = plot.top + ((place + 0.5) * plot.height) / names.length;
          if (Math.abs(middle - lane) > 2) wrong.push(`${name.textContent} is ${middle - lane} px below its lane`);
        });
      }
      document.title = `measured: ${wrong.join("; ") || "none"}`;
    </script></body>"""
    page.write_text(page.read_text().replace("</body>", measure))
    document = in_browser(page)
    assert re.findall(r"measured: ([^<]*)</title>", document) == ["none"]


CLIPPED_LABELS = """<script>
  const wrong = new Set();
  let shown = 0;
  for (const button of ["zoom-all", "zoom-in", "zoom-in", "pan-left", "pan-right", "pan-right"]) {
    document.getElementById(button).click();
    for (const label of timeline.querySelectorAll(".label:not([hidden])")) {
      const box = label.getBoundingClientRect();
      shown++;
      for (let outer = label.parentNode; outer !== timeline; outer = outer.parentNode) {
        const { left, right } = outer.getBoundingClientRect(), clips = getComputedStyle(outer).overflow !== "visible";
        if (clips && (box.left < left - 1 || box.right > right + 1)) wrong.add(label.textContent);
      }
    }
  }
  document.title = `clipped: ${shown ? [...wrong].join("; ") || "none" : "no label is shown"}`;
</script></body>"""


@pytest.mark.slow
@pytest.mark.external
def test_a_narrow_page_has_whole_labels_and_does_not_scroll_sideways(synthetic: Synthetic, browser: Any) -> None:
    run = synthetic(seconds=20.0, rate=5.0).write("INVALID")
    page = render(run, json.loads(run.verdict.read_text()) | STALL)
    label = '<div class="row indexes"><span class="name"><small>index 1,220 to 1,233</small></span></div>'
    page.write_text(page.read_text().replace('<div class="row title">', f'{label}<div class="row title">'))
    clipped = "names => names.filter(name => name.scrollWidth > name.clientWidth).map(name => name.textContent)"
    browser.set_viewport_size({"width": 400, "height": 800})
    browser.goto(page.as_uri())
    assert browser.eval_on_selector_all(".timeline .name", clipped) == []
    assert browser.evaluate("document.documentElement.scrollWidth") == 400


@pytest.mark.slow
@pytest.mark.external
def test_no_label_of_the_timeline_is_clipped_at_any_zoom(synthetic: Synthetic, in_browser: InBrowser) -> None:
    page = render(synthetic(seconds=60.0, rate=5.0).write("VALID"))
    page.write_text(page.read_text().replace("</body>", CLIPPED_LABELS))
    assert re.findall(r"clipped: ([^<]*)</title>", in_browser(page)) == ["none"]


@pytest.mark.parametrize(("kind", "words"), [("storm", "overlapping faults"), ("rounds", "fault-and-write steps")])
def test_a_page_and_a_summary_use_plain_words_for_our_own(synthetic: Synthetic, kind: str, words: str) -> None:
    run = synthetic(seconds=4.0, rate=10.0).write("VALID")
    group = FaultEvent(time_ns=0, type="inject", id=99, fault=kind, description=kind, evidence={"ending": True})
    run.faults.write_text(f"{to_json(group)}\n{run.faults.read_text()}")
    counts = [{"kind": name, "subject": "", "count": 2} for name in ("cues", "rounds", "twins-compared")]
    changes = {"faults": {"injected": {kind: 1}, "bit": {kind: 1}}, "established": counts}
    verdict = json.loads(run.verdict.read_text()) | changes
    verdict["checkers"][0]["stats"] = {"recoveries": [{"id": 99, "fault": kind}]}
    run.verdict.write_text(json.dumps(verdict))
    summary = " ".join(part.text for part in synopsis(RunSummary.of(verdict), verbose=True))
    for text in Page(render(run)).text, summary:
        assert words in " ".join(text.split())
        assert not re.findall(r"\b(?:storm|cue|episode|round|cohort|ending|relapse|twin)s?\b", text)


def test_the_page_of_a_stall_says_what_failed_before_the_state_of_each_node(synthetic: Synthetic) -> None:
    run = synthetic(seconds=4.0, rate=10.0).write("INVALID")
    verdict = json.loads(run.verdict.read_text()) | STALL
    header = render(run, verdict).read_text().partition("</header>")[0]
    assert header.index("anomalies were found") < header.index("<li>node 1: follower in term 2</li>")
