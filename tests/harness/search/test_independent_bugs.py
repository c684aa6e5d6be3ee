"""Whole searches of generated systems that have several independent bugs.

Set SEATRIAL_TEST_SYSTEMS to test more of them.
"""

import os
import random
from dataclasses import replace
from itertools import combinations
from typing import NamedTuple

import pytest
from msgspec import structs
from tests.harness.search.simulated import BASE, SimulatedPool, accept_all, ran_in, search_in

from seatrial.checkers.problems import Signature
from seatrial.harness.search.findings.examination import examine
from seatrial.harness.search.findings.item_evidence import ItemEvidence, Needs
from seatrial.harness.search.findings.stored_findings import encode_findings, load_findings
from seatrial.harness.search.work.purposes import Item, NewTrial

pytestmark = [pytest.mark.slow, pytest.mark.full]
SYSTEMS = int(os.environ.get("SEATRIAL_TEST_SYSTEMS", 8))
KINDS = ("kill", "partition", "pause", "clock-jump")
# The problems that a bug can have. Those of one list explain each other, and a crash also explains an outage.
HARMS = {
    "data": [[Signature("nonlinearizable")], [Signature("G1a"), Signature("G1b")], [Signature("lost-write")]],
    "status": [[Signature("term-went-back")], [Signature("two-leaders-in-one-term")]],
    "process": [[Signature("process-crashed", "panic", "load"), Signature("no-recovery")], [Signature("stop-hangs")]],
}


class Bug(NamedTuple):
    harm: str
    signatures: list[Signature]
    needs: frozenset[str]

    def is_independent_of(self, other):
        """No search can tell two bugs apart if every run that shows one of them also shows the other's problem."""
        if self.signatures == other.signatures:
            return self.signatures[0].is_weak and not (self.needs <= other.needs or other.needs <= self.needs)
        return self.needs != other.needs or (bool(self.needs) and self.harm != other.harm)

    def is_shown_as(self, finding):
        signatures = {Signature(one.anomaly, one.error, one.place) for one in (finding, *finding.related)}
        return (signatures, set(finding.after)) == (set(self.signatures), self.needs)


def draw_bugs(rng):
    bugs, wanted = [], rng.choice([1, 2, 2, 3, 3, 3])
    while len(bugs) < wanted:
        harm = rng.choice(list(HARMS))
        bug = Bug(harm, rng.choice(HARMS[harm]), frozenset(rng.sample(KINDS, rng.choice([0, 1, 1, 1, 2]))))
        if all(map(bug.is_independent_of, bugs)):
            bugs.append(bug)
    return bugs


def triggered(bugs, kinds):
    return [bug for bug in bugs if bug.needs.issubset(kinds)]


def search(root, bugs, plans, **options):
    """Search a system with these bugs. Its runs are quick enough for each finding to be shrunk."""

    def rule(trial, kinds):
        return [*dict.fromkeys(signature for bug in triggered(bugs, kinds) for signature in bug.signatures)]

    def with_evidence(job, run):
        item = None if job.examine is examine else ItemEvidence(Needs.MET, "seen")
        return replace(run, examination=structs.replace(run.examination, item=item))

    pool = SimulatedPool(rule, spoils=with_evidence)
    pool.base = structs.replace(BASE, faults=KINDS)
    pool.seconds_of = lambda job: 0.1 if job.place else 10 / len(plans)
    return search_in(root, pool, budget_s=10, plans=plans, **options)


def shown_by_trials(bugs, root):
    """Return the bugs that were, in some trial, the only cause of their problem."""
    trials = (ran.summary.faults.injected for ran in ran_in(root) if isinstance(ran.purpose, NewTrial))
    together = [triggered(bugs, kinds) for kinds in trials]
    alone = [bug for some in together for bug in some if [one.signatures for one in some].count(bug.signatures) == 1]
    return [bug for bug in bugs if bug in alone]


def bugs_among(findings, bugs):
    """Return the bug of each finding. A finding that mixes two bugs, or has a fault too many, has none."""
    return [next((bug for bug in bugs if bug.is_shown_as(finding)), finding.title) for finding in findings]


def states_of(result):
    return {item.name: item.state for item in result.checklist}


@pytest.mark.parametrize("seed", range(SYSTEMS))
def test_one_bug_hides_no_other(seed, tmp_path):
    rng = random.Random(seed)
    bugs = draw_bugs(rng)
    plans = [rng.sample(KINDS, rng.randint(1, 3)) for _ in range(5)]
    result = search(tmp_path / "all", bugs, plans)
    found = bugs_among(result.findings, bugs)
    assert all(bug in bugs and found.count(bug) == 1 for bug in found), (bugs, found)
    assert all(bug in found for bug in shown_by_trials(bugs, tmp_path / "all")), (bugs, found)

    # A bug concerns the items that have its faults. Without a fault, that is the first item, or each one for a loss.
    *others, added = bugs
    before, after = states_of(search(tmp_path / "fewer", others, plans)), states_of(result)
    items = [ran for ran in ran_in(tmp_path / "all") if isinstance(ran.purpose, Item)]
    concerned = {ran.purpose.name for ran in items if triggered([added], ran.summary.faults.injected)}
    if not added.needs and added.signatures != [Signature("lost-write")]:
        concerned = {"replication"}
    assert {name for name in after if after[name] != before[name]} <= concerned, bugs

    entries = load_findings(tmp_path / "all/findings.toml", BASE)
    assert [entry.title for entry in entries] == [finding.title for finding in result.findings]
    subsets = (subset for size in range(len(found)) for subset in combinations(range(len(found)), size + 1))
    for number, accepted in enumerate(subsets):
        edited = [structs.replace(one, accepted="known" * (place in accepted)) for place, one in enumerate(entries)]
        (file := tmp_path / f"{number}.toml").write_text(encode_findings(edited))
        later = search(tmp_path / str(number), bugs, plans, findings=file)
        red = [bug for place, bug in enumerate(found) if place not in accepted]
        assert bugs_among(later.findings, bugs) == red, (bugs, accepted)
        assert later.validity == ("INVALID" if red else "VALID"), later.reason


def test_accepting_one_search_is_enough_if_every_trial_has_the_faults_of_two_bugs_with_one_signature(tmp_path):
    """The control without the reported faults finds the second bug, which a later search would otherwise report."""
    bugs = [Bug("data", [Signature("nonlinearizable")], frozenset([kind])) for kind in ("pause", "clock-jump")]
    plans = [["pause", "clock-jump"], ["pause", "kill", "clock-jump"]]
    result = search(tmp_path / "first", bugs, plans)
    assert sorted(bugs_among(result.findings, bugs), key=bugs.index) == bugs
    assert search(tmp_path / "later", bugs, plans, findings=accept_all(tmp_path / "first")).validity == "VALID"
