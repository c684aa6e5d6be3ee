"""A driver's status, operations and declarations, in Python and in TOML, and the faults that use them."""

import asyncio
import json
from pathlib import Path

import pytest

from seatrial.api import Client, Driver, Request, Rng, Status
from seatrial.cli.parser import run_arguments
from seatrial.harness.cluster.driver import NoAnswer, driver_lacks
from seatrial.harness.cluster.driver_calls import statuses_of
from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.drivers.etcd import find_binary
from seatrial.harness.drivers.registry import by_name as system_named
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.environments.local.nodes import command_of
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.faults.base import injected
from seatrial.harness.faults.plan import build_fault
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.workloads.base import Endpoint
from seatrial.harness.workloads.user_client import Session
from seatrial.inputs.plugins import BadExtension

TOML = (
    'name = "store"\ncommand = ["store", "--segment={segment}"]\n[ports]\npeer = 7000\n[tunables]\nsegment = [8, 1]\n'
)
# The node's term rises with each start, or falls with the option `forgetful`. Clients wait while it does not run.
STORE = """
import asyncio, psutil
from seatrial.api import Client, Driver, Status

class Registers(Client):
    values, any_node = {}, True
    async def read(self, key):
        return self.values.get(key)
    async def write(self, key, value):
        while not is_running(self.node):
            await asyncio.sleep(0.01)
        self.values[key] = value

def is_running(node):
    try:
        return psutil.Process(int((node.directory / "pid").read_text())).status() == psutil.STATUS_SLEEPING
    except (psutil.NoSuchProcess, ValueError):
        return False

class Store(Driver):
    clients = {"kv": Registers}
    log_events = {"snapshot-installed": "^restored"}
    starts = 0
    def start(self, node):
        self.starts += 1
        return ["sh", "-c", f"echo restored; cd {node.directory}; echo $$ > pid; touch {self.starts}; exec sleep 600"]
    async def ready(self, node):
        (node.directory / str(self.starts)).stat()
    async def status(self, node):
        return Status(leader=1, term=100 + (-self.starts if self.options.get("forgetful") else self.starts))
    def documented(self, anomaly, faults):
        return f"{anomaly} is expected under {min(faults)}"
"""


def place(node):
    peers = {1: Address.of("127.0.0.1:7001"), 2: Address.of("127.0.0.1:7002")}
    return Node(id=node, directory=Path(), ports={"peer": peers[node]}, peers=peers)


def status_of(driver, *, digest=False):
    (status,) = asyncio.run(statuses_of(None, driver, place(1), (1, 2), digest=digest))
    return status


class Reporting(Driver):
    async def status(self, node):
        return self.options["statuses"].pop(0)

    async def digest(self, node):
        return "state"


def test_a_digest_counts_only_if_the_replica_applied_nothing_while_it_was_read():
    def statuses(*applied):
        return Reporting(options={"statuses": [Status(leader=2, term=3, applied=index) for index in applied]})

    status = status_of(statuses(5, 5), digest=True)
    assert (status.role, status.leader, status.term, status.last_applied, status.digest) == (
        "follower",
        2,
        3,
        5,
        "state",
    )
    assert status_of(statuses(5, 6, 7, 8), digest=True).digest is None
    settled = status_of(statuses(5, 6, 6), digest=True)
    assert (settled.last_applied, settled.digest) == (6, "state")
    assert status_of(statuses(5)).digest is None


def test_a_subclass_that_overrides_leader_is_not_bypassed_by_an_inherited_status():
    class Older(Reporting):
        async def leader(self, node):
            return 1

    assert status_of(Older()).role == "leader"


@pytest.mark.parametrize("result", [{"leader": 1}, Status(leader=9), Status(term="3"), Status(digest=b"x")])
def test_a_malformed_status_is_no_response(result):
    with pytest.raises(NoAnswer, match=r"Reporting\.status"):
        status_of(Reporting(options={"statuses": [result]}))


def test_a_fault_that_the_driver_cannot_perform_is_rejected_before_the_run():
    assert "does not implement remove_member and add_member" in driver_lacks(Reporting(), "membership")
    with pytest.raises(BadTrial, match="does not implement transfer_leadership"):
        Prepared.of(Trial(faults=("transfer-leadership",)))
    with pytest.raises(BadTrial, match="require real processes"):
        Prepared.of(Trial(faults=("maintenance",), environment="sim"))


