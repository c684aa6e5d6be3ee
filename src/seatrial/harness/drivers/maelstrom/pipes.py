"""The named pipes that are a node's stdin and stdout."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from seatrial.harness.cluster.node import Node
from seatrial.harness.workloads.program import LINE_BYTES_MAX

READ_BYTES: Final = 1 << 20  # more than a pipe holds


def pipe_paths(node: Node) -> tuple[Path, Path]:
    """Return the paths of the node's stdin and stdout, which are outside its data directory."""
    return node.directory.with_name("stdin.pipe"), node.directory.with_name("stdout.pipe")


class Pipes:
    """The harness's ends of the pipes for one incarnation of a node, which may not have started yet.

    `on_line` receives each line that the node prints. `on_end` is called when the node has closed its stdout.
    """

    def __init__(self, node: Node, on_line: Callable[[bytes], None], on_end: Callable[[], None]) -> None:
        self._on_line, self._on_end, self._is_open = on_line, on_end, True
        self._paths = pipe_paths(node)
        self._loop = asyncio.get_running_loop()
        self._unsent, self._unfinished = bytearray(), bytearray()
        for path in self._paths:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.unlink(missing_ok=True)
            os.mkfifo(path, 0o600)
        # Linux keeps what is written before the node opens its stdin, and reports no end before it opens its stdout.
        self._stdin = os.open(self._paths[0], os.O_RDWR | os.O_NONBLOCK)
        self._stdout = os.open(self._paths[1], os.O_RDONLY | os.O_NONBLOCK)
        self._loop.add_reader(self._stdout, self._read)

    def write(self, line: bytes) -> None:
        """Queue a line for the node. It is dropped if the node has ended, or has left too much unread."""
        if self._is_open and len(self._unsent) < LINE_BYTES_MAX:
            self._unsent += line
            self._flush()

    def close(self) -> None:
        self._is_open = False
        self._loop.remove_reader(self._stdout)
        self._loop.remove_writer(self._stdin)
        for descriptor, path in zip((self._stdin, self._stdout), self._paths, strict=True):
            os.close(descriptor)
            path.unlink(missing_ok=True)

    def _flush(self) -> None:
        with suppress(BlockingIOError):
            del self._unsent[: os.write(self._stdin, self._unsent)]
        if self._unsent:
            self._loop.add_writer(self._stdin, self._flush)
        else:
            self._loop.remove_writer(self._stdin)

    def _read(self) -> None:
        try:
            data = os.read(self._stdout, READ_BYTES)
        except BlockingIOError:
            return
        if not data:
            self._on_end()
            return
        self._unfinished += data
        if b"\n" in data or len(self._unfinished) > LINE_BYTES_MAX:
            lines = self._unfinished.split(b"\n")
            self._unfinished = lines.pop() if len(lines) > 1 else bytearray()
            for line in filter(bytearray.strip, lines):
                self._on_line(bytes(line))
