"""A finding of a search is a cause: how failures are shrunk, grouped, told, stored and accepted."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import structs

from seatrial.env import Rng
from seatrial.harness.environments.exact.coverage import Coverage, ProgramCoverage
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.output.report.html import render_search
from seatrial.harness.search.campaign import Campaign
from seatrial.harness.search.causes import STORY_LINES, STORY_WIDTH, story_lines, story_of
from seatrial.harness.search.findings import Examination, Failure, Symptom, failures_of
from seatrial.harness.search.log_lines import LogLine, programming_errors
from seatrial.harness.search.shrinking import Size, candidates, size_of, without_storm
from seatrial.harness.search.stored_findings import encode_findings, load_findings
from seatrial.harness.search.summary import format_junit, format_summary
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.history import FaultEvent

BASE = Trial(workloads=("kv",), environment="exact")


def symptom(name="replica-divergence", error="", **fields):
    return Symptom(f"{name} {error}".strip(), name, "the <b>message</b>", **fields)


def run_of(*rounds):
    """Return the plan and the injections of rounds such as "kill reset@write", where @ holds a thread."""
    faults, events = [], []
    for number, words in enumerate(rounds):
        for kind, _, call in (word.partition("@") for word in words.split()):
            when = {"when": {"site": "file"}} if call else {}
            held = {"held_node": 2, "held_call": call, "held_site": f"file:{number:08x}"} if call else {}
            fields = {"type": "inject", "fault": kind, "description": f"{kind} node 2", "targets": (2,), **held}
            events.append(FaultEvent(time_ns=10 * number, id=len(faults), **fields))
            place = {"at_us": 10 * number, "duration_us": 1, "ordered": True, "episode": number}
            faults.append({"kind": kind, "target": "one", **place, **when})
    return FaultPlan.from_data(faults), events


def failure(*rounds, lines=(), explanation="", **fields):
    (found,) = failures_of([symptom(**fields)], *run_of(*rounds))
    logged = {line: LogLine(0, "2", "", line) for line in lines}
    return Failure(
        symptoms=found.symptoms, rounds=found.rounds, events=found.events, lines=logged, explanation=explanation
    )


def verdict_of(failures, **examined):
    examination = Examination(failures=list(failures), **examined)
    stats = {"stats": {"ok": 1}, "faults": {"injected": {"kill": 1}, "bit": {"kill": 1}}, "checkers": []}
    return {"validity": "INVALID", "run_directory": "gone", "replay": "again", "examination": examination, **stats}


def searched(*failures, stored=()):
    """Return a campaign with one trial for each failure, none of which can be shrunk."""
    campaign = Campaign(kinds=["kill"], stored=stored, retried=list(stored))
    for seed, one in enumerate(failures):
        plan = tuple(
            fault.to_data() for number, episode in enumerate(one.rounds) for fault in episode.planned(number, 0)
        )
        trial = Trial(seed=seed, workloads=("kv",), environment="exact", plan=plan)
        for finding in campaign.add(trial, verdict_of([one])):
            if finding.needs_shrinking:
                campaign.settle(finding, is_minimal=True)
    return campaign


@pytest.fixture(autouse=True)
def elsewhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("first", "second", "findings"),
    [
        (failure("kill"), failure("kill", name="lost-write"), 1),
        (failure("kill"), failure("reset"), 2),
        (failure("kill"), failure("maintenance kill"), 2),
        (failure("kill"), failure("kill", name="no-recovery"), 2),
        (failure("kill", lines=["on a restart"]), failure("kill", lines=["on a reset"]), 2),
        (failure("kill", lines=["on a reset"]), failure("reset", lines=["on a reset"]), 1),
        (failure("kill", lines=["on a reset"]), failure("kill pause", lines=["paused", "on a reset"]), 1),
        (failure("kill", name="process-crashed", error="a"), failure("cut", name="process-crashed", error="a"), 1),
        (failure("kill", name="process-crashed", error="a"), failure("kill", name="process-crashed", error="b"), 2),
    ],
)
def test_failures_are_grouped_by_cause(first, second, findings):
    assert len(searched(first, second).findings) == findings


def test_the_symptoms_of_one_round_are_one_failure():
    crashes = [symptom("process-crashed", error) for error in "ab"]
    symptoms = [symptom("replica-stuck"), symptom("lost-write", written_ns=5), *crashes]
    assert len(failures_of(symptoms, *run_of("cut", "kill"))) == 1
    assert [len(one.rounds) for one in failures_of(symptoms, *run_of("cut", "kill", "kill"))] == [3, 2]


def test_a_stale_read_does_not_hide_a_stuck_replica():
    failures = failures_of([symptom("nonlinearizable", time_ns=5), symptom("replica-stuck")], *run_of("cut", "kill"))
    assert [(one.symptom.name, len(one.rounds)) for one in failures] == [("nonlinearizable", 1), ("replica-stuck", 2)]


def test_a_shorter_run_with_another_cause_replaces_nothing():
    campaign = Campaign(kinds=["kill"])
    (finding,) = campaign.add(BASE, verdict_of([failure("pause", "kill cut", lines=["on a restart"])]))
    assert not campaign.add_attempt(finding, BASE, verdict_of([failure("cut", lines=["on a reset"])]))
    assert campaign.add_attempt(finding, BASE, verdict_of([failure("kill", lines=["on a restart"])]))
    assert [campaign.cause_of(one).faults for one in campaign.findings] == [("kill",), ("cut",)]


@pytest.mark.parametrize("times", [{"time_ns": 15}, {"time_ns": 99, "written_ns": 5}])
def test_shrinking_first_tries_the_round_before_the_anomaly_at_the_same_node_and_site(times):
    ((episode,), *_) = candidates(failure("kill@a", "kill@b", "kill@c", **times).rounds, may_kill=True)
    assert [(fault.target, fault.when.site) for fault in episode.faults] == [((2,), "file:00000001")]


def test_shrinking_ends_with_the_faults_that_matter():
    def fails(rounds):
        faults = [fault for episode in rounds for fault in episode.faults]
        return any(fault.kind == "cut" and fault.when for fault in faults) and any(
            fault.kind in ("kill", "power-failure") for fault in faults
        )

    rounds = failure(*["pause"] * 9, "cut@a reset", "latency power-failure@b").rounds
    while smaller := next(filter(fails, candidates(rounds, may_kill=True)), None):
        rounds = smaller
    assert size_of(rounds) == Size(faults=2, storms_us=0, triggers=1, power_failures=0, rounds=2)


@pytest.mark.parametrize("place", [0, 9])
def test_a_long_round_is_shrunk_to_its_one_cause_in_few_attempts(place):
    kinds = ["kill"] * 9
    kinds.insert(place, "disk-full")
    rounds, attempts = failure(" ".join(kinds)).rounds, []

    def fails(plan):
        attempts.append(plan)
        return any(fault.kind == "disk-full" for fault in plan[-1].faults)

    while smaller := next(filter(fails, candidates(rounds, may_kill=True)), None):
        rounds = smaller
    assert size_of(rounds).faults == 1 and len(attempts) <= 6


def test_a_frequent_cause_is_avoided_until_it_is_rare():
    campaign = searched(failure("maintenance kill"))
    for _ in range(3):
        assert campaign.avoided() == {"maintenance"}
        campaign.add(BASE, verdict_of([]))
    assert not campaign.avoided()


def test_the_story_has_the_faults_the_held_call_the_unusual_lines_and_the_anomaly():
    told = failure("cut", "kill@openat", lines=["started", "no such file"], explanation="node 2 differs")
    assert story_of(told, {"started"}, is_minimal=True) == [
        *("cut node 2", "a thread of node 2 is held at openat", "kill node 2"),
        *("node 2 logs: no such file", "the <b>message</b>", "node 2 differs"),
    ]


@pytest.mark.parametrize(("name", "later"), [("process-crashed", []), ("lost-write", ["node 2 logs: goroutine 22"])])
def test_the_story_omits_the_stack_trace_of_a_crash(name, later):
    told = failure("kill", name=name, lines=["no such file", "<b>message</b>", "goroutine 22"])
    assert story_of(told, (), is_minimal=True) == [
        "kill node 2",
        "node 2 logs: no such file",
        *later,
        "the <b>message</b>",
    ]


@settings(max_examples=20)
@given(st.lists(st.sampled_from(["kill", "kill@a", "cut@b kill@c"]), max_size=6), st.lists(st.text()), st.booleans())
def test_a_story_is_short(rounds, lines, is_minimal):
    story = story_of(failure(*rounds, lines=lines, explanation="why " * 99), (), is_minimal=is_minimal)
    assert len(story_lines(story)) <= STORY_LINES and max(map(len, story_lines(story))) <= STORY_WIDTH


def test_a_stored_finding_is_accepted_seen_again_or_no_longer_seen(tmp_path):
    known, other = failure("kill@a", lines=["on a restart"]), failure("kill@a", lines=["on a reset"])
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
    sites = [{fault["when"]["site"] for fault in trial.plan} for trial in stored[0].trials(BASE)]
    assert sites == [{"file:00000000"}, {"file"}, {"file"}]


@pytest.mark.parametrize(
    ("text", "message"),
    [("[[finding]]\ntitel = 'x'", "titel"), ("format = 2", "upgrade"), ("[[", "findings.toml"), (None, "cannot read")],
)
def test_a_bad_file_of_findings_is_rejected(text, message, tmp_path):
    if text is not None:
        (tmp_path / "findings.toml").write_text(text)
    with pytest.raises(BadTrial, match=message):
        load_findings(tmp_path / "findings.toml", BASE)


def test_the_overview_keeps_the_systems_text_as_text(tmp_path):
    result = searched(failure("kill")).to_data() | {"environment": "exact", "seed": 0, "why_not_exact": ""}
    page = render_search("store", result, tmp_path)
    assert "the &lt;b&gt;message" in page and "seatrial debug gone" in page and "<b>" not in page


@pytest.mark.parametrize(
    ("log", "is_uncaught"),
    [
        ("Exception in thread Thread-1 (tick):\nTraceback (most recent call last):\n  File x\nKeyError: 7", True),
        ("request failed\nTraceback (most recent call last):\n  File x\nKeyError: 7", False),
        ("Exception in thread a:\nTraceback (most recent call last):\nOSError: 28\nKeyError: 7", False),
        ('Exception in thread "sync" java.lang.NullPointerException: x', True),
        ("WARN closing: java.lang.NullPointerException", False),
        ("thread 'worker' panicked at src/log.rs:7:9:\nindex out of bounds: the len is 0", True),
    ],
)
def test_only_an_uncaught_programming_error_ends_a_thread(log, is_uncaught):
    (error,) = programming_errors([LogLine(0, "1", "", text) for text in log.splitlines()])
    assert error.is_uncaught == is_uncaught


def test_a_system_may_refuse_large_values_unless_it_has_taken_them():
    campaign, large = Campaign(kinds=["kill"]), Trial(value_size=65536)
    refusal = verdict_of([], doubt="HTTP 413", refuses_writes=True)
    campaign.add(large, refusal)
    assert campaign.to_data()["validity"] == "UNKNOWN"
    campaign.add(BASE, verdict_of([]))
    assert campaign.to_data()["validity"] == "VALID"
    assert "skipped  large values: HTTP 413" in format_summary("store", campaign.to_data())
    campaign.add(large, verdict_of([]))
    campaign.add(large, refusal)
    assert campaign.to_data()["validity"] == "UNKNOWN"


def test_a_storm_is_shrunk_by_its_rules_and_told_by_its_faults():
    rules = [{"on": "election", "kind": kind, "duration_ms": [1, 2]} for kind in ("kill", "pause", "kill")]
    storm = {"kind": "storm", "target": "all", "at_us": 0, "duration_us": 9, "settings": {"reactions": rules}}
    events = [FaultEvent(time_ns=0, type="inject", id=0, fault="storm", description="storm")]
    for number, kind in enumerate(("kill", "pause"), start=1):
        fields = {"fault": kind, "description": kind, "targets": (1,), "evidence": {"trigger": "node 1 was elected"}}
        events.append(FaultEvent(time_ns=10 * number, type="inject", id=number, **fields))
    (found,) = failures_of(
        [symptom(time_ns=15)], FaultPlan.from_data([storm | {"ordered": True, "episode": 0}]), events
    )
    assert story_of(found, (), is_minimal=False) == ["kill, after node 1 was elected", "the <b>message</b>"]
    assert [size_of(smaller).faults for smaller in candidates(found.rounds, may_kill=True)] == [10, 20, 20, 20, 20]
    (((episode,),), none) = (without_storm(found, LogLine(12, node, "", "unusual")) for node in "12")
    assert ([(fault.kind, fault.target) for fault in episode.faults], none) == ([("kill", (1,))], [])


def storm_failure(*storms, lines=(), **fields):
    """Return a failure after storms such as "kill pause". Each rule has injected one fault."""
    plan, events = [], []
    for number, kinds in enumerate(storms):
        rules = [{"on": "election", "kind": kind, "duration_ms": [1, 2]} for kind in kinds.split()]
        place = {"at_us": number * 10**8, "duration_us": 16 * 10**6, "ordered": True, "episode": number}
        plan.append({"kind": "storm", "target": "all", "settings": {"reactions": rules}, **place})
        events.append(FaultEvent(time_ns=len(events), type="inject", id=number, fault="storm", description="storm"))
        for kind in kinds.split():
            facts = {"fault": kind, "description": f"{kind} at {len(events)}", "targets": (1,)}
            events.append(FaultEvent(time_ns=len(events), type="inject", id=len(storms) + len(events), **facts))
    (found,) = failures_of([symptom(**fields)], FaultPlan.from_data(plan), events)
    logged = {line: LogLine(0, "2", "", line) for line in lines}
    return Failure(symptoms=found.symptoms, rounds=found.rounds, events=found.events, lines=logged)


def test_a_storm_that_fails_only_in_its_third_execution_is_shrunk_in_rules_and_length():
    def fails(rounds):
        (storm,) = rounds[-1].faults
        return len(rounds) >= 3 and {"cut", "reset"} <= set(storm.kinds) and storm.duration_us >= 4 * 10**6

    rounds = storm_failure("kill", "pause", "cut kill reset pause kill latency").rounds
    while smaller := next(filter(fails, candidates(rounds, may_kill=True)), None):
        rounds = smaller
    assert {(fault.kinds, fault.duration_us) for one in rounds for fault in one.faults} == {(("cut", "reset"), 4000000)}


@pytest.mark.parametrize(
    ("name", "kinds", "tried"),
    [("no-recovery", "cut " * 9 + "kill kill", ["kill", "cut"]), ("lost", "cut " * 9, []), ("lost", "cut", ["cut"])],
)
def test_the_last_faults_of_a_storm_are_tried_alone_unless_the_damage_may_be_much_older(name, kinds, tried):
    assert [episode.faults[0].kind for (episode,) in without_storm(storm_failure(kinds, name=name), None)] == tried


def test_the_story_of_a_storm_has_each_kind_of_fault_and_those_nearest_to_the_lost_write():
    found = storm_failure("latency " + "cut " * 30, name="lost-write", written_ns=15)
    faults = ["latency at 1", *(f"cut at {time}" for time in range(13, 18))]
    assert story_of(found, (), is_minimal=False) == ["(25 other faults)", *faults, "the <b>message</b>"]


def after_shrinking(*failures, attempts=0):
    """Return a campaign in which each failure that needed shrinking recurred in some attempts, and how many did."""
    campaign, shrunk = Campaign(kinds=["kill"]), 0
    for seed, one in enumerate(failures):
        for finding in campaign.add(Trial(seed=seed), verdict_of([one])):
            shrunk += 1
            for _ in range(attempts):
                campaign.add_attempt(finding, BASE, verdict_of([one]))
            campaign.settle(finding, is_minimal=False)
    return campaign, shrunk


def test_storms_with_the_same_harm_are_one_finding_which_is_not_shrunk_again_and_again():
    campaign, shrunk = after_shrinking(*map(storm_failure, ["kill", "cut", "pause", "reset"]))
    assert ([finding.seeds for finding in campaign.findings], shrunk) == ([[0, 1, 2, 3]], 2)
    assert len(campaign.add(BASE, verdict_of([storm_failure("kill", name="no-recovery")]))) == 1


@pytest.mark.parametrize(
    ("accepted", "kinds", "is_seen"), [("", "cut", True), ("later", "cut", False), ("later", "kill pause cut", True)]
)
def test_an_accepted_storm_matches_only_storms_with_all_its_faults(accepted, kinds, is_seen):
    (stored,) = after_shrinking(storm_failure("cut kill"))[0].to_store(BASE)
    campaign = Campaign(kinds=["kill"], stored=[structs.replace(stored, accepted=accepted)])
    campaign.add(BASE, verdict_of([storm_failure(kinds)]))
    assert campaign.has_seen(campaign.stored[0]) == is_seen


@pytest.mark.parametrize(("attempts", "findings"), [(0, 1), (1, 2)])
def test_log_lines_set_storms_apart_only_if_they_recur_and_no_passing_run_has_them(attempts, findings):
    campaign, _ = after_shrinking(storm_failure("kill", lines="a"), storm_failure("cut", lines="b"), attempts=attempts)
    assert len(campaign.findings) == findings
    campaign.add(BASE, verdict_of([], routine=["b"]))
    assert len(campaign.findings) == 1


def test_the_value_of_a_tunable_that_a_finding_always_had_is_mostly_avoided():
    campaign = Campaign(kinds=["kill"])
    for batch, trailing, fails in [(1, 0, True), (1, 9, False), (2, 9, False), (2, 0, True), (3, 0, True)]:
        trial = Trial(tunables={"batch": str(batch), "size": "1", "trailing": str(trailing)})
        campaign.add(trial, verdict_of([failure("kill")] * fails))
    avoided = [campaign.avoided_tunables(Rng(seed)) for seed in range(100)]
    assert 60 < avoided.count({("trailing", "0")}) == 100 - avoided.count(set()) < 90


def test_the_blocks_of_all_trials_count_as_situations():
    campaign = Campaign(kinds=["kill"])
    for offsets in ((1, 2), (2, 3), (3,)):
        program = ProgramCoverage(hash="a", path="store", blocks=9, reached=dict.fromkeys(offsets, 0))
        campaign.add(BASE, verdict_of([], coverage=Coverage(programs=[program])) | {"cpu_s": 1})
    result = campaign.to_data()
    assert (result["progress"], result["cpu_s_since_new_situation"]) == ([(1, 2), (2, 3), (3, 3)], 1)
