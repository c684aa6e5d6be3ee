"""`verify` answers about the finding that was asked, and says what it needs. The runs are simulated."""

import json
import re
from dataclasses import replace
from types import SimpleNamespace

import pytest
from msgspec import structs
from tests.harness.trial.shrinking.pretend import LOST, attempt, planned

from seatrial.checkers.problems import Problem, Signature
from seatrial.cli.tested_build import Build
from seatrial.cli.verify_command import _format, _outcome_of, _verify_all
from seatrial.cli.verify_progress import VerifyProgress
from seatrial.cli.verify_subjects import Scope, Subject, subjects_in
from seatrial.engine.recording import Launch, Recording
from seatrial.harness.drivers import registry
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.findings.stored_findings import StoredCause, StoredFinding, encode_findings
from seatrial.harness.search.record.directory import ListedFinding, Listing
from seatrial.harness.trial.settings.model import RECORDING, BadTrial, Trial
from seatrial.harness.trial.settings.planned import with_stored_plan
from seatrial.harness.trial.shrinking.attempts import Bench
from seatrial.harness.trial.shrinking.reproduction import Reproduction, load_reproductions, store_reproductions
from seatrial.harness.trial.shrinking.verification import Verification
from seatrial.harness.trial.shrinking.verifying import VARIED_SEEDS
from seatrial.text.surrogates import encode_json

CRASH = Signature("process-crashed", "panic", "compact")
STALL, STALE = Signature("majority-stalls"), Signature("nonlinearizable")
NEW_BUILD = {"unsafe": "stale-reads"}  # Any option tells the two builds apart.


def listed(signature, number=0, related=(), run="seed-1"):
    parts = tuple(listed(one) for one in related)
    return ListedFinding(signature.anomaly, run, signature.anomaly, signature.error, signature.place, (), parts, number)


def scope_among(others=(), own=LOST, related=(), accepted=()):
    findings = (listed(own, 1, related), *(listed(one, number) for number, one in enumerate(others, start=2)))
    return Scope.of(own, findings[0], Listing(findings, tuple(map(listed, accepted))))


class Host:
    """Runs the old and the new build by their rules. Each run takes two seconds of its clock."""

    def __init__(self, new, old=lambda trial, kinds: [LOST]):
        self.rules, self.runs = {True: new, False: old}, {True: 0, False: 0}

    def now_us(self):
        return sum(self.runs.values()) * 2_000_000

    def run(self, trials):
        for trial in trials:
            self.runs[trial.options == NEW_BUILD] += 1
        return [attempt(trial, self.rules[trial.options == NEW_BUILD]) for trial in trials]

    def verify(self, *subjects, budget_s=3600):
        return _verify_all(subjects, Bench(run=self.run), budget_s, self)[0]

    def screen(self, subject, **options):
        (verified,) = self.verify(subject, **options)
        outcome = _outcome_of(subject, verified, None)
        return " ".join(_format(outcome.answer, [outcome], [], Build(["store"], [])).split())


def stored(root, scope, measured=None, kinds=("isolate", "kill")):
    """Return a finding whose old build is still there, as it is with `--option`."""
    run, script = RunDirectory(root), planned(["isolate", "kill"], ordered=True, episode=0)
    root.mkdir(exist_ok=True)
    script.save(run.trial)
    problem = {"signature": {"anomaly": LOST.anomaly}, "message": "m"}
    run.verdict.write_text(json.dumps({"validity": "INVALID", "problems": [problem]}))
    if measured:
        store_reproductions(run, {LOST: measured})
    new = structs.replace(script, options=NEW_BUILD)
    return Subject(title="lost-write", scope=scope, run=run, trial=new, kinds=kinds)


def every(period, *signatures):
    return lambda trial, kinds: [*signatures] * (trial.seed % period == 0)


def never(trial, kinds):
    return []


