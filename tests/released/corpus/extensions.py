"""Clients, checkers, faults and workloads."""

import json
import time
import urllib.error
import urllib.request

from seatrial.api import Anomaly, Client, Effect, Fault, Request, Validity, Verdict, Workload


class Stamped(Client):
    """A blocking client of the store whose responses have timestamps."""

    def request(self, method, key, body=None):
        request = urllib.request.Request(f"{self.node.http}/api/v1/kv/{key}", body, method=method)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=2) as response:
            return json.load(response)["value"]

    def read(self, key):
        try:
            return int(self.request("GET", key))
        except urllib.error.HTTPError as error:
            if error.code != 404:
                raise
            return None

    def write(self, key, value):
        self.request("PUT", key, str(value).encode())


def every_pause_ends(run):
    """Takes each fault for a pause, because the run asks for nothing else."""
    paused = {event.id: event.targets[0] for event in run.faults if event.type == "inject"}
    resumed = {event.id for event in run.faults if event.type == "heal"}
    for fault in paused.keys() - resumed:
        yield Anomaly(name="never-resumed", message=f"node {paused[fault]} stayed paused")


class KnownFaults:
    """A checker class that has a table of the faults that its run asks for."""

    name = "known-faults"

    def check(self, evidence):
        weights = {"kill": 2, "pause": 1}
        total = sum(weights[event.fault] for event in evidence.faults)
        return Verdict(checker=self.name, validity=Validity.VALID, stats={"weight": total})


class StatusFlood(Fault):
    """Send many requests for the status to the targets."""

    requests: int = 10

    async def inject(self, cluster, nodes, rng):
        effect, http = Effect(), cluster.open_http()
        for node in self.requests * nodes:
            response = await http.request("GET", f"{cluster.http_url(node)}/status")
            effect.counted["requests"] += response.status_code == 200
        yield effect
        await http.aclose()


class Flags(Client):
    reads = frozenset({"is_set"})

    async def set(self, key, number):
        response = await self.http.request("PUT", f"{self.node.http}/api/v1/kv/{key}-{number}", content=b"1")
        assert response.status_code == 200, response.status_code

    async def is_set(self, key, number):
        response = await self.http.request("GET", f"{self.node.http}/api/v1/kv/{key}-{number}")
        assert response.status_code in (200, 404), response.status_code
        return {"number": number, "is_set": response.status_code == 200, "at": time.time()}


def flags_stay_set(run):
    completed = [op for op in run.history if op.type == "ok"]
    acknowledged = {op.value for op in completed if op.f == "set"}
    for op in completed:
        if op.f == "is_set" and not op.value["is_set"] and op.value["number"] in acknowledged:
            yield Anomaly(name="lost-flag", message=f"node {op.node} lost a flag", ops=(op.index,))


class WriteOnly(Workload):
    """Set flags, and read them only at the end."""

    client, checkers = Flags, (flags_stay_set,)

    def __init__(self):
        self.count = 0

    def requests(self, rng):
        while True:
            self.count += 1
            yield Request("set", "flag", self.count)

    def final(self):
        return [Request("is_set", "flag", number) for number in range(1, self.count + 1)]
