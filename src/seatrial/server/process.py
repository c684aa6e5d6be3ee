"""Run a node as an operating-system process: settings, sockets, event loop, signals and exit status.

The listening sockets are opened before the rest of the node (including asyncio) is imported, so that an early client
waits in the kernel's backlog instead of being refused. Each cause of exit has its own status (EXIT_STATUS) and logs one
line to stderr.
"""

from __future__ import annotations

import errno
import gc
import os
import resource
import signal
import socket
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from seatrial.server.config import HelpShown, ServerConfig, UsageError, parse
from seatrial.server.option_parsers import Address

if TYPE_CHECKING:
    import asyncio

    from seatrial.env import Clock
    from seatrial.server.json_logging import Logger
    from seatrial.server.node import Node

FILES_MAX = 1 << 20  # the highest file descriptor limit requested, which is the kernel's default maximum
# The GIL switch interval, after which a compaction or snapshot thread yields to the event loop. With Python's default
# of 5 ms, each of the loop's syscalls could take that long.
THREAD_TURN_S = 0.001
STOP_DEADLINE_S = 4.0  # from SIGTERM to exit, including leadership transfer
EXIT_STATUS: Mapping[str, int] = {
    "stopped": 0,
    "bug": 1,
    "address": 10,  # a port is in use, or the address does not belong to this host
    "foreign": 11,  # the data directory belongs to another node or cluster
    "locked": 12,  # another process uses the data directory
    "damaged": 13,  # a log or snapshot is damaged other than by a torn tail
    "full": 14,  # the disk is full
    "storage": 15,  # any other failed read, write or sync
    "amnesia": 16,  # the cluster knows this node with another data directory, so its votes are lost
    "not a member": 17,  # the node was removed or may not join
    "usage": 64,
}


