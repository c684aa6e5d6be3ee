"""The shapes of real systems: several ports, joining, roles, shards, large clusters and malformed status answers."""

import asyncio
import json
import shlex
import socket
import sys
from contextlib import nullcontext
from itertools import combinations, permutations
from pathlib import Path

import httpx
import msgspec
import pytest

from seatrial.api import Rng, Target
from seatrial.harness.cluster.connectivity import Cuts, connected_majority
from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.cluster.driver_calls import statuses_of
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.ports import AddressLease
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.cluster.status import disagreement, shard_leaders
from seatrial.harness.drivers.registry import by_name
from seatrial.harness.drivers.toml_placeholders import fill
from seatrial.harness.environments.local.nodes import command_of
from seatrial.harness.environments.spawn import node_places, spawn_cluster
from seatrial.harness.faults.base import choose_nodes, injected
from seatrial.harness.faults.plan import build_fault
from seatrial.harness.output.rundir import RunDirectory

NODE = Path(__file__).parents[1] / "cluster" / "testdata" / "dummy_node.py"
DUMMY = [sys.executable, "-I", "-S", str(NODE), "{node}", "{data_dir}", "{peer_address}", "{http_address}", "{peers}"]
HEAD = 'ports = { peer = 7000, http = 8000 }\npeers = { format = "{node}={address}" }\n'


def describe(directory, text, command=DUMMY, name="store"):
    (file := directory / f"{name}.toml").write_text(f'name = "{name}"\ncommand = {json.dumps(command)}\n{text}')
    return str(file)


def lay_out(directory, text, command=DUMMY, nodes=3):
    driver = by_name(describe(directory, text, command), None, {})
    return driver, node_places(ClusterSpec(nodes=nodes), driver, RunDirectory(directory), AddressLease(None, "127.1.1"))


def test_a_peer_is_listed_with_all_of_its_ports(tmp_path):
    text = """links = "per_destination"
    client_ports = ["admin"]
    ports = { peer = 7000, data = 7100, admin = "10000 + {node}" }
    peers = { format = "{node}={port}={data_address}={admin_host}:{admin_port}" }
    join_arguments = ["--join", "{first_data_address}"]
    """
    command = ["sh", "{nodes}", "{advertised_host}", "{data_advertised_port}", "{admin_address}", "{*peers}"]
    driver, places = lay_out(tmp_path, text, command, nodes=2)
    peers = ("1=7000=127.1.1.101:7100=127.1.1.1:10001", "2=7000=127.1.1.102:7100=127.1.1.2:10002")
    assert command_of(driver, places[1]).argv[1:] == ("2", "127.1.1.101", "7100", "127.1.1.1:10001", *peers)
    assert command_of(driver, places[2]).argv[4:] == ("127.1.1.2:10002", *peers, "--join", "127.1.1.101:7100")


def test_the_flags_that_bootstrap_or_join_can_be_placed_and_passed_only_once(tmp_path):
    text = """first_command = ["sh", "{*join_arguments}", "last"]
    bootstrap_arguments = ["--bootstrap"]
    join_arguments = ["--join={first_index}"]
    """
    driver, places = lay_out(tmp_path, HEAD + text, ["sh", "again"], nodes=2)

    def arguments():
        return [command_of(driver, place).argv[1:] for place in places.values()]

    assert arguments() == [("last", "--bootstrap"), ("--join=0", "last")]
    for place in places.values():
        (place.directory / "log").touch()
    assert arguments() == [("again", "--bootstrap"), ("again",)]


def test_a_replaced_first_node_joins_instead_of_founding_another_cluster(tmp_path):
    text = """bootstrap_arguments = ["--bootstrap"]
    join_arguments = ["--join={first_node}"]
    operations = { add_member = ["true"], remove_member = ["true"] }
    """
    driver, places = lay_out(tmp_path, HEAD + text, ["sh"], nodes=3)
    assert command_of(driver, places[1]).argv[1:] == ("--bootstrap",)
    asyncio.run(driver.add_member(places[1], places[3]))
    assert [command_of(driver, place).argv[1:] for place in places.values()] == [("--join=2",), *2 * [("--join=1",)]]


