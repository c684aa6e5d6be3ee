"""findings.toml: what it stores, and which problems an entry covers."""

import json

import pytest
from tests.harness.search.made_up import BASE, failure, finished, searched

from seatrial.checkers.counts import Count, CountKind
from seatrial.checkers.problems import Harm
from seatrial.harness.search.findings.stored_findings import StoredCause, StoredFinding, encode_findings, load_findings
from seatrial.harness.search.present.summary import format_junit, format_summary
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.shrinking.reproduction import Reproduction


def test_a_stored_finding_is_accepted_seen_again_or_no_longer_seen(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    known, other = finished(failure("kill@a")), finished(failure("kill@a", name="lost-write"))
    text = encode_findings(searched(known).to_store(BASE))
    file = tmp_path / "findings.toml"
    file.write_text(text)
    (again,) = searched(known, stored=load_findings(file, BASE)).to_data()["findings"]
    assert not again["is_new"]
    file.write_text("\ufeff" + text.replace('accepted = ""', 'accepted = "later"'), newline="\r\n")
    stored = load_findings(file, BASE)
    result = searched(known, stored=stored).result()
    assert (result.validity, len(result.accepted), result.no_longer_seen) == ("VALID", 1, [])
    assert b"<skipped" in format_junit(result) and b"<failure" not in format_junit(result)
    campaign = searched(other, stored=stored)
    result = campaign.result()
    assert (result.validity, result.no_longer_seen) == ("INVALID", ["replica-divergence after kill"])
    assert "not seen    replica-divergence after kill" in format_summary("store", result)
    assert [one.accepted for one in campaign.to_store(BASE)] == ["later", ""]
    assert stored[0].trial_for(BASE).plan[0]["when"] == {"site": "file"}


@pytest.mark.parametrize(("passes", "label", "is_skipped"), [(8, "fixed   ", False), (7, "not seen", True)])
def test_only_an_entry_that_is_shown_to_be_fixed_is_a_pass(passes, label, is_skipped, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    campaign = searched(finished(failure("kill")))
    for finding in campaign.findings:
        finding.reproduction = Reproduction(5, 5)
    (tmp_path / "findings.toml").write_text(encode_findings(campaign.to_store(BASE)))
    result = searched(finished(), stored=load_findings(tmp_path / "findings.toml", BASE), passes=passes).result()
    assert (result.validity, b"<skipped" in format_junit(result)) == ("VALID", is_skipped)
    assert f"{label}    replica-divergence after kill" in format_summary("store", result)


@pytest.mark.parametrize(
    ("text", "message"),
    [("[[finding]]\ntitel = 'x'", "titel"), ("format = 2", "upgrade"), ("[[", "findings.toml"), (None, "cannot read")],
)
def test_a_bad_file_of_findings_is_rejected(text, message, tmp_path):
    if text is not None:
        (tmp_path / "findings.toml").write_text(text)
    with pytest.raises(BadTrial, match=message):
        load_findings(tmp_path / "findings.toml", BASE)


def load_with(accepted, directory):
    text = encode_findings(searched(finished(failure("kill"), directory=directory / "run")).to_store(BASE))
    (directory / "findings.toml").write_text(text.replace('accepted = ""', f"accepted = {json.dumps(accepted)}"))
    return load_findings(directory / "findings.toml", BASE)


@pytest.mark.parametrize("text", ["no", "No.", "FALSE", "0", " ", "not yet", "no, we must fix it", False])
def test_a_denial_does_not_accept_a_finding(text, tmp_path):
    with pytest.raises(BadTrial, match="accepted"):
        load_with(text, tmp_path)


@pytest.mark.parametrize(
    "text", ["yes", "no fix is planned", "not a bug", "0.3 fixes it", "no-recovery is known", "#12", "Todo: fix in 2.0"]
)
def test_a_reason_may_begin_like_a_denial(text, tmp_path, capsys):
    assert (load_with(text, tmp_path)[0].accepted, capsys.readouterr().err) == (text, "")


@pytest.mark.parametrize("text", ["todo".upper(), "Todo.", "tbd", "pending", "?", "-", "n/a"])
def test_a_placeholder_accepts_a_finding_with_a_warning(text, tmp_path, capsys):
    assert load_with(text, tmp_path)[0].accepted == text
    assert f"accepted = {text!r} accepts the finding 'replica-divergence after kill'" in capsys.readouterr().err


def test_an_entry_keeps_what_its_failing_run_established(tmp_path):
    run = finished(failure("kill"), counts=[Count(CountKind.ACKNOWLEDGED, "do:add", 7)], directory=tmp_path / "run")
    (tmp_path / "findings.toml").write_text(encode_findings(searched(run).to_store(BASE)))
    (entry,) = load_findings(tmp_path / "findings.toml", BASE)
    assert entry.reproduction.baseline == {CountKind.ACKNOWLEDGED: {"do:add": 7}}


@pytest.mark.parametrize(
    ("system", "stored", "is_root_cause", "differs"),
    [
        ("etcd", {}, False, True),
        ("etcd", {}, True, False),
        ("etcd", {"operations_edition": "0.6"}, True, True),
        ("etcd", {"operations_edition": "0.7"}, True, False),
        ("redis", {"operations_edition": "0.7"}, True, True),
        ("store.toml", {}, False, False),
    ],
)
def test_an_entry_with_earlier_operations_runs_and_says_so(system, stored, is_root_cause, differs):
    cause = StoredCause(harm=Harm.DATA, anomaly="answer-changed", is_root_cause=is_root_cause)
    entry = StoredFinding(title="", cause=cause, trial={"workloads": ["operations"], "planner": 2, **stored})
    assert entry.trial_for(Trial(system=system)) == Trial(system=system, workloads=("operations",))
    assert bool(entry.differences_in(system)) == differs
