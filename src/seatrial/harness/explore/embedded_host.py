"""Runs a store that is a Python class: `python embedded_host.py FILE CLASS DIRECTORY OPTIONS THREADS`.

Requests arrive on stdin and replies go to stdout, as JSON lines in Maelstrom's format. If THREADS is "yes", each
request gets its own thread. The module imports only the standard library, because it starts once for every experiment.
"""

import json
import os
import signal
import sys
from importlib.machinery import SourceFileLoader
from types import ModuleType

TYPE_CHECKING = False  # Importing typing would lengthen every start.
if TYPE_CHECKING:
    from typing import Any

NOT_SUPPORTED, CRASH = 10, 13


def serve(file: str, name: str, directory: str, options: str, threads: str) -> None:
    """Open the store, serve requests until SIGTERM, and then close the store."""
    requests, replies = os.fdopen(os.dup(0), "rb"), os.dup(1)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)  # The store may print.
    sys.path[0] = os.path.dirname(file)  # noqa: PTH120  (importing pathlib would lengthen every start)
    module = sys.modules["embedded_store"] = ModuleType("embedded_store")
    module.__file__ = file
    SourceFileLoader(module.__name__, file).exec_module(module)
    store = getattr(module, name)(directory, **json.loads(options))

    def stop(*_: object) -> None:
        if hasattr(store, "close"):
            store.close()
        sys.exit(0)

    def respond(message: "dict[str, Any]") -> None:
        body = _perform(store, message["body"]) | {"in_reply_to": message["body"]["msg_id"]}
        line = json.dumps({"src": message["dest"], "dest": message["src"], "body": body}).encode() + b"\n"
        while line:
            line = line[os.write(replies, line) :]

    signal.signal(signal.SIGTERM, stop)
    for line in requests:
        if threads == "yes":
            import threading

            threading.Thread(target=respond, args=(json.loads(line),), daemon=True).start()
        else:
            respond(json.loads(line))


def _perform(store: object, request: "dict[str, Any]") -> dict[str, object]:
    method = request["type"]
    if method == "init":
        return {"type": "init_ok"}
    if not hasattr(store, method):
        return {"type": "error", "code": NOT_SUPPORTED, "text": f"the store has no method {method}"}
    try:
        result = getattr(store, method)(*(request[field] for field in ("key", "value") if field in request))
    except Exception as error:
        print(f"{method} failed: {error!r}", file=sys.stderr, flush=True)
        return {"type": "error", "code": CRASH, "text": repr(error)}
    if method != "read" or result is None:
        return {"type": f"{method}_ok", "value": None}
    text = bytes(result).decode(errors="replace") if isinstance(result, bytes | bytearray | memoryview) else str(result)
    return {"type": "read_ok", "value": text}


if __name__ == "__main__":
    serve(*sys.argv[1:])
