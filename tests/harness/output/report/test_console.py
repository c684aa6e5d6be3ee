"""What the console says: readable logs where there is no terminal, everything needed at the end, silence when asked."""

from __future__ import annotations

import io
import json
from typing import Any

import msgspec
from rich.cells import cell_len

from seatrial.harness.output.report.client_errors import most_common_errors
from seatrial.harness.output.report.console import Console, Progress, progress_line
from seatrial.history import Op, OpType


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def progress(elapsed_s: float) -> Progress:
    return Progress(
        elapsed_s=elapsed_s,
        duration_s=30.0,
        ok=1234,
        fail=3,
        info=2,
        faults=("partition {1} from {2,3}",),
        leaders={"metadata": 1, "kv": 2, "log/0": 2},
    )


def test_progress_omits_a_duration_of_zero_and_the_name_of_the_only_group() -> None:
    line = progress_line(Progress(elapsed_s=0, duration_s=0.01, leaders={"store": 1}), "under faults")
    assert " ".join(line.plain.split()) == "0.0 s under faults 0 ok 0 fail 0 info leader: node 1"


def test_a_log_file_gets_a_line_every_five_seconds_and_at_each_phase() -> None:
    stream = io.StringIO()
    console = Console(stream)
    console.phase("under faults")
    for tenth in range(120):
        console.progress(progress(tenth / 10))
    console.phase("final reads")
    console.progress(progress(12.0))
    lines = stream.getvalue().splitlines()
    assert len(lines) == 2 + 3 + 1
    assert all("\x1b" not in line for line in lines)
    assert "under faults" in lines[1]
    assert "1,234 ok" in lines[1]
    assert "leaders: node 1 (metadata) · node 2 (kv, log/0)" in lines[1]
    assert "partition {1} from {2,3}" in lines[1]


def test_a_terminal_is_left_as_it_was_found() -> None:
    stream = Terminal()
    console = Console(stream)
    console.phase("under faults")
    console.progress(progress(1.0))
    console.close()
    console.close()
    assert stream.getvalue().rindex("\x1b[?25h") > stream.getvalue().rindex("\x1b[?25l")  # the cursor is back


def test_a_replay_command_is_never_broken_by_the_width_of_the_console() -> None:
    stream = io.StringIO()
    command = "seatrial run " + " ".join(f"--option name{n}=value" for n in range(20))
    Console(stream).begin(command)
    assert command in stream.getvalue()


def printed(verdict, **options):
    stream = io.StringIO()
    Console(stream).verdict(verdict, **options)
    return stream.getvalue()


def test_the_verbose_summary_has_every_checker_and_anomaly(synthetic: Any) -> None:
    run = synthetic(seconds=8.0, rate=100.0).write("INVALID")
    verdict = json.loads(run.verdict.read_text()) | {"report": "/runs/" + "x" * 120 + "/report.html"}
    said = " ".join(printed(verdict, verbose=True).split())
    assert "✗ INVALID" in said
    for checker in verdict["checkers"]:
        assert checker["checker"] in said
        for anomaly in checker["anomalies"]:
            assert anomaly["message"] in said
    assert verdict["replay"] in said
    assert verdict["report"] in said


def test_the_summary_gives_the_version_of_a_system_from_a_file():
    verdict = {"validity": "VALID", "system": "/srv/my.toml"}
    assert "my.toml 1.7.3" in printed(verdict | {"versions": {"store": "1.7.3", "seatrial": "0.3.0"}})
    assert "0.3.0" not in printed(verdict | {"versions": {"seatrial": "0.3.0"}})


def test_the_summary_of_a_large_failure_fits_the_screen():
    lost = {"name": "lost-write", "message": "key 鍵 lost the value " + "值7 " * 900}
    kinds = {f"fault-{number}": 3 for number in range(30)}
    stopped = "ended after 3.2 s with an anomaly (use --keep-going to continue): repeated"
    text = printed(
        {
            "validity": "INVALID",
            "system": "postgres",
            "versions": {"postgres": "15.18"},
            "program": "/usr/bin/postgres",
            "workloads": ["set"],
            "replay": "seatrial run --faults " + ",".join(kinds),
            "run_directory": "my run",
            "report": "my run/report.html",
            "checkers": [
                {"checker": "set", "validity": "INVALID", "anomalies": [lost] * 5, "stats": {"anomalies": 1700}},
                {"checker": "assumptions", "validity": "UNKNOWN", "reason": stopped},
                *({"checker": f"checker-{number}", "validity": "VALID"} for number in range(20)),
            ],
            "doubts": [{"kind": "incomplete", "subject": "violation", "text": stopped}],
            "stats": {"faults_s": 3.2},
            "documented": [{"anomalies": ["lost-write"], "statement": "a crash can lose commits " * 20}],
            "faults": {"injected": kinds, "bit": kinds},
            "reached": {"restarts": 2, "reactions": [{"id": 1, "fault": kind, "elections": 1} for kind in kinds]},
            "client_errors": [{"error": "not connected: " + "x " * 140 + ": starting up", "count": 9}] * 3,
        }
    )
    assert len(text.splitlines()) == 24 and max(map(cell_len, text.splitlines())) <= 80
    for part in ("postgres 15.18", "/usr/bin/postgres", "1,700 lost-write", "stopped early, after 3.2 s", "2 restarts"):
        assert part in text
    assert "9 not connected … starting up" in text and "seatrial run 'my run/trial.toml'" in text
    assert text.count("lost the value") == 1 and "repeated" not in text


