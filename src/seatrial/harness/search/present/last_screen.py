"""The last screen of a search: its findings, its counts, what to do next, and the verdict.

Invariant: the verdict, the next command and the causes of UNKNOWN are never shortened. Warnings, and entries that were
accepted or not seen, stay at least as counts.
"""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from msgspec import structs

from seatrial.checkers.counts import describe_counts
from seatrial.checkers.problems import Harm
from seatrial.harness.search.checklist.items import ShownItem
from seatrial.harness.search.checklist.judging import ItemState
from seatrial.harness.search.present.gaps import (
    best_setting,
    count_of_not_tested,
    has_run,
    limit_for_checklist,
    not_tested,
)
from seatrial.harness.search.record.result import SearchResult, ShownFinding
from seatrial.text.ending import GAP, LABEL_WIDTH, ROWS_MAX, Step, next_steps, row, rows
from seatrial.text.names import registry
from seatrial.text.screen import Paragraph, as_text, rows_of, terminal_columns
from seatrial.text.wording import plural

NUMBER_WIDTH: Final = 4
CAUSES_MAX: Final = 2
MESSAGE_CHARACTERS: Final = 400  # A node's error or a traceback can have any length.
BRIEF_CHARACTERS: Final = 200  # for the findings after the first
IN_REPORT: Final = "see the report"
# On a full screen, the parts of the highest rank are shortened first.
FIRST_FINDING, WARNINGS, ENTRIES, FURTHER_FINDINGS, EXTRAS = range(5)

Heading = Sequence[ShownFinding]  # findings that damage the same field after the same faults


def last_screen(system: str, result: SearchResult) -> str:
    """Return the screen. If the first finding's rounds do not fit, it omits the earliest of them."""
    text = _screen(system, result)
    rounds = result.findings[0].rounds if result.findings else ()
    for omitted in range(2, len(rounds) + 1):
        if rows_of([text], terminal_columns()) <= ROWS_MAX:
            break
        first, *others = result.findings
        fewer = (f"(steps 1 to {omitted} are in the report)", *rounds[omitted:])
        text = _screen(system, structs.replace(result, findings=[structs.replace(first, rounds=fewer), *others]))
    return text


def _screen(system: str, result: SearchResult) -> str:
    """Return the screen with as many headings as fit."""
    headings = _headings(result.findings)
    end = [*_causes(result), *_counts(result), *_unfinished([one for heading in headings for one in heading])]
    end += [*next_steps(_steps(result), EXTRAS), verdict_of(system, result)]
    if not headings:
        return as_text(end, ROWS_MAX)
    for shown in range(min(len(headings), ROWS_MAX), 0, -1):
        text = as_text([*_findings(headings[:shown], headings[shown:]), GAP, *end], ROWS_MAX)
        if rows_of([text], terminal_columns()) <= ROWS_MAX:
            break
    return text


def verdict_of(system: str, result: SearchResult) -> Paragraph:
    found = plural(len(result.findings), "finding")
    time = f"{result.wall_s:,.0f} s" if result.wall_s else f"{result.cpu_s:,.0f} CPU s"
    return row(
        result.validity,
        f"{system}: {found} in {plural(result.trials, 'trial')}, {time}{_scope(result)}{_selection(result)}",
    )


def _scope(result: SearchResult) -> str:
    """Return the end of the last line, which says how much of the checklist the verdict covers, unless that is all."""
    if missed := sum(item.had_no_time for item in result.checklist):
        return f"; {plural(missed, 'item')} had no time"
    if result.validity != "VALID":
        return ""
    if not has_run(result.checklist):
        return "; without the checklist"
    untested = sum(item.state is ItemState.NOT_TESTED for item in result.checklist)
    return f"; {plural(untested, 'item')} not tested" if untested else ""


def _selection(result: SearchResult) -> str:
    if names := result.chosen_items:
        return f"; covers only the item{'s' * (len(names) > 1)} {', '.join(names)}"
    return f"; {result.shard.describe()}" if result.shard else ""


def _headings(findings: Sequence[ShownFinding]) -> list[Heading]:
    """Group the findings by their damage, since one bug can have many sequences of changes.

    The most harmful finding stays first. The other headings follow by their harm, and then by their number.
    """
    groups: dict[Hashable, list[ShownFinding]] = {}
    for place, one in enumerate(findings):
        is_of_sequence = one.harm == Harm.DATA and one.error and one.place
        groups.setdefault((one.anomaly, one.error, *one.after) if is_of_sequence else place, []).append(one)
    headings = list(groups.values())
    harms = [str(harm) for harm in Harm]
    return [*headings[:1], *sorted(headings[1:], key=lambda group: (harms.index(group[0].harm), group[0].number))]