def test_a_file_can_list_the_nodes_in_several_formats(tmp_path):
    text = 'client_ports = ["http"]\nlists.web = { format = "-w {index}@{http_address}", separator = " " }\n'
    driver, places = lay_out(tmp_path, HEAD + text, ["sh", "{*web}"], nodes=2)
    assert command_of(driver, places[2]).argv[1:] == ("-w", "0@127.1.1.1:8000", "-w", "1@127.1.1.2:8000")
    with pytest.raises(ValueError, match=r"\[lists\] \{node\} is already a placeholder"):
        lay_out(tmp_path, HEAD + "lists.node = {}")


@pytest.mark.parametrize(
    ("template", "text"),
    [
        ('{"a": {"id": {node}}, "b": {}}', '{"a": {"id": 1}, "b": {}}'),
        ('{{"a": {{"id": {node}}}}}', '{"a": {"id": 1}}'),
        ("server { id = {node:0>2} } ${{HOME}}", "server { id = 01 } ${HOME}"),
        ("{id: {node}}", "{id: 1}"),
    ],
)
def test_braces_that_hold_no_placeholder_are_text(template, text):
    assert fill(template, {"node": "1"}) == text


def test_a_mistyped_placeholder_is_found_among_literal_braces():
    with pytest.raises(ValueError, match=r"did you mean '\{node\}'"):
        fill('{"id": {nod}}', {"node": "1"})


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.parametrize("in_order", [True, False])
def test_a_node_joins_only_after_the_one_before_it_knows_a_leader(tmp_path, in_order):
    """The status of node 1 shows a leader from its third answer on. Node 2 exits if it starts before that."""
    status = "echo >> {here}/asked; test $(wc -l < {here}/asked) -gt 2 && touch {here}/elected && echo 1"
    command = ["sh", "-c", 'test {node} = 1 -o -e {here}/elected && exec "$@"', "sh", *DUMMY]
    text = f"starts_in_order = {json.dumps(in_order)}\nstatus.command = {json.dumps(['sh', '-c', status])}"

    async def boot():
        async with spawn_cluster(ClusterSpec(system=describe(tmp_path, HEAD + text, command), nodes=2, links=False)):
            pass

    with nullcontext() if in_order else pytest.raises(ClusterError, match="node 2 exited"):
        asyncio.run(boot())


@pytest.mark.parametrize(
    ("text", "command", "election_s"),
    [
        ("", ["sh", "{peers}"], 3),
        ('failover_time = "1s"', ["sh", "{*http_peers}"], 1),
        ('form_command = ["true"]', ["sh"], 3),
        ("", ["sh"], None),
        ('bootstrap_arguments = ["--first"]', ["sh", "{peers}"], None),
        ("starts_in_order = true", ["sh", "{peers}"], None),
    ],
)
def test_a_first_node_that_may_need_its_peers_is_not_left_alone_for_long(tmp_path, text, command, election_s):
    driver, _ = lay_out(tmp_path, f'{HEAD}join_arguments = ["--join"]\n{text}', command)
    assert (driver.starts_in_order, driver.first_election_time) == (True, election_s)


@pytest.mark.full
@pytest.mark.slow
def test_a_node_that_exits_because_it_joined_too_early_gets_the_full_wait(tmp_path):
    """Node 1 shows a leader only once node 2 has given up. Node 2 exits if it starts before that is seen."""
    status = "test -e {here}/gave-up && touch {here}/elected && echo 1"
    script = "test {node} = 1 -o -e {here}/elected || exec touch {here}/gave-up; exec " + shlex.join(DUMMY)
    text = f'join_arguments = ["x"]\nfailover_time = "100ms"\nstatus.command = {json.dumps(["sh", "-c", status])}'
    system = describe(tmp_path, HEAD + text, ["sh", "-c", script, "{peers}"])

    async def boot():
        async with spawn_cluster(ClusterSpec(system=system, nodes=2, links=False)) as cluster:
            return cluster.running(), cluster.unexpected_exits

    running, exits = asyncio.run(boot())
    assert (list(running), exits) == ([1, 2], [])
    assert (tmp_path / "gave-up").exists()


