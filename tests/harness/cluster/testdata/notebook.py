"""`notebook_node.py` as a system, in each of its manners, and its client."""

import sys
from pathlib import Path

from seatrial.api import Client, Driver, Failed


class Careful(Driver):
    """Says so when its disk refuses."""

    ports = {"peer": 7000}

    def start(self, node):
        at, manner = node.address("peer"), type(self).__name__.lower()
        program = Path(__file__).with_name("notebook_node.py")
        return [sys.executable, "-I", "-S", program, node.directory, at.host, at.port, manner]


class Careless(Careful):
    """Never looks whether its disk refused."""


class Latest(Careful):
    """Trusts the clock to say which of two values is newer."""


class Notes(Client):
    """A key is a register."""

    async def read(self, key):
        answer = await self.http.request("GET", f"http://{self.node.address('peer')}/{key}")
        return int(answer.text) if answer.text else None

    async def write(self, key, value):
        url = f"http://{self.node.address('peer')}/{key}"
        answer = await self.http.request("PUT", url, content=str(value).encode())
        if answer.status_code == 500 and answer.text == "ENOSPC":
            raise Failed(answer.text)
        assert answer.status_code == 200, answer.text
