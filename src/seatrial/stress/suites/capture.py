"""The program that `go test` and Cargo start in place of a test program: `capture.py SOCKET PROGRAM ARGUMENT...`.

It sends its invocation to `building`, and waits for the output to print. Go deletes the program after that.

Invariant: it imports only the standard library, because it runs without `site`.
"""

from __future__ import annotations

import json
import os
import socket
import sys


def original_environment(process: int | str = "self") -> dict[str, str]:
    """Return the variables with which a process was started. Python may since have added one for the locale."""
    with open(f"/proc/{process}/environ", "rb") as file:  # noqa: PTH123
        entries = [os.fsdecode(entry).partition("=") for entry in file.read().split(b"\0")]
    return {name: value for name, equals, value in entries if name and equals}


def main(address: str, *arguments: str) -> None:
    is_doctest = os.path.basename(arguments[0]) == "rust_out"  # noqa: PTH119
    if is_doctest or ("--list" in arguments and "terse" in arguments and "NEXTEST" in os.environ):
        os.execv(arguments[0], arguments)  # rustdoc or nextest asks this program for its list of tests.
    request = {"arguments": arguments, "directory": os.getcwd(), "environment": original_environment()}  # noqa: PTH109
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(address)
        connection.sendall(json.dumps(request).encode() + b"\n")
        sys.stdout.buffer.write(connection.makefile("rb").read())


if __name__ == "__main__":
    main(*sys.argv[1:])
