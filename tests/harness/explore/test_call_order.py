"""The check for a missing sync, on the output of strace."""

import pytest

from seatrial.harness.explore.call_order import check

CALLS = {
    "dsync": 'openat(AT_FDCWD</d>, "new", O_WRONLY|O_DSYNC) = 3</d/new>',
    "write": 'pwrite64(3</d/new>, ""..., 9, 4096) = 9',
    "header": 'pwrite64(3</d/new>, ""..., 9, 0) = 9',
    "sync": "fsync(3</d/new>)   = 0",
    "begin": "fsync(3</d/new> <unfinished ...>",
    "end": "<... fsync resumed>) = 0",
    "fail": "fsync(3</d/new>) = -1 EIO (Input/output error) (INJECTED)",
    "directory": "fsync(4</d>) = 0",
    "rename": r'renameat(4</d>, "new", AT_FDCWD</>, "d/caf\303\251") = 0',
    "ack": 'access("/acknowledged", F_OK) = -1 ENOENT (No such file or directory)',
}
SUCCESS = {"file": "new", "before": "success"}


@pytest.mark.parametrize(
    ("rule", "broken", "fixed"),
    [
        (SUCCESS, "write directory ack", "write sync ack"),
        (SUCCESS, "write begin ack end", "write begin end ack"),
        (SUCCESS, "write fail ack", "write fail"),
        (SUCCESS, "sync write ack", "dsync write ack"),
        ({"file": "café", "before": "named"}, "write rename", "write sync rename"),
        ({"file": "café", "before": "success", "change": "rename"}, "sync rename ack", "rename directory ack"),
        ({"file": "new", "before": "write", "other": "new", "offset": 0}, "write header", "write write sync header"),
    ],
)
def test_a_rule_fails_on_the_bug_passes_on_the_fix_and_needs_its_file(rule, broken, fixed):
    traces = ([f"7  {CALLS[name]}" for name in calls.split()] for calls in (broken, fixed, "ack"))
    assert [check(rule, trace, "/d")[0] for trace in traces] == [1, 0, 2]
