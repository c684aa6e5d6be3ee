"""Words what a search's verdict does not cover: what it did not test, and what would test the most."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec import structs

from seatrial.checkers.access import DECLARED_CHANGE
from seatrial.checkers.assumed import NOT_TESTED
from seatrial.checkers.counts import CountKind, total
from seatrial.harness.search.checklist.items import ShownItem
from seatrial.harness.search.checklist.judging import ItemState
from seatrial.harness.search.record.result import SearchResult
from seatrial.harness.trial.settings.facts import Source
from seatrial.text.wording import plural


def has_run(checklist: Sequence[ShownItem]) -> bool:
    """Return false if one reason has prevented all items."""
    has_any_trial = any(item.state is not ItemState.NOT_TESTED or item.cpu_s or item.had_no_time for item in checklist)
    return has_any_trial or len({item.detail for item in checklist}) > 1


def with_shared_reasons(checklist: Iterable[ShownItem]) -> list[ShownItem]:
    """Return the items, with one in place of all that were not tested for the same reason."""
    groups: dict[str, list[ShownItem]] = {}
    for item in checklist:
        groups.setdefault(item.detail if item.state is ItemState.NOT_TESTED else item.name, []).append(item)
    return [
        structs.replace(first, title=f"{len(others) + 1} items: {', '.join(one.name for one in (first, *others))}")
        if others
        else first
        for first, *others in groups.values()
    ]


def known_facts(result: SearchResult) -> list[str]:
    return [fact.describe() for fact in result.facts if fact.source is not Source.UNKNOWN]


def _unused_faults(result: SearchResult) -> list[str]:
    return [] if result.chosen_items else [kind for kind, count in result.faults.items() if not count]


def _other_omissions(result: SearchResult) -> list[str]:
    texts = [text.replace(NOT_TESTED, "", 1) for text in result.not_tested]
    texts += [f"--nodes {nodes}: {why}" for nodes, why in result.unusable_nodes.items()]
    texts += [f"large values: {result.large_values_refused}"] if result.large_values_refused else []
    texts += [f"documented behavior in {plural(n, 'trial')}: {statement}" for statement, n in result.documented.items()]
    texts += [result.checklist[0].detail] if result.checklist and not has_run(result.checklist) else []
    return texts + ([f"--env exact: {result.why_not_exact}"] if result.why_not_exact else [])


def not_tested(result: SearchResult) -> list[str]:
    """Return each thing that the search did not test, apart from single items of the checklist."""
    ineffective = [kind for kind in _unused_faults(result) if kind not in result.untried_faults]
    untried = [kind for kind in _unused_faults(result) if kind in result.untried_faults]
    faults = {"never took effect": ineffective, "were not tried": untried}
    texts = [f"faults that {outcome}: {', '.join(kinds)}" for outcome, kinds in faults.items() if kinds]
    return [*texts, *_other_omissions(result)]


def count_of_not_tested(result: SearchResult) -> str:
    """Return text such as "14 kinds of fault and 2 other things", or "" if `not_tested` is empty."""
    unused, others = len(_unused_faults(result)), len(_other_omissions(result))
    parts = [f"{plural(unused, 'kind')} of fault"] if unused else []
    parts += [plural(others, "other thing" if unused else "thing")] if others else []
    return " and ".join(parts)


def limit_for_checklist(result: SearchResult) -> str:
    """Return how to give all items time, or "" if they have had it."""
    if not (result.sufficient_time_limit_s and any(item.had_no_time for item in result.checklist)):
        return ""
    return f"use --time-limit {result.sufficient_time_limit_s // 60}m for the whole checklist"


def best_setting(result: SearchResult) -> str:
    """Return the one change that would test the most. What makes each trial see more comes before more trials."""
    has_file = result.system.endswith(".toml")
    if advice := limit_for_checklist(result):
        return advice
    if result.chosen_items:
        return "omit --item, to run the other items and random trials"
    if result.checklist and not has_run(result.checklist):
        return result.checklist[0].detail
    if has_file and max(result.nodes, default=1) > 1 and not total(result.established, CountKind.STATUS_FIELDS):
        return "add term and last_applied under [status] in the system file, so that the nodes' states are compared"
    if untried := result.untried_faults:
        return f"use a longer --time-limit: the search did not try {plural(len(untried), 'kind')} of fault"
    if unused := _unused_faults(result):
        return f"use a longer --time-limit: {plural(len(unused), 'kind')} of fault never took effect"
    if result.is_still_gaining:
        return f"use a longer --time-limit: the search was still reaching {novelty(result)}"
    if item := next((item for item in result.checklist if item.state is ItemState.NOT_TESTED), None):
        return f"'{item.title}' was not tested: {item.detail}"
    if has_file and not any(count.subject.startswith(DECLARED_CHANGE) for count in result.established):
        return "declare the system's other requests under [operations] in the system file"
    return ""


def novelty(result: SearchResult) -> str:
    """Name what a search can see to be new. Without coverage, that is only a log message."""
    return "new code or behavior" if result.situations.code else "new behavior"
