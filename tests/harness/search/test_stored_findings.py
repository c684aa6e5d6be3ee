"""findings.toml: what it stores, and which problems an entry covers."""

import pytest
from tests.harness.search.made_up import BASE, failure, finished, searched

from seatrial.checkers.problems import Signature
from seatrial.harness.search.stored_findings import Cause, Cover, StoredFinding, encode_findings, load_findings
from seatrial.harness.search.summary import format_junit, format_summary
from seatrial.harness.trial.settings.model import BadTrial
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
    result = searched(known, stored=stored).to_data()
    assert (result["validity"], len(result["accepted"]), result["no_longer_seen"]) == ("VALID", 1, [])
    assert b"<skipped" in format_junit(result) and b"<failure" not in format_junit(result)
    campaign = searched(other, stored=stored)
    result = campaign.to_data()
    assert (result["validity"], result["no_longer_seen"]) == ("INVALID", ["replica-divergence after kill"])
    assert "not seen replica-divergence after kill" in format_summary("store", result)
    assert [one.accepted for one in campaign.to_store(BASE)] == ["later", ""]
    assert stored[0].trial_for(BASE).plan[0]["when"] == {"site": "file"}


@pytest.mark.parametrize(("passes", "label", "is_skipped"), [(8, "fixed   ", False), (7, "not seen", True)])
def test_only_an_entry_that_is_shown_to_be_fixed_is_a_pass(passes, label, is_skipped, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    campaign = searched(finished(failure("kill")))
    for finding in campaign.findings:
        finding.reproduction = Reproduction(5, 5)
    (tmp_path / "findings.toml").write_text(encode_findings(campaign.to_store(BASE)))
    result = searched(finished(), stored=load_findings(tmp_path / "findings.toml", BASE), passes=passes).to_data()
    assert (result["validity"], b"<skipped" in format_junit(result)) == ("VALID", is_skipped)
    assert f"{label} replica-divergence after kill" in format_summary("store", result)


TEN_WORDS = "panic the log of the group has no entry after"


@pytest.mark.parametrize(
    ("title", "error", "signature", "is_covered"),
    [
        ("nonlinearizable after kill", "", Signature("nonlinearizable"), True),
        ("nonlinearizable: known, see the tracker", "", Signature("nonlinearizable"), True),
        ("nonlinearizable after kill", "", Signature("lost-write"), False),
        ("lost after kill", "", Signature("lost-write"), False),
        ("an old bug", "", Signature("lost-write"), False),
        ("no-recovery after kill", "", Signature("no-recovery", "", "submit"), True),
        ("process-crashed after kill", "", Signature("process-crashed", "SIGSEGV"), True),
        ("process-crashed after kill", "", Signature("process-crashed", "panic gap"), False),
        ("process-crashed after kill", TEN_WORDS, Signature("process-crashed", f"{TEN_WORDS} its end", "f"), True),
        ("process-crashed after kill", "panic gap", Signature("process-crashed", "panic gap in a file"), False),
    ],
)
def test_an_entry_of_release_0_5_covers_only_the_anomaly_in_its_title(title, error, signature, is_covered):
    cause = Cause(harm=signature.harm, error=error, faults=("kill",), is_minimal=True)
    entry = StoredFinding(title=title, accepted="known", cause=cause, trial={})
    assert entry.cover(signature, ["kill"]) is (Cover.CERTAIN if is_covered else Cover.NONE)


@pytest.mark.parametrize(
    ("text", "message"),
    [("[[finding]]\ntitel = 'x'", "titel"), ("format = 2", "upgrade"), ("[[", "findings.toml"), (None, "cannot read")],
)
def test_a_bad_file_of_findings_is_rejected(text, message, tmp_path):
    if text is not None:
        (tmp_path / "findings.toml").write_text(text)
    with pytest.raises(BadTrial, match=message):
        load_findings(tmp_path / "findings.toml", BASE)
