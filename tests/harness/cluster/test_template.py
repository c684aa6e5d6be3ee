"""Any system from a TOML file: what is filled in, and what is said of a file that is wrong."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.cluster.driver_calls import statuses_of
from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.drivers.registry import by_name
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.drivers.toml_status import find
from seatrial.harness.environments.local.nodes import command_of
from seatrial.harness.environments.spawn import spawn_cluster

DUMMY = Path(__file__).parent / "testdata" / "dummy.toml"
DUMMY_ONE_ADDRESS = Path(__file__).parent / "testdata" / "dummy_one_address.toml"
SMALLEST = 'name = "x"\ncommand = ["sh", "-c", "{node}"]\n[ports]\npeer = 7000\n'


def place(tmp_path: Path) -> Node:
    return Node(
        id=2,
        directory=tmp_path,
        ports={"peer": Address.of("127.1.1.2:7000"), "http": Address.of("127.1.1.2:8000")},
        peers={1: Address.of("127.1.1.102:7001"), 2: Address.of("127.1.1.102:7002"), 3: Address.of("127.1.1.102:7003")},
    )


def driver_of(tmp_path: Path, text: str) -> TomlDriver:
    file = tmp_path / "system.toml"
    file.write_text(text)
    return TomlDriver(file)


def test_the_command_is_filled_in_with_the_nodes_own_view_of_its_peers(tmp_path: Path) -> None:
    command = command_of(TomlDriver(DUMMY), place(tmp_path))
    assert command.argv[3:] == (
        str(DUMMY.parent / "dummy_node.py"),
        "2",
        str(tmp_path),
        "127.1.1.2:7000",
        "127.1.1.2:8000",
        "1=127.1.1.102:7001,2=127.1.1.2:7000,3=127.1.1.102:7003",
    )


def test_with_one_address_for_all_a_node_is_told_its_own_advertised_one(tmp_path: Path) -> None:
    peers = command_of(TomlDriver(DUMMY_ONE_ADDRESS), place(tmp_path)).argv[-1]
    assert peers == "1=127.1.1.102:7001,2=127.1.1.102:7002,3=127.1.1.102:7003"


def test_the_environment_is_filled_in_and_a_node_can_be_left_out_of_its_own_peers(tmp_path: Path) -> None:
    text = SMALLEST + 'http = 8000\n[environment]\nPEERS = "{peers}"\n[peers]\ninclude_self = false\nseparator = " "\n'
    environment = command_of(driver_of(tmp_path, text), place(tmp_path)).environment
    assert environment == {"PEERS": "1@127.1.1.102:7001 3@127.1.1.102:7003"}


def test_client_addresses_come_from_the_endpoints(tmp_path: Path) -> None:
    addresses = TomlDriver(DUMMY).client_view(place(tmp_path))
    assert (addresses.http, addresses.kafka, addresses.rack) == ("http://127.1.1.2:8000", None, None)
    assert addresses.peer == "127.1.1.2:7000"


def test_sessions_are_used_only_where_the_file_says_that_the_system_knows_them(tmp_path: Path) -> None:
    endpoints = SMALLEST + '[endpoints]\nhttp = "http://x"\n'
    assert not driver_of(tmp_path, endpoints).client_view(place(tmp_path)).sessions
    assert driver_of(tmp_path, endpoints + "sessions = true\n").client_view(place(tmp_path)).sessions


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("name = ", "not TOML"),
        (SMALLEST + '[packages]\npip = "a"', r"\[packages\] pip: Expected array"),
        (SMALLEST + '[companions.a]\nsystem = "etcd"\nstart = { at = 1 }', r"\[companions.a\] start: Expected str"),
        ('nmae = "x"', "no key 'nmae'; did you mean 'name'.* There are: name, command"),
        ('name = "x"', "command is missing"),
        (
            SMALLEST.replace('["sh", "-c", "{node}"]', '"sh"'),
            "command must be a list of strings, program first, not 'sh'",
        ),
        (SMALLEST.replace('"-c"', "1"), "command must be a list of strings, program first"),
        (SMALLEST.replace("peer", "client"), r"\[ports\] needs `peer`"),
        (SMALLEST.replace("7000", "80"), "between 1024 and 65535"),
        ('links = "ring"\n' + SMALLEST, "links must be per_link or per_destination, not 'ring'"),
        (SMALLEST + "[health]\nurl = 5\n", r"\[health\] url must be text in quotes, not 5"),
        (SMALLEST + '[status]\nurl = "x"\n', r"\[status\] needs leader"),
        (SMALLEST + '[endpoints]\nsessions = "yes"\n', r"\[endpoints\] sessions must be true or false"),
        (SMALLEST + '[client]\ndelete = { path = "/x" }\n', r"\[client\] read is missing"),
        (SMALLEST + '[health]\nurls = "x"\n', r"\[health\]: there is no key 'urls'; did you mean 'url'"),
    ],
)
def test_a_wrong_file_is_refused_with_file_key_and_expectation(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message) as refused:
        driver_of(tmp_path, text)
    assert "system.toml" in str(refused.value)


def test_all_errors_are_reported_together(tmp_path):
    text = 'nmae = "x"\ncommand = 5\n[ports]\nhttp = 80\n[health]\nurls = "x"\n[companions.a]\nsytem = "etcd"\n'
    with pytest.raises(ValueError) as refused:
        driver_of(tmp_path, text)
    for part in ("mean 'name'", "command must be", "needs `peer`", "http must be", "mean 'url'", "mean 'system'"):
        assert part in str(refused.value)


def test_a_file_can_set_the_attributes_of_a_driver(tmp_path):
    text = 'leaderless = true\nrestart_needs_all_nodes = true\nlinks = "per_destination"\nclient_ports = ["http"]\n'
    driver = driver_of(tmp_path, f'{text}{SMALLEST}http = 8000\n[status]\nurl = "x"\n[packages]\npip = ["a"]\n')
    assert driver.restart_needs_all_nodes and not driver.tells_leader and not driver.rolls_back
    assert (driver.linked_ports, driver.packages()) == (("peer",), {"pip": ["a"]})


def test_a_number_may_stand_in_quotes_or_without(tmp_path: Path) -> None:
    driver = driver_of(tmp_path, "start_timeout = 90\n" + SMALLEST.replace("7000", '"7000"'))
    assert (driver.start_timeout, driver.ports) == (90, {"peer": 7000})


def test_all_unknown_placeholders_are_reported_when_the_file_is_read(tmp_path: Path) -> None:
    text = (
        SMALLEST.replace("{node}", "{nod}")
        + '[peers]\nformat = "{data_dir}"\n[files]\na = "{{}} {"\n[health]\nuri = ""'
    )
    with pytest.raises(ValueError) as refused:
        driver_of(tmp_path, text)
    for part in ("did you mean '{node}'", "no placeholder '{data_dir}'", "literal brace", "did you mean 'url'"):
        assert part in str(refused.value)


def test_a_missing_program_is_unavailable_and_says_what_to_install(tmp_path: Path) -> None:
    text = 'install = "apt-get install nosuch"\n' + SMALLEST.replace('"sh"', '"no-such-program"')
    reason = driver_of(tmp_path, text).unavailable()
    assert reason.startswith("there is no program 'no-such-program' here; install it first")
    assert reason.endswith("by running this command yourself: apt-get install nosuch")


@pytest.fixture
def beside(tmp_path: Path) -> Path:
    """A directory with a system's file, its program and a script, that is not the working directory."""
    directory = tmp_path / "a system"
    (directory / "bin").mkdir(parents=True)
    for name in ("store.sh", "bin/store"):
        (directory / name).write_text("#!/bin/sh\n")
        (directory / name).chmod(0o755)
    (directory / "node.py").write_text("")
    return directory


