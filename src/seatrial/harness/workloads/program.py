"""A user's program that exchanges Maelstrom's messages as JSON lines on its standard input and output.

    {"src": "c1", "dest": "n1", "body": {"type": "read", "msg_id": 7, "key": "x"}}
    {"src": "n1", "dest": "c1", "body": {"type": "read_ok", "in_reply_to": 7, "value": 3}}

Invariant: after the program exits or breaks the protocol, every call raises ProgramFailed, which shows its output.
"""

from __future__ import annotations

import asyncio
import codecs
import contextlib
import itertools
import json
import logging
import os
import re
import shlex
import signal
import subprocess
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, Self

from seatrial.harness.cluster.node import Node
from seatrial.inputs.plugins import BadExtension, PlainError
from seatrial.lifetimes.processes import die_with_parent
from seatrial.text.surrogates import decode_json

Body = dict[str, Any]

# Maelstrom's error codes. An error is definite if the request had no effect and never will.
NOT_SUPPORTED, UNAVAILABLE, MALFORMED, NO_SUCH_KEY, MISMATCH = 10, 11, 12, 20, 22
DEFINITE: Final = frozenset({1, NOT_SUPPORTED, UNAVAILABLE, MALFORMED, 14, NO_SUCH_KEY, 21, MISMATCH, 30})
LINE_BYTES_MAX: Final = 64 << 20
STDERR_TAIL_BYTES: Final = 2000
STDERR_LOGGED_BYTES: Final = 1 << 20
EXIT_S: Final = 1.0
_PLACEHOLDER: Final = re.compile(r"(?<!\$)\{([a-z][\w-]*)\}")

log = logging.getLogger(__name__)


class ProgramFailed(BadExtension):
    """The program could not start, exited, or broke the protocol. Retrying cannot help."""


class ErrorReply(PlainError):
    """The program answered a request with an error. `definite` says whether the request certainly had no effect."""

    def __init__(self, body: Body) -> None:
        self.code = body.get("code", 0)  # Maelstrom's Go library omits the code 0.
        self.definite = type(self.code) is int and self.code in DEFINITE
        super().__init__(f"error {self.code}" + (f": {body['text']!s:.300}" if body.get("text") else ""))


def split_command(text: str) -> list[str]:
    """Return the words of the command in a value such as "exec:./client {http_address}". Raises BadExtension."""
    scheme, _, command = text.partition(":")
    try:
        words = shlex.split(command)
    except ValueError as error:
        raise BadExtension(f"cannot parse the command in {text!r}: {error}") from error
    if not words:
        raise BadExtension(f"{text!r} has no command; write '{scheme}:PROGRAM ARGUMENT...'")
    return words


def fill_command(words: Sequence[str], node: Node, nodes: Sequence[Node] = ()) -> list[str]:
    """Replace placeholders such as {http_address} with a node's values. Raises ProgramFailed for an unknown one."""
    values: dict[str, object] = {"node": node.id, "data_dir": node.directory}
    for port, at in node.ports.items():
        values |= {f"{port}_address": at, f"{port}_host": at.host, f"{port}_port": at.port}
        values[f"{port}_addresses"] = ",".join(str(each.address(port)) for each in nodes or [node])
    if unknown := sorted({name for word in words for name in _PLACEHOLDER.findall(word)} - values.keys()):
        raise ProgramFailed(
            f"the command {shlex.join(words)} has unknown placeholders: {', '.join(unknown)}; "
            f"choose from {', '.join(values)}"
        )
    return [_PLACEHOLDER.sub(lambda found: str(values[found[1]]), word) for word in words]


def encode(source: str, target: str, body: Mapping[str, Any]) -> bytes:
    return json.dumps({"src": source, "dest": target, "body": body}).encode() + b"\n"


def decode(line: bytes, *, needs_type: bool = True) -> Body:
    """Return the message on a line. Raises ValueError, whose text shows the line, unless it has a body with a type."""
    try:
        message: Body = decode_json(line.removeprefix(codecs.BOM_UTF8), dict)
        if isinstance(message["body"].get("type"), str) or not needs_type:
            return message
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        pass
    text = line[:300].decode(errors="replace").strip()
    raise ValueError(f"printed {text!r} on stdout, which is not a JSON message with a body and a type; log to stderr")


def checked_reply(request: str, reply: Body, *fields: str) -> Body:
    """Return the body of the reply to a request of this type. Raises ErrorReply, or ValueError if it lacks a field."""
    if reply.get("type") == "error":
        raise ErrorReply(reply)
    if reply.get("type") != f"{request}_ok" or not all(name in reply for name in fields):
        expected = f"{request}_ok" + "".join(f" with the field {name}" for name in fields)
        raise ValueError(f"answered {request} with {json.dumps(reply):.300}; expected {expected}, or an error")
    return reply


