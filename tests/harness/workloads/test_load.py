"""The options that set the load, and its bursts and quiet periods."""

import asyncio
import json
import shlex
from itertools import pairwise
from pathlib import Path

import httpx
import pytest
from msgspec.structs import asdict
from tests.harness import in_process

from seatrial.api import Client
from seatrial.cli.parser import run_arguments
from seatrial.env import RealClock, Rng
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.resolver import resolve
from seatrial.harness.workloads.base import Endpoint, Request
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.harness.workloads.load import QUIET_AFTER_S, QUIET_BEYOND_S, LoadShape
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.registry import by_names, set_load
from seatrial.harness.workloads.runner import run_one
from seatrial.history import FaultEvent


def run(directory, options):
    result = in_process.run(directory.parent, "run", "--json", "--seed", 1, "--out", directory, *options.split())
    assert result.returncode == 0, result.stdout + result.stderr
    return [json.loads(line) for line in (directory / "history.jsonl").read_text().splitlines()]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--clients 0", "--clients 0: give a number from 1 to 256"),
        ("--rate fast", "--rate 'fast': give a number"),
        ("--rate 0", "--rate '0': give a number"),
        ("--value-size 1GB", "give a size from 1 byte to 4MiB"),
        ("--value-size 5MiB", "to 4MiB"),
        ("--load-shape wild", "steady"),
        ("--workload groups --clients 3", "--clients does not apply to groups"),
        ("--workload groups --value-size 3", "but not to groups"),
    ],
)
def test_invalid_load_options_are_rejected_before_the_run(options, message, tmp_path, capsys):
    assert run_arguments(["run", "--out", str(tmp_path / "run"), *options.split()]) == 64
    assert message in " ".join(capsys.readouterr().err.split())
    assert not (tmp_path / "run").exists()


def test_the_load_is_stored_and_replayed(tmp_path):
    file = {"format": 3, "clients": 3, "rate": "max", "value_size": "4KiB", "load_shape": "varied"}
    trial = Trial.of_table(file, tmp_path)
    trial.save(tmp_path / "trial.toml")
    assert Trial.load(tmp_path / "trial.toml") == trial
    assert "--clients 3 --rate max --value-size 4096 --load-shape varied" in shlex.join(trial.command(Path()).split())


def test_the_load_varies_by_default_under_faults():
    long_faults = {"faults": ("kill",), "fault_duration_s": (1.0, 3.0)}
    assert resolve(long_faults).load_shape == "varied"
    assert resolve(long_faults | {"load_shape": "steady"}).load_shape == "steady"
    assert resolve({"faults": ("kill",)}).load_shape == "varied"
    assert resolve({}, asdict(Trial(format=3, tunables={}, **long_faults))).load_shape is None  # a stored trial


def event(type, fault, id):
    return FaultEvent(time_ns=0, type=type, id=id, fault=fault, description="", bit=type == "heal")


def test_the_clients_stay_busy_until_a_fault_of_the_kind_has_taken_effect():
    async def scenario():
        for seed in range(30):
            shape = LoadShape(Rng(seed), last=(0, 1.0))
            shape.on_fault(event("inject", "partition", 0))
            assert not shape.is_quiet(asyncio.get_running_loop().time() + QUIET_AFTER_S[1])

    asyncio.run(scenario())


def test_the_clients_stay_quiet_from_the_last_fault_until_they_are_resumed():
    async def scenario():
        shape, later = LoadShape(last=(1, 1.0)), asyncio.get_running_loop().time() + 3600
        for type, id in (("inject", 0), ("heal", 0), ("inject", 1), ("heal", 1)):
            assert shape.is_quiet(later) is ((type, id) == ("heal", 1))
            shape.on_fault(event(type, "kill", id))
        assert shape.ends_quietly and shape.is_quiet(later)
        shape.resume()
        assert not shape.is_quiet(later)

    asyncio.run(scenario())


def test_a_quiet_period_outlasts_its_fault_but_yields_to_one_that_needs_clients():
    async def scenario():
        now = asyncio.get_running_loop().time
        quiet = bursts = 0
        for seed in range(30):
            shape = LoadShape(Rng(seed))
            shape.on_fault(event("heal", "kill", 0))
            shape.on_fault(event("inject", "kill", 1))
            bursts += shape.interval(1.0, now() - 60) < 1.0
            if not shape.is_quiet(now() + QUIET_AFTER_S[1]):
                continue
            quiet += 1
            shape.on_fault(event("heal", "kill", 1))
            assert not shape.is_quiet(now() + QUIET_BEYOND_S[1])
            shape.on_fault(event("inject", "disk-error", 2))
            assert not any(shape.is_quiet(now() + tenths / 10) for tenths in range(50))
        assert 0 < quiet < 30
        assert 0 < bursts < 30

    asyncio.run(scenario())


