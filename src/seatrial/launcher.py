"""Where the `seatrial` command begins: a node and a proxy start without the cost of importing the rest.

Rule: nothing is imported here that `serve` does not need; boot time is part of what users see.
"""

from __future__ import annotations

import gc
import signal
import sys
from typing import NoReturn

from seatrial.exit_status import complain, ended, interrupt, leave_threads_behind


def main() -> NoReturn:
    """Run the command in sys.argv and exit with its status."""
    status = ended(_run)
    if sys.argv[1:2] != ["serve"]:  # whose threads write its data
        leave_threads_behind(status)
    gc.freeze()  # all that is left goes with the process: to look for garbage in it takes a quarter of a short command
    sys.exit(status)


def _run() -> int:
    if not __debug__:
        return complain("refuses to run under python -O: its assertions guard the data")
    command, rest = (sys.argv[1] if len(sys.argv) > 1 else ""), sys.argv[2:]
    if command == "serve":
        from seatrial.server.process import main as serve

        return serve(rest)
    if command == "proxy":
        from seatrial.harness.proxy.process import main as proxy

        return proxy(rest)
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, interrupt)
    gc.set_threshold(200_000, 20, 50)  # nearly all that a command imports and reads stays to its end
    from seatrial.cli import run_arguments

    return run_arguments(sys.argv[1:])
