"""Measure the CPU time in which a recording of 100,000 requests is read and sliced."""

import json
import tempfile
import time
from collections.abc import Callable, Iterator
from itertools import count, islice
from pathlib import Path

from seatrial.harness.operations.recorded.file import FORMAT, VERSION, Header, HttpExchange, RespExchange, line_of_row
from seatrial.harness.operations.recorded.http_slices import Rules, http_slices_of
from seatrial.harness.operations.recorded.library import Understanding
from seatrial.harness.operations.recorded.resp_slices import resp_slices_of

REQUESTS = 100_000


def http_requests() -> Iterator[HttpExchange]:
    for order in count(1):
        path, fields = f"/orders/{order}", {f"field{number}": f"value {order + number}" for number in range(8)}
        yield HttpExchange(method="POST", path="/orders", status=201, response=json.dumps({"id": order}))
        for item in range(order % 10):
            created = json.dumps({"id": f"{order}-{item}", **fields})
            yield HttpExchange(
                method="POST", path=f"{path}/items", body=json.dumps(fields), status=201, response=created
            )
            yield HttpExchange(method="GET", path=f"{path}/items/{order}-{item}", status=200, response=created)
        yield HttpExchange(method="DELETE", path=path, status=204)


def resp_requests() -> Iterator[RespExchange]:
    for number in count():
        yield RespExchange(command="HSET", arguments=f"user:{number % 999} field{number} value", keys=(0,))


def measure(protocol: str, rows: Iterator[HttpExchange | RespExchange], load: Callable[[Path], Understanding]) -> None:
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "requests.jsonl")
        path.write_bytes(b"".join(map(line_of_row, [Header(FORMAT, VERSION, protocol), *islice(rows, REQUESTS)])))
        began = time.process_time()
        found = load(path)
        print(
            f"{protocol}: {found.requests:,} requests, {found.objects:,} objects, {time.process_time() - began:.1f} s"
        )


if __name__ == "__main__":
    measure("http", http_requests(), lambda path: http_slices_of(path, Rules(("/orders/{key}",))))
    measure("resp", resp_requests(), resp_slices_of)
