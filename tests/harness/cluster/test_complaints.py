"""Errors are recognized in the usual formats of logs, and their repetitions are counted as one kind."""

import pytest

from seatrial.harness.cluster.complaints import commonest, error_in


@pytest.mark.parametrize(
    ("line", "quoted"),
    [
        ("[KV] 2027/01/15 08:16:56 Failed to read a snapshot: bad type", '"[KV] Failed to read a snapshot: bad type"'),
        ('{"level":"error","error":"no header","caller":"/src/x.go:7","message":"load"}', '"load: no header" (x.go:7)'),
        ('{"level":"warn","msg":"lagging: late","error":"late"}', '"lagging: late"'),
        ('{"level":"ERROR","fields":{"message":"gap"}}', '"gap"'),
        ('time=2027-01-15T08:16:56.1Z level=ERROR msg="gap"', '"time= level=ERROR msg="gap""'),
        ('{"level":"error", truncated', '"{"level":"error", truncated"'),
        ('{"level":"info","msg":"applied","error":null,"caller":"error.go:3"}', None),
        ("applied index=3 err=<nil>", None),
        ("elected in term 3", None),
    ],
)
def test_only_errors_and_warnings_are_quoted(line, quoted):
    error = error_in(line)
    assert (error and error.quoted()) == quoted


def test_repetitions_with_other_numbers_are_one_kind():
    lines = ["error: no space", *(f"error: entry {number} of f3a{number} is missing" for number in range(3))]
    error, count = commonest(map(error_in, lines))
    assert (error.message, count) == ("error: entry 0 of f3a0 is missing", 3)
    assert commonest([]) is None
