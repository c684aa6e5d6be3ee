"""Runs `seatrial` and `pytest` commands as forks of a process that has already imported the harness.

The imports take over a second, which is more than most commands of the tests need for their work. A fork is a real
process with the command's own directory, variables, output and signal handlers. Tests of start-up use `subprocess`.
"""

import atexit
import contextlib
import functools
import gc
import importlib
import os
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
from multiprocessing.connection import Connection, Pipe

SEATRIAL = [sys.executable, "-m", "seatrial"]
PYTEST = [sys.executable, "-m", "pytest"]
# None of these may import a pytest plugin, such as anyio: pytest would warn that it cannot rewrite its assertions.
IMPORTED = (
    "pytest",
    "seatrial.cli.parser",
    "seatrial.cli.run_command",
    "seatrial.cli.search_command",
    "seatrial.cli.explore_command",
    "seatrial.cli.request_command",
    "seatrial.harness.trial.runners.exact.run",
    "seatrial.harness.environments.spawn",
    "seatrial.scenario.local",
)


def run(command, *, cwd=None, env=None, timeout=None, check=False, merged=False):
    """Do what `subprocess.run` does with `capture_output` and `text`.

    The command starts with SEATRIAL or PYTEST. With `merged`, standard error is part of `stdout`.
    """
    with tempfile.TemporaryFile("a+") as out, tempfile.TemporaryFile("a+") as err:
        with Process(command, cwd=cwd, env=env, stdout=out, stderr=out if merged else err) as process:
            status = process.poll(timeout)
        out.seek(0)
        err.seek(0)
        done = subprocess.CompletedProcess(process.args, status, out.read(), err.read())
    if status is None:
        raise AssertionError(f"the command did not end within {timeout} s: {done}")
    assert not (check and status), done
    return done


class Process:
    """A running command, with the basic methods of `subprocess.Popen`. The end of a `with` block kills it.

    Without a file as `stdout`, that attribute is a pipe of text. `stderr` is a file, STDOUT or this process's.
    """

    def __init__(self, command, *, cwd=None, env=None, stdout=None, stderr=None):
        self.args = [str(word) for word in command]
        assert self.args[:3] in (SEATRIAL, PYTEST), command
        variables = {name: str(value) for name, value in (os.environ if env is None else env).items()}
        template = _template(_read_at_start(variables))
        self.returncode = self.stdout = None
        self._keeper, theirs = Pipe()
        with theirs, contextlib.ExitStack() as stack:
            if stdout is None:
                reading, writing = os.pipe()
                self.stdout, stdout = os.fdopen(reading), stack.enter_context(os.fdopen(writing, "w"))
            errors = stdout if stderr == subprocess.STDOUT else stderr
            socket.send_fds(template, [b"x"], [theirs.fileno(), stdout.fileno(), errors.fileno() if errors else 2])
        self._keeper.send((self.args, os.path.abspath(cwd or "."), variables))  # noqa: PTH100
        self.pid = self._keeper.recv()

    def poll(self, timeout=0):
        """Return the exit status, or None if the command has not ended within the timeout."""
        if self.returncode is None and self._keeper.poll(timeout):
            self.returncode = self._keeper.recv()
        return self.returncode

    def wait(self, timeout):
        assert self.poll(timeout) is not None, f"{self.args} did not end within {timeout} s"
        return self.returncode

    def send_signal(self, number):
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def stop(self, number=signal.SIGTERM):
        """Send the signal, and return the exit status."""
        self.send_signal(number)
        return self.wait(60)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop(signal.SIGKILL)
        self._keeper.close()
        if self.stdout:
            self.stdout.close()


def _read_at_start(variables):
    """Return the variables that a running interpreter would ignore."""
    return frozenset(item for item in variables.items() if item[0].startswith(("PYTHON", "LC_", "LANG", "LD_")))


@functools.cache
def _template(variables):
    ours, theirs = socket.socketpair()
    with theirs:
        command = [sys.executable, __file__, str(theirs.fileno())]
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL}
        process = subprocess.Popen(command, env=dict(variables), pass_fds=[theirs.fileno()], cwd="/", **streams)
    atexit.register(process.wait)
    atexit.register(ours.close)
    return ours


def _serve(channel):
    """Fork a keeper for each request until the channel closes. Only a command's process returns, with its request."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # The kernel reaps the keepers.
    while descriptors := socket.recv_fds(channel, 1, 3)[1]:
        if os.fork() == 0:
            channel.close()
            return _keep(*descriptors)
        for descriptor in descriptors:
            os.close(descriptor)
    os._exit(0)


def _keep(descriptor, *outputs):
    """Fork the command's process, which returns its request. Send its id, and later its exit status."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    with Connection(descriptor) as connection:
        request = connection.recv()
        pid = os.fork()
        for number, output in enumerate(outputs, start=1):
            if pid == 0:
                os.dup2(output, number)
            os.close(output)
        if pid == 0:
            return request
        try:
            connection.send(pid)
            connection.send(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
        finally:
            os._exit(0)


def _become(command, directory, variables):
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(variables)
    tempfile.tempdir = None
    sys.orig_argv, sys.argv = command, command[2:]
    sys.path.insert(0, directory)
    runpy.run_module(command[2], run_name="__main__", alter_sys=True)


def _warm_up():
    gc.disable()
    for module in IMPORTED:
        importlib.import_module(module)
    pages = importlib.import_module("seatrial.harness.output.report.html")._environment(has_times=True)
    for name in pages.list_templates(["j2"]):
        pages.get_template(name)
    gc.freeze()
    gc.enable()


if __name__ == "__main__":
    del sys.path[0]
    _warm_up()
    _become(*_serve(socket.socket(fileno=int(sys.argv[1]))))
