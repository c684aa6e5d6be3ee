"""The HTML report of `seatrial stress`."""

from msgspec import structs
from tests.stress.test_screen import result_with

from seatrial.cli.stress_page import write_page


def test_the_page_has_each_failure_with_its_hold_stacks_and_commands_and_keeps_text_as_text(tmp_path):
    write_page(structs.replace(result_with(2, "<b>two\x1b[31m leaders\udcff"), directory=str(tmp_path)))
    page = (tmp_path / "report.html").read_text().partition("<body>")[2]
    marks = ['id="finding-1"', "a thread waits at store.go:88", "(node.go:9)</code>", "seatrial verify found/1"]
    marks += ['id="finding-2"', 'id="tests"', 'href="#finding-2"', "Test8", "TestFine", "TestLater"]
    assert sorted(marks, key=page.index) == marks
    assert "&lt;b&gt;two leaders" in page and "<b>" not in page
