"""States what a finished comparison has established, and what it has left out or undecided."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import filterfalse
from typing import Final

from seatrial.checkers.answers.anomalies import describe_habits, summary_of
from seatrial.checkers.answers.comparison import Comparison
from seatrial.checkers.answers.proposals import Line, describe_queued, for_mismatch, reads_lacking_time
from seatrial.checkers.answers.rules import ANSWER_CHANGED, Mismatch
from seatrial.checkers.answers.tally import speakers
from seatrial.checkers.counts import Count, CountKind
from seatrial.checkers.problems import Omission, OmissionKind, Signature
from seatrial.fault_traits import Trait
from seatrial.history import FaultEvent
from seatrial.text.wording import plural

_AS_OPTION: Final = "for a system without a file, use --option 'operations.NAME.KEY=VALUE'"


def totals(comparison: Comparison) -> tuple[int, int]:
    """Return the numbers of comparisons between nodes, and with earlier answers."""
    return comparison.tally.compared, comparison.tally.recalled


def has_ended_before_check(comparison: Comparison, faults: Sequence[FaultEvent], origin_ns: int) -> bool:
    """Return whether the run has injected a fault, but has ended before it had read the objects again.

    The log of such a run ends before the fault, so only `faults` show it.
    """
    injected_ns = [event.time_ns - origin_ns for event in faults if event.type == "inject"]
    has_reads = bool(comparison.habits and comparison.position)  # A stored run may have only conclusions.
    return has_reads and bool(injected_ns) and comparison.last_check_ns < min(injected_ns)


def may_all_be_ignored(comparison: Comparison, anomalies: Collection[str]) -> bool:
    """Return whether no finding with these names concerns a response's status, or a field that the client wrote."""
    mismatches = (
        one.mismatch for one in comparison.decisions.findings() if one.mismatch.signature.anomaly in anomalies
    )
    return all(for_mismatch(one, comparison) for one in mismatches)


def excused(comparison: Comparison) -> list[str]:
    """Return the row that has excused each kind of difference, with an example."""
    return comparison.excuses.uses()


def seen_mismatches(comparison: Comparison) -> list[Mismatch]:
    """Return the mismatches of all findings, and then the undecided ones."""
    return [*(finding.mismatch for finding in comparison.decisions.findings()), *comparison.undecided()]


def lasting_reads(comparison: Comparison) -> list[str]:
    """Return the reads whose answers must survive a fault in this run."""
    settings = comparison.settings
    return [one.name for one in settings.durable_reads if one.has_key or settings.is_alone]


def doubts(comparison: Comparison, allowed: Collection[str]) -> Iterator[str]:
    """Yield the reasons for which the verdict cannot be VALID. The `allowed` anomalies are no sign of damage."""
    if reads := reads_lacking_time(comparison):
        lines = " and ".join(str(Line(read, "settles_within", "N", [])) for read in reads)
        yield (
            f"{describe_queued(comparison.objects.queued_operations)}, but the time that such a change takes is not "
            f"declared: add {lines}, where N is that time in seconds, which `seatrial doctor` measures"
        )
    yield from _of_failing_nodes(comparison, filter(comparison.tally.is_answered, comparison.habits))
    if habits := list(describe_habits(comparison)):
        yield f"some answers differ without a fault, so they were not compared: {'; '.join(habits)} ({_AS_OPTION})"
    if comparison.settings.may_lack_evidence:
        yield from _for_lack_of_evidence(comparison, allowed)
    elif comparison.survey.latest or comparison.decisions.suspects():  # A check that was cut short says so itself.
        return
    else:
        yield from (_not_decided(one) for one in comparison.undecided() if one.signature.anomaly not in allowed)
    for signature, mismatch in comparison.ended_by_expiry.items():
        is_decided = signature in comparison.decisions.found or comparison.expiries.excuses_errors(mismatch)
        if signature.anomaly not in allowed and not is_decided:
            yield _ended_by_expiry(mismatch)
    if ANSWER_CHANGED not in allowed:
        yield from (one.text for one in _undecided_expiries(comparison))


