"""A node that writes to its files in every way there is, first synced and then not, before it listens."""

import sys
from pathlib import Path

from seatrial.api import Driver


class Writers(Driver):
    """`writers_node.py`."""

    ports = {"peer": 7000}

    def start(self, node):
        at, program = node.address("peer"), Path(__file__).with_name("writers_node.py")
        return [sys.executable, "-I", "-S", program, node.directory, at.host, at.port]