def test_the_reasons_for_unknown_are_never_shortened():
    reasons = [f"fault {number} had no effect," + " and so on" * 20 for number in range(12)]
    checkers = [{"checker": "c", "validity": "UNKNOWN", "reason": reason} for reason in reasons]
    text = " ".join(printed({"validity": "UNKNOWN", "checkers": checkers}).split())
    assert all(reason in text for reason in reasons)


def test_only_a_run_without_faults_suggests_them():
    verdict = {"validity": "VALID", "workloads": ["kv"]}
    assert "--faults" in printed(verdict)
    assert "--faults" not in printed(verdict | {"faults": {"injected": {"kill": 1}}})


def test_square_brackets_in_messages_are_no_markup() -> None:
    stream = io.StringIO()
    checkers = [{"checker": "c", "validity": "UNKNOWN", "reason": "nodes [red]1[/red] were out"}]
    Console(stream).verdict({"validity": "UNKNOWN", "checkers": checkers})
    assert stream.getvalue().count("[red]1[/red]") >= 1


def test_a_quiet_console_says_nothing(synthetic: Any) -> None:
    stream = Terminal()
    console = Console(stream, quiet=True)
    console.begin("seatrial run")
    console.phase("under faults")
    console.progress(progress(1.0))
    console.verdict({"validity": "VALID"})
    assert stream.getvalue() == ""


def test_a_check_that_was_not_made_is_not_shown_as_valid():
    stream = io.StringIO()
    checkers = [
        {"checker": "kv", "validity": "VALID", "examined": 1200, "ignored": 2, "unknown_operations": ["scan"]},
        {"checker": "raft-invariants", "validity": "VALID", "not_checked": "no terms"},
    ]
    Console(stream).verdict({"validity": "VALID", "checkers": checkers})
    text = " ".join(stream.getvalue().split())
    assert "1 checker found no anomaly" in text
    assert "passed kv skipped raft-invariants (no terms)" in text
    assert "1,200 operations examined, 2 ignored (unknown: scan)" in text


def test_the_brief_form_of_a_json_error_is_its_text():
    error = 'HTTP 503 {"error":"not the leader; the leader is at 127.91.84.3:9001"}'
    (found,) = most_common_errors([Op(index=0, time_ns=0, client=0, type=OpType.FAIL, f="read", error=error)])
    assert (found.brief, found.error) == ("HTTP 503 not the leader; the leader is at 127.91.84.3:9001", error)


def test_the_three_most_common_errors_are_listed_with_their_share():
    errors = [f"node {n}: deadlock in process {n}" for n in range(79)] + ["mismatch"] * 9
    errors += ["HTTP 503\nretry", "HTTP 503\nlater"] * 2 + ["HTTP 504"] * 3 + ["rare"]
    history = [Op(index=0, time_ns=0, client=0, type=OpType.FAIL, f="cas", error=error) for error in errors]
    stream = io.StringIO()
    found = msgspec.to_builtins(most_common_errors(history))
    Console(stream).verdict({"validity": "VALID", "stats": {"operations": 100}, "client_errors": found})
    text = " ".join(stream.getvalue().split())
    assert "79 (79.0%) deadlock in process 0 4 (4.0%) HTTP 503 3 (3.0%) HTTP 504" in text
    assert "rare" not in text and "mismatch" not in text


def test_a_note_that_several_checkers_share_is_printed_once():
    notes = {"kv": ["the followers were not read"], "set": ["the followers were not read", "only here"]}
    checkers = [{"checker": name, "validity": "VALID", "stats": {"notes": own}} for name, own in notes.items()]
    text = printed({"validity": "VALID", "checkers": checkers})
    assert (text.count("the followers were not read"), text.count("only here")) == (1, 1)


def test_a_pass_says_what_it_established_and_lists_each_omission_once():
    text = printed(
        {
            "validity": "VALID",
            "checkers": [{"checker": "assumptions", "validity": "VALID", "reason": "not tested: failover"}],
            "not_tested": [{"text": "not tested: failover"}, {"text": "not compared: served_by"}],
            "established": [{"kind": "read-after-crash", "subject": "", "count": 12}],
        }
    )
    assert text.count("not tested: failover") == text.count("not compared: served_by") == 1
    assert "checked  12 writes read back after a crash" in text


def test_many_omissions_fit_the_screen_and_an_undecided_check_comes_first():
    left_out = [{"text": f"not tested: operation {number}", "kind": "operation"} for number in range(40)]
    text = printed(
        {"validity": "VALID", "checkers": [], "not_tested": [*left_out, {"text": "stuck?", "kind": "check"}]}
    )
    assert len(text.splitlines()) <= 24 and "stuck?" in text and "36 more omissions" in text
