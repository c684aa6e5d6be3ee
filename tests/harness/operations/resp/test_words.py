import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from seatrial.harness.operations.resp.words import KEYS, line_of, words_of

AWKWARD = st.sampled_from([b"{key}", b"{XADD:1}", b'"', b"\\", b"\\x41", b"a b", b"\n", b"'"])


@settings(max_examples=60)
@given(st.lists(st.binary(max_size=6) | AWKWARD | st.sampled_from([*KEYS, "{XADD:2}"]), max_size=5))
def test_any_words_are_read_back_unchanged(words):
    assert words_of(line_of(words)) == words


def test_a_line_is_written_and_read_as_for_redis_cli():
    assert line_of(["{key}", b"-1", b"", b"a b\xff"]) == '{key} -1 "" "a b\\xff"'
    assert words_of('é  "\\n\\""') == ["é".encode(), b'\n"']


@pytest.mark.parametrize("line", ['"a', 'a"b"', '"a"b'])
def test_a_stray_quote_is_rejected(line):
    with pytest.raises(ValueError, match="a quote is not closed"):
        words_of(line)
