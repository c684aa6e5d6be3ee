"""The process that hosts an embedded store: `python embedded_host.py FILE CLASS DIRECTORY HOST PORT OPTIONS`.

Each connection carries one JSON request, `[method, *arguments]`, and one response, `[error, result]`. The module
imports only the standard library, because it starts once for every experiment.
"""

import importlib.util
import json
import os
import signal
import socket
import sys


def serve(file: str, name: str, directory: str, host: str, port: str, options: str) -> None:
    """Open the store, serve requests until SIGTERM, and then close the store."""
    sys.path[0] = os.path.dirname(file)  # noqa: PTH120  (importing pathlib would lengthen every start)
    spec = importlib.util.spec_from_file_location("embedded_store", file)
    assert spec is not None
    assert spec.loader is not None
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    store = getattr(module, name)(directory, **json.loads(options))

    def stop(*_: object) -> None:
        if hasattr(store, "close"):
            store.close()
        sys.exit(0)

    signal.signal(signal.SIGTERM, stop)
    with socket.create_server((host, int(port))) as server:
        while True:
            connection, _ = server.accept()
            with connection, connection.makefile("rb") as requests:
                if line := requests.readline():
                    connection.sendall(_respond(store, *json.loads(line)))


def _respond(store: object, method: str, *arguments: str) -> bytes:
    try:
        result = getattr(store, method)(*arguments)
    except Exception as error:
        print(f"{method} failed: {error!r}", file=sys.stderr, flush=True)
        return json.dumps([repr(error), None]).encode()
    if method != "read" or result is None:
        return b"[null, null]"
    text = bytes(result).decode(errors="replace") if isinstance(result, bytes | bytearray | memoryview) else str(result)
    return json.dumps([None, text]).encode()


if __name__ == "__main__":
    serve(*sys.argv[1:])
