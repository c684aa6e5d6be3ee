"""A finding resembles a known bug only if its system, version, anomaly, faults and options all fit."""

import json
from dataclasses import replace

import pytest
from msgspec import structs
from tests.harness.search.made_up import failure, finished, searched

from seatrial.cli.known_bug_matches import Sighting, best_match, with_known_bugs
from seatrial.cli.zoo.entry import entries
from seatrial.harness.drivers.registry import BUILT_IN, DRIVERS
from seatrial.harness.search.present.last_screen import last_screen

BUGS = entries()
ETCD = Sighting(system="etcd", version="3.5.1", nodes=3, options={}, anomalies=["replica-divergence"], faults=["kill"])
GALERA = replace(ETCD, system="galera", version="10.11.6", anomalies=["lost-write"], faults=["kill-all"])


@pytest.mark.parametrize(
    ("seen", "name"),
    [
        (ETCD, "etcd-13766"),
        (replace(ETCD, version="3.5.2", faults=["power-failure", "pause"]), "etcd-13766"),
        (replace(ETCD, nodes=1, anomalies=["lost-write"]), "etcd-14370"),
        (replace(ETCD, version="3.5.5", faults=["kill", "maintenance"]), "etcd-14730"),
        (replace(ETCD, version="3.5.17", anomalies=["missing-event"], faults=[]), "etcd-18089"),
        (replace(ETCD, version="3.5.3"), None),
        (replace(ETCD, version="3.4.23"), None),
        (replace(ETCD, version=""), None),
        (replace(ETCD, faults=["partition"]), None),
        (replace(ETCD, anomalies=["process-crashed"]), None),
        (replace(ETCD, system="openraft"), None),
        (replace(GALERA, options={"innodb_flush_log_at_trx_commit": "0"}), "galera-lost-commits"),
        (GALERA, None),
    ],
)
def test_a_known_bug_must_fit_in_every_respect(seen, name):
    assert best_match(seen, BUGS.values()) is BUGS.get(name)


def test_each_entry_is_named_after_its_system():
    assert all(name.startswith(tuple(f"{system}-" for system in (*DRIVERS, *BUILT_IN))) for name in BUGS)


@pytest.mark.parametrize(("system", "is_said"), [("etcd", True), ("etcd.toml", False)])
def test_the_last_screen_of_a_named_system_names_the_known_bug(tmp_path, system, is_said):
    verdict = {"system": "etcd", "nodes": 3, "versions": {"etcd": "3.5.1"}}
    (tmp_path / "verdict.json").write_text(json.dumps(verdict))
    result = searched(finished(failure("kill"), directory=tmp_path)).result()
    screen = last_screen(system, with_known_bugs(structs.replace(result, system=system)))
    assert ("it resembles the known bug etcd-13766: etcd 3.5.1 skips" in screen) == is_said