def test_a_toml_driver_fills_in_tunables_and_runs_its_operations_at_the_leader(tmp_path):
    command = ["sh", "-c", "echo {node} {other_node} {other_advertised_address} >> {here}/calls"]
    operations = "".join(f"{name} = {json.dumps(command)}\n" for name in ("transfer_leadership", "remove_member"))
    (file := tmp_path / "store.toml").write_text(f"{TOML}[operations]\n{operations}")
    assert command_of(TomlDriver(file), place(1)).argv[1] == "--segment=8"
    driver = TomlDriver(file, {"segment": "3"})
    assert command_of(driver, place(1)).argv[1] == "--segment=3"
    for operation in (driver.transfer_leadership, driver.remove_member):
        asyncio.run(operation(place(1), place(2)))
    assert (tmp_path / "calls").read_text() == "1 2 127.0.0.1:7002\n2 1 127.0.0.1:7001\n"


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ("other = []", "the tunable other must be a list"),
        ("other = 5", "the tunable other must be a list"),
        ('[operations]\ntransfer = "x"', "transfer_leadership"),
        ("[operations]\nadd_member = 5", "must be a URL"),
        ('[log_events]\nsnapshot-installed = "("', "not a valid regular expression"),
        ('[log_events]\nsnapshot = "x"', "snapshot-transfer"),
    ],
)
def test_an_invalid_declaration_is_rejected(more, message, tmp_path):
    (file := tmp_path / "store.toml").write_text(f"{TOML}{more}\n")
    with pytest.raises(ValueError, match=message):
        system_named(str(file), None, {})


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("forgetful", ["", "true"])
def test_a_term_that_goes_back_over_a_restart_is_a_violation(forgetful, tmp_path):
    (tmp_path / "store.py").write_text(STORE)
    (tmp_path / "plan.json").write_text('[{"kind": "kill", "target": [1], "at_us": 1000000, "duration_us": 1}]')
    words = ["run", "--system", f"{tmp_path}/store.py:Store", "--workload", "kv", "--nodes", "1", "--duration", "2s"]
    words += ["--plan", f"{tmp_path}/plan.json", "--option", f"forgetful={forgetful}", "--out", f"{tmp_path}/run"]
    assert run_arguments(words) == bool(forgetful)
    verdict = json.loads((tmp_path / "run" / "verdict.json").read_text())
    documented = {"anomalies": ["term-went-back"], "statement": "term-went-back is expected under kill"}
    assert verdict["documented"] == ([documented] if forgetful else [])
    assert (verdict["reached"]["restarts"], verdict["reached"]["snapshots_installed"]) == (1, 2)


def test_a_client_records_the_node_that_served_one_operation():
    class Routing(Client):
        any_node = True

        async def read(self, key):
            if key != "unknown":
                self.served_by = int(key)
            if key == "1":
                raise TimeoutError

    async def run():
        session, keys = Session(Routing, [Endpoint(id=1), Endpoint(id=2)], Rng(1)), ("2", "unknown", "1")
        try:
            assert [(await session.perform(Request(f="read", key=key))).node for key in keys] == [2, None, 1]
            with pytest.raises(BadExtension, match="served_by must be a node's id, not 3"):
                await session.perform(Request(f="read", key="3"))
        finally:
            await session.close()

    asyncio.run(run())


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.external
@pytest.mark.skipif(find_binary("3.5.1") is None, reason="etcd 3.5.1 is not installed")
def test_the_operations_take_effect_on_etcd():
    async def run():
        spec = ClusterSpec(system="etcd", version="3.5.1", options={"election_timeout": 1000})
        async with spawn_cluster(spec) as cluster:
            await cluster.wait_for_consensus(30)
            marker = cluster.data_directory(1) / "marker"
            marker.touch()
            for kind in ("maintenance", "invalid-requests", "transfer-leadership", "replace-node"):
                async with injected(build_fault(kind, {}), cluster, (1,), Rng(1)) as injection:
                    await asyncio.sleep(0.3)
                assert injection.bit, injection
                await cluster.wait_for_consensus(30)
            assert not marker.exists() and not cluster.crashes()

    asyncio.run(run())


class Membership(Driver):
    """Its `add_member` needs the node to be `running` or `stopped`. With `late`, the node must exit once before."""

    def start(self, node):
        is_refusing = self.options["needs"] == "late" and node.id not in self.options["members"]
        self.options["starts"].append(node.id)
        return ["false"] if is_refusing else ["sh", "-c", f"touch {node.directory}/up; exec sleep 600"]

    async def ready(self, node):
        (node.directory / "up").stat()

    async def leader(self, node):
        return 1

    async def remove_member(self, node, leader):
        self.options["members"].remove(node.id)

    async def add_member(self, node, leader):
        has_started_again = self.options["starts"].count(node.id) > 1
        assert has_started_again == (self.options["needs"] != "stopped")
        self.options["members"].add(node.id)


class Static(Membership):
    def __init__(self, version=None, options=None):
        super().__init__(version, options)
        self.options_for = {"membership": {"dynamic": "true"}}


@pytest.mark.parametrize(("fault", "options"), [("replace-node", {"dynamic": "true"}), ("kill", {})])
def test_a_trial_sets_the_options_that_its_faults_need(fault, options):
    trial = Trial(system=f"{__file__}:Static", faults=(fault,))
    assert Prepared.of(trial, with_workloads=False).driver.options == options


@pytest.mark.slow
@pytest.mark.parametrize(("options", "is_available"), [({}, False), ({"dynamic": True}, True)])
def test_a_fault_is_unavailable_on_a_cluster_without_the_options_that_it_needs(options, is_available):
    async def reason():
        driver = Static(options={"needs": "stopped", "starts": [], **options})
        async with spawn_cluster(ClusterSpec(nodes=1), driver=driver) as cluster:
            return cluster.unsupported_reason("membership")

    assert asyncio.run(reason()) == (None if is_available else "static was started without the option dynamic=true")


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("needs", ["stopped", "running", "late"])
def test_a_node_is_replaced_whether_it_must_be_added_before_or_after_its_start(needs):
    async def run():
        driver = Membership(options={"needs": needs, "members": {1, 2, 3}, "starts": []})
        async with spawn_cluster(ClusterSpec(), driver=driver) as cluster:
            async with injected(build_fault("replace-node", {}), cluster, (3,), Rng(1)) as injection:
                assert driver.options["members"] == {1, 2}
            assert injection.bit and not cluster.crashes()
            assert set(cluster.running()) == driver.options["members"] == {1, 2, 3}

    asyncio.run(run())
