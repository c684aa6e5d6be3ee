"""A system receives no more from a search of one minute than the release of its edition sent. sent.toml has that."""

import os
import shutil
import tomllib
from collections import Counter
from pathlib import Path

import pytest
from tests import warm

from seatrial.assumptions import Edition
from seatrial.harness.environments.registry import EXACT
from seatrial.harness.faults.plan import FaultPlan, Load
from seatrial.harness.search.checklist.item_runs import ItemRun
from seatrial.harness.search.checklist.items import Checklist
from seatrial.harness.search.checklist.opening import Opening, planned_items
from seatrial.harness.search.checklist.table import ItemName
from seatrial.harness.search.draw.cohorts import cohort_trial
from seatrial.harness.search.draw.facts import Facts
from seatrial.harness.search.draw.quotas import RECORD_BYTES, written_bytes
from seatrial.harness.search.draw.trials import RATE, Space
from seatrial.harness.search.findings.item_evidence import ItemEvidence, Lack, Needs

SENT = tomllib.loads(Path(__file__).with_name("sent.toml").read_text())
SYSTEM = """
name = "s"
command = ["true"]
ports = { peer = 7000, http = 8000 }
endpoints.http = "http://{http_address}"
status = { url = "http://{http_address}/status", leader = "leader", term = "term", commit_index = "commit" }
operations.add = { path = "/bins/{key}", body = "{number}" }
operations.list = { path = "/bins/{key}" }
"""
TOLERANCE = 2  # A real run's numbers depend on the speed of the host. The two releases differ by a factor of over 14.
# The record of 0.6.0 has the most writes in 400 of its random plans, 2,757. In 1,200 of them, the most are 3,453.
SAMPLING = {"0.6": 3453 / 2757}
pytestmark = [pytest.mark.slow, pytest.mark.full]


def planned_trials(space):
    """Yield random trials, cohorts, and every trial of a checklist that never sees a snapshot or its transfer."""
    yield from map(space.trial, range(1, 41))
    yield from filter(None, (cohort_trial(space, number, is_large=True) for number in range(12)))
    for lack in (Lack.SNAPSHOT, Lack.TRANSFER):
        checklist = Checklist(planned_items(space, 1))
        opening = Opening(checklist, Facts(), 60, is_long=True)
        yield from (one.trial for one in iter(lambda: opening.next_quick_trial(space), None))  # noqa: B023
        checklist.add(ItemName.SNAPSHOT, ItemRun(evidence=ItemEvidence(Needs.UNMET, lack=lack)))
        yield from (one.trial for one in iter(lambda: opening.further_trial(space), None))  # noqa: B023


def load_of(trial, edition):
    writes = written_bytes(FaultPlan.from_data(trial.plan), RATE, None) / RECORD_BYTES
    return {
        "writes": round(writes / SAMPLING.get(edition, 1)),
        "objects": (trial.objects or 0) * len({fault.get("episode") for fault in trial.plan}),
        "value_size": trial.value_size or 0,
        "workloads": set(trial.workloads),
        "loads": {fault["load"] for fault in trial.plan if fault.get("load")} - {Load.READ_BACK},  # It only reads.
        "faults": {fault["kind"] for fault in trial.plan},
    }


def excess(load, edition, part):
    """Return the numbers above those of the edition's release, and the names that no release until then has."""
    records = [SENT[one][part] for one in SENT if Edition(edition).includes(Edition(one))]
    found = {}
    for name, value in load.items():
        if isinstance(value, set):
            found[name] = value.difference(*(record.get(name, ()) for record in records))
        elif value > records[-1][name]:
            found[name] = value
    return {name: value for name, value in found.items() if value}


def excesses(directory, declared, held_to, **options):
    (file := directory / "s.toml").write_text(f'edition = "{declared}"{SYSTEM}')
    space = Space.of({"system": str(file), "seed": 1, **options})
    return [found for trial in planned_trials(space) if (found := excess(load_of(trial, held_to), held_to, "planned"))]


@pytest.mark.parametrize("edition", SENT)
@pytest.mark.parametrize(("nodes", "environment"), [(1, "exact"), (3, "exact"), (3, "local")])
def test_no_plan_has_more_load_than_the_release_of_the_edition(edition, nodes, environment, tmp_path):
    if environment == "exact" and (reason := EXACT.unavailable()):
        pytest.skip(reason)
    assert excesses(tmp_path, edition, edition, nodes=nodes, environment=environment) == []


def test_the_load_of_a_later_edition_is_noticed(tmp_path):
    found = excesses(tmp_path, "0.7", "0.6", nodes=1, environment="local")
    assert {name for one in found for name in one} == {"writes", "objects", "loads"}


def received_in(directory):
    lines = (directory / "received").read_text().splitlines()
    requests = {line.removesuffix(" on a separate cluster") for line in lines if line.split()[0].isupper()}
    writes = [tuple(line.split()) for line in (directory / "writes").read_text().splitlines()]
    objects = {(cluster, path) for cluster, path in writes if path.startswith("/sizes/")}
    most_writes, most_objects = (max(Counter(cluster for cluster, _ in some).values()) for some in (writes, objects))
    return {"requests": requests, "writes": most_writes / TOLERANCE, "objects": most_objects / TOLERANCE}


@pytest.mark.timeout(930)
@pytest.mark.parametrize(("edition", "driver"), [("0.6", "Witness"), ("0.7", "WitnessOf07")])
def test_a_real_search_sends_no_more_than_the_release_of_the_edition(edition, driver, tmp_path):
    shutil.copytree(Path(__file__).with_name("witness"), tmp_path, dirs_exist_ok=True)
    search = f"search --system driver.py:{driver} --workload kv,operations --env local --faults kill,pause"
    command = [*warm.SEATRIAL, *search.split(), *("--budget", "1m", "--jobs", "1", "--seed", "1")]
    done = warm.run(command, cwd=tmp_path, env=os.environ | {"WITNESS": str(tmp_path)}, timeout=900)
    assert done.returncode == 0, done.stdout + done.stderr
    assert excess(received_in(tmp_path), edition, "received") == {}
