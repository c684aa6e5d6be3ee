"""The entry point of the `seatrial` command. A node or a proxy starts without importing the rest of the package.

Invariant: this module imports only what `serve` needs, because startup time matters to users.
"""

from __future__ import annotations

import gc
import os
import signal
import sys
from typing import NoReturn

from seatrial.exit_status import interrupt, leave_threads_behind, print_error, run_command, without_linux

LINUX_ONLY = ("run", "stress", "explore", "sim", "up")


def main() -> NoReturn:
    """Run the command in sys.argv and exit with its status."""
    status = run_command(_run)
    if sys.argv[1:2] != ["serve"]:  # The server is exempt, because its threads must finish writing data.
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # A late Ctrl-C must not replace the exit status.
        leave_threads_behind(status)
    gc.freeze()  # collecting garbage at exit takes a quarter of a short command's time
    sys.exit(status)


def _run() -> int:
    if not __debug__:
        return print_error("cannot run under python -O, because assertions protect the data")
    if os.name != "posix":
        return print_error(f"requires Linux, and this is {sys.platform}")
    command, rest = (sys.argv[1] if len(sys.argv) > 1 else ""), sys.argv[2:]
    starts_nodes = command in LINUX_ONLY or (command == "zoo" and not set(rest) <= {"--json"})
    if starts_nodes and {"-h", "--help"}.isdisjoint(rest) and (reason := without_linux(f"`{command}`")):
        return print_error(reason)
    if command == "serve":
        from seatrial.server.process import main as serve

        return serve(rest)
    if command == "proxy":
        from seatrial.harness.proxy.process import main as proxy

        return proxy(rest)
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, interrupt)
    # httpx imports its own command line, and with it rich and pygments if they are installed, unless that fails.
    sys.modules.setdefault("httpx._main", None)  # type: ignore[arg-type]
    gc.set_threshold(200_000, 20, 50)  # nearly everything that a command allocates lives until it exits
    from seatrial.cli.parser import run_arguments

    return run_arguments(sys.argv[1:])
