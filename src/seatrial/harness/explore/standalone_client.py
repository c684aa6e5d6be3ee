"""Sends the requests in case.json to a store, and checks its data. It needs only the Python standard library.

    client.py control DATA            Start the store on an empty directory DATA, to show that it can run here.
    client.py prepare DATA [SAVED]    Create the directory DATA, as a copy of the directory SAVED if that is given.
    client.py run DATA [WRAPPER...]   Start the store under a wrapper such as strace, send the requests and stop it.
    client.py check DATA              Start the store and read every key. Exit with 1 if the failure shows, and with 3
                                      if the store fails in another way.

The outcome of each write is kept in DATA.writes, and the store's output in DATA.log.
"""

import contextlib
import http.client
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
import urllib.parse
from pathlib import Path
from typing import Any

NO_SUCH_KEY = 20
OTHER_FAILURE = 3


def filled(text: str) -> str:
    """Replace each ${NAME} by the value of that variable, which a finding does not store."""
    for name in re.findall(r"\$\{(\w+)\}", text):
        if name not in os.environ:
            print(f"this host must supply ${name}", file=sys.stderr)
        text = text.replace(f"${{{name}}}", os.environ.get(name, os.urandom(16).hex()))
    return text


class Store:
    """A running store. It speaks JSON lines on stdin and stdout, or HTTP, or a protocol that this script does not."""

    def __init__(self, case: Any, data: str, wrapper: list[str]) -> None:
        self.case = case
        command = [word.replace("$DATA", data) for word in case["command"]]
        command[0] = shutil.which(command[0]) or Path(command[0]).name
        added = {name: filled(value.replace("$DATA", data)) for name, value in case["environment"].items()}
        with Path(f"{data}.log").open("wb") as log:
            output: Any = subprocess.PIPE if case["protocol"] == "lines" else log
            pipes: Any = {"stdin": subprocess.PIPE, "stdout": output, "stderr": log, "bufsize": 0}
            self.process: Any = subprocess.Popen(
                wrapper + command, env=os.environ | added, start_new_session=True, **pipes
            )

    def wait_until_ready(self) -> None:
        """Raise OSError if the store exits or does not respond."""
        if self.case["protocol"] == "lines":
            self.call("init", node_id="n1", node_ids=["n1"])
            return
        deadline = time.monotonic() + self.case["timeout"]
        while self.process.poll() is None:
            with contextlib.suppress(OSError):
                if self.case["protocol"] == "http":
                    self.call("read", key="ready")
                    return
            if time.monotonic() > deadline and self.case["protocol"] == "http":
                raise OSError("it does not respond")
            if time.monotonic() > deadline:
                return
            time.sleep(0.05)
        raise OSError(f"it exited with status {self.process.returncode}")

    def call(self, operation: str, **fields: Any) -> Any:
        """Send one request, and return the value in the response. Raise OSError if it fails."""
        signal.alarm(5 + int(self.case["timeout"]))
        try:
            return (self._call_lines if self.case["protocol"] == "lines" else self._call_http)(operation, fields)
        except http.client.HTTPException as error:
            raise OSError(repr(error)) from error
        finally:
            signal.alarm(0)

    def _call_lines(self, operation: str, fields: Any) -> Any:
        request = {"src": "c1", "dest": "n1", "body": {"type": operation, "msg_id": 1, **fields}}
        self.process.stdin.write(json.dumps(request).encode() + b"\n")
        if not (line := self.process.stdout.readline()).endswith(b"\n"):
            raise OSError("it exited")
        body = json.loads(line)["body"]
        if body["type"] == "error" and body.get("code") != NO_SUCH_KEY:
            raise OSError(body.get("text"))
        return None if body.get("value") is None else str(body["value"])

    def _call_http(self, operation: str, fields: Any) -> Any:
        if "key" not in fields:
            raise OSError(f"this script cannot request {operation}")
        method = {"read": "GET", "write": "PUT", "delete": "DELETE"}[operation]
        url = urllib.parse.urlsplit(self.case["http"])
        with contextlib.closing(http.client.HTTPConnection(url.netloc)) as connection:
            connection.request(method, f"{url.path.rstrip('/')}/api/v1/kv/{fields['key']}", fields.get("value"))
            response = connection.getresponse()
            text = response.read().decode(errors="replace").strip().strip('"')
        if response.status >= 300 and response.status != 404:
            raise OSError(f"HTTP {response.status}: {text}")
        return None if response.status == 404 else text

    def stop(self, *, graceful: bool = False) -> None:
        for number in [signal.SIGTERM] * graceful + [signal.SIGKILL]:
            with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
                os.killpg(self.process.pid, number)
                self.process.wait(self.case["timeout"])