def test_a_port_in_the_list_of_peers_gets_a_proxy_for_each_link(tmp_path):
    text = 'ports = { peer = 7000, data = 7100, http = 8000 }\npeers = { format = "{data_host}" }'
    driver, places = lay_out(tmp_path, text, ["sh", "{peers}"])
    assert driver.linked_ports == ("peer", "data")
    assert command_of(driver, places[2]).argv[1] == "127.1.1.102,127.1.1.2,127.1.1.102"


def test_a_file_can_declare_a_service_and_a_client_program(tmp_path):
    text = 'service = { port = "peer", variables = { URL = "a://{primary}" } }\nclient.command = ["{here}/c", "{node}"]'
    driver, _ = lay_out(tmp_path, HEAD + text)
    assert (driver.service.variables, list(driver.proxied_ports)) == ({"URL": "a://{primary}"}, ["peer", "http"])
    assert driver.clients["kv"].command == (f"{tmp_path}/c", "{node}")


def test_the_examples_are_valid_descriptions():
    examples = Path(__file__).parents[3] / "examples"
    valkey = by_name(str(examples / "valkey-cluster/valkey.toml"), None, {})
    assert (valkey.sharded, valkey.node_count) == (True, 6)
    assert by_name(str(examples / "chronik.toml"), None, {}).required_environment == "netns"


def test_a_file_can_set_the_last_index_a_container_and_documented_anomalies(tmp_path):
    text = """image = "store:1"
    stop_signal = "SIGINT"
    documented.lost-write = "asynchronous"
    status = { url = "http://{http_address}/status", leader = "leader", last_index = "last" }
    """
    driver, places = lay_out(tmp_path, HEAD + text)
    assert (driver.container.stop_signal, driver.container.entrypoint) == ("SIGINT", None)
    assert (driver.documented("lost-write", ()), driver.documented("crash", ())) == ("asynchronous", None)
    assert ask_each(driver, places, {1: b'{"leader": 1, "last": 7}'})[1][0].last_index == 7
    with pytest.raises(ValueError, match=r"(?s)node_count must be a number from 1 to .*stop_signal requires image"):
        lay_out(tmp_path, HEAD + 'node_count = 0\nstop_signal = "SIGINT"')


def ask_each(driver, places, answers):
    """Return the statuses that the driver reads from these answers, by node."""

    def respond(request):
        return httpx.Response(200, content=answers[int(request.url.host.rpartition(".")[2])])

    async def ask():
        async with httpx.AsyncClient(transport=httpx.MockTransport(respond)) as http:
            return {node: await statuses_of(http, driver, places[node], places, digest=True) for node in answers}

    return asyncio.run(ask())


STATUS = HEAD + '[status]\nurl = "http://{http_address}/"\n'


def test_a_status_can_be_read_from_prometheus_metrics(tmp_path):
    driver, places = lay_out(tmp_path, STATUS + 'role = "is_leader"\nleader_role = 1\nterm = "raft_term"')
    metrics = b'# TYPE is_leader gauge\nis_leader 1\nraft_term{id="a b"} 1.2e+06\nlatency 0.5\n'
    (status,) = ask_each(driver, places, {2: metrics})[2]
    assert (status.leader, status.term) == (2, 1_200_000)


def test_nodes_that_report_only_their_role_confirm_a_leader_unless_two_claim_it(tmp_path):
    driver, places = lay_out(tmp_path, STATUS + 'role = "role"\nleader_role = "master"\nshard = "id"', nodes=4)
    answers = {
        node: f"# Replication\r\nrole:{role}\r\nid:{'ab'[node % 2]}\r\n"
        for node, role in enumerate(["master", "master", "slave", "slave"], 1)
    }
    statuses = ask_each(driver, places, answers)
    assert driver.sharded and shard_leaders(statuses) == {"a": 2, "b": 1} and disagreement(statuses, places) is None
    statuses = ask_each(driver, places, answers | {3: answers[1]})
    assert shard_leaders(statuses) == {"a": 2} and "2 leaders" in disagreement(statuses, places)


