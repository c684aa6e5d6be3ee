"""A search reports every signature that it has seen, unless the user has accepted that very signature."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import structs
from tests.harness.search.made_up import BASE, accepting, failure, finished, searched

from seatrial.checkers.problems import Signature
from seatrial.harness.output.report.summary import Complaint, Story
from seatrial.harness.search.findings.identity import Cause
from seatrial.harness.search.present.summary import format_junit, format_summary
from seatrial.harness.search.work.purposes import Drawn, Study
from seatrial.harness.trial.shrinking.reproduction import Reproduction

SIGNATURES = [
    *(Signature(name) for name in ("lost-write", "nonlinearizable", "term-went-back", "no-recovery")),
    *(Signature("thread-died", "AssertionError", place) for place in ("compact", "export")),
    *(Signature("process-crashed", error) for error in ("SIGSEGV", "panic the log has a gap")),
]
kinds = st.lists(st.sampled_from(["kill", "pause", "cut"]), min_size=1, max_size=3).map(" ".join)


def failure_with(signature, faults):
    return failure(faults, name=signature.anomaly, error=signature.error, place=signature.place)


@pytest.fixture(autouse=True)
def elsewhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def listed(findings):
    shown = [one for first in findings for one in (first, *first["related"])]
    smallest_last = sorted(shown, key=lambda one: -one["faults"])
    return {Signature(one["anomaly"], one["error"], one["place"]): one["faults"] for one in smallest_last}


@pytest.mark.slow
@settings(max_examples=60)
@given(
    st.lists(
        st.tuples(st.lists(st.sampled_from(SIGNATURES), max_size=3, unique=True), kinds, st.booleans()), max_size=6
    ),
    st.lists(st.tuples(st.sampled_from(SIGNATURES), kinds), max_size=3),
    st.booleans(),
    st.randoms(use_true_random=False),
)
@pytest.mark.full
def test_each_signature_is_reported_or_accepted_by_name_in_any_order(runs, accepted, is_minimal, random):
    stored = [entry for one in accepted for entry in accepting(failure_with(*one), is_minimal=is_minimal)]

    def result_of(ordered):
        campaign = searched(stored=stored)
        for signatures, faults, is_attempt in ordered:
            run = finished(*(failure_with(signature, faults) for signature in signatures))
            campaign.add(BASE, run, Study() if is_attempt else Drawn(0))
        return campaign.result()

    whole = result_of(runs)
    result = whole.to_data()
    reported, passed = listed(result["findings"]), listed(result["accepted"])
    assert {signature for signatures, _, _ in runs for signature in signatures} == {*reported, *passed}
    assert set(passed) <= {signature for signature, _ in accepted}
    assert (result["validity"] == "INVALID") == bool(reported)
    text, junit = format_summary("store", whole, verbose=True), format_junit(whole).decode()
    assert all(signature.describe() in text and signature.describe() in junit for signature in reported)
    shuffled = result_of(random.sample(runs, len(runs))).to_data()
    assert (shuffled["validity"], listed(shuffled["findings"])) == (result["validity"], reported)


def test_the_worst_harm_leads_and_the_smallest_run_of_each_signature_is_kept(tmp_path):
    stale, lost = ({"name": name} for name in ("nonlinearizable", "lost-write"))
    runs = [
        finished(failure("kill kill kill", **stale), failure("kill kill kill", **lost), directory=tmp_path / "both"),
        finished(failure("kill kill", **stale), directory=tmp_path / "larger"),
        finished(failure("kill", **stale), directory=tmp_path / "smallest"),
    ]
    for name in ("both", "larger", "smallest"):
        (tmp_path / name).mkdir()
    campaign = searched(*runs)
    campaign.amend(campaign.findings.reported()[0], is_minimal=True)
    (finding,) = campaign.to_data()["findings"]
    assert (finding["title"], finding["also"]) == ("lost-write after kill", ["nonlinearizable"])
    assert sorted(path.name for path in tmp_path.iterdir()) == ["both", "smallest"]
    assert [(entry.title, *entry.also) for entry in campaign.to_store(BASE)] == [
        ("lost-write after kill", Signature("nonlinearizable"))
    ]


LOST = {"name": "lost-write"}
DIED = {"name": "thread-died", "error": "AssertionError"}


@pytest.mark.parametrize(
    ("accepted", "seen", "reported"),
    [
        (failure("kill", **LOST), [failure("kill kill", **LOST)], []),
        (failure("kill", name="term-went-back"), [failure("kill", **LOST)], ["lost-write after kill"]),
        (failure("kill", **LOST), [failure("pause", **LOST)], ["lost-write after pause"]),
        (failure("kill pause", **LOST), [failure("pause", **LOST)], ["lost-write after pause"]),
        # With further faults, it is the accepted bug only if that still exists.
        (failure("kill", **LOST), [failure("cut kill", **LOST), failure("kill", **LOST)], []),
        (failure("kill", **LOST), [failure("cut kill", **LOST)], ["lost-write after cut and kill"]),
        (failure("kill", **DIED, place="export"), [failure("pause", **DIED, place="export")], []),
        (
            failure("kill", **DIED, place="export"),
            [failure("kill", **DIED, place="a")],
            ["thread-died in a after kill"],
        ),
    ],
)
def test_accepting_covers_only_what_the_user_saw(accepted, seen, reported):
    result = searched(*map(finished, seen), stored=accepting(accepted)).to_data()
    assert [finding["title"] for finding in result["findings"]] == reported
    assert result["validity"] == ("INVALID" if reported else "VALID")


@pytest.mark.parametrize(("faults", "validity"), [("kill", "VALID"), ("pause", "INVALID"), ("kill pause", "INVALID")])
def test_an_entry_that_was_not_shrunk_covers_the_subsets_of_its_faults(faults, validity):
    stored = accepting(failure("kill cut", **LOST), is_minimal=False)
    assert searched(finished(failure(faults, **LOST)), stored=stored).to_data()["validity"] == validity


@pytest.mark.parametrize(("faults", "leading"), [(1, "nonlinearizable"), (9, "nonlinearizable"), (25, "lost-write")])
def test_a_much_shorter_script_leads_its_group(faults, leading):
    many, fewer = " ".join(["kill"] * 30), " ".join(["kill"] * faults)
    both = finished(failure(many, name="lost-write"), failure(many, name="nonlinearizable"))
    (first,) = searched(both, finished(failure(fewer, name="nonlinearizable"))).to_data()["findings"]
    assert first["anomaly"] == leading


def test_a_crash_that_names_its_function_comes_before_one_that_does_not():
    campaign = searched()
    for place in ("", "compact"):
        campaign.add(BASE, finished(failure("kill", name="process-crashed", error="SIGSEGV", place=place)))
    assert [finding["place"] for finding in campaign.to_data()["findings"]] == ["compact", ""]


def titles_of(campaign):
    return [[one.title for one in group] for group in campaign.findings.grouped()]


def shrunk(campaign):
    for finding in list(campaign.findings):
        campaign.amend(finding, is_minimal=True)
    return campaign


@pytest.mark.parametrize(
    ("first", "second", "findings"),
    [
        (LOST, {"name": "nonlinearizable"}, 1),
        ({"name": "term-went-back"}, {"name": "commit-index-went-back"}, 1),
        ({"name": "process-crashed"}, {"name": "no-recovery"}, 1),
        (LOST, {"name": "term-went-back"}, 2),
        (LOST, DIED, 2),
        (LOST, {"name": "no-recovery"}, 2),
        (DIED | {"place": "compact"}, DIED | {"place": "export"}, 2),
    ],
)
def test_the_problems_of_one_script_are_one_finding_and_one_entry_if_one_explains_the_other(first, second, findings):
    campaign = shrunk(searched(finished(failure("kill", **first), failure("kill", **second))))
    assert len(campaign.result().findings) == len(campaign.to_store(BASE)) == findings


@pytest.mark.parametrize("less", [(), ("kill",)])
@pytest.mark.parametrize("order", [1, -1])
def test_a_problem_that_needs_less_absorbs_no_other(less, order):
    both = finished(failure("cut kill", **LOST), failure("cut kill", name="nonlinearizable"))
    alone = finished(failure(*less, name="nonlinearizable"), faults=dict.fromkeys(less, 1))
    campaign = searched(*[both, alone][::order])
    assert len(titles_of(campaign)) == len(titles_of(shrunk(campaign))) == 2


@pytest.mark.parametrize(
    ("runs", "after"),
    [
        (["kill", "cut"], ["kill", "cut"]),
        (["kill", "cut kill", "power-failure"], ["kill"]),
        (["kill pause", "cut pause", "pause"], ["pause"]),
        (["kill pause", "cut latency", ""], [""]),
        (["power-failure", "kill kill"], ["power-failure", "kill"]),
        (["kill", "cut", "pause", "latency latency"], ["kill", "cut", "pause"]),
    ],
)
def test_a_signature_has_a_finding_for_each_of_three_causes_even_before_shrinking(runs, after):
    failures = [failure(*filter(None, [kinds]), **LOST) for kinds in runs]
    campaign = searched(*(finished(one, faults=None if one.faults else {}) for one in failures))
    assert [" ".join(finding.failure.kinds) for finding in campaign.findings.reported()] == after


def test_a_run_that_lacks_the_faults_which_its_finding_turns_out_to_need_becomes_a_finding(tmp_path):
    runs = {"first": "kill pause", "second": "cut pause pause", "third": "kill pause pause", "smallest": "kill"}
    for name in runs:
        (tmp_path / name).mkdir()
    campaign = searched(*(finished(failure(kinds, **LOST), directory=tmp_path / name) for name, kinds in runs.items()))
    assert titles_of(campaign) == [["lost-write after kill"]]
    assert titles_of(shrunk(campaign)) == [["lost-write after kill"], ["lost-write after cut and pause"]]
    assert sorted(path.name for path in tmp_path.iterdir()) == ["second", "smallest"]


def test_a_loss_that_needs_a_power_failure_stays_beside_one_that_a_kill_causes():
    campaign = shrunk(searched(finished(failure("pause power-failure", **LOST))))
    campaign.add(BASE, finished(failure("kill", **LOST)))
    assert len(titles_of(campaign)) == 2


def test_queries_change_nothing():
    runs = [finished(failure(kinds, **LOST), failure(kinds, **DIED)) for kinds in ("kill pause", "cut pause", "kill")]
    campaign = searched(*runs, stored=accepting(failure("terminate", **LOST)))
    before = repr(list(campaign.findings))
    assert campaign.result() == campaign.result() and campaign.to_store(BASE) == campaign.to_store(BASE)
    assert repr(list(campaign.findings)) == before


@pytest.mark.parametrize(("deleted", "titles"), [("", ["kill", "cut"]), ("cut", ["kill"])])
def test_a_failure_whose_run_an_earlier_release_has_deleted_is_merged_with_its_signature(deleted, titles):
    other = searched(*(finished(failure(kind, **LOST), directory=kind) for kind in ("kill", "cut"))).findings
    merged = searched().findings
    merged.include(other, is_kept=lambda run: run.directory.name != deleted)
    assert [finding.failure.kinds[0] for finding in merged.reported()] == titles
    assert {seed for finding in merged for seed in finding.seeds} == {0, 1}


def test_problems_after_several_faults_are_one_finding_only_once_they_are_seen_to_need_the_same():
    campaign = searched(finished(failure("cut kill", **LOST), failure("cut kill", name="retry-applied-twice")))
    assert len(titles_of(campaign)) == len(campaign.to_store(BASE)) == 2
    assert len(titles_of(shrunk(campaign))) == len(campaign.to_store(BASE)) == 1


def reported_after(findings, kinds):
    finding = findings.reported_for(Cause.of(failure(kinds, **LOST), 3))
    return finding and finding.title


@pytest.mark.parametrize("has_recurred", [True, False])
def test_a_run_with_harsher_faults_is_accepted_only_if_it_recurs_with_the_entrys(has_recurred):
    known = failure("kill", **LOST)
    runs = [finished(failure("power-failure", **LOST), directory=name) for name in ("first", "second")]
    campaign = searched(finished(known), *runs, stored=accepting(known))
    first, second = campaign.findings.undecided()
    campaign.decide(first, has_recurred=has_recurred)
    assert campaign.findings.undecided() == [second]
    campaign.decide(second, has_recurred=has_recurred)
    assert titles_of(campaign) == ([] if has_recurred else [["lost-write after power-failure"]])
    assert campaign.findings.is_new(known.problem.signature) is not has_recurred
    assert [finding.title for finding in campaign.findings.accepted()] == ["lost-write after kill"]


def test_a_failure_is_listed_under_its_finding_unless_the_accepted_bug_explains_it_and_still_exists():
    known = failure("kill", **LOST)
    others = [finished(failure(kinds, **LOST)) for kinds in ("cut kill", "pause")]
    with_known = searched(finished(known), *others, stored=accepting(known)).findings
    assert [reported_after(with_known, kinds) for kinds in ("kill", "cut kill", "pause")] == [
        None,
        None,
        "lost-write after pause",
    ]
    without = searched(others[0], stored=accepting(known)).findings
    assert [reported_after(without, kinds) for kinds in ("kill", "cut kill")] == [None, "lost-write after cut and kill"]


@pytest.mark.parametrize(("kinds", "omitted"), [("cut kill", {"kill"}), ("kill", set()), ("cut pause", set())])
def test_only_a_failure_with_further_faults_is_repeated_without_the_accepted_ones(kinds, omitted):
    stored = [*accepting(failure("kill", **LOST)), *accepting(failure("cut", name="term-went-back"))]
    seen = failure(kinds, **LOST)
    assert searched(stored=stored).findings.accepted_faults_of(seen, seen.kinds, 3) == omitted


@pytest.mark.parametrize(
    ("known", "kinds", "omitted"),
    [
        (["kill"], "cut kill", {"kill"}),
        (["kill"], "cut power-failure", {"power-failure"}),
        (["kill"], "kill", set()),
        (["kill", "pause"], "cut kill pause", {"kill", "pause"}),
        (["kill", "pause", "latency"], "cut kill pause", set()),
    ],
)
def test_a_failure_is_repeated_without_the_faults_of_up_to_two_measured_findings(known, kinds, omitted):
    other = finished(failure("cut", name="term-went-back"))
    campaign = shrunk(searched(other, *(finished(failure(kind, **LOST)) for kind in known)))
    seen = failure(kinds, **LOST)
    assert not campaign.findings.reported_faults_of(seen, seen.kinds, 3)
    for finding in list(campaign.findings):
        campaign.amend(finding, reproduction=Reproduction())
    assert campaign.findings.reported_faults_of(seen, seen.kinds, 3) == omitted


def test_an_open_entry_stands_for_the_finding_with_its_signature_and_faults():
    (entry,) = searched(finished(failure("kill", **LOST))).to_store(BASE)
    runs = [failure("kill", **LOST), failure("pause", **LOST), failure("kill", name="term-went-back")]
    campaign = searched(*map(finished, runs), stored=[entry])
    assert [campaign.findings.entry_of(finding) for finding in campaign.findings] == [entry, None, None]
    assert campaign.findings.has_seen(entry)
    assert not searched(finished(runs[2]), stored=[entry]).findings.has_seen(entry)


def test_a_failure_that_names_its_function_is_one_finding_after_any_faults():
    runs = [finished(failure(kinds, **DIED, place="export")) for kinds in ("kill", "pause")]
    assert len(list(shrunk(searched(*runs)).findings)) == 1


def test_a_title_lists_three_kinds_of_fault_and_counts_more():
    titles = [
        titles_of(searched(finished(failure(kinds, **LOST)))) for kinds in ("cut kill pause", "cpu cut kill pause")
    ]
    assert titles == [[["lost-write after cut and kill and pause"]], [["lost-write after 4 kinds of fault"]]]


def test_among_equally_harmful_findings_a_short_script_comes_first():
    runs = [finished(failure(" ".join(["kill"] * count), **DIED, place=place)) for count, place in ((6, "a"), (5, "b"))]
    assert [finding.signature.place for finding in searched(*runs).findings.reported()] == ["b", "a"]


def test_a_specific_error_is_reported_once_by_a_run_that_no_entry_may_explain():
    runs = [finished(failure(kinds, **DIED, place="export")) for kinds in ("kill", "pause")]
    assert not any(finding.is_matched_by_faults for finding in searched(*runs).findings)
    known = failure("kill", **LOST)
    runs = [finished(failure(kinds, **LOST)) for kinds in ("cut kill", "pause")]
    assert titles_of(searched(*runs, stored=accepting(known))) == [["lost-write after pause"]]


def test_a_finding_keeps_at_most_two_runs_that_may_have_other_causes():
    runs = [finished(failure(f"kill {kind}", **LOST)) for kind in ("cut", "pause", "latency", "cpu", "clock-jump")]
    (finding,) = searched(*runs).findings
    assert [run.failure.kinds for run in finding.set_aside] == [("kill", "pause"), ("kill", "latency")]


def test_a_failure_with_another_signature_is_merged_although_its_run_is_deleted():
    runs = [finished(failure("kill", **LOST), directory="kept"), finished(failure("kill", **DIED), directory="deleted")]
    merged = searched().findings
    merged.include(searched(*runs).findings, is_kept=lambda run: run.directory.name == "kept")
    assert len(merged.reported()) == 2


def test_each_of_two_entries_that_explain_a_run_has_recurred():
    known = failure("kill", **LOST)
    stored = [*accepting(known), *accepting(failure("cut kill", **LOST), is_minimal=False), *accepting(failure("cut"))]
    findings = searched(finished(known), stored=stored).findings
    assert [findings.has_seen(entry) for entry in stored] == [True, True, False]


@pytest.mark.parametrize(("faults", "groups"), [("cut kill", 1), ("cut pause", 2)])
def test_a_problem_that_a_shrunk_script_also_shows_joins_it_unless_its_own_run_lacks_those_faults(faults, groups):
    campaign = searched(finished(failure("kill", **LOST)), finished(failure(faults, name="nonlinearizable")))
    lost, stale = campaign.findings
    campaign.amend(lost, is_minimal=True, companions=frozenset([stale.signature]))
    assert len(titles_of(campaign)) == groups
    assert len(titles_of(shrunk(campaign))) == 2


@pytest.mark.parametrize(("is_stale_read", "findings"), [(False, 1), (True, 2)])
def test_a_stale_read_is_not_listed_under_a_lost_write_and_earlier_entries_accept_it(is_stale_read, findings):
    lost, missed = failure("kill", **LOST), failure("kill", name="nonlinearizable")
    run = finished(lost, failure("kill", name="nonlinearizable", is_stale_read=is_stale_read))
    campaign = shrunk(searched(finished(missed), run))
    assert len(campaign.result().findings) == len(campaign.to_store(BASE)) == findings
    (entry,) = shrunk(searched(finished(lost, missed))).to_store(BASE)
    assert not searched(run, stored=[structs.replace(entry, accepted="known")]).result().findings


@pytest.mark.parametrize(
    ("second", "errors", "findings"),
    [
        ("replica-stuck", ("bad chunk 1", "bad chunk 2"), 1),
        ("replica-stuck", ("bad chunk 1", "disk full"), 2),
        ("replica-stuck", ("", ""), 2),
        ("process-crashed", ("bad chunk 1", "bad chunk 1"), 2),
    ],
)
def test_an_outage_that_quotes_the_error_of_a_worse_anomaly_is_listed_under_it(second, errors, findings):
    def quoting(name, error):
        seen = failure("kill", name=name)
        complaint = Complaint(node=3, text=error, count=9, spared=(1, 2)) if error else None
        return structs.replace(seen, story=Story(signature=seen.problem.signature, complaint=complaint))

    campaign = searched(finished(*map(quoting, ("diverged", second), errors)))
    assert (len(campaign.findings.grouped()), len(campaign.to_store(BASE))) == (findings, 2)
