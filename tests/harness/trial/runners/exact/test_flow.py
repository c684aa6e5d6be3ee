"""Each fact of a traced replay agrees with the log of a store that prints its own writes and syncs."""

import math
import re
import shutil
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from seatrial.engine.recording import Recording
from seatrial.harness.output.explain.life.inquiry import Inquiry
from seatrial.harness.output.explain.life.subjects import Registers
from seatrial.harness.output.explain.timing import spans_of
from seatrial.harness.output.report.console import Console
from seatrial.harness.output.report.life import Stage
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.exact.flow import read_flow
from seatrial.harness.trial.runners.exact.run import ExactRun
from seatrial.harness.trial.settings.model import RECORDING
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.usefixtures("one_template")]

NODES = (1, 2, 3)
SYSTEM = """
name = "logging"
command = ["PYTHON", "-S", "{here}/store.py", "{data_dir}", "{peer_address}", "{http_address}", "{peers}", "FORM"]
leaderless = true
serves = "all"
ports = { peer = 7000, http = 8000 }
peers = { format = "{address}", include_self = false }
health = { url = "http://{http_address}/get/health" }
endpoints = { http = "http://{http_address}" }

[client]
write = { path = "/put/{key}/{value}", method = "GET" }
read = { path = "/get/{key}" }
value = "value"
"""


def lives_of(directory, form, seed):
    """Run the store, and return the life of each missed write by its value."""
    shutil.copy(Path(__file__).with_name("logging_store.py"), directory / "store.py")
    system = directory / "system.toml"
    system.write_text(SYSTEM.replace("PYTHON", sys.executable).replace("FORM", form))
    plan = [{"kind": "power-failure", "target": "all", "over_budget": True, "at_us": 800_000, "duration_us": 50_000}]
    load = {
        "nodes": 3,
        "seed": seed,
        "plan": plan,
        "duration_s": 1.0,
        "rate": 50.0,
        "holds": False,  # A hold between a system call and its log line would make the log late.
        "workloads": ["set" if seed % 2 else "kv"],
    }
    trial = resolve({"environment": "exact", "system": str(system), **load}, None)
    run = RunDirectory(directory / "run")
    exact = ExactRun(replace(Prepared.of(trial), postpones_report=True), run, Console(sys.stderr, quiet=True))
    exact.conclude(exact.execute())
    recorded = Recording.load(run.root / RECORDING)
    assert exact.execute(flow=directory / "flow", files_out=None).digest == recorded.digest
    events = list(read_flow(directory / "flow", recorded.origin_ns))
    history = run.load_history()
    inquiry = Inquiry(
        history=history, statuses=(), faults=spans_of(run.load_faults()), nodes=NODES, trace=lambda *_: events
    )
    registers = Registers(history)
    subjects = [subject for key in list(registers.by_key) for subject in registers.subjects(key)]
    assert len(subjects) >= 10
    return {one.write.value: inquiry.follow(one).life for one in subjects if one.promise.is_acknowledged_write}


def logged_times(directory, value):
    times = {}
    for node in NODES:
        text = "".join(path.read_text() for path in RunDirectory(directory / "run").node(node).glob("*.log"))
        for time_ns, stage in re.findall(rf"^(\d+) (\w+) {value}$", text, re.MULTILINE):
            times.setdefault((node, Stage(stage)), int(time_ns))
    return times


def named_nodes(pattern, text):
    found = re.search(pattern, text)
    return set(map(int, re.findall(r"\d", found[1]))) if found else set()


def check_sentence(fact, times):
    def nodes_at(stage):
        return {node for node in NODES if times.get((node, stage), math.inf) <= fact.time_ns}

    if hasty := re.match(r"node (\d) received .* answered node (\d) without (\w+) it; then node \2 ack", fact.text):
        assert int(hasty[1]) == fact.node and fact.node in nodes_at(Stage.RECEIVED) - nodes_at(Stage.SYNCED)
        assert (hasty[3] == "syncing") == (fact.node in nodes_at(Stage.WRITTEN))
        assert (int(hasty[2]), Stage.ACKNOWLEDGED) in times
        assert named_nodes("when only (.*) of 3 had synced", fact.text) == nodes_at(Stage.SYNCED)
    elif " acknowledged " in fact.text:
        assert (*named_nodes(r"^node (\d)", fact.text), Stage.ACKNOWLEDGED) in times
        assert named_nodes("when only (.*) of 3 had synced", fact.text) == nodes_at(Stage.SYNCED)
        assert named_nodes("; (.*) had written it", fact.text) == nodes_at(Stage.WRITTEN) - nodes_at(Stage.SYNCED)
    elif "removed its last copy" in fact.text:
        assert (fact.node, Stage.REMOVED) in times
    elif "a power failure took" in fact.text:
        assert fact.node in nodes_at(Stage.WRITTEN) - nodes_at(Stage.SYNCED)
    elif "undid the rename" in fact.text:  # A file of its own is deleted at the restart, unless it has lost its name.
        assert fact.node in nodes_at(Stage.SYNCED) and (fact.node, Stage.REMOVED) not in times
    elif "although it had written" in fact.text:
        assert fact.node in nodes_at(Stage.WRITTEN) - nodes_at(Stage.REMOVED)
    else:  # The store asks nobody about a read.
        assert "without a round trip" in fact.text


@pytest.mark.parametrize(("form", "seed"), [("json", 1), ("struct", 2), ("base64", 3), ("json", 4)])
@pytest.mark.sampled(1)
def test_every_fact_agrees_with_the_stores_own_log(tmp_path, form, seed):
    lives = lives_of(tmp_path, form, seed)
    assert sum(life.breach is not None for life in lives.values()) >= 0.9 * len(lives)
    for value, life in lives.items():
        marks = {(mark.node, mark.stage): mark.time_ns for mark in life.marks[:-1]}
        logged = logged_times(tmp_path, value)
        acknowledged = next(step for step in marks if step[1] is Stage.ACKNOWLEDGED)
        times = {step: time_ns - logged[acknowledged] + marks[acknowledged] for step, time_ns in logged.items()}
        expected = {step: time_ns for step, time_ns in times.items() if time_ns < life.marks[-1].time_ns}
        # The store cannot log what a power failure takes.
        by_store = {
            (node, stage): at
            for (node, stage), at in marks.items()
            if stage is not Stage.REMOVED or (node, Stage.SYNCED) in marks
        }
        assert by_store == pytest.approx(expected, abs=100_000), value
        for fact in life.facts:
            check_sentence(fact, times)


def test_a_store_that_writes_to_a_mapping_is_not_said_to_lack_copies(tmp_path):
    for life in lives_of(tmp_path, "mmap", 1).values():
        assert life.limits[0].endswith("writes wal through a memory mapping")
        assert all("without a round trip" in fact.text for fact in life.facts)