@pytest.mark.parametrize(
    ("scope", "seen", "counts"),
    [
        (scope_among([STALL]), STALL, False),
        (scope_among([STALE]), STALE, False),
        (scope_among(accepted=[STALE]), STALE, False),
        (scope_among([STALL]), CRASH, True),
        (scope_among([STALL]), Signature("no-recovery"), True),
        (scope_among(related=[STALE]), STALE, True),
        (scope_among([STALE], related=[STALE]), STALE, False),
        (scope_among([LOST], accepted=[LOST]), LOST, True),
        (scope_among([CRASH], own=Signature("process-crashed", "panic", "load")), CRASH, True),
        (scope_among([CRASH]), Signature("process-crashed", "panic", "load"), True),
        (scope_among([CRASH]), Signature("process-crashed", "out of memory", "compact"), True),
        (scope_among([Signature("process-crashed", "", "a.c:7")]), Signature("process-crashed", "", "a.c:9"), False),
        (scope_among([Signature("no-recovery", place="send")]), Signature("no-recovery"), False),
        (scope_among([Signature("no-recovery", place="send")]), Signature("no-recovery", place="apply"), True),
        (scope_among(accepted=[Signature("no-recovery")]), Signature("no-recovery", place="apply"), True),
    ],
)
def test_only_another_finding_of_another_kind_does_not_stand_against_a_fix(scope, seen, counts):
    assert scope.counts(Problem(signature=seen, message="m")) == counts


@pytest.mark.parametrize(
    ("asked", "titles"),
    [("", ["lost-write", "majority-stalls"]), ("2", ["majority-stalls"]), ("seed-1", ["lost-write"])],
)
def test_findings_that_share_a_run_are_verified_apart(asked, titles, tmp_path):
    stored(tmp_path / "seed-1", None)
    entries = [{"anomaly": one, "run_directory": "seed-1"} for one in ("lost-write", "majority-stalls")]
    findings = [entry | {"number": number} for number, entry in enumerate(entries, start=1)]
    (tmp_path / "search.json").write_text(json.dumps({"findings": findings}))
    subjects = subjects_in(tmp_path / asked, None, {}, None)
    assert [subject.title for subject in subjects] == titles
    assert all(subject.scope.others.keys() == {LOST, STALL} - {subject.scope.signature} for subject in subjects)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("other", "is_new", "answer"), [(STALE, True, "cannot tell"), (STALE, False, "fixed"), (STALL, True, "fixed")]
)
def test_a_fix_is_not_fixed_if_only_its_variations_meet_a_similar_finding(other, is_new, answer, tmp_path):
    subject = stored(tmp_path, scope_among([other]), kinds=())

    def in_variations(trial, kinds):
        return every(2, other)(trial, kinds) if trial.seed >= subject.trial.seed + VARIED_SEEDS else []

    def old(trial, kinds):
        return [LOST] if is_new else [LOST, *in_variations(trial, kinds)]

    assert Host(in_variations, old).verify(subject)[0].evidence.answer == answer


@pytest.mark.parametrize(("accepted", "counts"), [("known", False), ("", True)])
def test_an_accepted_entry_is_another_finding_even_if_the_search_has_not_met_it(accepted, counts, tmp_path):
    stored(tmp_path / "seed-1", None)
    (tmp_path / "search.json").write_text('{"findings": [{"anomaly": "lost-write", "run_directory": "seed-1"}]}')
    cause = StoredCause(harm=STALL.harm, anomaly=STALL.anomaly, is_root_cause=True)
    entry = StoredFinding(title="a stall", accepted=accepted, also=(STALE,), cause=cause, trial={})
    (tmp_path / "findings.toml").write_text(encode_findings([entry]))
    (subject,) = subjects_in(tmp_path, None, {}, None)
    assert [subject.scope.counts(Problem(signature=one, message="m")) for one in (STALL, STALE)] == [counts] * 2


@pytest.mark.slow
def test_a_right_fix_is_fixed_and_the_finding_that_remains_is_named(tmp_path):
    host = Host(every(3, STALL), old=lambda trial, kinds: [LOST, *every(3, STALL)(trial, kinds)])
    screen = host.screen(stored(tmp_path, scope_among([STALL])))
    assert "remains finding 2 (majority-stalls) met in" in screen
    assert screen.endswith("FIXED 1 of 1 finding fixed, 1 other finding seen again")


@pytest.mark.slow
@pytest.mark.parametrize("measured", [None, Reproduction(4, 4)], ids=["unmeasured", "by release 0.9"])
def test_a_fix_that_makes_another_finding_frequent_is_not_fixed(measured, tmp_path):
    screen = Host(every(3, STALL)).screen(stored(tmp_path, scope_among([STALL]), measured))
    assert "finding 2 (majority-stalls) has become more frequent" in screen and re.search(
        r" 0 of \d\d times before", screen
    )
    assert "CANNOT TELL" in screen


