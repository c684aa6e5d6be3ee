"""Message filters and partitions on the links of a user's system."""

import asyncio
import shutil
import sys
from collections import Counter
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from tests import warm

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.link_filters import filters_lack, rules_of
from seatrial.harness.drivers.registry import by_name
from seatrial.harness.environments.local.netns.client import unavailable as without_namespaces
from seatrial.harness.faults.messages import Messages
from seatrial.scenario import eventually, local

HTTP = 'messages = "http"'
UDP = 'env = "netns"\nmessages = { protocol = "udp", name = "beats.py:name" }'


def system(directory, mode="http", lines=HTTP):
    shutil.copy(Path(__file__).with_name("testdata") / "beats.py", directory)
    (directory / "beats.toml").write_text(f"""
        name = "beats"
        command = ["{sys.executable}", "./beats.py", "{mode}", "{{node}}", "{{peer_host}}", "{{peers}}"]
        ports.peer = 7000
        peers.format = "{{address}}"
        endpoints.http = "http://{{peer_address}}"
        {lines}""")
    return str(directory / "beats.toml")


async def heard_by(cluster, node):
    async with cluster.open_http() as http:
        return Counter((await http.get(cluster.http_url(node), timeout=30)).json())


async def arrivals(cluster, node, *awaited):
    """Return what a node receives until five of each awaited message have arrived."""

    async def have_arrived():
        new = await heard_by(cluster, node) - before
        return all(new[one] >= 5 for one in awaited)

    before = await heard_by(cluster, node)
    await eventually(have_arrived, 30)
    return await heard_by(cluster, node) - before


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("mode", "lines"),
    [("roster", HTTP), ("full-roster", f'{HTTP}\nlinks = "per_destination"'), ("udp", UDP)],
    ids="abc",
)
def test_filters_and_partitions_act_on_exactly_their_links(tmp_path, mode, lines):
    if mode == "udp" and (reason := without_namespaces()):
        pytest.skip(reason)

    async def scenario():
        async with local(system=system(tmp_path, mode, lines)) as cluster:
            await arrivals(cluster, 3, "2/ping")
            for rule in ("drop", "hold"):
                async with cluster.messages(rule, at=3, direction="in", peers=2, types="ping") as fault:
                    await fault.wait_for_messages(timeout=30)
                    assert (await arrivals(cluster, 3, "1/ping", "2/pong"))["2/ping"] <= 1  # It may be in flight.
                assert fault.bit and await fault.matched() >= 1
                await arrivals(cluster, 3, "2/ping")
            async with cluster.messages("drop", at=3, direction="in", types="ping", limit=2) as fault:
                await arrivals(cluster, 3, "1/ping", "2/ping")
            assert fault.evidence["dropped"] == 4  # two from each peer
            async with cluster.messages("delay", at=3, delay_ms=50) as fault:
                await arrivals(cluster, 3, "2/ping")
            assert fault.evidence["delayed"] >= 4
            async with cluster.inject("messages", 3, rule="drop", types=["pnig"]) as fault:
                await arrivals(cluster, 3, "2/ping")
            assert fault.bit is False and "ping" in fault.evidence["note"]
            (warning,) = cluster.node_checks.take_unmatched_filters()
            assert "pnig" in warning and "ping" in warning
            async with cluster.messages("drop", at=3, types=["ping", "pnog"]) as fault:
                await fault.wait_for_messages(timeout=30)
            (warning,) = cluster.node_checks.take_unmatched_filters()
            assert warning.endswith("matched no message of the type 'pnog'")
            async with AsyncExitStack() as later:
                async with cluster.cut(2, 3):
                    await arrivals(cluster, 3, "1/ping")
                    await later.enter_async_context(cluster.messages("drop", at=3, peers=2, types="ping"))
                    before = await heard_by(cluster, 3)
                await arrivals(cluster, 3, "2/pong")
                assert (await heard_by(cluster, 3))["2/ping"] == before["2/ping"]
            async with cluster.isolate(1):
                assert (await arrivals(cluster, 3, "2/ping"))["1/ping"] <= 1
            async with cluster.isolate(2):
                assert (await arrivals(cluster, 3, "1/ping"))["2/ping"] <= 1

    asyncio.run(scenario())


