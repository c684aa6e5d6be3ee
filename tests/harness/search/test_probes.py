"""A probe is a recorded run that precedes all trials, and is itself no finding."""

import pytest
from msgspec import structs
from tests.harness.search.simulated import SimulatedPool, ran_in, search_in

from seatrial.checkers.problems import Signature
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.work.purposes import Item, Probe
from seatrial.harness.trial.runners.finished import Finished

pytestmark = pytest.mark.slow
SYSTEM = """
name = "s"
command = ["true"]
ports.peer = 7000
endpoints.http = "http://{peer_address}"
operations.create = { method = "POST", path = "/{key}" }
operations.describe = { path = "/{key}" }
"""


def pool_of(tmp_path, workloads, system=None, **options):
    (file := tmp_path / "s.toml").write_text(SYSTEM)
    pool = SimulatedPool(width=3, **options)
    pool.base = structs.replace(
        pool.base, system=system or str(file), workloads=workloads, environment="local", deletions=None
    )
    return pool


@pytest.mark.parametrize(
    ("system", "anomaly", "probes", "deletions", "validity"),
    [
        (None, "", 1, "if-supported", "VALID"),
        ("own", "", 1, "if-supported", "VALID"),
        (None, "nonlinearizable", 2, "never", "VALID"),
        (None, "process-crashed", 2, "if-supported", "INVALID"),
    ],
)
def test_a_deletion_is_probed_once_and_only_its_crash_is_a_finding(
    system, anomaly, probes, deletions, validity, tmp_path
):
    def rule(trial, kinds):
        return [Signature(anomaly)] if anomaly and trial.deletions in ("always", "if-supported") else []

    pool = pool_of(tmp_path, ("kv",), system, rule=rule)
    result = search_in(tmp_path / "out", pool, budget_s=1, fixed=["workloads"], fails_fast=True)
    runs = ran_in(tmp_path / "out")
    assert [ran.purpose == Probe() for ran in runs] == [True] * probes + [False] * (len(runs) - probes)
    assert {ran.trial.deletions for ran in runs if isinstance(ran.purpose, Item)} == {deletions}
    assert result.validity == validity
    assert all("supports_deletion = false" in finding.scenario for finding in result.findings)


def test_a_system_without_keys_gets_only_its_other_workloads(tmp_path):
    def spoils(job, run):
        return Finished(RunSummary.not_run("no node speaks HTTP")) if job.trial.workloads == ("set",) else run

    pool = pool_of(tmp_path, ("kv", "set", "operations"), spoils=spoils)
    result = search_in(tmp_path / "out", pool, budget_s=10)
    assert {ran.trial.workloads for ran in ran_in(tmp_path / "out") if isinstance(ran.purpose, Item)} == {
        ("operations",)
    }
    assert "kv and set" in result.not_tested[0]
