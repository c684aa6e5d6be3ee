"""A store of documents in memory that answers as an HTTP server does, with headers or from a queue."""

import asyncio
from functools import partial

from tests.harness.trial.live.generated_store import Store, method_of, now

from seatrial.api import Client
from seatrial.harness.operations.arguments import Arguments
from seatrial.harness.operations.declaration import Operation


class Documents(Store):
    """A change is applied after `queue_s`, and is answered with 202 unless that is 0. A restart drains the queue.

    Of the habits, "own-etags" gives each node its own, and "counts-restarts" changes the body and its ETag.
    """

    def __init__(self, case, queue_s=0.0, text="text 20..20", **read):
        super().__init__(case)
        self.documents, self.queue, self.queue_s, self.text, self.read = {}, [], queue_s, text, read

    def restart(self, episode):
        self._apply_queue(until=float("inf"))
        self._restarts += 1
        for document in self.documents.values():
            if self.case.damage == "resets-type":
                document["type"] = "application/octet-stream"
            elif self.case.damage == "resets-etag":
                document["version"] = -self._restarts
            elif self.case.damage == "loses-row":
                del document["rows"][:1]

    def _apply_queue(self, until):
        while self.queue and self.queue[0][0] <= until:
            _, key, row = self.queue.pop(0)
            document = self.documents.setdefault(key, {"rows": [], "type": "image/png", "version": 0})
            document["rows"] += [row] if row else []
            document["version"] += 1

    async def change(self, name, client, key, value):
        await asyncio.sleep(0.001)
        self.queue.append((now() + self.queue_s, key, value.get("text")))
        return {"http_status": 202 if self.queue_s else 200}

    async def describe(self, client, key):
        await asyncio.sleep(0.001)
        self._apply_queue(until=now())
        if (document := self.documents.get(key)) is None:
            return {"http_status": 404}
        answer = {"http_status": 200, "rows": list(document["rows"])}
        etag = [document["version"], client.node.id if "own-etags" in self.habits else 0]
        if "counts-restarts" in self.habits:
            answer["restarts"] = self._restarts
            etag.append(self._restarts)
        return answer | {"header:content-type": document["type"], "header:etag": f'"{etag}"'}

    def client_class(self):
        changes = {"create": Arguments({}), "add": Arguments({"text": self.text})}
        operations = [
            *(
                Operation(name=name, send=method_of(partial(self.change, name)), arguments=arguments)
                for name, arguments in changes.items()
            ),
            Operation(name="describe", send=method_of(self.describe), reads=True, **self.read),
        ]
        return type("Documents", (Client,), {f"operation {one.name}": one for one in operations})