@pytest.mark.slow
@pytest.mark.full
def test_traffic_that_a_fault_cannot_reach_or_read_is_an_error(tmp_path):
    async def scenario():
        async with local(system=system(tmp_path, "full-roster", 'messages = "beats.py:name"')) as cluster:
            await arrivals(cluster, 1, "2/ping")
            await arrivals(cluster, 3, "2/ping")
            with pytest.raises(ClusterError, match='set links = "per_destination"'):
                await cluster.isolate(1).__aenter__()
            with pytest.raises(ClusterError, match=r"between nodes 2 and 3: .* beats.py:\d+: TypeError"):
                await cluster.messages("drop", at=2, peers=3).__aenter__()
            await arrivals(cluster, 3, "1/ping", "2/ping")

    asyncio.run(scenario())


@pytest.mark.slow
@pytest.mark.full
def test_the_built_in_server_takes_the_same_settings():
    async def scenario():
        async with local() as cluster:
            await cluster.wait_for_leader(30)
            async with cluster.messages("drop", at=[1, 2], direction="out", peers=3, after=1) as fault:
                await cluster.kill(await cluster.wait_for_leader(30))
                await fault.wait_for_messages(12, 30)
            assert fault.bit

    asyncio.run(scenario())


@pytest.mark.slow
@pytest.mark.full
def test_a_type_without_a_match_fails_no_test_that_turns_warnings_into_errors(tmp_path):
    (tmp_path / "test_beats.py").write_text(
        "async def test_pings(cluster):\n"
        "    async with cluster.messages('drop', at=3, types=['ping', 'pnog']) as fault:\n"
        "        await fault.wait_for_messages(timeout=30)\n"
    )
    options = "-p", "no:asyncio", "-W", "error", "--cluster-env=local", f"--cluster-system={system(tmp_path)}"
    done = warm.run([sys.executable, "-m", "pytest", *options, "test_beats.py"], cwd=tmp_path, timeout=200)
    assert done.returncode == 0 and "matched no message of the type 'pnog'" in done.stdout, done.stdout


def test_the_built_in_server_rejects_a_limit():
    driver = by_name("own", None, {"test_hooks": "true"})
    assert "does not accept `limit`" in Messages(rule="drop", limit=2).mismatch(driver, [1, 2, 3])


def test_a_filter_acts_once_on_the_link_between_two_targets(tmp_path):
    driver = by_name(system(tmp_path), None, {})
    requests = Messages(rule="drop-votes", value=2).requests(driver, seed=1)
    (rule,) = rules_of(requests, [1, 2], [1, 2, 3, 4], driver.message_format)
    assert (rule.action, rule.types, rule.after, len(rule.links)) == ("drop", ("votes",), 2, 10)


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        ({"rule": "dorp"}, "drop"),
        ({"rule": "duplicate"}, "TCP never duplicates"),
        ({"rule": "lose"}, "needs a `probability`"),
        ({"rule": "delay"}, "needs a positive `delay_ms`"),
        ({"rule": "drop", "delay_ms": 5}, "applies to the rules delay and reorder"),
        ({"rule": "drop", "peers": (9,)}, "there is no node 9"),
    ],
)
def test_impossible_settings_are_rejected(tmp_path, settings, error):
    assert error in Messages(**settings).mismatch(by_name(system(tmp_path), None, {}), [1, 2, 3])


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ('messages = "htpp"', "messages: .*http"),
        ("messages = true", "messages must be"),
        ('messages = { protocol = "http", port = "peer" }', "ports"),
        ('messages = { protocol = "http", ports = ["raft"] }', "port between nodes"),
        ('messages = "absent.py:split"', "there is no file"),
    ],
)
def test_a_bad_description_is_rejected(tmp_path, line, error):
    with pytest.raises(ValueError, match=error):
        by_name(system(tmp_path, lines=line), None, {})


@pytest.mark.parametrize(
    ("lines", "has_namespaces", "has_engine", "advice"),
    [
        ("", False, False, HTTP),
        (HTTP, True, False, "--env local"),
        (HTTP, False, True, "--env local"),
        (UDP, False, False, "--env netns"),
    ],
)
def test_an_environment_that_cannot_filter_names_one_that_can(tmp_path, lines, has_namespaces, has_engine, advice):
    driver = by_name(system(tmp_path, lines=lines), None, {})
    assert advice in filters_lack(driver, has_namespaces=has_namespaces, has_engine=has_engine)
