from seatrial.checkers.answers.fields import Answer
from seatrial.checkers.answers.log import Change, Question
from seatrial.checkers.answers.written import Written


def test_a_float_in_a_recorded_body_counts_as_written():
    written = Written()
    written.add_change(Change("PUT /a/{key}", "n1", {"json": '{"rows": [{"price": 0.10}], "count": 2}'}))
    written.add_answer(Question("object", "n1"), Answer({"price": 0.1, "total": 0.2}, "n1"))
    assert written.is_likely("object", "price")
    assert not written.is_likely("object", "total")
