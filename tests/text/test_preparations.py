import time

from seatrial.text.preparations import Preparations


def test_the_clock_stands_still_while_any_preparation_runs(monkeypatch):
    now = [0.0]
    monkeypatch.setattr(time, "monotonic", lambda: now[0])
    preparations = Preparations()
    now[0] = 1
    with preparations.of("disassembling a program"):
        now[0] = 3
        with preparations.of("disassembling it for another worker"):
            now[0] = 6
            assert preparations.clock_s() == 1
    now[0] = 8
    assert (preparations.clock_s(), preparations.spent_s) == (3, 5)
