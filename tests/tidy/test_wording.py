"""Reject wording that readers have to translate, in docstrings, comments, messages and documents."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
CHECKED = (
    "src/**/*.py",
    "src/**/*.html",
    "src/**/*.toml",
    "examples/**/*.py",
    "examples/**/*.toml",
    "docs/**/*.md",
    "src/**/*.md",
    "*.md",
)
# Each phrase, with the advice that is shown when it is found.
PHRASES = {
    "knows nothing of": "delete it; the import table enforces the dependencies",
    "anew": 'write "again"',
    "again and again": 'write "repeatedly"',
    "surely": 'write "definitely"',
    "under way": 'write "in progress", "in flight" or "active"',
    "for people": 'write "human-readable"',
    "whoever": "name the node, client or user",
    "for want of": 'write "for lack of"',
    "for so long": 'write "for this long"',
    "is none of": 'write "is not one of"',
    "turned away": 'write "rejected"',
    "stand still": 'write "stall" or "pause"',
    "stands still": 'write "stalls" or "is paused"',
    "did not bite": 'write "had no effect"',
    "that it bit": 'write "that it took effect"',
}
NO_SUBJECT = re.compile(r'"""(?:Of|What|Who|Whom|Those)\b')
# The names of coverage marks are keys in stored corpora, so they cannot be reworded.
MARK = re.compile(r'reached\(\s*"([^"]+)"')


def offences(text, marks=frozenset()):
    """Yield (line number, advice) for each bad phrase, including one that is wrapped across two lines."""
    for match in NO_SUBJECT.finditer(text):
        yield text.count("\n", 0, match.start()) + 1, "start the docstring with a verb or a noun"
    lowered = text.lower()
    for phrase, advice in PHRASES.items():
        if not all(word in lowered for word in phrase.split()):
            continue
        for match in re.finditer(r"[\s#]+".join(phrase.split()) + r"\b", lowered):
            if re.match(r"\w", lowered[match.start() - 1 : match.start()]):
                continue
            number = text.count("\n", 0, match.start()) + 1
            line = text.split("\n")[number - 1]
            if not any(mark in line for mark in marks):
                yield number, f'"{phrase}": {advice}'


def test_the_source_and_the_documents_use_standard_terms():
    texts = {path: path.read_text() for pattern in CHECKED for path in sorted(ROOT.glob(pattern))}
    marks = {mark for text in texts.values() for mark in MARK.findall(text)}
    found = [
        f"{path.relative_to(ROOT)}:{number}: {advice}"
        for path, text in texts.items()
        for number, advice in offences(text, marks)
    ]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    "text",
    [
        '"""Of what was not taken at once."""',
        '"""Parse requests. Knows nothing of sockets."""',
        'raise Refused("no fault is under way")',
        "x = 1  # the request is still under\n# way",
        "The node starts anew.",
    ],
)
def test_bad_wording_is_reported(text):
    assert [number for number, _ in offences("\n" + text)] == [2]


def test_similar_words_and_coverage_marks_are_accepted():
    assert not list(offences('"""Offsets are committed leisurely, under waypoints."""'))
    text = 'reached("a snapshot under way gave way to another")'
    assert list(offences(text)) and not list(offences(text, set(MARK.findall(text))))
