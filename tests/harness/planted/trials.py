"""The trial of each planted bug, its stored record, and the verdict that both must give."""

import json
import lzma
import re

import msgspec
from tests.harness.planted.table import HERE, OUTAGES, ROWS

from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.findings.examination import examine
from seatrial.harness.search.record.campaign import Campaign
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.settings.model import Trial

RECORDS = HERE / "records"
NEVER_STARTED = ("never-joins", "never-reads")  # These runs end before they have a record.
RECORDED = [bug for bug in ROWS if bug not in NEVER_STARTED]


def plan_of(fault):
    """Return one episode. The clients stay quiet only under a kind of fault that they have already met."""
    kind, target, seconds, load = fault
    planned = {"kind": kind, "target": target, "over_budget": target == "all", "ordered": True, "episode_name": kind}
    last = planned | {"at_us": 700_000, "duration_us": int(seconds * 1e6), "load": load}
    first = [planned | {"at_us": 100_000, "duration_us": 200_000, "load": "steady"}] * (load == "quiet-recovery")
    return [one | {"episode": number} for number, one in enumerate([*first, last])]


def write_trial(bug, directory):
    row = ROWS[bug]
    system, options = row.system(bug, directory)
    settings = {
        "system": system,
        "options": options,
        "environment": row.environment,
        "workloads": row.workloads,
        "consistency": row.consistency,
        "plan": plan_of(row.fault),
        "duration_s": 0.8 + row.fault.seconds,
        "rate": 15,
        "clients": 3,
        "load_shape": "varied",
        "convergence_timeout_s": 4 if row.environment == "exact" else None,
        "unavailability_max_s": row.unavailability_max_s,
        "bundle": False if row.environment == "exact" else None,
        "seed": 1,
    }
    file = directory / "trial.toml"
    file.write_bytes(msgspec.toml.encode({name: value for name, value in settings.items() if value is not None}))
    return file


def findings_of(verdict):
    findings = [verdict.get("reason", "")]  # A run that could not start has only this.
    for checker in verdict.get("checkers", ()):
        if checker["validity"] != "VALID":
            findings += [checker["reason"], *(anomaly["name"] for anomaly in checker["anomalies"])]
    return "\n".join(findings)


def searched(run, verdict, kind):
    """Return the result of a search whose only trial had this run."""
    summary, campaign = RunSummary.of(verdict), Campaign(kinds=[kind])
    campaign.add(Trial.load(run.trial), Finished(summary, 0, examine(run, summary)))
    return campaign.to_data()


def assert_verdict(row, verdict):
    assert verdict["validity"] == row.validity and re.search(row.shows, findings_of(verdict)), findings_of(verdict)


def assert_search(row, run, verdict):
    found = searched(run, verdict, row.fault.kind)
    anomalies = [one["anomaly"] for first in found["findings"] for one in (first, *first["related"])]
    if row.shows in OUTAGES:
        assert (found["validity"], anomalies) == ("INVALID", ["no-recovery"])
    else:
        assert found["validity"] == row.validity
        assert re.search(row.shows, " ".join(anomalies)) if row.validity == "INVALID" else not anomalies


def store_record(bug, run, names):
    """Store the files that the judge reads. `names` has a replacement for each path of this host."""
    paths = (run.trial, run.history, run.faults, run.status, run.standstills, run.crashes, run.observations)
    text = json.dumps({path.name: path.read_text() for path in paths if path.exists()})
    for path, name in names.items():
        text = text.replace(str(path), name)
    (RECORDS / f"{bug}.json.xz").write_bytes(lzma.compress(text.encode()))


def stored_record(bug, directory):
    """Unpack a record, and return its run directory."""
    directory.mkdir()
    for name, text in json.loads(lzma.decompress((RECORDS / f"{bug}.json.xz").read_bytes())).items():
        (directory / name).write_text(text)
    return RunDirectory(directory)