class Program:
    """A running program. Several calls may be in flight, because replies are matched by `msg_id`.

    Its process group is killed by `close`, or when the event loop cancels its tasks.
    """

    def __init__(self, process: subprocess.Popen[bytes], command: Sequence[str], name: str) -> None:
        self.name = name
        self.failure: str | None = None
        self._process = process
        self._command = shlex.join(command)
        self._ids = itertools.count(1)
        self._waiting: dict[int, asyncio.Future[Body | None]] = {}
        self._stderr = b""
        self._pipes: list[asyncio.BaseTransport] = []
        self._stdin: asyncio.WriteTransport
        self._task: asyncio.Task[None]

    @classmethod
    async def start(cls, command: Sequence[str], *, name: str = "n1", directory: Path | None = None) -> Self:
        """Start a program, which is addressed as `name`. Send it `init` next. Raises ProgramFailed."""
        pipe, prepare = subprocess.PIPE, partial(die_with_parent, os.getpid())
        try:
            process = subprocess.Popen(  # noqa: ASYNC220
                command, stdin=pipe, stdout=pipe, stderr=pipe, cwd=directory, start_new_session=True, preexec_fn=prepare
            )
        except OSError as error:
            raise ProgramFailed(f"cannot start the program {command[0]}: {error.strerror}") from error
        self, loop = cls(process, command, name), asyncio.get_running_loop()
        self._task = asyncio.create_task(self._run())
        self._task.add_done_callback(self._kill)
        self._stdin, _ = await loop.connect_write_pipe(asyncio.Protocol, process.stdin)
        self._pipes.append(self._stdin)
        return self

    async def call(self, request: str, fields: Mapping[str, Any], *required: str, source: str = "c1") -> Body:
        """Send a request and return the body of its reply, which must have the fields `required`.

        The caller sets the deadline, and a reply that arrives later is ignored. Raises ErrorReply or ProgramFailed.
        """
        if self.failure is None:
            number = next(self._ids)
            waiting = self._waiting[number] = asyncio.get_running_loop().create_future()
            if not self._stdin.is_closing():
                self._stdin.write(encode(source, self.name, {**fields, "type": request, "msg_id": number}))
            try:
                if (reply := await waiting) is not None:
                    return checked_reply(request, reply, *required)
            except ValueError as error:
                self._fail(str(error))
            finally:
                del self._waiting[number]
        raise ProgramFailed(self.failure)

    async def close(self) -> None:
        self._task.cancel()
        await asyncio.wait([self._task])

    async def _run(self) -> None:
        stdout = await self._reader(self._process.stdout)
        stderr = asyncio.create_task(self._read_stderr(await self._reader(self._process.stderr)))
        try:
            while line := await stdout.readline():
                if line.strip():
                    self._deliver(decode(line)["body"])
            await asyncio.wait([stderr], timeout=EXIT_S)
            deadline = asyncio.get_running_loop().time() + EXIT_S
            while (status := self._process.poll()) is None and asyncio.get_running_loop().time() < deadline:
                await asyncio.sleep(0.01)
            self._fail("closed its stdout" if status is None else f"exited with status {status}")
        except ValueError as error:
            self._fail(str(error))

    async def _reader(self, pipe: Any) -> asyncio.StreamReader:
        reader = asyncio.StreamReader(LINE_BYTES_MAX)
        connect = asyncio.get_running_loop().connect_read_pipe
        self._pipes.append((await connect(partial(asyncio.StreamReaderProtocol, reader), pipe))[0])
        return reader

    def _kill(self, _: object) -> None:
        self._fail("was stopped")
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, signal.SIGKILL)
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(EXIT_S)
        for pipe in self._pipes:
            pipe.close()

    def _deliver(self, body: Body) -> None:
        number = body.get("in_reply_to")
        if not isinstance(number, int):
            raise ValueError(f"sent {json.dumps(body):.300}, which lacks the request's msg_id in in_reply_to")
        if (waiting := self._waiting.get(number)) is not None and not waiting.done():
            waiting.set_result(body)

    async def _read_stderr(self, stderr: asyncio.StreamReader) -> None:
        logged = 0
        while chunk := await stderr.read(1 << 16):
            self._stderr = (self._stderr + chunk)[-STDERR_TAIL_BYTES:]
            if logged < STDERR_LOGGED_BYTES:
                log.warning("%s: %s", self.name, chunk.decode(errors="replace").rstrip())
            logged += len(chunk)

    def _fail(self, what: str) -> None:
        tail = self._stderr.decode(errors="replace").strip()
        self.failure = self.failure or f"the program `{self._command}` {what}" + (
            tail and f"\nits stderr ends:\n{tail}"
        )
        for waiting in self._waiting.values():
            if not waiting.done():
                waiting.set_result(None)
