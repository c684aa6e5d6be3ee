"""A report explains an anomaly, and has the facts that a bug report needs."""

import json
import re

import pytest

from seatrial.cli.parser import run_arguments
from seatrial.harness.output.report.charts import sum_up
from seatrial.harness.output.report.cycles import cycle_graphs
from seatrial.harness.output.report.html import render
from seatrial.harness.output.report.loading import load_run
from seatrial.harness.output.report.summary import AnomalySummary, CheckerSummary, RunSummary, one_sentence
from seatrial.harness.trial.live.log_sizes import LogSizes

pytestmark = pytest.mark.slow
SECOND = 1_000_000_000


def page_of(tmp_path, events, *options):
    history, page = tmp_path / "history.jsonl", tmp_path / "page.html"
    history.write_text("".join(json.dumps(event) + "\n" for event in events))
    assert run_arguments(["check", str(history), *options, "--report", str(page)]) == 1
    return page.read_text()


def test_a_cycle_has_one_arrow_for_each_edge():
    edges = [{"from": f"T{n}", "to": f"T{n % 3 + 1}", "kind": "rw", "why": "because"} for n in (1, 2, 3)]
    (graph,) = cycle_graphs(AnomalySummary(name="G2-item", detail={"edges": edges}))
    assert [(arrow.source, arrow.target) for arrow in graph.arrows] == [("T1", "T2"), ("T2", "T3"), ("T3", "T1")]
    assert len(set(graph.nodes.values())) == 3
    assert cycle_graphs(AnomalySummary(name="custom", detail={"edges": [1, {"from": 1}]})) == []


def test_a_long_transaction_is_shown_up_to_the_read_that_forms_the_cycle(tmp_path):
    def transaction(own, other):
        return [*(["append", f"padding-{own}-{n}", 1] for n in range(9)), ["append", own, 1], ["r", other, []]]

    events = [
        {"type": kind, "client": client, "f": "txn", "value": transaction(*keys)}
        for kind in ("invoke", "ok")
        for client, keys in enumerate(("xy", "yx"))
    ]
    page = page_of(tmp_path, events, "--model", "list-append")
    assert "append padding-x-8 1, append x 1, r y []</code>" in page
    assert page.count('class="edge anti"') == 2 and "write skew" in page


def test_only_the_offending_operation_is_marked(tmp_path):
    steps = [("write", 1), ("write", 2), ("read", 1)]
    events = [
        {"type": kind, "client": f"c{number}", "node": "n1", "f": f, "key": "k", "value": value}
        for number, (f, value) in enumerate(steps)
        for kind in ("invoke", "ok")
    ]
    assert re.findall(r'class="bar ok offending".*?<span>(.*?)</span>', page_of(tmp_path, events)) == ["✗ read → 1"]


def test_a_stale_read_is_shown_with_the_write_that_it_returned(tmp_path):
    steps = [("write", 1), ("write", 2), ("write", 3), ("read", 1)]
    events = [
        {"type": kind, "client": number, "f": f, "key": "k", "value": value}
        for number, (f, value) in enumerate(steps)
        for kind in ("invoke", "ok")
    ]
    assert "write 1" in re.findall(r'class="bar ok".*?<span>(.*?)</span>', page_of(tmp_path, events))


@pytest.mark.full
def test_the_report_has_the_faults_and_log_lines_around_the_first_anomaly(synthetic):
    run = synthetic(seconds=20.0, rate=30.0).write("INVALID")
    verdict = json.loads(run.verdict.read_text())
    verdict["checkers"] = verdict["checkers"][:1]
    verdict["checkers"][0]["anomalies"][0]["time_ns"] = 10 * SECOND
    run.verdict.write_text(json.dumps(verdict))
    sizes = LogSizes(run)
    for second, node, text in [(1, 1, "early\n"), (8, 2, "first\nsec"), (9, 2, "ond\n"), (11, 1, "after\n")]:
        with (run.node(node) / "stdout.log").open("a") as log:
            log.write(text)
        sizes.sample(second * SECOND)
    sizes.close()
    run.command_line(1).write_text("store --port 7 --password hunter2\n")
    (run.node(1) / "store.conf").write_text("fsync never\n")
    section = render(run).read_text().partition('id="bug-report"')[2].partition("</section>")[0]
    assert re.findall(r"(\d+)\.000 s  (node \d  \w+|first anomaly)", section) == [
        ("8", "node 2  first"),
        ("9", "node 2  second"),
        ("10", "first anomaly"),
        ("11", "node 1  after"),
    ]
    began = sum(event.type == "inject" and event.time_ns <= 10 * SECOND for event in run.load_faults())
    assert section.count('class="chip') == began > 0
    assert "store --port 7 --password ***" in section and "fsync never" in section


def test_a_mismatch_is_not_an_error_and_latency_is_split_by_operation(synthetic):
    records = load_run(synthetic(seconds=1.0, rate=300.0).write("VALID"))  # too short for a fault
    bins = sum_up(records.operations, records.end_ns)
    assert bins.mismatches > 0 and sum(bins.all.fail) == 0
    assert sorted(bins.latencies) == ["kv cas", "kv read", "kv write", "log append"]


