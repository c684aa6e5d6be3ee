"""`doctor --system` ends with the next command and its verdict, and breaks its lines between words."""

from seatrial.cli.doctor.ending import format_ending, format_entry

OPTIONS = {"system": "my store.toml", "environment": "netns", "options": {"batch": "4"}}


def test_a_ready_system_is_searched_next_with_the_same_options():
    *_, step, verdict = (
        format_ending("store", OPTIONS, {"problem": [], "bug": ["a", "b"]}).replace("\n" + " " * 12, " ").splitlines()
    )
    assert step == "next        seatrial search --system 'my store.toml' --option batch=4 --time-limit 10m -x"
    assert verdict == "INVALID     my store.toml is ready for a trial, but it failed 2 checks"
    assert format_ending("store", OPTIONS, {"problem": []}).splitlines()[-1].startswith("READY")


def test_a_system_with_a_problem_is_examined_again():
    *_, step, verdict = format_ending("store", OPTIONS, {"problem": ["no port"]}).splitlines()
    assert "seatrial doctor --system 'my store.toml' --env netns" in step
    assert verdict == "NOT READY   my store.toml is not ready for a trial: 1 problem above"


def test_prose_is_wrapped_but_a_command_stays_on_one_line():
    command = "replay: seatrial run" + " --option a=b" * 9
    *prose, last = format_entry("bug", "a long-winded \x1b[2Jsentence " * 9 + f"\n{command}").splitlines()
    assert len(prose) > 2 and all(len(line) <= 80 and "\x1b" not in line and line[-1] != "-" for line in prose)
    assert last.strip() == command and "\n" not in format_entry("command", command[8:])
