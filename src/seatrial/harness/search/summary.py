"""The text that `seatrial search` prints, from the content of search.json."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Mapping
from typing import Any, Final

from seatrial.harness.output.report.junit import junit
from seatrial.harness.search.story import story_lines
from seatrial.harness.trial.shrinking.verification import Answer
from seatrial.text.terminal import printable
from seatrial.text.wording import plural

WIDTH: Final = 100
LABEL_WIDTH: Final = 9
MESSAGE_CHARACTERS: Final = 360


def format_progress(result: Mapping[str, Any], left_s: float | None) -> str:
    """Return one line on a search in progress. `left_s` is the rest of its budget, if it has one."""
    parts = [] if left_s is None else [f"{max(0, left_s):.0f} s left"]
    parts += [plural(result["trials"], "trial")]
    parts += [plural(result["elections"], "election")] if result["elections"] else []
    parts += [plural(len(result["findings"]), "finding")]
    return ", ".join([*parts, f"last {_novelty(result)} {result['cpu_s_since_new_situation']:.0f} CPU s ago"])


def _novelty(result: Mapping[str, Any]) -> str:
    """Name what a search can see to be new. Without coverage, that is a log message or a combination of faults."""
    return "new code or behavior" if result["situations"]["code"] else "new behavior"


def format_summary(system: str, result: Mapping[str, Any]) -> str:
    found = plural(len(result["findings"]), "finding")
    effort = plural(result["trials"], "trial")
    lines = [f"{result['validity']}  {printable(system)}: {found} in {effort} ({result['cpu_s']:.0f} CPU s)"]
    if result["reason"]:
        lines.append(format_row("note", result["reason"]))
    for group in result["findings"]:
        lines += _finding(group)
    for group in result["accepted"]:
        lines += [
            "",
            format_row("accepted", f"{group['title']}, in {plural(len(group['seeds']), 'trial')}: {group['accepted']}"),
        ]
    for entry in result["verified"]:
        is_fixed = entry["answer"] == Answer.FIXED
        evidence = entry["evidence"] if is_fixed else f"cannot tell whether it is fixed: {entry['evidence']}"
        lines += ["", format_row("fixed" if is_fixed else "not seen", entry["title"]), format_row("", evidence)]
    for warning in result.get("edition_warnings", ()):
        lines += ["", format_row("warning", warning)]
    for group in result["unknown"]:
        lines += _group("unknown", group["message"], group)
    for group in result["exceptions"]:
        lines += _group("logged", group["message"], group)
    return "\n".join([*lines, "", *_coverage(result)])


def format_junit(result: Mapping[str, Any]) -> bytes:
    """Return a test case for each finding, and one for the search itself. An accepted or undecided one is skipped."""
    # Each case has the form of a checker's entry in verdict.json, because `junit` formats those.
    cases: list[dict[str, Any]] = []
    for finding in (one for first in result["findings"] for one in (first, *first["related"])):
        story = [
            {"name": finding["anomaly"], "message": finding["message"]},
            {"name": "story", "message": "\n".join(finding["story"])},
        ]
        cases.append(
            {"checker": finding["title"], "validity": "INVALID", "anomalies": story, "replay": finding["replay"]}
        )
    for finding in result["accepted"]:
        cases.append(
            {"checker": finding["title"], "validity": "VALID", "not_checked": f"accepted: {finding['accepted']}"}
        )
    for entry in result["verified"]:
        doubt = "" if entry["answer"] == Answer.FIXED else f"cannot tell whether it is fixed: {entry['evidence']}"
        cases.append({"checker": entry["title"], "validity": "VALID", "not_checked": doubt})
    is_unknown = result["validity"] == "UNKNOWN"
    cases.append({"checker": "search", "validity": "UNKNOWN" if is_unknown else "VALID", "reason": result["reason"]})
    return junit({"checkers": cases})


def _finding(finding: Mapping[str, Any]) -> Iterator[str]:
    """Yield the lines that present one finding on the console."""
    yield ""
    known = "" if finding["is_new"] else ", as in an earlier search"
    yield format_row("finding", finding["title"] + known)
    yield from (" " * LABEL_WIDTH + printable(line) for line in story_lines(finding["story"]))
    yield from _example(finding)
    for command in ("shrink", "debug", "verify"):
        if finding[command]:
            yield command.ljust(LABEL_WIDTH) + printable(finding[command])
    for other in finding["related"]:
        yield format_row("also", f"{other['title']}: {other['message']}")
        if other["replay"] != finding["replay"]:
            yield " " * LABEL_WIDTH + printable(other["replay"])


def _group(label: str, text: str, group: Mapping[str, Any]) -> Iterator[str]:
    yield ""
    yield format_row(label, text[:MESSAGE_CHARACTERS])
    yield from _example(group)


def _example(group: Mapping[str, Any]) -> Iterator[str]:
    seen = f"in {plural(len(group['seeds']), 'trial')}, first after {group['first_cpu_s']:.0f} CPU s"
    stored = f"the stored run has {plural(group['faults'], 'fault')}"
    if (reproduction := group.get("reproduction")) and reproduction["runs"]:
        stored += ", and fails under {failed} of {runs} other seeds".format(**reproduction)
    yield format_row("seen", f"{seen}; {stored}")
    yield "replay".ljust(LABEL_WIDTH) + printable(group["replay"])


def _coverage(result: Mapping[str, Any]) -> Iterator[str]:
    if effective := [f"{kind} {count:,}" for kind, count in result["faults"].items() if count]:
        yield format_row("faults", ", ".join(effective))
    if untested := [kind for kind, count in result["faults"].items() if not count]:
        yield format_row("untested", ", ".join(untested))
    if result["nodes"]:
        yield from _effort(result)
    for omission in result["not_tested"]:
        yield format_row("omitted", omission)
    for nodes, why in result["unusable_nodes"].items():
        yield format_row("skipped", f"--nodes {nodes}: {why[:MESSAGE_CHARACTERS]}")
    if result["large_values_refused"]:
        yield format_row("skipped", f"large values: {result['large_values_refused'][:MESSAGE_CHARACTERS]}")
    for statement, trials in result["documented"].items():
        yield format_row("skipped", f"documented behavior in {plural(trials, 'trial')}: {statement}")
    if result.get("why_not_exact"):
        yield format_row("skipped", f"--env exact: {result['why_not_exact']}")
    for label, key in (("report", "report"), ("keep", "findings_file")):
        if result.get(key):
            yield label.ljust(LABEL_WIDTH) + printable(result[key])


def _effort(result: Mapping[str, Any]) -> Iterator[str]:
    """Yield how much the search tried, and whether more time would reach more."""
    tried = [plural(sum(result["faults"].values()), "fault")]
    tried += [plural(result["elections"], "election")] if result["elections"] else []
    tried += [plural(result["operations"], "acknowledged operation")]
    sizes = ", ".join(map(str, result["nodes"]))
    yield format_row("tried", f"{', '.join(tried)}; nodes: {sizes}")
    if result["findings"]:
        return
    if result["is_still_gaining"]:
        yield format_row("depth", f"the search was still reaching {_novelty(result)}, so a longer one will test more")
    else:
        yield format_row("depth", f"no {_novelty(result)} in the last {result['cpu_s_since_new_situation']:.0f} CPU s")


def format_row(label: str, text: str) -> str:
    return textwrap.fill(
        printable(" ".join(text.split())),
        WIDTH,
        initial_indent=label.ljust(LABEL_WIDTH),
        subsequent_indent=" " * LABEL_WIDTH,
        break_on_hyphens=False,
    )
