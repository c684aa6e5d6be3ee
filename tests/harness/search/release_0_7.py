"""The rules by which release 0.7.0 compared an accepted entry with a failure. Never change them.

They read only the stored fields of an entry, and share no rule with today's search.
"""

import re

from seatrial.checkers.answers.sequences import ChangeSequence, Severity, Step, Timing
from seatrial.checkers.problems import HARMS, LOSSES, OF_STATUSES, Harm, Signature
from seatrial.harness.cluster.logs import COMPLAINT
from seatrial.harness.output.log_lines import template_of

CERTAIN, POSSIBLE, UNDECIDED, NONE = "certain", "possible", "undecided", "none"
SAME_EFFECT = (
    ("partition", "isolate", "cut", "timeout", "reset", "flapping", "bridge", "majorities-ring"),
    ("latency", "reorder", "bandwidth"),
    ("terminate", "restart"),
    ("power-failure", "ext4-power-failure"),
    ("clock-skew", "clock-jump"),
)
DEPOSING = (
    *("partition", "pause", "latency", "packet-loss", "slow-disk", "delay-call", "stall-output", "cpu", "preempt"),
    "transfer-leadership",
)
STOPS, KILLS = ("kill", "terminate"), frozenset({"kill", "kill-all"})
INCLUDED = {"power-failure": STOPS, "kill-all": STOPS, "kill": ("terminate",)}
EFFECTS = {kind: row[0] for row in SAME_EFFECT for kind in row}
SEVERITIES = {"terminate": Severity.MILD, "kill": Severity.CRASH, "power-failure": Severity.LOSS}
USUAL_ANOMALY = {Harm.DATA: "nonlinearizable", Harm.CRASH: "process-crashed", Harm.OUTAGE: "no-recovery"}
GENERATED_TITLE = re.compile(r"(?:[a-z]|G[-\d])[\w-]*(?: after (?P<fault>[\w-]+)|$)")


def cover_of(entry, failure, nodes):
    """Return how an accepted entry covers a failure in a run with so many nodes."""
    cover = cover_by_signature(entry, failure, nodes)
    has_objects = bool(failure.problem.objects)
    return CERTAIN if cover == NONE and has_objects and explains_objects(entry, failure.problem) else cover


def cover_by_signature(entry, failure, nodes):
    if entry.trial.get("sequences") and not explains_objects(entry, failure.problem):
        return NONE
    nodes = 1 if entry.trial.get("nodes") == 1 else nodes

    def cover_with(kinds):
        replaced = stand_ins_for(entry, failure, kinds)
        return cover(entry, signature_for(entry, failure.problem), [replaced.get(kind, kind) for kind in kinds], nodes)

    direct = cover_with(failure.kinds)
    if direct != NONE or failure.problem.objects:
        return direct
    effects = {*effects_of(entry.cause.faults, nodes), *stand_ins_for(entry, failure, ())}
    milder = milder_faults(effects, failure.fatal_kinds)
    return NONE if cover_with([milder.get(kind, kind) for kind in failure.kinds]) == NONE else UNDECIDED


def cover(entry, signature, kinds, nodes):
    if not has_signature(entry, signature):
        return NONE
    seen, accepted = effects_of(kinds, nodes), effects_of(entry.cause.faults, nodes)
    named = signature if signature in entry.also else signature_of(entry)
    is_weak = not named.place and len(named.error.split()) < 3
    if not is_weak or seen == accepted:
        return CERTAIN
    if entry.cause.is_minimal:
        return POSSIBLE if seen > accepted else NONE
    if accepted and seen.isdisjoint(accepted):
        return NONE
    return CERTAIN if seen < accepted else POSSIBLE


def anomaly_of(entry):
    if entry.cause.anomaly:
        return entry.cause.anomaly
    name = re.split(r" after |[:,(]", entry.title)[0].strip()
    generated = GENERATED_TITLE.match(entry.title)
    is_generated = generated is not None and generated["fault"] in (entry.cause.faults or [None])
    return name if is_generated or name in {*USUAL_ANOMALY.values(), *HARMS, *LOSSES, *OF_STATUSES} else ""


def signature_of(entry):
    return Signature(anomaly_of(entry) or USUAL_ANOMALY[entry.cause.harm], entry.cause.error, entry.cause.place)


def signature_for(entry, problem):
    if entry.cause.is_root_cause or has_signature(entry, problem.signature):
        return problem.signature
    return problem.former or problem.signature


def has_signature(entry, signature):
    if signature in entry.also:
        return True
    stored = signature_of(entry)
    if entry.cause.anomaly:
        return stored == signature
    if anomaly_of(entry) not in ("", signature.anomaly) or stored.harm is not signature.harm:
        return False
    if stored.error:
        return stored.error == template_of(signature.error)
    return signature.harm is not Harm.CRASH or not COMPLAINT.search(signature.error)


def effects_of(kinds, nodes):
    effects = EFFECTS | {"kill-all": "kill"} if nodes == 1 else EFFECTS
    return frozenset(effects.get(kind, kind) for kind in kinds)


def stand_ins_for(entry, failure, among):
    faults, replaced = entry.cause.faults, {}
    effects = {EFFECTS.get(kind, kind) for kind in faults}
    deposing = next((effect for effect in DEPOSING if effect in effects), None)
    if entry.cause.has_deposed_leader and failure.has_deposed_leader and deposing:
        replaced |= {kind: deposing for kind in among if EFFECTS.get(kind, kind) in set(DEPOSING) - effects}
    if (entry.cause.has_stopped_majority or "kill-all" in faults) and set(failure.majority_stops) - set(faults):
        for kill in KILLS.intersection(faults):
            replaced |= dict.fromkeys(KILLS.difference(faults), kill)
    return replaced


def milder_faults(effects, fatal):
    milder = {}
    for kind in (*INCLUDED, *EFFECTS, *fatal):
        effect = EFFECTS.get(kind, kind)
        shared = [other for other in (STOPS if kind in fatal else INCLUDED.get(effect, ())) if other in effects]
        if shared and effect not in effects:
            milder[kind] = shared[0]
    return milder


def explains_objects(entry, problem):
    if not problem.objects:
        return True
    fields = {signature.error for signature in (signature_of(entry), *entry.also)}
    if not entry.trial.get("sequences") or problem.signature.error not in fields:
        return False
    steps = [Step(**step | {"timing": Timing(step["timing"])}) for step in entry.trial["sequences"][0]["changes"]]
    severity = max((SEVERITIES[fault["kind"]] for fault in entry.trial["plan"]), default=Severity.MILD)
    return all(one.severity >= severity and one.sequence.contains(ChangeSequence(steps)) for one in problem.objects)