def main(argv: Sequence[str]) -> int:
    """Run one node until it is signalled to stop, and return the exit status."""
    if not __debug__:
        print("seatrial: cannot run under python -O, because assertions protect the data", file=sys.stderr)
        return EXIT_STATUS["usage"]
    gc.disable()  # imports create long-lived objects; `_serve` collects once afterwards
    try:
        config = parse(argv, os.environ, _read_file)
    except HelpShown:
        return 0
    except UsageError as error:
        print(f"seatrial serve: {error}\n(seatrial serve --help lists the options)", file=sys.stderr)
        return EXIT_STATUS["usage"]
    _stop_at_once_while_starting()
    files = _raise_file_limit()
    config = replace(config, open_files=files)
    if not config.max_connections:
        # Clients get half of the file descriptors. The node needs the other half for partition files and peers.
        config = replace(config, max_connections=max(files // 2, 1))
    try:
        sockets = {place: _bind(name, place, listens=_listens(name, config)) for name, place in _addresses(config)}
        refusal = ""
    except OSError as error:
        refusal = str(error)

    import asyncio

    from seatrial.env import SteadyClock
    from seatrial.server.json_logging import Logger

    clock = SteadyClock()
    logger = Logger(_write_line, clock, config.log_level, node=config.node_id)
    if refusal:
        logger.error("fatal", reason=refusal, status=EXIT_STATUS["address"])
        return EXIT_STATUS["address"]
    for name, address in _addresses(config):
        logger.info("listening", server=name, address=_bound_address(sockets[address], address))
    logger.info("file_limit", files=files, max_connections=config.max_connections)
    if config.max_connections > files // 2:
        logger.warning(
            "file_limit_low",
            reason=(
                f"--max-connections {config.max_connections} leaves too few of the {files} file descriptors for "
                "partitions and peers; raise the limit (ulimit -Hn), or lower the option"
            ),
        )
    with asyncio.Runner(loop_factory=_loop_factory(config)) as runner:
        return runner.run(_serve(config, clock, logger, sockets))


def _raise_file_limit() -> int:
    """Raise the soft limit on open files as far as allowed, and return it."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = FILES_MAX if hard == resource.RLIM_INFINITY else min(hard, FILES_MAX)
    resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    return wanted


def _stop_at_once_while_starting() -> None:
    """Install SIGTERM and SIGINT handlers that exit immediately, for use during startup.

    There is nothing to flush at that stage, and `_serve` replaces the handlers later. They call `os._exit`, because
    raising SystemExit in a signal handler can crash uvloop (SIGSEGV in 4 of 120 runs).
    """
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: os._exit(0))


def _read_file(path: str) -> bytes:
    from seatrial.env import RealFiles

    file = RealFiles().open(path)
    try:
        return file.read(0, file.size())
    finally:
        file.close()


def _free_bytes(directory: str) -> int:
    disk = os.statvfs(directory)
    return disk.f_bavail * disk.f_frsize


def _write_line(line: str) -> None:
    try:
        os.write(2, line.encode())
    except OSError:  # the log's reader has gone, so continue without logging
        return


def _addresses(config: ServerConfig) -> list[tuple[str, Address]]:
    return [("raft", config.raft_addr), ("kafka", config.kafka_addr), ("http", config.http_addr)]


def _listens(name: str, config: ServerConfig) -> bool:
    """Return whether to call `listen` on the bound socket `name`.

    The only exception is the Raft socket with the gRPC transport. That socket merely reserves the port, which gRPC then
    binds itself.
    """
    return name != "raft" or config.transport != "grpc"


def _bind(name: str, address: Address, *, listens: bool) -> socket.socket:
    """Bind a socket and optionally listen on it. Raises OSError with a message that names the option to change."""
    family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
    try:
        # Name the protocol, because otherwise asyncio's loop does not set TCP_NODELAY on accepted sockets.
        sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((address.host, address.port))
        if listens:
            sock.listen(1024)
    except OSError as error:
        why = "is in use" if error.errno == errno.EADDRINUSE else f"cannot be used: {error.strerror or error}"
        raise OSError(error.errno, f"--{name}-addr {address} {why}; choose another address or port") from None
    sock.setblocking(False)
    return sock


def _bound_address(sock: socket.socket, address: Address) -> str:
    return str(Address(address.host, sock.getsockname()[1]))


def _loop_factory(config: ServerConfig) -> Callable[[], asyncio.AbstractEventLoop]:
    if config.uvloop:
        try:
            import uvloop

            return uvloop.new_event_loop  # type: ignore[no-any-return,unused-ignore]
        except ImportError:
            pass
    import asyncio

    return asyncio.new_event_loop


async def _serve(config: ServerConfig, clock: Clock, logger: Logger, sockets: Mapping[Address, socket.socket]) -> int:
    import asyncio
    from traceback import format_exception

    from seatrial.env import RealFiles, Rng, fresh_seed
    from seatrial.server.errors import StartError
    from seatrial.server.malloc_tuning import keep_freed_memory
    from seatrial.server.node import build_node

    loop = asyncio.get_running_loop()
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)

    def on_fatal(error: StartError) -> None:
        # Nothing may be sent after a failed write, so exit without any cleanup.
        bug = {"traceback": format_exception(error.__cause__)} if error.status == EXIT_STATUS["bug"] else {}
        logger.error("fatal", reason=str(error), status=error.status, **bug)
        os._exit(error.status)

    async def create(factory: Callable[[], Any], host: str, port: int, **tls: Any) -> asyncio.Server:
        return await loop.create_server(factory, sock=sockets[Address(host, port)], backlog=1024, **tls)

    seed = fresh_seed()
    logger.info("starting", seed=seed, cluster_id=config.cluster_id, durability=config.durability)
    try:
        node = build_node(
            config,
            clock,
            Rng(seed),
            RealFiles(),
            loop,
            logger=logger,
            listen=create,
            on_fatal=on_fatal,
            sockets={"raft": sockets[config.raft_addr]},
            free_bytes=lambda: _free_bytes(config.data_dir),
        )
        await node.start()
    except StartError as error:
        logger.error("fatal", reason=str(error), status=error.status)
        return error.status
    gc.collect()
    gc.freeze()  # exclude the objects created at startup from later collections
    gc.set_threshold(20_000, 20, 50)
    gc.enable()
    keep_freed_memory()
    sys.setswitchinterval(THREAD_TURN_S)
    return await _until_stopped(node, stop, logger)


async def _until_stopped(node: Node, stop: asyncio.Event, logger: Logger) -> int:
    import asyncio

    await stop.wait()
    logger.info("stopping")
    try:
        await asyncio.wait_for(node.stop(), STOP_DEADLINE_S)
    except TimeoutError:
        logger.warning("stop_deadline_passed", seconds=STOP_DEADLINE_S)
    logger.info("stopped")
    return EXIT_STATUS["stopped"]
