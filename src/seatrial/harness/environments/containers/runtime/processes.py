"""Starts the first process of a container, or a further command in a running one.

A monitor process stays outside of the container. It copies the command's output from pipes, because a program that
opens /dev/stderr would truncate a log file, and it exits as the command does.
"""

import _socket
import fcntl
import json
import os
import resource
import select
import signal
import sys
import warnings  # noqa: F401  # `os.execvpe` imports it.
from collections.abc import Sequence
from contextlib import suppress
from typing import NoReturn

from seatrial.harness.environments.containers.runtime import syscalls
from seatrial.harness.environments.containers.runtime.root import enter_root
from seatrial.harness.environments.containers.runtime.spec import NOT_STARTED, RUNNING, Spec
from seatrial.harness.environments.containers.runtime.syscalls import SET_PARENT_DEATH_SIGNAL, call
from seatrial.harness.environments.containers.runtime.users import Users

ASSERTIONS = "ANTITHESIS_SDK_LOCAL_OUTPUT"
GET_USER_NAMESPACE = 0xB701
PIPE_BYTES = 1 << 16
SIGNALLED = 128  # An init process adds this to the number of the signal that ended its command.


def main(file: str, *command: str) -> NoReturn:
    with open(file, encoding="utf-8") as opened:
        spec = Spec(**json.load(opened))
    os.umask(0o022)
    # The signal that stops a node is sent to all of its processes, and only the command may act on it.
    signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals())
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        os.closerange(max(3, descriptor), descriptor + 1)
    try:
        with open(spec.environment_file, encoding="utf-8") as opened:
            environment = json.load(opened)
        _exit_with(_join(spec, command, environment) if command else _create(spec, environment))
    except (OSError, ValueError) as error:
        _fail(f"cannot {'join' if command else 'create'} the container: {error}")


def _create(spec: Spec, environment: dict[str, str]) -> int:
    _enter([os.open(path, os.O_RDONLY) for path in reversed(spec.network)])
    for name, value in spec.sysctls.items():
        try:
            with open(f"/proc/sys/{name.replace('.', '/')}", "w") as file:
                file.write(value)
        except OSError as error:
            print(f"seatrial: cannot set {name}: {error.strerror}", file=sys.stderr, flush=True)
    users = Users(spec)
    output = _Output()
    outside, inside = _socket.socketpair()
    os.dup2(os.pipe()[0], 0)
    call("unshare", syscalls.NEW_PIDS)
    if not (first := os.fork()):
        outside.close()
        output.redirect()
        _be_first(spec, environment, users, inside)
    inside.close()
    if outside.recv(1):
        users.write_maps(first)
        with open(f"{spec.state}/{RUNNING}.new", "w") as file:
            file.write(f"{first} {os.stat(f'/proc/{first}/ns/pid').st_ino}")
        os.rename(file.name, f"{spec.state}/{RUNNING}")
        outside.send(b".")
    outside.close()
    status = output.copy_until_exit(first)
    return SIGNALLED - status if spec.has_init and SIGNALLED < status <= SIGNALLED + signal.SIGTERM else status


def _be_first(spec: Spec, environment: dict[str, str], users: Users, monitor: _socket.socket) -> NoReturn:
    call("unshare", syscalls.NEW_MOUNTS)
    enter_root(spec, users)
    if not spec.has_input:
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    call("unshare", syscalls.NEW_USER | syscalls.NEW_NAMES | syscalls.NEW_IPC)
    _socket.sethostname(spec.hostname)
    monitor.send(b".")
    if not monitor.recv(1):
        os._exit(NOT_STARTED)
    monitor.close()
    os.setsid()  # Otherwise a signal to its own process group would reach the monitor.
    if spec.has_init and (command := os.fork()):
        _reap(command)
    users.become()
    _execute(spec, spec.argv, environment)


def _reap(command: int) -> NoReturn:
    """Reap the container's processes until the command fails, or until it and the daemons that it left have exited."""
    status = 0
    with suppress(ChildProcessError):
        while True:
            pid, result = os.wait()
            status = os.waitstatus_to_exitcode(result)
            if pid == command and status:
                break
    os._exit(status if status >= 0 else SIGNALLED - status)


