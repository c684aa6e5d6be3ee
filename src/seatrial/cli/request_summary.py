"""Stores the exploration of a request, checks a stored one again, and prints the verdict."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import msgspec

from seatrial.applications.requests.feed import Sent
from seatrial.applications.requests.findings import Explored, judge_exploration
from seatrial.checkers.base import Evidence
from seatrial.exit_status import EXIT_STATUS, error_object, print_error
from seatrial.harness.output.report.html import render
from seatrial.harness.output.rundir import RecordWriter, RunDirectory, write_whole
from seatrial.harness.trial.judge.stored_run import as_check_result
from seatrial.harness.trial.judge.verdict import results, write_with_report
from seatrial.history import AnyRecord, Op, OpType
from seatrial.scenario import ScenarioCluster
from seatrial.text.surrogates import decode_json, encode_json
from seatrial.text.terminal import printable_line

RECORD: Final = "requests.json"
NOTES_SHOWN_MAX: Final = 6


def write_run(run: RunDirectory, cluster: ScenarioCluster, explored: Explored, replay: str) -> dict[str, Any]:
    """Write the records, the verdict and the report. Return the content of verdict.json."""
    _write_records(run.history, _operations(explored.sent))
    _write_records(run.faults, cluster.records.faults)
    write_whole(run.root / RECORD, encode_json(explored).decode() + "\n")
    document = _judge(run, explored, cluster.nodes) | {
        "seed": cluster.seed,
        "replay": replay,
        "system": cluster.system,
        "nodes": len(cluster.nodes),
        "environment": cluster.env,
        "run_directory": str(run.root),
        "report": str(run.report),
    }
    return write_with_report(run, document)


def check_stored(root: Path, *, report: Path | None, as_json: bool) -> int:
    """Judge a stored exploration again from its records, and return the exit status."""
    run = RunDirectory(root)
    try:
        run.reject_outside_links()
        explored = decode_json((root / RECORD).read_text("utf-8-sig"), Explored)
        stored = decode_json(run.verdict.read_text("utf-8-sig"), dict) if run.verdict.exists() else {}
        document = stored | _judge(run, explored, stored.get("node_ids", ())) | {"run_directory": str(root)}
        document["report"] = None if report is None else str(render(run, document, to=report))
    except (OSError, ValueError, msgspec.DecodeError) as error:
        return print_verdict(error_object(f"cannot check {root}: {error}"), as_json=as_json)
    return print_verdict(as_check_result(document, run), as_json=as_json)


def print_verdict(document: Mapping[str, Any], *, as_json: bool) -> int:
    """Print a verdict or an error, and return the exit status."""
    if as_json:
        print(json.dumps(document))
    elif "checkers" in document:
        print("\n".join(map(printable_line, _format(document))))
    return EXIT_STATUS[document["validity"]] if "checkers" in document else print_error(document["reason"])


def _judge(run: RunDirectory, explored: Explored, nodes: Iterable[int]) -> dict[str, Any]:
    """Judge an exploration from the files of its run directory, and return the fields of verdict.json."""
    evidence = Evidence(history=run.load_history(), faults=run.load_faults(), nodes=tuple(nodes))
    return results([judge_exploration(explored, evidence.faults)], evidence)


def _operations(sent: Mapping[int, Sent]) -> Iterator[Op]:
    for client, (number, one) in enumerate(sent.items()):
        common: dict[str, Any] = {"f": "request", "value": number, "client": client}
        yield Op(index=2 * client, type=OpType.INVOKE, time_ns=one.begin_ns, **common)
        error = None if one.outcome is OpType.OK else one.error
        yield Op(index=2 * client + 1, type=one.outcome, time_ns=one.end_ns, error=error, **common)


def _write_records(path: Path, records: Iterable[AnyRecord]) -> None:
    with closing(RecordWriter(path)) as writer:
        for record in records:
            writer.write(record)


def _format(document: Mapping[str, Any]) -> Iterator[str]:
    (verdict,) = document["checkers"]
    yield f"{verdict['validity']}  {verdict['reason']}"
    for number, anomaly in enumerate(verdict["anomalies"], 1):
        detail = anomaly["detail"]
        yield ""
        yield f"{number}. {anomaly['name']}: {detail['symptom']}"
        yield f"   when    {detail['cause'].removeprefix('after ')}"
        if detail["faults"]:
            yield f"   faults  {', '.join(detail['faults'])}"
        yield f"   fix     {detail['fix']}"
    yield ""
    notes = verdict["stats"]["notes"]
    yield from (f"note    {note}" for note in notes[:NOTES_SHOWN_MAX])
    if len(notes) > NOTES_SHOWN_MAX:
        yield f"note    {len(notes) - NOTES_SHOWN_MAX} more are in verdict.json"
    if document["report"]:
        yield f"report  {document['report']}"