@pytest.mark.slow
def test_a_rate_without_outcomes_is_measured_again_if_it_may_include_a_similar_finding(tmp_path):
    """The user has fixed only the frequent finding. Ten passes would hide the rare one."""
    host = Host(every(15, LOST), old=lambda trial, kinds: [LOST if trial.seed % 15 == 0 else STALE])
    subject = stored(tmp_path, scope_among([STALE]), Reproduction(4, 4), kinds=())
    subject = replace(subject, trial=structs.replace(subject.trial, seed=1))
    assert host.verify(subject)[0].evidence.answer == "still fails"


@pytest.mark.slow
@pytest.mark.parametrize("budget_s", [5, 15, 41])
def test_a_short_budget_names_one_that_is_enough(budget_s, tmp_path, capsys):
    subject = stored(tmp_path, scope_among())
    screen = Host(never).screen(subject, budget_s=budget_s)
    notes = capsys.readouterr().err.splitlines()
    assert notes[2] == (
        "FIXED still needs about 4 runs that measure the old program, and about 9 passing runs of the script and 12 "
        "variations, which takes about 50 s"
    )
    assert notes[3].endswith(f"{budget_s} s, which will probably not suffice; --budget 70s probably would")
    assert "starts afresh" in notes[4]
    assert "CANNOT TELL" in screen and "1000" not in screen and load_reproductions(subject.run)[LOST].runs
    assert "FIXED" in Host(never).screen(subject, budget_s=int(re.search(r"use --budget (\d+)s", screen)[1]))


def test_an_estimate_that_outgrows_the_budget_gets_one_warning():
    notes, clock = [], SimpleNamespace(now_us=lambda: 0)
    progress = VerifyProgress(clock, 60, lambda: 1, notes.append, findings=2)
    warnings = []
    for passes, now_s in enumerate([0, 2, 4, 9, 12]):
        clock.now_us = lambda now_s=now_s: now_s * 1e6
        progress.update(Verification(before=Reproduction(4, 4), runs=passes, passes=passes, variations_needed=12))
        warnings.append(sum("not suffice; --budget 3m" in note for note in notes))
    assert warnings == [0, 0, 0, 1, 1]


@pytest.mark.slow
def test_progress_is_shown_at_intervals(tmp_path, capsys):
    Host(never).verify(stored(tmp_path, scope_among(), Reproduction(4, 4)))
    assert capsys.readouterr().err.splitlines()[1:4] == [
        "first answer: the script has passed once, which may be luck",
        "FIXED still needs 9 passing runs of the script and 12 variations, which takes about 42 s",
        "6 of 22 runs have passed; about 32 s left",
    ]


class SlowHost(Host):
    """A run takes a second, and another for each of its faults."""

    seconds = 0

    def now_us(self):
        return self.seconds * 1_000_000

    def run(self, trials):
        self.seconds += sum(1 + len(trial.plan) for trial in trials)
        return super().run(trials)


def loses_after_kill(trial, kinds):
    return [Problem(signature=LOST, message="m", written_ns=0)] * ("kill" in kinds)


def with_long_script(root):
    subject, script = stored(root, scope_among(), kinds=()), planned(["kill", *["pause"] * 39])
    failure = attempt(script, loses_after_kill)
    script.save(subject.run.trial)
    subject.run.verdict.write_bytes(encode_json(failure.summary))
    subject.run.faults.write_bytes(b"".join(encode_json(event) + b"\n" for event in failure.events))
    return replace(subject, trial=structs.replace(script, options=NEW_BUILD))


@pytest.mark.slow
def test_a_long_script_is_shrunk_after_the_first_answer_and_needs_as_many_passes(tmp_path, capsys):
    host, subject = SlowHost(never, old=loses_after_kill), with_long_script(tmp_path)
    evidence = host.verify(subject)[0].evidence
    assert (evidence.answer, evidence.before.rate, evidence.passes) == ("fixed", Reproduction(4, 4), 10)
    assert evidence.variations == evidence.variations_needed and host.seconds < host.runs[True] * 41 / 3
    notes = capsys.readouterr().err
    assert notes.index("first answer") < notes.index("shrinking") < notes.index("also fails with 1 fault")
    assert not load_reproductions(subject.run)


