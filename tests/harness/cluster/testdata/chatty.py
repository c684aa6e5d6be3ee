"""A web server that writes a line for each request, as one system."""

import sys

from seatrial.api import Driver


class Chatty(Driver):
    ports = {"peer": 7000}

    def start(self, node):
        at = node.address("peer")
        serve = f"{sys.executable} -m http.server --bind {at.host} {at.port} --directory {node.directory}"
        return ["sh", "-c", f"{serve}; true"]  # so that the shell stays