def _join(spec: Spec, command: Sequence[str], environment: dict[str, str]) -> int:
    # A container cannot end until its commands are reaped. So their monitor survives a kill of this process group.
    caller = syscalls.open_pidfd(os.getpid())
    if monitor := os.fork():
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        return os.waitstatus_to_exitcode(os.waitpid(monitor, 0)[1])
    os.setsid()
    with open(f"{spec.state}/{RUNNING}") as file:
        pid, identity = file.read().split()
    names = ("net", "pid", "mnt", "user", "uts", "ipc")
    network, pids, *others = (os.open(f"/proc/{pid}/ns/{name}", os.O_RDONLY) for name in names)
    if os.fstat(pids).st_ino != int(identity):  # Another process has the pid by now.
        raise ProcessLookupError("it is not running")
    if len(spec.network) > 1:
        _enter([fcntl.ioctl(network, GET_USER_NAMESPACE)])
    _enter([network, pids])
    users = Users(spec)
    output = _Output()
    if child := os.fork():
        return output.copy_until_exit(child, caller)
    os.close(caller)
    os.setsid()
    output.redirect()
    _enter(others)
    os.chdir(spec.directory)
    users.become()
    # Older SDKs would truncate the file of the container's first process.
    environment[ASSERTIONS] = os.environ.get(ASSERTIONS, os.devnull)
    return _execute(spec, command, environment)


def _enter(namespaces: Sequence[int]) -> None:
    for descriptor in namespaces:
        call("setns", descriptor, 0)
        os.close(descriptor)


def _execute(spec: Spec, argv: Sequence[str], environment: dict[str, str]) -> NoReturn:
    call("prctl", SET_PARENT_DEATH_SIGNAL, signal.SIGKILL, 0, 0, 0)
    for name, wanted in spec.limits.items():
        kind = getattr(resource, f"RLIMIT_{name.upper()}")
        most = resource.getrlimit(kind)[1]
        soft, hard = (_at_most(limit, most) for limit in wanted)
        resource.setrlimit(kind, (soft, hard))
    for number in (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP):
        signal.signal(number, signal.SIG_DFL)  # The program would inherit that they are ignored.
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    try:
        os.execvpe(argv[0], list(argv), {"HOME": spec.homes[str(os.getuid())], **environment})
    except OSError as error:
        _fail(f"cannot start {argv[0]} in the container: {error.strerror}")


def _at_most(limit: int, most: int) -> int:
    """Return the lower of two resource limits. A negative one is infinite."""
    return min((one for one in (limit, most) if one >= 0), default=resource.RLIM_INFINITY)


class _Output:
    """The pipes that carry a command's stdout and stderr to those of its monitor."""

    def __init__(self) -> None:
        self._pipes = {output: os.pipe() for output in (1, 2)}
        self._buffer = memoryview(bytearray(PIPE_BYTES))  # A fault may later deny this process more memory.

    def redirect(self) -> None:
        for output, (reader, writer) in self._pipes.items():
            os.fchmod(writer, 0o666)  # Any user of the container may open it again.
            os.dup2(writer, output)
            os.close(writer)
            os.close(reader)

    def copy_until_exit(self, child: int, caller: int | None = None) -> int:
        """Copy the output, and return the child's exit status. Kill it if the process with the pidfd `caller` exits."""
        outputs = {reader: output for output, (reader, _) in self._pipes.items()}
        exits = {syscalls.open_pidfd(child), *([] if caller is None else [caller])}
        ready: list[int] = []
        while exits.isdisjoint(ready):
            ready = select.select([*outputs, *exits], [], [])[0]
            self._copy(outputs)
        if caller in ready:
            os.kill(child, signal.SIGKILL)
            with suppress(ProcessLookupError):
                os.killpg(child, signal.SIGKILL)
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

    def _copy(self, outputs: dict[int, int]) -> None:
        for reader in select.select(list(outputs), [], [], 0)[0]:
            pending = self._buffer[: os.readv(reader, [self._buffer])]
            with suppress(BrokenPipeError):  # The caller has stopped reading.
                while pending:
                    pending = pending[os.write(outputs[reader], pending) :]


def _exit_with(status: int) -> NoReturn:
    """Exit with this status, or by the signal whose negated number it is."""
    if status < 0:
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        if -status != signal.SIGKILL:
            signal.signal(-status, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [-status])
        os.kill(os.getpid(), -status)
    os._exit(status)


def _fail(message: str) -> NoReturn:
    print(message, file=sys.stderr, flush=True)
    os._exit(NOT_STARTED)
