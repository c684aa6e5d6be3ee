"""The proxy process: its options, startup, the ready line on stdout, and shutdown.

It accepts the options of toxiproxy-server too, with one or two dashes.

Invariant: it exits with status 0 on SIGTERM or SIGINT. With `--parent-pid` or `--exit-on-stdin-eof`, it also exits when
its parent does, however that died.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import os
import resource
import signal
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from seatrial.env import RealClock, Rng, fresh_seed
from seatrial.harness.proxy.addresses import bound_address, listen, resolve_listen
from seatrial.harness.proxy.api import TOXIPROXY_VERSION, Api
from seatrial.harness.proxy.errors import ApiError
from seatrial.harness.proxy.events import EventLog
from seatrial.harness.proxy.http_server import HttpConnection
from seatrial.harness.proxy.registry import Registry
from seatrial.inputs.addresses import is_loopback, show_address
from seatrial.inputs.argparse_errors import StoreLast, explained
from seatrial.inputs.files import read_settings, text_of
from seatrial.lifetimes.processes import open_pidfd

EXIT_USAGE = 64
EXIT_CANNOT_LISTEN = 69


class StartError(Exception):
    """The server could not start. Nothing is left running."""

    def __init__(self, message: str, status: int = EXIT_USAGE) -> None:
        super().__init__(message)
        self.status = status


class _Parser(argparse.ArgumentParser):
    """A parser that exits with status 64 on usage errors, like all of Seatrial's commands."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self.register("action", None, StoreLast)

    def error(self, message: str) -> None:  # type: ignore[override]
        self.print_usage(sys.stderr)
        self.exit(EXIT_USAGE, f"{self.prog}: {explained(self, message)}\n")


def parser() -> argparse.ArgumentParser:
    made = _Parser(
        prog="seatrial proxy",
        epilog="example: seatrial proxy --listen 127.0.0.1:8474 --seed 1",
        description=(
            "Run a TCP proxy that injects network faults. It is controlled over HTTP and is compatible with Toxiproxy."
        ),
    )
    made.add_argument("--listen", metavar="HOST:PORT", help="listen address of the API (default: 127.0.0.1:8474)")
    made.add_argument("-host", "--host", help="host of the API, as in toxiproxy-server")
    made.add_argument("-port", "--port", type=int, help="port of the API, as in toxiproxy-server")
    made.add_argument("-config", "--config", type=Path, metavar="FILE", help="JSON list of proxies to create at start")
    made.add_argument("-seed", "--seed", type=int, help="random seed (default: a new one, printed at startup)")
    made.add_argument(
        "--map-source",
        nargs=2,
        action="append",
        default=[],
        metavar=("CLIENT_IP", "SOURCE_IP"),
        help="connect upstream from SOURCE_IP for clients that connect from CLIENT_IP; repeatable",
    )
    # The format names code to run, so the harness passes it here and the API does not accept it.
    made.add_argument("--split-messages", help=argparse.SUPPRESS)
    made.add_argument("--private", action="store_true", help=argparse.SUPPRESS)  # The API serves only this user.
    made.add_argument("--parent-pid", type=int, metavar="PID", help="exit when the process with this ID exits")
    made.add_argument(
        "--event-loop",
        choices=("auto", "asyncio"),
        default="auto",
        help="event loop implementation (default: auto, which uses uvloop if it is installed)",
    )
    made.add_argument("--exit-on-stdin-eof", action="store_true", help="exit when standard input ends")
    made.add_argument(
        "-proxy-metrics",
        "--proxy-metrics",
        action="store_true",
        help="accepted for compatibility; /metrics always includes the proxy metrics",
    )
    made.add_argument(
        "-runtime-metrics", "--runtime-metrics", action="store_true", help="also include process metrics in /metrics"
    )
    made.add_argument("-version", "--version", action="version", version=f"seatrial proxy, API {TOXIPROXY_VERSION}")
    return made


def main(arguments: Sequence[str]) -> int:
    """Run until stopped and return the exit status."""
    options = parser().parse_args(arguments)
    with asyncio.Runner(loop_factory=loop_factory(options.event_loop)) as runner:
        try:
            return runner.run(serve(options))
        except StartError as error:
            print(f"seatrial proxy: {error}", file=sys.stderr)
            return error.status
        except KeyboardInterrupt:
            return 0