def _of_failing_nodes(comparison: Comparison, reads: Iterable[str]) -> Iterator[str]:
    """Yield a sentence for each of these reads at which some node has failed from the start."""
    for read in reads:
        errors = comparison.tally.always_failing(read)
        if errors and not comparison.habits[read].excuses_refusal({}):
            yield (
                f"{speakers(list(errors))} failed at every request of {read} ({next(iter(errors.values()))}); "
                "correct the read, or list a node that stores no data under witnesses"
            )


def doubts_of_single_run(comparison: Comparison, *, needs_survival: bool) -> Iterator[str]:
    """Yield the reads that have never worked, and whether the faults have left no object to compare."""
    if comparison.decisions.found or reads_lacking_time(comparison):
        return
    yield from _of_failing_nodes(comparison, filterfalse(comparison.tally.is_answered, comparison.habits))
    has_lasting_objects = any(read.has_key for read in comparison.settings.durable_reads)
    if needs_survival and has_lasting_objects and comparison.objects.keys and not comparison.has_spanned_fault:
        yield (
            "no object was compared across a fault, because none was read before and after one without a change in "
            "between, such as one that names no object; use `seatrial search`, or the key `episode` in a plan"
        )


def _for_lack_of_evidence(comparison: Comparison, allowed: Collection[str]) -> Iterator[str]:
    """Yield each kind of difference for which a stored run has not made the readings or the twins that decide it."""
    summaries = {one.signature: summary_of(one) for one in comparison.undecided()}
    for signature, key in comparison.twins.undecided().items():
        summaries.setdefault(signature, f"{key} differs from a copy that got no fault ({signature.error})")
    for read in comparison.pairs.listings.incomparable():  # No episode may have been free of racing changes.
        summaries.setdefault(Signature(ANSWER_CHANGED, read), f"{read} may have changed in a fault")
    for signature, summary in summaries.items():
        if signature.anomaly not in allowed:
            yield f"not decided: {summary}, but the stored run lacks the evidence to confirm that; run its trial again"


def _not_decided(mismatch: Mismatch) -> str:
    if mismatch.depends_on_leader:
        return (
            f"not decided: {summary_of(mismatch)}, which only a follower may do, but the system reported no single "
            "leader; if it has one, set leader under [status]"
        )
    return f"not decided: {summary_of(mismatch)}, but the run could not confirm or refute that"


def _ended_by_expiry(mismatch: Mismatch) -> str:
    difference = summary_of(mismatch) if mismatch.errors else f"the nodes disagreed on {summary_of(mismatch)}"
    return (
        f"not decided: {difference}, and this may have ended only because the data expired; "
        "to decide it, draw some TTLs that are longer than --convergence-timeout"
    )


def _undecided_expiries(comparison: Comparison) -> Iterator[Omission]:
    for read, count in Counter(question.read for question in comparison.expiries.undecided).items():
        text = f"not decided: whether {plural(count, 'object')} of {read} had merely expired during a fault"
        text += ", because no copy without a fault could show that"
        if error := comparison.expiries.refusals.get(read):
            text += f"; if the error {error!r:.80} means that an object has expired, let the read return None or 404"
        yield Omission(text, OmissionKind.CHECK, f"expiry of {read}")


def undecided(comparison: Comparison) -> Iterator[Omission]:
    """Yield each kind of difference that is neither a finding nor excused."""
    vanished, compared = comparison.vanished.items(), comparison.twins.compared
    without_twin = {read: key for (read, key), episodes in vanished if (key, episodes) not in compared}
    for read, key in without_twin.items():
        text = f"not decided: {read} {key} lost its object in a fault, after an interrupted or deferred change"
        yield Omission(text, OmissionKind.CHECK, f"vanished objects of {read}")
    yield from _undecided_expiries(comparison)
    for signature, mismatch in comparison.relapses().items():
        text = f"not decided: {summary_of(mismatch)}, which came and went while the cluster was quiet"
        yield Omission(text, OmissionKind.CHECK, f"intermittent {signature.anomaly} of {signature.error}")
    for signature, mismatch in {one.signature: one for one in comparison.undecided()}.items():
        yield Omission(_not_decided(mismatch), OmissionKind.CHECK, f"{signature.anomaly} of {signature.error}")


