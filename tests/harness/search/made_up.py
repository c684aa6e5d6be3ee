"""Builds the results of runs that never took place, so that a search's decisions can be tested without a cluster."""

from msgspec import structs

from seatrial.checkers.problems import Doubt, DoubtKind, Omission, Problem, Signature
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.output.log_lines import LogLine
from seatrial.harness.output.report.summary import FaultCounts, RunSummary
from seatrial.harness.search.findings.examination import Examination, failure_of
from seatrial.harness.search.findings.finding_set import FindingSet
from seatrial.harness.search.present.summary import format_summary
from seatrial.harness.search.record.campaign import Campaign
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.verification import Verification
from seatrial.history import FaultEvent

BASE = Trial(workloads=("kv",), environment="exact")


def problem(name="replica-divergence", error="", place="", **fields):
    return Problem(signature=Signature(name, error, place), message="the <b>message</b>", **fields)


def run_of(*episodes):
    """Return the plan and the injections of episodes such as "kill reset@write", where @ holds a thread."""
    faults, events = [], []
    for number, words in enumerate(episodes):
        for kind, _, call in (word.partition("@") for word in words.split()):
            when = {"when": {"site": "file"}} if call else {}
            held = {"held_node": 2, "held_call": call, "held_site": f"file:{number:08x}"} if call else {}
            fields = {"type": "inject", "fault": kind, "description": f"{kind} node 2", "targets": (2,), **held}
            events.append(FaultEvent(time_ns=10 * number, id=len(faults), **fields))
            place = {"at_us": 10 * number, "duration_us": 1, "ordered": True, "episode": number}
            faults.append({"kind": kind, "target": "one", **place, **when})
    return FaultPlan.from_data(faults), events


def failure(*episodes, lines=(), explanation="", **fields):
    logged = {line: LogLine(0, "2", "", line) for line in lines}
    return structs.replace(failure_of(problem(**fields), *run_of(*episodes)), lines=logged, explanation=explanation)


def storm_failure(*storms, **fields):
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
    return failure_of(problem(**fields), FaultPlan.from_data(plan), events)


def finished(
    *failures,
    faults=None,
    doubt="",
    stop="",
    cause=None,
    counts=(),
    documented="",
    omitted=(),
    directory="gone",
    cpu_s=0,
    **examined,
):
    """Return a checked run with these failures. Its faults are theirs, or else one kill. `cause` explains the doubt."""
    if faults is None:
        kinds = [event.fault for one in failures[:1] for event in one.faults] or ["kill"]
        faults = {kind: kinds.count(kind) for kind in kinds}
    problems = [one.problem for one in failures] + [problem("lost", documented=documented)] * bool(documented)
    summary = RunSummary(
        validity="INVALID" if problems else "UNKNOWN" if doubt else "VALID",
        run_directory=str(directory),
        replay=f"replay {directory}",
        stats={"ok": 5},
        faults=FaultCounts(injected=faults, bit=faults),
        problems=tuple(problems),
        doubts=(Doubt(DoubtKind.INCOMPLETE, doubt, stop, caused_by=cause and Signature(cause)),) * bool(doubt),
        established=tuple(counts),
        not_tested=tuple(map(Omission, omitted)),
    )
    return Finished(summary, cpu_s, Examination(failures=list(failures), **examined))


def searched(*runs, stored=(), kinds=("kill",), required=(), passes=3):
    """Return a campaign with one trial for each run."""
    campaign = Campaign(kinds=kinds, required=required, findings=FindingSet(stored))
    for entry in stored:
        campaign.add_verification(entry, Verification(before=entry.reproduction, variations_needed=0, passes=passes))
    for seed, run in enumerate(runs):
        episodes = [events for one in run.examination.failures[:1] for events in one.events]
        plan, _ = run_of(
            *(" ".join(f"{one.fault}@{one.held_call or ''}" for one in some if one.targets) for some in episodes)
        )
        campaign.add(structs.replace(BASE, seed=seed, plan=tuple(fault.to_data() for fault in plan.faults)), run)
    return campaign


def accepting(*failures, is_minimal=True):
    """Return the entries that a user has after a search with these failures, all of them accepted."""
    campaign = searched(*map(finished, failures))
    for finding in campaign.findings:
        finding.is_minimal = is_minimal
    return [structs.replace(entry, accepted="harmless") for entry in campaign.to_store(BASE)]


def summary_of(campaign):
    return " ".join(format_summary("store", campaign.result(), verbose=True).split())
