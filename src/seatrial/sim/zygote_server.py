"""The main loop of a zygote (fork server), which imports all the code once and then forks for each run.

The zygote only reads a byte and forks, which leaves its memory unchanged. Object addresses, and therefore the order of
sets, thus do not depend on earlier runs. The forked child, called the *keeper*, does everything else. It receives the
request, forks the *runner* that executes it, and reports how the runner ended. The client side is in `zygote`.
Invariant: a runner dies with its keeper, a keeper with the zygote (PDEATHSIG), and the zygote when its fork pipe
closes.
"""

from __future__ import annotations

import gc
import importlib
import importlib.util
import os
import pickle
import signal
import socket
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import partial
from types import ModuleType
from typing import Any, Final, NoReturn

from seatrial.lifetimes.processes import die_with_parent
from seatrial.sim import sandbox
from seatrial.sim.launch import pinning
from seatrial.sim.source_check import refuse_late_imports, were_edited_since

MAIN: Final = "seatrial_main"  # the name under which the zygote imports a program's main module
MESSAGE_BYTES_MAX: Final = 1 << 16
CONTROL: Final = 0  # standard input, even if `sys.stdin` has been replaced
# A function from these packages must not import Seatrial modules while it runs, because a replay could then differ.
GUARDED_PACKAGES: Final = (
    "seatrial.sim.",
    "seatrial.simtest.",
    "seatrial.harness.environments.simulated.",
    "seatrial.harness.trial.runners.simulated",
)
_REHEARSALS: Final = 3  # dummy forks at startup, because the first few forks still change the zygote's memory
_serving = False


def is_zygote() -> bool:
    """Return whether this process is a zygote or was forked from one."""
    return _serving


@dataclass(frozen=True, slots=True, kw_only=True)
class Reference:
    """A reference by which another process can import a module-level function.

    `file` is the module's source path, which is used if the module cannot be imported by name.
    """

    module: str
    file: str
    qualname: str

    def resolve(self) -> Callable[[Any], Any]:
        found: Any = self._imported()
        for name in self.qualname.split("."):
            found = getattr(found, name)
        resolved: Callable[[Any], Any] = found
        return resolved

    def _imported(self) -> ModuleType:
        if self.module != "__main__":
            try:
                return importlib.import_module(self.module)
            except ImportError:
                if not self.file:
                    raise
        name = MAIN if self.module == "__main__" else self.module
        known = sys.modules.get(name)
        if known is not None:
            return known
        spec = importlib.util.spec_from_file_location(name, self.file)
        assert spec is not None, f"{self.file} is not a Python file"
        assert spec.loader is not None
        module = sys.modules[name] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
        if name == MAIN:
            sys.modules["__main__"] = module  # so that objects pickled from the caller's main module resolve
        return module


def serve() -> NoReturn:
    """Run the fork server: import the code, report readiness, and fork once for each byte read from a request pipe.

    Standard input is the control socket, and its first message carries the pipe's descriptor. The server exits when the
    pipe closes.

    The client may supply a setup function that builds more state. That function receives a callback, which it calls to
    start the fork loop. The callback never returns, so the setup function's stack frame exists in every forked run.
    """
    global _serving
    _serving = True
    control = socket.socket(fileno=CONTROL)
    _, (go,), _, _ = socket.recv_fds(control, 1, 1)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    sandbox.install()
    _get_ready(control, go)