def of_fields(comparison: Comparison) -> Iterator[Count | Omission]:
    """Yield the objects and the fields that were compared, and the fields that were left out."""
    for habits in comparison.habits.values():
        yield from habits.omissions()
        yield from comparison.tally.account(habits)
    yield from comparison.twins.omissions()
    if compared := comparison.twins.compared:
        yield Count(CountKind.TWINS_COMPARED, "", len(compared))


def notes_on_calibration(comparison: Comparison, advice: str) -> Iterator[str]:
    """Yield the fields that a comparison without any fault has left out, and those on which the nodes differ."""
    for habits in comparison.habits.values():
        yield from (omission.text for omission in habits.omissions())
    for mismatch in {one.signature: one for one in comparison.undecided()}.values():
        yield f"the nodes differ after a change: {summary_of(mismatch)}; {advice}"


def across_faults(comparison: Comparison, faults: Sequence[FaultEvent], origin_ns: int) -> Iterator[Count | Omission]:
    """Count the objects that were compared across faults. `origin_ns` is the log's start in the history."""
    injections = [event for event in faults if event.type == "inject"]
    effective = {event.id for event in faults if event.bit}
    by_kind: defaultdict[str, list[int]] = defaultdict(list)
    for event in (one for one in injections if one.targets and one.id in effective):
        by_kind[event.fault].append(event.time_ns - origin_ns)
    if stops_ns := sorted(event.time_ns - origin_ns for event in injections if event.has(Trait.STOPS_PROCESS)):
        yield from _across_restarts(comparison, stops_ns)
    if comparison.position:  # A stored run may have only conclusions.
        yield from _objects_across(comparison, by_kind)
    injected_ns = sorted(event.time_ns - origin_ns for event in injections)
    yield from _reads_across(comparison, injected_ns)


def _objects_across(comparison: Comparison, moments_ns: dict[str, list[int]]) -> Iterator[Count]:
    """Count the changed objects that were compared across each kind of fault that took effect."""
    across_any: set[str] = set()
    for kind, of_kind in moments_ns.items():
        keys = set(
            filter(comparison.objects.changes, comparison.tally.keys_across(of_kind, comparison.pairs.may_expire))
        )
        across_any |= keys
        yield Count(CountKind.OBJECTS_ACROSS, kind, len(keys))
    yield Count(CountKind.OBJECTS_RECALLED, "", len(across_any))


def _reads_across(comparison: Comparison, moments_ns: Sequence[int]) -> Iterator[Count | Omission]:
    """Count the objects of each read that were compared across any fault. A search needs some for every read."""
    for read in (name for name, habits in comparison.habits.items() if "*" not in habits.declared.volatile):
        objects, _ = comparison.tally.across(read, moments_ns, comparison.pairs.may_expire)
        yield Count(CountKind.READS_COMPARED, read, objects)
        if moments_ns and not objects:
            yield Omission(f"not compared: any answer to {read} across a fault", OmissionKind.READ, read)


def _across_restarts(comparison: Comparison, moments_ns: Sequence[int]) -> Iterator[Count | Omission]:
    lasting = lasting_reads(comparison)
    for read in lasting:
        objects, missed = comparison.tally.across(read, moments_ns, comparison.pairs.may_expire)
        yield Count(CountKind.ANSWERS_RECALLED, read, objects)
        if missed:
            restarts = f"{missed} of the {len(moments_ns)} restarts" if objects else "a restart"
            text = (
                f"not tested: that the answers to {read} survive {restarts}, because no lasting object was read "
                "before and afterwards without a change in between"
            )
            yield Omission(text, OmissionKind.RESTART, read)
    for read, habits in comparison.habits.items():
        if read not in lasting and "*" not in habits.declared.volatile:
            text = f"not tested: that the answers to {read} survive a restart, because it names no key"
            yield Omission(text, OmissionKind.RESTART, read)
