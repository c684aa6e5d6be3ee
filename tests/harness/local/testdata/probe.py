"""Drivers for `probe_node.py`."""

import sys
from pathlib import Path

from seatrial.api import Driver

NODE = Path(__file__).with_name("probe_node.py")


class Probe(Driver):
    start_timeout = 60

    def start(self, node):
        shape, place = self.options["shape"], [node.directory, *node.address()]
        command = [sys.executable, "-I", "-S", NODE, shape, *place]
        return ["sh", "-c", '"$@"; exit $?', "sh", *command] if shape == "shell" else command
