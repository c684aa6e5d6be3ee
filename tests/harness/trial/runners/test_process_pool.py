"""Each item gets its result, and a process that dies costs only the item that killed it."""

import os
import signal
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from seatrial.harness.trial.runners.process_pool import in_batches


def square(number: int) -> int:
    return number * number


def square_or_die(number: int) -> int:
    if number == 13:
        os.kill(os.getpid(), signal.SIGKILL)
    return square(number)


def square_or_raise(number: int) -> int:
    if number == 13:
        raise ZeroDivisionError("13")
    return square(number)


def test_every_item_gets_its_result_once_from_several_processes() -> None:
    assert sorted(in_batches(range(50), square, 3)) == [(number, number * number) for number in range(50)]


@pytest.mark.full
def test_a_dead_process_costs_one_item_and_names_it() -> None:
    results = dict(in_batches(range(30), square_or_die, 2))
    assert results.pop(13) == "the worker process exited without a result"
    assert results == {number: number * number for number in range(30) if number != 13}


def test_an_exception_in_the_function_is_raised_in_the_caller() -> None:
    with pytest.raises(ZeroDivisionError, match="13"):
        list(in_batches(range(30), square_or_raise, 2))


def test_processes_end_when_the_caller_turns_away() -> None:
    results: Iterator[tuple[int, int | str]] = in_batches(range(10_000), own_process, 2)
    seen = {result for _, result in (next(results) for _ in range(20))}
    results.close()  # type: ignore[attr-defined]
    for process in seen:
        assert not Path(f"/proc/{process}").exists()


def own_process(_: int) -> int:
    return os.getpid()


def die_first(link: Path, number: int) -> int:
    if number == 0:
        link.symlink_to(f"/proc/{os.getpid()}")
        os.kill(os.getpid(), signal.SIGKILL)
    return square(number)


def test_a_process_that_dies_just_before_the_next_batch_is_sent_costs_one_item(tmp_path: Path) -> None:
    process = tmp_path / "process"

    def items() -> Iterator[int]:
        yield 0
        deadline = time.monotonic() + 60
        while process.exists() or not process.is_symlink():  # The pool reaps it after it has noticed the death.
            assert time.monotonic() < deadline, "the worker has not been reaped"
            time.sleep(0.005)
        process.unlink()
        yield from (2, 3)

    results = dict(in_batches(items(), partial(die_first, process), 1, batch=1))
    assert results == {0: "the worker process exited without a result", 2: 4, 3: 9}