@pytest.mark.parametrize(
    ("command", "argv"),
    [
        (["{here}/store.sh"], ["{}/store.sh"]),
        (["./store.sh"], ["{}/store.sh"]),
        (["store.sh"], ["{}/store.sh"]),
        (["bin/store", "bin/store"], ["{}/bin/store", "bin/store"]),
        (["python3", "-u", "node.py", "node.py"], ["python3", "-u", "{}/node.py", "node.py"]),
        (["python3", "./node.py", "--data=./node.py"], ["python3", "{}/node.py", "--data=./node.py"]),
        (["sh", "./missing.sh", "bin"], ["sh", "./missing.sh", "bin"]),
    ],
)
def test_what_is_beside_the_file_is_found_from_any_directory(
    beside: Path, tmp_path: Path, command: list[str], argv: list[str]
) -> None:
    driver = driver_of(beside, SMALLEST.replace('["sh", "-c", "{node}"]', repr(command)))
    assert driver.unavailable() is None
    found = [str(Path(word)) if "/" in word else word for word in command_of(driver, place(tmp_path)).argv]
    assert found == [str(Path(word.format(beside))) if "/" in word else word for word in argv]


def test_a_program_that_may_not_be_executed_is_told_with_the_remedy(beside: Path) -> None:
    (beside / "store.sh").chmod(0o644)
    reason = driver_of(beside, SMALLEST.replace('"sh"', '"./store.sh"')).unavailable()
    assert reason is not None and f"chmod +x {beside}/store.sh" in reason


