"""The client of `ledger.py`."""

import asyncio
import json
from contextlib import closing

from seatrial.api import Client


class Registers(Client):
    async def read(self, *request):
        reader, writer = await asyncio.open_connection(*self.node.address())
        with closing(writer):
            writer.write(json.dumps(request).encode())
            if not (answer := await reader.read(1000)):
                raise ConnectionError("no answer")
            return json.loads(answer)

    write = read
