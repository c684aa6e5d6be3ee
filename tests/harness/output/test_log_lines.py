"""The times, the kinds and the programming errors of the lines that a search reads from the nodes' logs."""

from contextlib import closing

import pytest

from seatrial.harness.output.log_lines import LogLine, first_of_each_template, logged_errors, read_logs
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.live.log_sizes import LogSizes


def test_a_line_has_the_time_at_which_its_end_was_first_seen(tmp_path):
    run = RunDirectory(tmp_path)

    def log(node, content):
        run.node(node).mkdir(parents=True, exist_ok=True)
        with (run.node(node) / "stdout.log").open("ab") as file:
            file.write(content)

    log(1, b"")
    log(2, b"")
    with closing(LogSizes(run)) as sizes:
        for time_ns, node, content in [(1, 1, b"first\nsec"), (2, 1, b"ond\n"), (3, 2, b"\x1b[31mred\x1b[0m \xff\n")]:
            log(node, content)
            sizes.sample(time_ns)
    log(1, b"never sampled")
    with run.log_sizes.open("ab") as file:
        file.write(b'{"time_ns": 4, "no')  # The run was killed here.
    assert [(line.time_ns, line.place, line.text) for line in read_logs(run)] == [
        (1, "nodes/1/stdout.log:1", "first"),
        (2, "nodes/1/stdout.log:2", "second"),
        (3, "nodes/1/stdout.log:3", "never sampled"),
        (3, "nodes/2/stdout.log:1", "red \ufffd"),
    ]


def test_lines_that_differ_only_in_numbers_or_fields_are_one_kind_and_the_earliest_stands_for_it():
    texts = {
        4: "elected n2 in term 8",
        1: "elected n1 in term 7",
        2: '{"level": "info", "msg": "snapshot saved", "by": "timer"}',
        3: '{"level": "warn", "msg": "snapshot saved", "by": "size"}',
        5: '{"level": "info", "msg": "snapshot lost", "by": "timer"}',
        6: "12:00:01 ---",
    }
    first = first_of_each_template([LogLine(time_ns, "1", "", text) for time_ns, text in texts.items()])
    assert [line.time_ns for line in first.values()] == [1, 2, 5]


@pytest.mark.parametrize(
    ("text", "errors"),
    [
        ("12:00 WARN retrying: KeyError: 'x'", [("KeyError", "KeyError: 'x'")]),
        ("java.lang.NullPointerException", [("NullPointerException", "NullPointerException")]),
        ("ConnectionError: reset by peer", []),
        ("a KeyError would be a bug", []),
    ],
)
def test_only_a_programming_error_is_reported(text, errors):
    assert [(error.name, error.text) for error in logged_errors([LogLine(0, "1", "", text)])] == errors
