"""The entry point for `python -m seatrial.server`, which runs one node without importing the rest of the CLI."""

from __future__ import annotations

import sys

from seatrial.server.process import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