def test_a_node_can_report_several_shards(tmp_path):
    driver, places = lay_out(tmp_path, STATUS + 'shards = "ranges"\nleader = "lead"')
    answer = json.dumps({"ranges": {"a-m": {"lead": 3}, "n-z": {"lead": 1}}})
    assert shard_leaders(ask_each(driver, places, dict.fromkeys(places, answer))) == {"a-m": 3, "n-z": 1}


@pytest.mark.parametrize(
    ("name", "is_error"), [(1, True), (0, False), (None, False), ("unknown", False), ("node-1", False)]
)
def test_a_leader_name_that_matches_no_node_is_an_error_in_the_description(tmp_path, name, is_error):
    driver, places = lay_out(tmp_path, STATUS + 'leader = "leader"\nleader_format = "node-{node}"')
    ask_each(driver, places, dict.fromkeys(places, json.dumps({"leader": name})))
    assert ("'1', which matches none of node-1, node-2, node-3" in (driver.description_error or "")) == is_error


def test_no_status_answer_gives_anything_but_a_valid_status_or_no_answer(tmp_path):
    paths = 'shards = "s"\nshard = "id"\nleader = "leader"\nterm = "term"\nlast_applied = "at.0"\ndigest = "hash"'
    driver, places = lay_out(tmp_path, STATUS + paths)
    fields = {"id": '"a"', "leader": "1", "term": "2", "at": "[3]", "hash": '"x"'}
    odd = ["null", "true", "[]", "{}", "1e999", "NaN", "-1", "1.5", str(1 << 64), "9" * 5000, '"\\ud800"', "[" * 5000]
    rng, outcomes = Rng(1), set()
    for _ in range(150):
        entry = ",".join(f'"{key}":{rng.choice(odd) if rng.integer(0, 5) == 0 else one}' for key, one in fields.items())
        shards = rng.choice([*odd, *[f"[{{{entry}}}]"] * 40])
        answer = bytearray(f'{{"s":{shards}}}'.encode())
        if rng.integer(0, 4) == 0:
            answer[rng.integer(0, len(answer) - 1) :] = rng.choice([b"", b"\xff\x00"])
        try:
            statuses = ask_each(driver, places, {1: bytes(answer)})[1]
        except NoAnswer as error:
            assert len(str(error)) < 1000
            outcomes.add("rejected")
            continue
        assert statuses and msgspec.msgpack.encode(statuses)  # This rejects huge integers and lone surrogates.
        outcomes.add("accepted")
    assert outcomes == {"accepted", "rejected"}


def test_the_connected_majority_is_the_first_of_the_largest_cliques():
    rng, nodes = Rng(1), range(1, 8)
    for _ in range(100):
        (cuts := Cuts()).add(rng.sample(list(permutations(nodes, 2)), rng.integer(0, 12)))
        groups = (group for size in range(7, 3, -1) for group in combinations(nodes, size))
        cliques = (group for group in groups if all(cuts.connected(*pair) for pair in combinations(group, 2)))
        assert connected_majority(nodes, nodes, cuts) == next(cliques, None)
    nodes = range(1, 26)
    (cuts := Cuts()).add((a, b) for a in range(1, 13) for b in range(13, 26))
    assert connected_majority(nodes, nodes, cuts) == tuple(range(13, 26))


def run(file, scenario, nodes=3):
    async def main():
        async with spawn_cluster(ClusterSpec(system=file, nodes=nodes)) as cluster:
            await scenario(cluster)

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.full
def test_nodes_join_and_then_a_router_and_a_job_start(tmp_path):
    log = "echo {} >> {{here}}/log".format
    describe(tmp_path, HEAD.replace("000", "100") + 'environment = { TO = "{main_http_peers}" }', name="router")
    describe(tmp_path, "", ["sh", "-c", log("job {node} {router_http_advertised_port}")], "job")
    text = f"""{HEAD}join_command = ["sh", "-c", "{log("join {node}")}"]
    form_command = ["sh", "-c", "{log("form {nodes}")}"]
    endpoints = {{ http = "http://{{router_http_address}}" }}
    companions.router = {{ system = "router.toml", count = 2, start = "after" }}
    companions.job = {{ system = "job.toml", count = 1, start = "once" }}
    """

    async def scenario(cluster):
        assert (tmp_path / "log").read_text() == "join 2\njoin 3\nform 3\njob 1 8100\n"
        (routers,) = cluster.companions.values()
        assert (cluster.nodes, routers.nodes, cluster.crashes()) == ((1, 2, 3), (1, 2), [])
        assert cluster.http_url(3) == cluster.http_url(1) == f"http://{routers.addresses(1).address('http')}"
        assert f"3={cluster.addresses(3).address('http')}" in routers.command(1).environment["TO"]
        async with injected(build_fault("kill-companion", {}), cluster, [3], Rng(1)):
            assert (cluster.running(), routers.running()) == ((1, 2, 3), (2,))

    run(describe(tmp_path, text), scenario)


