"""Programs that replace the file `list`, generated from a seed: `generated_program.py SEED`.

A program is a list of calls. Some ignore an error or leave a moment without a whole list, and some are correct.
"""

import os
import random
import sys


class Crash(BaseException):
    """The end of the process at an injected crash."""


def generate(seed):
    """Return the calls, each with whether its error is ignored, and the new content."""
    rng = random.Random(seed)
    parts = [b"%d\n" % number * rng.choice((1, 1, 3)) for number in range(rng.randint(4, 9))]
    calls = [("open", "new"), ("open", "journal")]
    for part in parts:
        calls += [("write", "new", part), *[("write", "journal", b"step\n")] * (rng.random() < 0.3)]
    calls += [("sync", "new"), ("rename", "new", "list"), ("unlink", "journal")]
    if rng.random() < 0.25:
        position = rng.randrange(2, len(calls) - 2)
        calls[position:position] = [("rename", "list", "aside"), ("rename", "aside", "list")]
    careless = rng.randrange(len(calls) + 4)
    return [(call, index == careless) for index, call in enumerate(calls)], b"".join(parts)


def execute(calls, *, fail_at=-1, crash_at=-1):
    """Make the calls in the current directory. Raises OSError or Crash."""
    files = {}
    try:
        for index, ((name, path, *more), ignores_error) in enumerate(calls):
            try:
                if index == crash_at:
                    raise Crash
                if index == fail_at:
                    raise OSError("injected")
                if name == "open":
                    files[path] = os.open(path, os.O_WRONLY | os.O_CREAT)
                elif name == "write":
                    os.write(files.get(path, -1), *more)
                elif name == "sync":
                    os.fsync(files.get(path, -1))
                else:
                    getattr(os, name)(path, *more)
            except OSError:
                if not ignores_error:
                    raise
    finally:
        for descriptor in files.values():
            os.close(descriptor)


if __name__ == "__main__":
    execute(generate(int(sys.argv[1]))[0])