@pytest.mark.slow
@pytest.mark.parametrize(("is_lucky", "old_runs"), [(False, 0), (True, 1)])
def test_a_long_script_still_fails_whether_or_not_it_was_shrunk(is_lucky, old_runs, tmp_path):
    host = SlowHost(lambda trial, kinds: [LOST] * (not is_lucky or trial.seed > 0), old=loses_after_kill)
    (verified,) = host.verify(with_long_script(tmp_path))
    assert verified.evidence.answer == "still fails" and min(host.runs[False], 1) == old_runs


def test_a_failure_that_another_finding_of_its_kind_may_explain_names_that_finding(tmp_path):
    subject = stored(tmp_path / "run", scope_among([LOST]))
    (verified,) = Host(every(1, LOST)).verify(subject)
    summary = structs.replace(verified.evidence.failure.summary, run_directory=str(subject.run.root))
    verified.evidence.failure = replace(verified.evidence.failure, summary=summary)
    outcome = _outcome_of(subject, verified, tmp_path / "kept")
    assert outcome.answer == "still fails" and "finding 2 (lost-write) has the same kind" in outcome.evidence


@pytest.mark.slow
@pytest.mark.parametrize("measured", [LOST, STALE], ids=["the title's kind", "the other kind"])
@pytest.mark.parametrize(
    ("new", "answer"),
    [
        (never, "fixed"),
        (every(1, STALE), "cannot tell"),
        (every(9, STALE), "cannot tell"),
        (every(1, STALE, LOST), "still fails"),
        (every(1, STALE, CRASH), "still fails"),
        (lambda trial, kinds: [LOST if trial.seed % 7 == 6 else STALE], "still fails"),
    ],
)
def test_an_anomaly_that_was_also_seen_is_neither_a_fix_nor_a_failure(measured, new, answer, tmp_path):
    finding = listed(LOST, 1, [STALE])
    subject = stored(tmp_path, Scope.of(measured, finding, Listing((finding,)), LOST.anomaly))
    ((evidence, _),) = Host(new, old=every(1, LOST, STALE)).verify(subject)
    assert evidence.answer == answer
    assert ("nonlinearizable, which the search listed" in evidence.describe()) == (answer == "cannot tell")


@pytest.mark.slow
@pytest.mark.parametrize("period", [1, 2, 3])
@pytest.mark.parametrize("budget_s", [9, 3600])
def test_a_run_that_rules_out_a_fix_costs_no_further_runs_or_budget(period, budget_s, tmp_path, capsys):
    subject = stored(tmp_path, scope_among(related=[STALE]))
    host = Host(lambda trial, kinds: [STALE] * ((trial.seed - subject.trial.seed) % period == 0))
    evidence = host.verify(subject, budget_s=budget_s)[0].evidence
    notes = capsys.readouterr().err
    assert evidence.answer == "cannot tell"
    assert host.runs[False] == 0 and host.runs[True] <= evidence.passes_needed + evidence.variations_needed
    assert "budget" not in notes and "another finding" not in notes and "use " not in evidence.describe()


def test_a_run_that_may_show_a_second_bug_is_kept_and_explained_despite_an_interrupt(tmp_path):
    def new(trial, kinds):
        if host.runs[True] > 1:
            raise KeyboardInterrupt
        return [STALE]

    host, subject = Host(new), stored(tmp_path / "run", scope_among(related=[STALE]))
    (verified,) = host.verify(subject)
    summary = structs.replace(verified.evidence.ambiguous.summary, run_directory=str(subject.run.root))
    verified.evidence.ambiguous = replace(verified.evidence.ambiguous, summary=summary)
    outcome = _outcome_of(subject, verified, tmp_path / "kept")
    assert outcome.evidence.startswith("0 of 1 run passed; it was interrupted; a run gave nonlinearizable")
    assert str(tmp_path / "kept") in outcome.replay and not outcome.other_findings