@pytest.mark.slow
@pytest.mark.full
def test_a_varied_load_pauses_and_bursts_and_a_steady_one_does_neither(tmp_path):
    """Each fault begins a burst or a quiet period with a chance of one in three, so some of these 39 do."""
    pause = {"kind": "pause", "target": [1], "duration_us": 50_000, "over_budget": True}
    (tmp_path / "plan.json").write_text(json.dumps([pause | {"at_us": n * 500_000} for n in range(1, 40)]))

    def starts(shape):
        options = "--env sim --nodes 1 --workload kv --clients 2 --rate 10 --plan plan.json --duration 20s"
        history = run(tmp_path / shape, f"{options} --load-shape {shape}")
        return [op["time_ns"] / 1e9 for op in history if op["type"] == "invoke" and "node" not in op], history

    def idle_s(history):
        active, since, longest = 0, 0, 0
        for op in history:
            if not active and op["time_ns"] < 20e9:
                longest = max(longest, op["time_ns"] - since)
            active, since = active + (1 if op["type"] == "invoke" else -1), op["time_ns"]
        return longest / 1e9

    def most_per_half_second(times):
        return max(sum(begin <= time < begin + 0.5 for time in times) for begin, _ in pairwise(times))

    with in_process.one_zygote():
        (varied, varied_history), (steady, steady_history) = starts("varied"), starts("steady")
    assert idle_s(varied_history) > 1 > idle_s(steady_history)
    assert most_per_half_second(varied) > 10 > most_per_half_second(steady)


@pytest.mark.slow
@pytest.mark.full
def test_padded_values_reach_the_disk_and_the_history_has_the_numbers(tmp_path):
    history = run(
        tmp_path, "--faults none --nodes 1 --workload kv,log --duration 1s --clients 3 --rate max --value-size 1KiB"
    )
    for f in ("write", "append"):
        assert {type(op["value"]) for op in history if op["f"] == f and op["type"] == "invoke"} == {int}
    assert {type(op["value"]) for op in history if op["f"] == "read" and "value" in op} == {int}
    stored = b"".join(path.read_bytes() for path in (tmp_path / "nodes").rglob("*") if path.is_file())
    acknowledged = sum(op["type"] == "ok" and op["f"] in ("write", "append") for op in history)
    assert stored.count(b" " * 1000) >= acknowledged > 0


@pytest.mark.parametrize(
    ("response", "body", "connections"),
    [
        (b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n42", b"42", 1),
        (b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\n42\r\n0\r\n\r\n", b"42", 1),
        (b"HTTP/1.0 200 OK\r\nserver: old\r\n\r\n42", b"42", 2),
        (b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n42" * 2, None, 2),
    ],
    ids=["length", "chunked", "until-close", "two-responses"],
)
def test_the_fast_client_reads_each_framing_and_rejects_a_surplus_response(response, body, connections):
    accepted = []

    async def serve(reader, writer):
        accepted.append(writer)
        while await reader.read(4096):
            writer.write(response)
            if response.startswith(b"HTTP/1.0"):
                break
        writer.close()

    async def scenario():
        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            http, url = LeanHttp(answer_s=30), f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
            for _ in range(2):
                if body is None:
                    with pytest.raises(httpx.RemoteProtocolError):
                        await http.request("GET", url)
                else:
                    assert (await http.request("GET", url)).content == body
            await http.aclose()

    asyncio.run(scenario())
    assert len(accepted) == connections


def test_a_response_that_is_cut_at_any_byte_is_an_error():
    response = b'HTTP/1.1 200 OK\r\nETag: "3"\r\nServer: x\r\nContent-Length: 2\r\n\r\n17'
    lengths = iter(range(len(response) + 1))

    async def serve(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(response[: next(lengths)])
        writer.close()

    async def scenario():
        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            http, url = LeanHttp(answer_s=30), f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
            for _ in response:
                with pytest.raises(httpx.RemoteProtocolError):
                    await http.request("GET", url)
            assert (await http.request("GET", url)).content == b"17"
            await http.aclose()

    asyncio.run(scenario())


@pytest.mark.parametrize("seed", range(5))
def test_a_burst_lasts_for_the_whole_outage_that_builds_a_backlog(seed):
    async def intervals():
        shape = LoadShape(Rng(seed), backlogged={0})
        for kind in ("inject", "heal"):
            shape.on_fault(FaultEvent(id=0, time_ns=0, type=kind, fault="kill", description="", targets=(2,)))
            yield shape.interval(1.0, asyncio.get_running_loop().time() + 60)

    async def collect():
        return [interval async for interval in intervals()]

    assert asyncio.run(collect()) == [0.2, 1.0]


def test_a_check_between_faults_pads_its_write_like_the_load():
    texts = {}

    class TextStore(Client):
        async def read(self, key):
            return texts.get(key)

        async def write(self, key, value):
            texts[key] = str(value)

    async def scenario():
        endpoints = [Endpoint(id=1)]
        (workload,) = by_names("kv", clients={"kv": TextStore})
        set_load([workload], clients=None, rate=None, value_size=50)
        await workload.setup(endpoints, timeout=30)
        record = Recorder(RealClock())
        await run_one(workload, endpoints, Request("write", "kv.1", 8, 1), record=record, rng=Rng(1))
        return await run_one(workload, endpoints, Request("read", "kv.1", None, 1), record=record, rng=Rng(2))

    assert asyncio.run(scenario()).value == 8
    assert texts["kv.1"] == "8".ljust(50)  # A compare-and-set of the load expects this text.
