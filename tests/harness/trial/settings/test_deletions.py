"""A trial of a search either may delete keys, or says why it does not."""

import pytest

from seatrial.harness.trial.settings.deletions import omitted_deletions
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.history import Op, OpType

DELETION = Op(index=0, time_ns=0, client=0, type=OpType.OK, f="delete", key="kv.1")
DECLARED = 'endpoints.http = "http://{peer_address}"\noperations.remove = { method = "DELETE", path = "%s/{key}" }'


@pytest.mark.parametrize(
    ("line", "settings", "reason"),
    [
        ("", {}, None),
        ("", {"deletions": "never"}, "separate cluster"),
        ("", {"consistency": "eventual"}, "--consistency eventual"),
        ("supports_deletion = true", {"consistency": "eventual"}, None),
        (DECLARED % "/api/v1/kv", {"consistency": "sessions"}, None),
        (DECLARED % "/tables", {"consistency": "sessions"}, "supports_deletion = true"),
        ("", {"checkers": ("durability",)}, "the checker durability"),
        ("supports_deletion = false", {"deletions": "if-supported"}, "supports_deletion"),
        ("rolls_back = true", {}, "rolls back"),
    ],
)
def test_deletions_are_allowed_or_listed_as_omitted(line, settings, reason, tmp_path):
    (file := tmp_path / "s.toml").write_text(f'name = "s"\ncommand = ["true"]\nports.peer = 7000\n{line}')
    prepared = Prepared.of(Trial(system=str(file), workloads=("kv",), load_shape="bursts", **settings))
    omissions = omitted_deletions(
        prepared.workloads, prepared.trial, prepared.driver, [DELETION] if reason is None else []
    )
    assert omitted_deletions(prepared.workloads, prepared.trial, prepared.driver, [])
    assert prepared.workloads[0].deletes is (reason is None)
    assert [reason in omission.text for omission in omissions] == ([] if reason is None else [True])


@pytest.mark.parametrize(("shape", "deletes"), [("bursts", True), ("varied", False)])
def test_a_steady_pace_changes_no_kind_of_request_even_in_a_stored_trial(shape, deletes, tmp_path):
    (file := tmp_path / "s.toml").write_text('name = "s"\ncommand = ["true"]\nports.peer = 7000')
    trial = Trial(system=str(file), workloads=("kv",), load_shape=shape, deletions="if-supported")
    trial.at_steady_rate(20).save(tmp_path / "trial.toml")
    assert [Prepared.of(one).workloads[0].deletes for one in (trial, Trial.load(tmp_path / "trial.toml"))] == [
        deletes
    ] * 2