def loop_factory(wanted: str) -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Return uvloop's event loop factory, because uvloop uses less CPU on small messages.

    Return None, which selects the default loop, if `wanted` is "asyncio" or uvloop is not installed.
    """
    if wanted == "asyncio":
        return None
    try:
        import uvloop
    except ImportError:
        return None
    factory: Callable[[], asyncio.AbstractEventLoop] = uvloop.new_event_loop
    return factory


async def serve(options: argparse.Namespace) -> int:
    """Start the server, print one JSON line to stdout, and wait until stopped. Raises StartError."""
    stopped = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopped.set)
    watched = watch_parent(options, stopped)
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # Each connection needs two sockets.
    seed = fresh_seed() if options.seed is None else options.seed
    registry = Registry(rng=Rng(seed), events=EventLog(RealClock()), sources=dict(options.map_source))
    if options.split_messages:
        enable_message_filters(registry, options.split_messages)
    api = Api(registry, runtime_metrics=options.runtime_metrics)
    try:
        if options.config is not None:
            await populate(registry, options.config)
        opened = listen(await resolve_listen(api_address(options)))
        address = bound_address(opened)
        api.on_loopback = is_loopback(address.host)
        server = await loop.create_server(lambda: HttpConnection(api.handle, is_private=options.private), sock=opened)
    except ApiError as error:
        registry.close()
        raise StartError(str(error), EXIT_CANNOT_LISTEN) from None
    ready = {"event": "ready", "listen": str(address), "seed": seed, "pid": os.getpid()}
    gc.freeze()  # A collection stops all traffic, and would otherwise visit every imported module.
    print(json.dumps(ready), flush=True)
    await stopped.wait()
    server.close()
    registry.close()
    for descriptor in watched:
        loop.remove_reader(descriptor)
    # Run one loop iteration, so that aborted sockets are closed before the loop is.
    await asyncio.sleep(0)
    return 0


def enable_message_filters(registry: Registry, declared: str) -> None:
    from seatrial.harness.proxy.messages.sessions import MessageSessions  # Most servers start faster without it.

    try:
        registry.messages = MessageSessions(declared)
    except ValueError as error:
        raise StartError(f"messages: {error}") from None
    registry.messages.keep_reading()


def api_address(options: argparse.Namespace) -> str:
    if options.listen is not None:
        if options.host is not None or options.port is not None:
            raise StartError("give either --listen or -host and -port, not both")
        return str(options.listen)
    host = "127.0.0.1" if options.host in (None, "localhost") else options.host
    return show_address(host, 8474 if options.port is None else options.port)


async def populate(registry: Registry, path: Path) -> None:
    """Create the proxies of a Toxiproxy configuration file. Raises StartError that names the file."""
    try:
        body = json.loads(text_of(read_settings(path)))
    except (OSError, ValueError, RecursionError) as error:
        raise StartError(f"cannot read --config {path}: {error}") from None
    try:
        await registry.populate(body)
    except ApiError as error:
        registry.close()
        raise StartError(f"--config {path}: {error}") from None


def watch_parent(options: argparse.Namespace, stopped: asyncio.Event) -> list[int]:
    """Arrange for the event `stopped` to be set when the parent process exits.

    Return the descriptors that were registered with the event loop for this.
    """
    loop = asyncio.get_running_loop()
    watched = []
    if options.parent_pid is not None:
        try:
            # A pidfd becomes readable when its process exits. Unlike PR_SET_PDEATHSIG, it does not fire when only the
            # spawning thread exits.
            descriptor = open_pidfd(options.parent_pid)
        except ProcessLookupError:
            raise StartError(f"--parent-pid {options.parent_pid}: that process is not running") from None
        except OSError as error:
            reason = f"--parent-pid needs pidfd_open ({error}); use --exit-on-stdin-eof"
            raise StartError(reason) from None
        loop.add_reader(descriptor, stopped.set)
        watched.append(descriptor)
    if options.exit_on_stdin_eof:

        def read() -> None:
            if not os.read(0, 4096):
                stopped.set()

        os.set_blocking(0, False)
        loop.add_reader(0, read)
        watched.append(0)
    return watched
