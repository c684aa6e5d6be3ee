"""Ends with one of two bugs, in one of several ways. Usage: crash.py SHAPE vote|index"""

import asyncio
import atexit
import sys
import threading
from concurrent.futures import ProcessPoolExecutor

shape, name = sys.argv[1:]
MESSAGE = "the log has a gap" + "\nan entry has an error\n\n  and more" * (4 * shape.startswith("lines"))


class Broken(Exception):
    pass


def vote():
    raise Broken(MESSAGE)


def index():
    return [{}[MESSAGE] for _ in name]


plain = lines = bug = globals()[name]


def wrapped(times=1):
    try:
        return wrapped(times - 1) if times > 1 else bug()
    except Exception as error:
        raise RuntimeError("cannot start") from error


lines_wrapped = wrapped


def deep():
    wrapped(15)


def implicit():
    try:
        bug()
    except Exception:
        raise RuntimeError("cannot start")  # noqa: B904


def in_handler():
    try:
        int("")
    except ValueError:
        bug()


def fail():
    raise RuntimeError("cannot start\nerror: the state is corrupt")


def through_helper():
    try:
        bug()
    except Exception:
        fail()


def last_words():
    atexit.register(print, "ERROR unclean shutdown", file=sys.stderr)
    bug()


def noted():
    try:
        bug()
    except Exception as error:
        error.add_note("while starting")
        raise


def group(function=bug):
    async def task():
        function()

    async def main():
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(task())

    asyncio.run(main())


def nested_group():
    try:
        group(wrapped)
    except Exception as error:
        raise ExceptionGroup("outer", [error, ValueError("later")]) from None


def wrapped_group():
    try:
        group()
    except Exception as error:
        raise RuntimeError("cannot start") from error


def pool():
    with ProcessPoolExecutor(1) as workers:
        workers.submit(bug).result()


if __name__ == "__main__":
    function = globals()[shape.removesuffix("_in_thread")]
    threading.Timer(0, function).start() if shape.endswith("_in_thread") else function()