def _get_ready(control: socket.socket, go: int) -> NoReturn:
    """Import the requested functions, run the optional setup function, then fork once for each request.

    The settings are read from the `control` socket. Fork requests arrive on the pipe `go`.
    """
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel reaps the keepers
    paths, directory, references, began, prepare = pickle.loads(control.recv(MESSAGE_BYTES_MAX))
    os.chdir(directory)
    if paths:
        sys.path[:] = paths
    try:
        for reference in references:
            reference.resolve()
        if prepare is not None:
            function, argument = prepare
            function.resolve()(argument, partial(_fork_for_each, control, go, began))
            raise RuntimeError(f"{function.qualname} returned, but the zygote (fork server) expects it never to return")
    except BaseException:  # sent to the caller, which raises it
        with suppress(OSError):
            control.send(pickle.dumps(traceback.format_exc()[-MESSAGE_BYTES_MAX // 2 :]))
        os._exit(1)
    _fork_for_each(control, go, began)


def _fork_for_each(control: socket.socket, go: int, began: float) -> NoReturn:
    ready = pickle.dumps(None if was_compiled_since(began) or were_edited_since(began) else asdict(pinning()))
    gc.collect()
    gc.freeze()
    gc.disable()
    for _ in range(_REHEARSALS):
        if os.fork() == 0:
            os._exit(0)
    try:
        control.send(ready)
    except OSError:
        os._exit(0)  # the caller has gone
    zygote = os.getpid()
    while os.read(go, 1):
        if os.fork() == 0:
            _be_keeper(control, zygote)
    os._exit(0)


def was_compiled_since(began: float) -> bool:
    """Return whether any imported module was compiled after this wall-clock time."""
    for module in list(sys.modules.values()):
        cached = getattr(module, "__cached__", None)
        try:
            if cached and os.stat(cached).st_mtime >= began:  # noqa: PTH116
                return True
        except OSError:
            continue
    return False


def _be_keeper(control: socket.socket, zygote: int) -> NoReturn:
    try:
        die_with_parent(zygote)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        _, descriptors, _, _ = socket.recv_fds(control, 1, 2)
        if len(descriptors) == 2:
            _be_zygote(*descriptors)
        keeper = os.getpid()
        runner = os.fork()
        if runner == 0:
            _be_runner(descriptors[0], keeper)
        os.close(descriptors[0])
        control.send(b"started %d" % runner)
        _, status = os.waitpid(runner, 0)
        control.send(b"ended %d %d" % (runner, os.waitstatus_to_exitcode(status)))
    except OSError:
        pass  # the caller has gone
    finally:
        os._exit(0)


def _be_zygote(control: int, go: int) -> NoReturn:
    """Turn this forked process into a fork server of its own, keeping the memory that it inherited.

    `control` is the descriptor of its control socket, and `go` is the pipe on which it receives fork requests.
    """
    os.dup2(control, CONTROL)
    os.close(control)
    theirs = socket.socket(fileno=CONTROL)
    theirs.send(b"%d" % os.getpid())
    gc.enable()
    _get_ready(theirs, go)


def _be_runner(descriptor: int, keeper: int) -> NoReturn:
    try:
        die_with_parent(keeper)
        nothing = os.open(os.devnull, os.O_RDONLY)
        os.dup2(nothing, CONTROL)
        with socket.socket(fileno=descriptor) as channel:
            reference, argument = pickle.loads(read_message(channel))
            try:
                function = reference.resolve()  # first, because the argument may be defined in its module
                value, warmed = pickle.loads(argument), frozenset(sys.modules)
                result: tuple[bool, Any] = (True, function(value))
                if reference.module.startswith(GUARDED_PACKAGES):
                    refuse_late_imports(warmed)
            except BaseException:  # sent to the caller, which raises or reports it
                result = (False, traceback.format_exc())
            sys.stdout.flush()
            write_message(channel, pickle.dumps(result))
    except (EOFError, ConnectionError):
        pass  # the caller was interrupted; it closes its channels before killing the runs
    except BaseException:  # the result cannot be pickled
        traceback.print_exc()
    finally:
        os._exit(0)


def write_message(channel: socket.socket, message: bytes) -> None:
    channel.sendall(len(message).to_bytes(8, "big") + message)


def read_message(channel: socket.socket) -> bytes:
    """Read one message. Raises EOFError if the other side closes before it is complete."""
    size = int.from_bytes(_read(channel, 8), "big")
    return _read(channel, size)


def _read(channel: socket.socket, size: int) -> bytes:
    parts = bytearray()
    while len(parts) < size:
        part = channel.recv(min(size - len(parts), 1 << 20))
        if not part:
            raise EOFError(f"the connection closed after {len(parts)} of the {size} expected bytes had arrived")
        parts += part
    return bytes(parts)