@pytest.mark.slow
def test_a_job_that_fails_stops_the_start_with_its_output(tmp_path):
    describe(tmp_path, "", ["sh", "-c", "echo no schema; exit 3"], "job")
    file = describe(tmp_path, HEAD + 'companions.job = { system = "job.toml", start = "once" }')
    with pytest.raises(ClusterError, match=r"(?s)companion job .*status 3.*no schema"):
        run(file, None, nodes=1)


@pytest.mark.slow
@pytest.mark.full
def test_leader_targets_reach_the_leader_of_every_shard(tmp_path):
    status = ["sh", "-c", "echo shard=$(({node} % 2)); echo role=$(({node} < 3))"]
    text = f'{HEAD}status = {{ command = {json.dumps(status)}, shard = "shard", role = "role", leader_role = 1 }}'

    async def scenario(cluster):
        await cluster.wait_for_consensus(60)
        for target, expected in ((Target.LEADER, {(1,), (2,)}), (Target.FOLLOWERS, {(3,), (4,)})):
            assert {await choose_nodes(target, cluster, Rng(seed)) for seed in range(6)} == expected

    run(describe(tmp_path, text), scenario, nodes=4)


@pytest.mark.slow
@pytest.mark.full
def test_a_cluster_of_25_nodes_can_be_partitioned(tmp_path):
    listen = "import _socket as s, time; a = s.socket(); a.bind(('{peer_host}', 7000)); a.listen(99); time.sleep(999)"

    async def scenario(cluster):
        async with cluster.partition(range(1, 13), mode="reset") as cut:
            assert cluster.connected_majority() == tuple(range(13, 26))
            with pytest.raises(ConnectionError), socket.create_connection(cluster.places[0].peer(25), 60) as link:
                link.sendall(b"x")
                link.recv(1)
        assert cut.bit and len(cut.links) == 2 * 12 * 13

    run(describe(tmp_path, HEAD, [sys.executable, "-I", "-S", "-c", listen]), scenario, nodes=25)


SEALED = """
after_start_command = ["sh", "-c", "cd {data_dir} && test -e ../initialized && rm sealed && echo >> unsealed"]
form_command = ["sh", "-c", "touch {data_dir}/../initialized"]
health.command = ["test", "-e", "{data_dir}/started"]
"""
SILENT = ["sh", "-c", "cd {data_dir} && touch sealed started && exec sleep 999"]  # It never listens on a port.


@pytest.mark.slow
def test_a_command_runs_once_after_each_start_and_a_health_command_decides_readiness(tmp_path):
    async def scenario(cluster):
        directory = cluster.data_directory(1)
        assert (directory / "unsealed").read_text() == "\n"
        await cluster.kill(1)
        await cluster.start(1)
        assert (directory / "unsealed").read_text() == "\n\n" and not (directory / "sealed").exists()

    run(describe(tmp_path, HEAD + SEALED, SILENT), scenario, nodes=1)


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("form", ["", 'form_command = ["true"]'])
def test_a_command_that_keeps_failing_after_a_start_is_reported(tmp_path, form):
    text = f'after_start_command = ["sh", "-c", "echo wrong key; false"]\nhealth.command = ["true"]\n{form}'
    with pytest.raises(ClusterError, match="the step after its start fails: sh exited with status 1: wrong key"):
        run(describe(tmp_path, f'{HEAD}start_timeout = "2s"\n{text}', SILENT), None, nodes=1)
