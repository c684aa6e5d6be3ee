"""The progress of a command on a terminal and in a log."""

import io
import sys

from tests.text.screens import terminal

from seatrial.text.display import Display


def test_a_terminal_keeps_the_notes_above_one_area_which_is_erased_at_the_end(monkeypatch):
    with terminal(monkeypatch, columns=20) as (stream, screen):
        display = Display(stream)
        display.show("first", "second", "third")
        display.note("found a stale read with --seed 1")
        display.show("[red]\x1b[2J 漢字漢字漢字")
        assert screen() == ["found a stale read", "  with --seed 1", "[red]\\x1b[2J 漢字漢…"]
        display.close()
        print("the summary", file=stream)
        assert screen() == ["found a stale read", "  with --seed 1", "the summary"]


def test_a_long_path_stays_whole_on_a_terminal(monkeypatch):
    path = "/runs/" + "long-name/" * 4
    with terminal(monkeypatch, columns=20) as (stream, _):
        display = Display(stream)
        display.show("running")
        display.note(f"see {path}")
        print(f"or {path}", file=sys.stderr)
        display.close()
        assert stream.getvalue().count(path) == 2


def test_a_log_gets_whole_lines_without_escape_sequences(monkeypatch):
    monkeypatch.setenv("FORCE_COLOR", "1")
    display = Display(log := io.StringIO())
    display.note("[red]word 1 " * 20 + "\nVALID")
    display.show("running")
    display.close()
    assert log.getvalue() == "[red]word 1 " * 20 + "\\nVALID\nrunning\n"


def test_a_log_is_due_for_a_line_only_after_a_silence():
    now_s = 0
    display = Display(io.StringIO(), lambda: now_s)
    now_s = 29
    assert not display.is_due()
    now_s = 30
    assert display.is_due()
    display.note("found it")
    assert not display.is_due()


def test_without_a_stream_nothing_is_printed(capsys):
    display = Display(None)
    display.note("found it")
    display.show("running")
    display.close()
    assert capsys.readouterr() == ("", "")