def _findings(shown: Sequence[Heading], omitted: Sequence[Heading]) -> Iterator[Paragraph]:
    listed = [one for heading in shown for one in heading]
    for place, heading in enumerate(shown):
        first, rank = heading[0], FURTHER_FINDINGS if place else FIRST_FINDING
        title = _title_of(
            heading, earlier_with_run(first, listed), names_item=place > 0
        )  # The first finding has a line for its item.
        yield _line(title, str(first.number or place + 1), keep=1 if place else 2, rank=FIRST_FINDING)
        if len(heading) > 1:
            sequences = ", ".join(f"{one.place} ({one.number})" for one in heading)
            yield _line(f"sequences: {sequences}", keep=0 if place else 2, rank=rank)
        if not place:
            yield from _explanation(first)
        elif len(heading) == 1:
            yield from _brief_explanation(first)
        for sentence in filter(None, (first.known_bug, first.from_entry)):
            yield _line(sentence, keep=1 if place else 2, rank=rank)
    if omitted:
        yield _line(f"and {plural(sum(map(len, omitted)), 'more finding')}; {IN_REPORT}")


def _line(text: str, number: str = " ", *, keep: int | None = None, rank: int = 0) -> Paragraph:
    return Paragraph(number, " ".join(text.split()), keep=keep, rank=rank, label_columns=NUMBER_WIDTH)


def earlier_with_run(finding: ShownFinding, findings: Sequence[ShownFinding]) -> ShownFinding | None:
    """Return the first of the findings that has the same stored run, unless that is the finding itself."""
    first = next(one for one in findings if one.run_directory == finding.run_directory)
    return None if first is finding else first


def _title_of(heading: Heading, with_same_run: ShownFinding | None, *, names_item: bool) -> str:
    first = heading[0]
    if len(heading) == 1:
        item = f", in the item {first.item}" if first.item and names_item else ""
        origin = f", in the same run as finding {with_same_run.number}" if with_same_run else item
        return first.title + origin + ("" if first.is_new else ", as in an earlier search")
    after = f" after {' and '.join(first.after)}" if first.after else ""
    return f"{first.anomaly} of {first.error}{after} ({plural(len(heading), 'finding')})"


def _explanation(finding: ShownFinding) -> Iterator[Paragraph]:
    """Yield any rounds, and then the broken rule with its place, or else the problem and what explains it."""
    if finding.scenario:
        yield _line(finding.scenario, keep=3)
    yield from map(_line, finding.rounds)
    breach = finding.life and finding.life.breach
    problem, *further = _end_of_story(finding)
    if breach:
        yield _line(f"{breach.text}, which breaks the rule {breach.rule}")
        yield from [_line(breach.describe_place(), keep=2)] if breach.describe_place() else ()
    else:
        yield _line(_abridged(problem), keep=3)
    if finding.complaint:
        yield _line(_abridged(finding.complaint), keep=3)
    nodes = _stalled_nodes(finding)
    yield from (_line(_abridged(text), keep=2) for text in nodes)
    remarks = [] if breach else [text for text in further if text not in (finding.complaint, *nodes)]
    yield from (_line(_abridged(text), keep=0, rank=FURTHER_FINDINGS) for text in remarks[:1])
    if others := _other_names(finding):
        yield _line(f"also seen as {', '.join(others)}", keep=0, rank=EXTRAS)


def _stalled_nodes(finding: ShownFinding) -> list[str]:
    """Return the sentences on the nodes in a finding's stall, which may be listed under another anomaly."""
    of_each = ([line.text for line in one.story_lines if line.kind == "node"] for one in (finding, *finding.related))
    return next(filter(None, of_each), [])


def _end_of_story(finding: ShownFinding) -> Sequence[str]:
    """Return the line with the problem, and those that follow it."""
    start = next((place for place, line in enumerate(finding.story) if finding.message in line), None)
    return [finding.message] if start is None else finding.story[start:]


def _other_names(finding: ShownFinding) -> list[str]:
    """Return the further anomalies of a finding. One that followed other faults is named with those."""
    titles = {other.anomaly: other.title for other in finding.related if other.after != finding.after}
    anomalies = [name for name in finding.also if name != finding.anomaly or name in titles]
    return list(dict.fromkeys(titles.get(name, name) for name in anomalies))