@pytest.mark.parametrize(
    ("reason", "headline"),
    [
        ("no consensus; last seen:\n  node 1: down\n  node 2: up", "No consensus; last seen: node 1: down node 2: up."),
        ("it failed:\nTraceback (most recent call last):\n  File x\nKeyError: 1\n", "It failed: … KeyError: 1."),
        ("its log:" + "\n  | early" * 20 + "\n  | last", "Its log: … | last."),
    ],
)
def test_the_headline_keeps_the_start_of_a_reason_with_several_lines(reason, headline):
    checker = CheckerSummary(checker="assumptions", validity="UNKNOWN", reason=reason)
    assert one_sentence(RunSummary(validity="UNKNOWN", checkers=(checker,))) == f"{headline} This is not a pass."


def test_the_headline_counts_the_anomalies_that_are_not_listed() -> None:
    edges = [{"from": "T1", "to": "T2"}, {"from": "T2", "to": "T1"}]
    skew = AnomalySummary(name="G2-item", detail={"known_as": "write skew", "because": ["…"], "edges": edges})
    stats = {"consistency": "serializable", "anomalies": {"G2-item": 1_200, "G-single-realtime": 7}}
    checker = CheckerSummary(checker="list-append", validity="INVALID", stats=stats, anomalies=(skew,))
    assert one_sentence(RunSummary(validity="INVALID", checkers=(checker,))) == (
        "G2-item (write skew): 2 transactions form a dependency cycle that serializable forbids. "
        "In all, 1,200 anomalies were found."
    )


@pytest.mark.full
def test_a_lost_write_is_explained_by_the_fault_that_followed_it(synthetic):
    run = synthetic(seconds=20.0, rate=30.0).write("INVALID")
    fault = next(event for event in run.load_faults() if event.type == "inject")
    verdict = json.loads(run.verdict.read_text())
    write, read = (
        next(op for op in run.load_history() if op.f == f and op.type == "invoke") for f in ("write", "read")
    )
    detail = {"first_ns": 1, "missed_by": [read.index]}
    lost = {"name": "lost-write", "time_ns": 1, "ops": [write.index, read.index], "detail": detail}
    verdict["checkers"] = [verdict["checkers"][0] | {"anomalies": [lost]}]
    run.verdict.write_text(json.dumps(verdict | {"client_errors": [{"error": "refused", "count": 1}]}))
    sizes = LogSizes(run)
    for time_ns, text in [(0, "start-up\n"), (fault.time_ns + 1, "\x1b[2mrecovering\x1b[0m\n")]:
        with (run.node(1) / "stdout.log").open("a") as log:
            log.write(text)
        sizes.sample(time_ns)
    sizes.close()
    page = render(run).read_text()
    section = page.partition('id="bug-report"')[2].partition("</section>")[0]
    assert fault.description in section and "node 1  recovering\n" in section and "start-up" not in section
    assert re.findall(r'class="bar ok offending".*?<span>✗ kv\.\d+: (\w+)', page) == ["read"]
    assert page.index('id="anomalies"') < page.index('id="client-errors"')


def test_the_check_of_a_file_fits_the_screen_unless_it_is_verbose(tmp_path, capsys):
    steps = [(f"key-{key}", f, value) for key in range(40) for f, value in (("write", 1), ("write", 2), ("read", 1))]
    events = [
        {"type": kind, "client": 0, "f": f, "key": key, "value": value}
        for key, f, value in steps
        for kind in ("invoke", "ok")
    ]
    (history := tmp_path / "history.jsonl").write_text("".join(json.dumps(event) + "\n" for event in events))
    for options in ([], ["--verbose"]):
        assert run_arguments(["check", str(history), *options]) == 1
        rows = sum(-(-len(line) // 80) for line in capsys.readouterr().out.splitlines())
        assert (rows > 24) == bool(options)


def with_verdict(run, **changes):
    run.verdict.write_text(json.dumps(json.loads(run.verdict.read_text()) | changes))
    return run


def test_the_commands_of_a_moved_run_name_its_new_directory(synthetic):
    run = synthetic(seconds=3.0, rate=30.0).write("INVALID")
    with_verdict(run, environment="exact", run_directory="/ci/run", replay="seatrial run /ci/run/trial.toml")
    assert run_arguments(["report", str(run.root)]) == 0
    page = run.report.read_text()
    assert f"seatrial debug {run.root}<" in page and f"seatrial run {run.trial}<" in page


@pytest.mark.parametrize(
    ("explained", "shown"),
    [
        (["nonlinearizable", "lost-write"], "<b>Why:</b> about lost-write"),
        (["nonlinearizable"], "<b>Why (nonlinearizable):</b> about nonlinearizable"),
    ],
)
def test_the_header_explains_the_first_anomaly_or_names_the_one_that_it_explains(synthetic, explained, shown):
    explanations = [{"anomaly": name, "sentence": f"about {name}"} for name in explained]
    run = with_verdict(synthetic(seconds=3.0, rate=30.0).write("INVALID"), explanations=explanations)
    assert shown in render(run).read_text()


def test_a_storm_is_listed_but_is_not_a_fault_of_the_counterexample(synthetic):
    run = synthetic(seconds=8.0, rate=30.0).write("INVALID")
    storm = {"time_ns": 0, "type": "inject", "id": 99, "fault": "storm", "description": "storm"}
    run.faults.write_text(json.dumps(storm) + "\n" + run.faults.read_text())
    before, _, table = render(run).read_text().partition('id="faults"')
    assert ">overlapping faults<" in table and ">overlapping faults<" not in before and ">storm<" not in before