def test_a_misspelt_file_is_told_with_the_one_that_is_there(tmp_path: Path) -> None:
    driver_of(tmp_path, SMALLEST)
    with pytest.raises(ValueError, match=r"No such file or directory; did you mean .*/system\.toml"):
        TomlDriver(tmp_path / "sytem.toml")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_is_read_as_editors_on_windows_save_it(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "system.toml"
    file.write_bytes(SMALLEST.replace("\n", "\r\n").encode(encoding))
    assert TomlDriver(file).ports == {"peer": 7000}


def test_a_json_path_goes_through_keys_and_list_indexes() -> None:
    answer = {"raft": {"peers": [{"id": 4}]}}
    assert find(answer, "raft.peers.0.id") == 4
    for wrong in ("raft.leader", "raft.peers.1", "raft.peers.x"):
        with pytest.raises(NoAnswer, match="the response has no"):
            find(answer, wrong)


def test_options_and_versions_that_a_file_cannot_have_are_refused() -> None:
    with pytest.raises(ValueError, match="does not accept a version"):
        by_name(str(DUMMY), "1.0", {})
    with pytest.raises(ValueError, match="does not accept options"):
        by_name(str(DUMMY), None, {"a": 1})
    with pytest.raises(
        ValueError, match=r"no system 'tanker'; there are: builtin, etcd, .*, or FILE.toml or FILE.py:NAME"
    ):
        by_name("tanker", None, {})


FILES = """
first_command = ["sh", "-c", "create {node}"]
start_timeout = "90s"
[ports]
peer = 7000
gossip = 7001
[files]
"conf/a.conf" = "port = {peer_port}"
"b.conf" = { template = "b.conf.in" }
[endpoints]
nats = "nats://{gossip_address}"
[peers]
format = "{address}"
"""


def test_files_are_written_and_the_first_command_run_before_a_nodes_first_start_alone(tmp_path: Path) -> None:
    (tmp_path / "b.conf.in").write_text("peers = {gossip_peers}")
    driver = driver_of(tmp_path, SMALLEST.partition("[ports]")[0] + FILES)
    data = tmp_path / "data"
    at = replace(
        place(tmp_path),
        directory=data,
        ports={"peer": Address.of("127.1.1.2:7000"), "gossip": Address.of("127.1.1.2:7001")},
        reached={"gossip": {1: Address.of("127.1.1.102:20101"), 2: Address.of("127.1.1.2:7001")}},
    )
    assert command_of(driver, at).argv == ("sh", "-c", "create 2")
    assert (data / "conf" / "a.conf").read_text() == "port = 7000"
    assert (data / "b.conf").read_text() == "peers = 127.1.1.102:20101,127.1.1.2:7001"
    assert command_of(driver, at).argv == ("sh", "-c", "2")
    assert driver.start_timeout == 90
    assert driver.linked_ports == ("peer", "gossip")
    assert driver.client_view(at).endpoints == {"nats": "nats://127.1.1.2:7001"}


@pytest.mark.parametrize(
    ("printed", "leader", "role"),
    [('{"lead": "node-2"}', '"lead"', "leader"), ("node-1", "", "follower")],
)
def test_who_leads_may_be_asked_of_a_command(tmp_path: Path, printed: str, leader: str, role: str) -> None:
    path = f"leader = {leader}\n" if leader else ""
    braces = printed.replace("{", "{{").replace("}", "}}")
    status = f"[status]\ncommand = ['echo', '{braces}']\nleader_format = 'node-{{node}}'\n{path}"
    driver = driver_of(tmp_path, SMALLEST + status)
    (said,) = asyncio.run(statuses_of(None, driver, place(tmp_path), (1, 2, 3), digest=False))
    assert (said.role, said.leader) == (role, int(printed.strip('"}')[-1]))


def test_a_command_that_fails_tells_no_leader(tmp_path: Path) -> None:
    driver = driver_of(tmp_path, SMALLEST + "[status]\ncommand = ['sh', '-c', 'echo no quorum >&2; exit 3']\n")
    with pytest.raises(NoAnswer, match="sh exited with status 3: no quorum"):
        asyncio.run(statuses_of(None, driver, place(tmp_path), (1, 2, 3), digest=False))


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("links", ["per_link", "per_destination"])
def test_a_partition_cuts_the_second_port_that_nodes_talk_by(tmp_path: Path, links: str) -> None:
    text = DUMMY.read_text().replace("{here}", str(DUMMY.parent)).replace("peer = 7000", "peer = 7000\ngossip = 7001")
    text = text.replace("{peer_address}", "{gossip_address}").replace("{peers}", "{gossip_peers}")
    (tmp_path / "two_ports.toml").write_text(text.replace('links = "per_link"', f'links = "{links}"'))

    async def scenario() -> None:
        async with spawn_cluster(ClusterSpec(system=str(tmp_path / "two_ports.toml"))) as cluster:
            await cluster.wait_for_consensus(20)
            async with cluster.partition([3]) as cut:
                await cluster.wait_for_leader(20, among=[1])
                await cluster.wait_until("node 3 alone", 20, lambda said: said[3][0].leader == 3 or None)
            assert cut.bit
            await cluster.wait_for_consensus(20)

    asyncio.run(scenario())