def _brief_explanation(finding: ShownFinding) -> Iterator[Paragraph]:
    breach = finding.life and finding.life.breach
    text = _first_clauses(breach.text if breach else finding.message)
    yield replace(_line(text, rank=FURTHER_FINDINGS), is_indivisible=True)
    if finding.complaint:
        yield _line(_abridged(finding.complaint), keep=0, rank=ENTRIES)
    yield from (_line(_abridged(text), keep=0, rank=FURTHER_FINDINGS) for text in _stalled_nodes(finding))


def _first_clauses(text: str) -> str:
    """Return as many whole clauses as are brief. If even the first one is not, omit its middle."""
    clauses = " ".join(text.split()).split("; ")
    count = 1
    while count < len(clauses) and len("; ".join(clauses[: count + 1])) <= BRIEF_CHARACTERS:
        count += 1
    return _abridged("; ".join(clauses[:count]), BRIEF_CHARACTERS) + "; …" * (count < len(clauses))


def _abridged(text: str, characters: int = MESSAGE_CHARACTERS) -> str:
    """Omit the middle of a long message. Its start says what happened, and its end what to do."""
    words = " ".join(text.split())
    if len(words) <= characters:
        return words
    start, end = words[: characters // 2], words[-characters // 2 :]
    return f"{start.rpartition(' ')[0] or start} … {end.partition(' ')[2] or end}"


def _causes(result: SearchResult) -> Iterator[Paragraph]:
    """Yield why a search is UNKNOWN. Beside a finding, that is only a note."""
    if result.validity != "UNKNOWN":
        if result.validity == "INVALID" and (advice := limit_for_checklist(result)):
            yield row("note", advice)
        elif result.reason:
            yield row("note", result.reason, keep=1, rank=ENTRIES)
        return
    yield row("cause", _abridged(result.reason))
    yield from [row("remedy", result.remedy)] if result.remedy else ()
    groups = sorted(result.unknown, key=lambda group: -len(group.seeds))
    for group in groups[:CAUSES_MAX]:
        yield row("", f"in {plural(len(group.seeds), 'trial')}, {_abridged(group.message)}", keep=3)
        yield from [row("remedy", group.remedy)] if group.remedy else ()
    if omitted := groups[CAUSES_MAX:]:
        yield row("", f"and {plural(len(omitted), 'more cause')}; {IN_REPORT}")
    yield GAP


def _counts(result: SearchResult) -> Iterator[Paragraph]:
    if has_run(result.checklist):
        yield row("checklist", _tally_of_checklist(result))
    if result.validity == "VALID":
        yield from _established(result)
    accepted = list(dict.fromkeys(f"{one.title}: {one.accepted}" for one in result.accepted))
    fixed = [entry.title for entry in result.verified if not entry.doubt]
    unseen = [f"{entry.title}: {entry.doubt}" for entry in result.verified if entry.doubt]
    logged = [_abridged(group.message) for group in result.exceptions]
    for label, texts, noun, rank in (
        ("accepted", accepted, "known finding", ENTRIES),
        ("fixed", fixed, "stored finding", ENTRIES),
        ("not seen", unseen, "stored finding", ENTRIES),
        ("logged", logged, "caught error", EXTRAS),
        ("warning", list(map(_abridged, result.edition_warnings)), "warning", WARNINGS),
    ):
        yield from rows(label, texts, rank=rank, brief=f"{plural(len(texts), noun)}; {IN_REPORT}")
    if result.unknown and result.validity != "UNKNOWN":
        trials = sum(len(group.seeds) for group in result.unknown)
        count = f"{plural(trials, 'trial')} had no verdict"
        commonest = max(result.unknown, key=lambda group: len(group.seeds))
        cause = f"{', for example' if result.unknown[1:] else ''}: {_abridged(commonest.message)}"
        yield row("unknown", count + cause, rank=FURTHER_FINDINGS, brief=f"{count}; {IN_REPORT}")
    if omissions := not_tested(result):
        count = f"{count_of_not_tested(result)}; {IN_REPORT}"
        is_short = len(omissions) == 1 and len(omissions[0]) <= 2 * terminal_columns()
        yield row("not tested", omissions[0] if is_short else count, rank=EXTRAS, brief=count)
    if result.validity == "VALID" and (setting := best_setting(result)):
        yield row("test more", setting, keep=2, rank=EXTRAS)


def _unfinished(findings: Sequence[ShownFinding]) -> Iterator[Paragraph]:
    """Yield the findings that are not traced or not shrunk, with the command for the first of them.

    Both commands work on the first finding of a run. A row that names the first finding of all is never omitted.
    """
    leading = [one for one in findings if earlier_with_run(one, findings) is None]

    def row_of(label: str, lacking: Sequence[ShownFinding], purpose: str, command: str, rank: int) -> Paragraph:
        text = f"{_numbered([one.number for one in lacking])}; {purpose}: {command}"
        keep = None if lacking[0] is findings[0] else 0
        return Paragraph(label, text, keep=keep, rank=rank, verbatim=True, label_columns=LABEL_WIDTH)

    if untraced := [one for one in leading if one.is_untraced]:
        _, debug, _ = commands_for(untraced[0])
        yield row_of("not traced", untraced, "to look for the cause", debug, ENTRIES)
    if unshrunk := [one for one in leading if one.shrink]:
        replay, _, _ = commands_for(unshrunk[0])
        yield row_of("not shrunk", unshrunk, "to try fewer faults", f"{replay} --shrink", FURTHER_FINDINGS)


def _numbered(numbers: Sequence[int]) -> str:
    return f"finding{'s' * (len(numbers) > 1)} {', '.join(map(str, sorted(numbers)))}"


def _tally_of_checklist(result: SearchResult) -> str:
    """Return text such as "6 passed, 2 failed (finding 1), 1 met finding 1, 1 not tested"."""
    failed = [item for item in result.checklist if item.state is ItemState.FAILED and not item.is_accepted]
    ended_early = [item for item in result.checklist if item.has_met_finding]
    states = Counter(item.state for item in result.checklist if not item.has_met_finding)
    of_failed = _findings_behind(failed, result)
    counts = [
        (states[ItemState.PASSED], "passed"),
        (len(failed), f"failed ({of_failed})" if of_failed else "failed"),
        (len(ended_early), f"met {_findings_behind(ended_early, result) or 'a finding'}"),
        (states[ItemState.FAILED] - len(failed), "accepted"),
        (states[ItemState.NOT_TESTED], "not tested"),
        (states[ItemState.PENDING], "pending"),
    ]
    return ", ".join(f"{count} {words}" for count, words in counts if count)


def _findings_behind(items: Sequence[ShownItem], result: SearchResult) -> str:
    """Return text such as "findings 1, 2", or "" if the items refer to none."""
    replays = {item.replay for item in items}
    numbers = [
        first.number or place
        for place, first in enumerate(result.findings, 1)
        if any(one.replay in replays for one in (first, *first.related))
    ]
    return _numbered(numbers) if numbers else ""


def _established(result: SearchResult) -> Iterator[Paragraph]:
    yield row("tried", describe_effort(result), keep=1, rank=EXTRAS)
    if checked := describe_counts(result.established):
        yield row("checked", checked, keep=2, rank=EXTRAS)


def describe_effort(result: SearchResult) -> str:
    tried = [plural(sum(result.faults.values()), "fault")]
    tried += [plural(result.elections, "election")] if result.elections else []
    tried += [plural(result.operations, "acknowledged operation")]
    return f"{', '.join(tried)}; nodes: {', '.join(map(str, result.nodes))}"


def commands_for(finding: ShownFinding) -> tuple[str, str, str]:
    """Return the commands that replay, debug and verify a finding, with its short name if it has one."""
    if not finding.short_name:
        return finding.replay, finding.debug, finding.verify
    name = shlex.quote(finding.short_name)
    return f"seatrial run {name}", finding.debug and f"seatrial debug {name}", f"seatrial verify {name}"


def _steps(result: SearchResult) -> list[Step]:
    report = Step(result.report, "the full result")
    if result.findings:
        first = result.findings[0]
        replay, debug, verify = commands_for(first)
        has_entry = first.anomaly in registry.by_name(registry.anomalies())
        return [
            Step(debug, "open it in gdb") if debug else Step(replay, "run it again"),
            Step(verify, "check a fix"),
            Step(f"seatrial docs {first.anomaly}" if has_entry else "", "its usual causes", may_go=True),
            report,
            Step(result.findings_file, "keep it for --findings", may_go=True),
        ]
    if result.validity == "UNKNOWN" and result.unknown:
        commonest = max(result.unknown, key=lambda group: len(group.seeds))
        return [Step(commonest.replay, "run it again"), report]
    return [report]
