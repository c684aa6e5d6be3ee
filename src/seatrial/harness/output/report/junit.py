"""Formats a verdict as JUnit XML for CI systems, with a test case for each checker or for each seed.

INVALID is a failure, UNKNOWN is an error, and a checker that had nothing to examine is skipped.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any
from xml.etree import ElementTree

_NOT_IN_XML = re.compile("[^\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")


def junit(verdict: Mapping[str, Any]) -> bytes:
    """Format the content of verdict.json, or only `validity` and `reason` if the run produced no verdict."""
    checkers = verdict.get("checkers") or [{"checker": "run", "anomalies": (), **verdict}]
    suite = ElementTree.Element("testsuite", name="seatrial", tests=str(len(checkers)))
    for name, validity in (("failures", "INVALID"), ("errors", "UNKNOWN")):
        suite.set(name, str(sum(checker["validity"] == validity for checker in checkers)))
    suite.set("skipped", str(sum(map(_is_skipped, checkers))))
    names = _distinct(_text(checker["checker"]) for checker in checkers)
    times_s = _times_s(checkers, verdict.get("duration_s") or 0)
    suite.set("time", f"{sum(times_s):.3f}")
    for checker, name, time_s in zip(checkers, names, times_s, strict=True):
        case = ElementTree.SubElement(suite, "testcase", classname="seatrial", name=name, time=f"{time_s:.3f}")
        if checker["validity"] == "INVALID":
            lines = [f"{anomaly['name']}: {anomaly['message']}" for anomaly in checker["anomalies"]]
            failure = ElementTree.SubElement(case, "failure", message=_text(lines[0]))
            failure.text = _text("\n".join([*lines, "", f"replay: {checker.get('replay') or verdict['replay']}"]))
        elif checker["validity"] == "UNKNOWN":
            ElementTree.SubElement(case, "error", message=_text(checker["reason"]))
        elif _is_skipped(checker):
            ElementTree.SubElement(case, "skipped", message=_text(f"not checked: {_why_not_checked(checker)}"))
        elif checker.get("output"):
            ElementTree.SubElement(case, "system-out").text = _text(checker["output"])
    written: bytes = ElementTree.tostring(suite, encoding="utf-8", xml_declaration=True)
    return written


def _distinct(names: Iterable[str]) -> Iterator[str]:
    """Give each repetition of a name a suffix, because GitLab keeps only the first case with a name."""
    names = list(names)
    taken, last_suffix = set(names), dict[str, int]()
    for name in names:
        distinct = name
        while name in last_suffix and distinct in taken:
            last_suffix[name] += 1
            distinct = f"{name} ({last_suffix[name]})"
        last_suffix.setdefault(name, 1)
        taken.add(distinct)
        yield distinct


def _times_s(cases: Sequence[Mapping[str, Any]], total_s: float) -> list[float]:
    """Return the time of each case. CI services add them up, so the last one also gets the time that all share."""
    times_s = [float(case.get("duration_s") or 0) for case in cases]
    times_s[-1] += max(0, total_s - sum(times_s))
    return times_s


def _is_skipped(checker: Mapping[str, Any]) -> bool:
    return checker["validity"] == "VALID" and bool(_why_not_checked(checker))


def _why_not_checked(checker: Mapping[str, Any]) -> str:
    if checker.get("stats", {}).get("only_measured"):
        return "no limit was set, so it only measured"
    return str(checker.get("not_checked") or "")


def _text(said: str) -> str:
    return _NOT_IN_XML.sub("�", said)
