"""The entries of release 0.5.0, which name their anomalies only in their titles."""

import pytest

from seatrial.checkers.problems import Harm, Signature
from seatrial.harness.search.findings.identity import Cause, Fit, explains
from seatrial.harness.search.findings.stored_findings import StoredCause, StoredFinding

TEN_WORDS = "panic the log of the group has no entry after"


def fit_of(entry, signature, kind):
    return explains(entry.known, Cause(signature=signature, faults=(kind,)))


@pytest.mark.parametrize(
    ("title", "error", "signature", "is_covered"),
    [
        ("nonlinearizable after kill", "", Signature("nonlinearizable"), True),
        ("nonlinearizable: known, see the tracker", "", Signature("nonlinearizable"), True),
        ("nonlinearizable after kill", "", Signature("lost-write"), False),
        ("lost after kill", "", Signature("lost-write"), False),
        ("G1c after kill (see the tracker)", "", Signature("lost-write"), False),
        ("no-recovery after kill", "", Signature("no-recovery", "", "submit"), True),
        ("process-crashed after kill", "", Signature("process-crashed", "SIGSEGV"), True),
        ("process-crashed after kill", "", Signature("process-crashed", "panic gap"), False),
        ("process-crashed after kill", TEN_WORDS, Signature("process-crashed", f"{TEN_WORDS} its end", "f"), True),
        ("process-crashed after kill", "panic gap", Signature("process-crashed", "panic gap in a file"), False),
    ],
)
def test_an_entry_of_release_0_5_covers_only_the_anomaly_in_its_title(title, error, signature, is_covered):
    cause = StoredCause(harm=signature.harm, error=error, faults=("kill",), is_minimal=True)
    entry = StoredFinding(title=title, accepted="known", cause=cause, trial={})
    assert fit_of(entry, signature, "kill") is (Fit.YES if is_covered else Fit.NO)


@pytest.mark.parametrize("title", ["BUG-412: restarts drop data", "bug: drops", "data loss after kill", "flaky", ""])
def test_an_entry_of_release_0_5_with_another_title_covers_its_harm_as_it_did(title):
    entry = StoredFinding(title=title, accepted="known", cause=StoredCause(harm=Harm.DATA, faults=("kill",)), trial={})
    assert fit_of(entry, Signature("lost-write"), "kill") is Fit.YES
    assert fit_of(entry, Signature("lost-write"), "pause") is Fit.NO
    assert fit_of(entry, Signature("no-recovery"), "kill") is Fit.NO
