"""Runs `seatrial` and `pytest` commands as forks of a process that has already imported the harness.

The imports take over a second, which is more than most commands of the tests need for their work. A fork is a real
process with the command's own directory, variables and output. Tests of start-up and of signals use `subprocess`.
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
IMPORTED = (
    "pytest",
    "seatrial.cli.parser",
    "seatrial.cli.run_command",
    "seatrial.cli.search_command",
    "seatrial.cli.explore_command",
    "seatrial.harness.environments.exact.trial.run",
    "seatrial.harness.environments.spawn",
    "seatrial.scenario.local",
)


def run(command, *, cwd=None, env=None, timeout=None, check=False, merged=False):
    """Do what `subprocess.run` does with `capture_output` and `text`.

    The command starts with SEATRIAL or PYTEST. With `merged`, standard error is part of `stdout`.
    """
    command = [str(word) for word in command]
    assert command[:3] in (SEATRIAL, PYTEST), command
    variables = {name: str(value) for name, value in (os.environ if env is None else env).items()}
    template = _template(_read_at_start(variables))
    with tempfile.TemporaryFile("a+") as out, tempfile.TemporaryFile("a+") as err:
        template.send((command, os.path.abspath(cwd or "."), variables))  # noqa: PTH100
        with socket.socket(fileno=os.dup(template.fileno())) as channel:
            socket.send_fds(channel, [b"x"], [out.fileno(), (out if merged else err).fileno()])
        status = _status(template, timeout)
        out.seek(0)
        err.seek(0)
        done = subprocess.CompletedProcess(command, status, out.read(), err.read())
    if status is None:
        raise AssertionError(f"the command did not end within {timeout} s: {done}")
    assert not (check and status), done
    return done


def _status(template, timeout):
    """Wait for the command, and return its exit status. Kill it and return None after the timeout."""
    pid, has_ended = template.recv(), False
    try:
        has_ended = template.poll(timeout)
    finally:
        if not has_ended:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        status = template.recv()
    return status if has_ended else None


def _read_at_start(variables):
    """Return the variables that a running interpreter would ignore."""
    return frozenset(item for item in variables.items() if item[0].startswith(("PYTHON", "LC_", "LANG", "LD_")))


@functools.cache
def _template(variables):
    ours, theirs = Pipe()
    with theirs:
        command = [sys.executable, __file__, str(theirs.fileno())]
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL}
        process = subprocess.Popen(command, env=dict(variables), pass_fds=[theirs.fileno()], cwd="/", **streams)
    atexit.register(process.wait)
    atexit.register(ours.close)
    return ours


def _serve(connection):
    """Fork for each request until the connection closes. Only a fork returns, with its request."""
    while True:
        try:
            request = connection.recv()
        except EOFError:
            os._exit(0)
        with socket.socket(fileno=os.dup(connection.fileno())) as channel:
            outputs = socket.recv_fds(channel, 1, 2)[1]
        pid = os.fork()
        for number, output in enumerate(outputs, start=1):
            if pid == 0:
                os.dup2(output, number)
            os.close(output)
        if pid == 0:
            connection.close()
            return request
        connection.send(pid)
        connection.send(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))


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
    _become(*_serve(Connection(int(sys.argv[1]))))
