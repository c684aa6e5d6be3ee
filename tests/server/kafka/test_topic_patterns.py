"""Regular expressions over topic names."""

from __future__ import annotations

import pytest

from seatrial.server.kafka.groups.topic_patterns import InvalidPattern, TopicPattern

NAMES = ("a", "ab", "aaa", "T", "t1", "a.b", "a_b", "12", "-")


@pytest.mark.parametrize(
    ("text", "matching"),
    [
        ("", ""),
        (".*", "a ab aaa T t1 a.b a_b 12 -"),
        ("a", "a"),
        ("^a$", "a"),
        ("a+", "a aaa"),
        ("a{2,}", "aaa"),
        ("a{0,1}b?", "a ab"),
        ("(?:a|12)", "a 12"),
        (r"a.b", "a.b a_b"),
        (r"a\.b", "a.b"),
        (r"\Qa.b\E", "a.b"),
        (r"\d+", "12"),
        (r"\w\W\w", "a.b"),
        (r"[^\w]", "-"),
        ("[[:alpha:]][[:^alpha:]]", "t1"),
        (r"\p{Lu}", "T"),
        (r"\PN+", "a ab aaa T a.b a_b -"),
        ("(?i)t", "T"),
        ("(?i:T)1", "t1"),
        ("(?P<first>a)(?<second>b)", "ab"),
        (r"\x61\x{62}", "ab"),
        (r"a\b.\bb", "a.b"),
        (r"a\B.\Bb", "a_b"),
        (r"(^a.*)", "a ab aaa a.b a_b"),
        ("a{,2}", ""),
        ("é*", ""),
    ],
)
def test_a_name_matches_as_a_whole(text: str, matching: str) -> None:
    pattern = TopicPattern(text)
    assert [name for name in NAMES if pattern.matches(name)] == matching.split()


@pytest.mark.parametrize(
    "text",
    [
        *(
            "(",
            ")",
            "[",
            "a**",
            "*a",
            "a|*",
            "a{2,1}",
            "a{1001}",
            "[b-a]",
            "[[:foo:]]",
            r"\1",
            r"\q",
            r"\Z",
            r"\x6",
            "(?=a)",
        ),
        *("(?!a)", "(?<=a)b", r"\p{Nobody}", "\\", "a++", "(?z)"),
    ],
)
def test_a_pattern_that_is_not_re2_is_rejected(text: str) -> None:
    with pytest.raises(InvalidPattern):
        TopicPattern(text)


@pytest.mark.parametrize("text", ["(" * 5_000, "x" * 500_000, "((a{1000}){1000}){1000}", "(?:a|b){999}{999}"])
def test_an_oversized_pattern_is_rejected(text: str) -> None:
    with pytest.raises(InvalidPattern):
        TopicPattern(text)


@pytest.mark.full
@pytest.mark.parametrize("text", ["(a*)*b", "(a|a|aa)+b", pytest.param("(.?){999}b", marks=pytest.mark.slow)])
def test_no_expression_takes_long(text: str) -> None:
    """A backtracking matcher would not come to an end here."""
    pattern = TopicPattern(text)
    assert not any(pattern.matches("a" * length + "c") for length in range(240))
    assert pattern.matches("aab")