def prepare(case: Any, data: str, saved: str = "") -> None:
    shutil.rmtree(data, ignore_errors=True)
    if saved:
        subprocess.run(["cp", "-a", saved, data], check=True)
    for name, text in case["configuration"].items():
        if not (path := Path(data, name)).exists() and not saved:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        if path.exists():
            path.write_bytes(path.read_bytes().replace(case["directory"].encode(), data.encode()))
    Path(data).mkdir(exist_ok=True)
    Path(f"{data}.writes").write_text(json.dumps(case["writes"].get(saved, [])))


def send(store: Store, data: str, request: Any) -> None:
    """Send a request and record its outcome. Raise OSError if it fails."""
    operation, fields, acknowledged = request["type"], {k: v for k, v in request.items() if k != "type"}, False
    try:
        store.call(operation, **fields)
        acknowledged = True
        if operation in ("write", "delete"):
            os.access("/acknowledged", os.F_OK)  # This marks the moment in the output of strace.
    finally:
        if operation in ("write", "delete"):
            writes = json.loads(Path(f"{data}.writes").read_text())
            Path(f"{data}.writes").write_text(json.dumps([*writes, [fields["key"], fields.get("value"), acknowledged]]))


def run(case: Any, data: str, *wrapper: str) -> None:
    store = Store(case, data, list(wrapper))
    try:
        with contextlib.suppress(OSError):
            store.wait_until_ready()
            for request in case["requests"]:
                try:
                    send(store, data, request)
                except OSError:
                    if case["stop_at_error"]:
                        break
    finally:
        store.stop(graceful=case["graceful"])


def check(case: Any, data: str) -> None:
    if case["deleted"]:  # A healthy start may delete some of these files too.
        if any(Path(data, path).exists() for path in case["deleted"]):
            return
        sys.exit(f"the store has deleted {', '.join(case['deleted'])}")
    acknowledged: dict[str, Any] = {"kv.0": None}  # Even a store without data must serve a read.
    uncertain: dict[str, list[Any]] = {}  # A write that was not acknowledged may or may not have happened.
    for key, value, is_acknowledged in json.loads(Path(f"{data}.writes").read_text()):
        acknowledged[key] = value if is_acknowledged else acknowledged.get(key)
        uncertain.setdefault(key, []).extend([] if is_acknowledged else [value])
    store, problems = Store(case, data, []), []
    try:
        store.wait_until_ready()
        for key, expected in acknowledged.items() if case["protocol"] else ():
            if (value := store.call("read", key=key)) not in (expected, *uncertain.get(key, ())):
                problems.append(f"{key}: expected {expected!s:.12}, read {value!s:.12}")
        for number in range(2 if case["protocol"] else 0):
            send(store, data, {"type": "write", "key": f"kv.new{number}", "value": str(number)})
    except OSError as error:
        print(
            f"the store fails: {error}", *Path(f"{data}.log").read_text(errors="replace").splitlines()[-5:], sep="\n  "
        )
        sys.exit(1 if case["outage"] else OTHER_FAILURE)
    finally:
        store.stop()
    if not case["protocol"] and case["log"] and case["log"] in Path(f"{data}.log").read_text(errors="replace"):
        problems.append(f"the store logs: {case['log']}")
    print(*problems, sep="\n", end="\n" * bool(problems))
    if problems:
        sys.exit(OTHER_FAILURE if case["outage"] and case["protocol"] else 1)


def control(case: Any, data: str) -> None:
    prepare(case, data)
    store = Store(case, data, [])
    try:
        store.wait_until_ready()
        if case["protocol"]:
            store.call("write", key="kv.0", value="1")
            store.call("read", key="kv.0")
    finally:
        store.stop()


def _time_out(*_: object) -> None:
    raise TimeoutError("it does not respond")


if __name__ == "__main__":
    signal.signal(signal.SIGALRM, _time_out)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(2))
    commands: Any = {"control": control, "prepare": prepare, "run": run, "check": check}
    try:
        commands[sys.argv[1]](json.loads(Path("case.json").read_text()), *sys.argv[2:])
    except Exception as error:  # The status 1 is reserved for the store's failure.
        print(f"client.py: {error!r}", file=sys.stderr)
        sys.exit(2)