@pytest.mark.parametrize("order", [(LOST, STALE), (STALE, LOST)])
def test_a_run_directory_is_asked_about_the_title_of_its_finding(order, tmp_path):
    run = stored(tmp_path / "seed-1", None).run
    store_reproductions(run, dict.fromkeys(order, Reproduction(4, 4)))
    own, also = ({"anomaly": one.anomaly, "run_directory": "seed-1"} for one in order)
    (tmp_path / "search.json").write_text(json.dumps({"findings": [own | {"related": [also]}]}))
    (subject,) = subjects_in(run.trial, None, {}, None)
    assert [subject.scope.is_ambiguous(Problem(signature=one, message="m")) for one in order] == [False, True]


def test_a_build_that_fails_at_once_needs_no_run_of_the_old_one(tmp_path):
    host = Host(every(1, LOST))
    assert host.verify(stored(tmp_path, scope_among()))[0].evidence.answer == "still fails"
    assert host.runs == {True: 1, False: 0}


def test_an_interrupt_leaves_the_evidence_so_far(tmp_path):
    def interrupts(trial, kinds):
        if trial.seed == 3:
            raise KeyboardInterrupt
        return []

    results = Host(interrupts).verify(*[stored(tmp_path, scope_among(), Reproduction(20, 24), kinds=())] * 2)
    assert [(one.answer, one.passes) for one, _ in results] == [("cannot tell", 3), ("cannot tell", 0)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("problem", "answer", "new"), [(CRASH, "fixed", [CRASH]), (Signature("G1a"), "still fails", [])]
)
def test_another_harm_in_a_drawn_trial_is_a_problem_of_its_own(problem, answer, new, tmp_path):
    host = Host(lambda trial, kinds: [problem] * ("pause" in kinds))
    ((result, _),) = host.verify(stored(tmp_path, scope_among(), Reproduction(20, 24), kinds=("pause",)))
    assert (result.answer, [*result.discoveries]) == (answer, new)


@pytest.mark.parametrize("name", ["s.toml", "S.TOML"])
def test_another_binary_replaces_the_program_of_a_system_file(name, tmp_path):
    (system := tmp_path / name).write_text('name = "s"\ncommand = ["true"]\nports.peer = 7000')
    run, fixed = RunDirectory(tmp_path), tmp_path / "fixed"
    Trial(system=str(system), workloads=("kv",), faults=()).save(run.trial)
    with pytest.raises(BadTrial, match="no such file"):
        with_stored_plan(run.trial, {}, fixed)
    fixed.touch(0o755)
    script = with_stored_plan(run.trial, {}, fixed)
    assert registry.by_name(script.system, None, script.options).program == str(fixed)


@pytest.mark.parametrize(("recorded", "holds"), [({}, True), ({"holds": None}, None)])
def test_a_script_gets_the_holds_of_the_release_that_found_it(recorded, holds, tmp_path):
    stored(tmp_path, None)
    launch = Launch("python", {}, [], order=json.dumps({"trial": recorded}), prepared="")
    counts = dict.fromkeys(("origin_ns", "elapsed_ns", "calls"), 0)
    Recording(subject="", launch=launch, digest="", checkpoints=[], inputs={}, **counts).save(tmp_path / RECORDING)
    assert [subject.trial.holds for subject in subjects_in(tmp_path, None, {}, None)] == [holds]


@pytest.mark.parametrize("renamed", [Signature("add-member-failed"), structs.replace(LOST, place="append"), CRASH])
def test_a_script_that_fails_under_another_signature_still_fails(renamed, tmp_path):
    subject = stored(tmp_path, scope_among(), Reproduction(4, 4))
    (verified,) = Host(lambda trial, kinds: [renamed], old=lambda trial, kinds: [renamed]).verify(subject)
    assert (verified.evidence.answer, verified.evidence.problem.signature) == ("still fails", renamed)


@pytest.mark.parametrize(("differences", "answer"), [((), "FIXED"), (["it had other operations"], "CANNOT TELL")])
def test_passes_of_a_trial_that_differs_from_the_stored_one_show_no_fix(differences, answer, tmp_path):
    subject = replace(stored(tmp_path, scope_among(), Reproduction(4, 4)), differences=differences)
    screen = Host(lambda trial, kinds: []).screen(subject)
    assert answer in screen and all(text in screen for text in differences)
