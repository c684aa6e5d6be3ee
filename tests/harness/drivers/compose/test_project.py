"""A Compose file is reduced to services and groups, and generated plans cover every group."""

import pytest

from seatrial.harness.drivers.compose import project
from seatrial.harness.drivers.compose.addresses import Addresses
from seatrial.harness.drivers.compose.databases import found_databases, named_databases
from seatrial.harness.drivers.compose.driver import ComposeDriver
from seatrial.harness.drivers.compose.groups import groups_of, named_services
from seatrial.harness.drivers.compose.service import COMPLETED
from seatrial.harness.environments.containers.runtime.users import IDS, IdMap
from seatrial.harness.faults.episodes import Setting
from seatrial.harness.faults.plan import FaultPlan, every_kind, parse_kinds
from seatrial.harness.faults.planner import generate_episodes


def parsed(services, **rest):
    services = {name: {"image": "app", **fields} for name, fields in services.items()}
    return project.parse({"name": "shop", "services": services, **rest}, {"TOKEN": "text"})


def after(name, condition="service_started"):
    return {"depends_on": {name: {"condition": condition}}}


@pytest.mark.parametrize(
    ("services", "groups"),
    [
        ({"n10": {}, "n9": {}, "init": {}, "client": {"image": "other"}}, "n9 n10 | client | init"),
        ({"primary": {}, "secondary": {}, "proxy": {"image": "other"}}, "primary secondary | proxy"),
        ({"app": {"image": "other", **after("db")}, "db": after("init", COMPLETED), "init": {}}, "db | app"),
        ({"bus": {}, "bus-1": after("bus"), "bus-2": after("bus")}, "bus bus-1 bus-2"),
        ({"etcd1": {}, "etcd2": {}, "etcd3": {}, "pg1": {}, "pg2": {}}, "pg1 pg2 | etcd1 etcd2 etcd3"),
        ({"a1": {}, "a2": {}, "b1": after("a1"), "b2": after("a1")}, "b1 b2 | a1 a2"),
        ({"s1-a": {}, "s1-b": {}, "s2-a": {}, "s2-b": {}}, "s1-a s1-b | s2-a s2-b"),
        ({"web": {"command": ["serve"]}, "worker": {"command": ["work"], "scale": 2}}, "worker-1 worker-2 | web"),
    ],
)
def test_every_long_running_service_is_in_a_group(services, groups):
    assert " | ".join(map(" ".join, groups_of(parsed(services).services))) == groups


def test_the_user_can_choose_the_replicas():
    services = parsed({"a": {"deploy": {"replicas": 2}}, "store": {}}).services
    assert named_services(services, "store, a") == ["store", "a-1", "a-2"]
    with pytest.raises(ValueError, match="did you mean 'store'"):
        named_services(services, "stor")


def test_a_key_is_rejected_only_if_it_changes_the_meaning():
    harmless = {"mem_limit": "1", "ulimits": {"nofile": 9}, "build": {}, "labels": {}}
    assert parsed({"a": harmless, "b": harmless}).ignored == ["mem_limit"]
    with pytest.raises(ValueError, match=r"(?s)a: `network_mode: host`.*a: `pid`.*b: `devices`"):
        parsed({"a": {"network_mode": "host", "pid": "host"}, "b": {"devices": []}})
    with pytest.raises(ValueError, match="the limit is 90"):
        parsed({"a": {"scale": 10**9}})
    with pytest.raises(ValueError, match="key is external"):
        parsed({"a": {"secrets": [{"source": "key"}]}}, secrets={"key": {"external": True}})


def test_a_service_without_an_image_uses_the_one_that_compose_builds():
    assert project.parse({"name": "shop", "services": {"web": {"build": {}}}}).services["web"].image == "shop-web"


@pytest.mark.parametrize(
    ("policy", "expected"),
    [("no", "---"), ("always", "+++"), ("unless-stopped", "+++"), ("on-failure", "-++"), ("on-failure:2", "-+-")],
)
def test_restart_policies(policy, expected):
    service = parsed({"a": {"restart": policy}}).services["a"]
    assert "".join("-+"[service.restarts_after(*case)] for case in ((0, 0), (1, 1), (1, 2))) == expected


def test_addresses_come_from_the_declared_subnet_and_a_link_is_private():
    services = {
        "a": {"networks": {"n": None}, "links": ["b:old"]},
        "b": {"networks": {"n": {"ipv4_address": "10.5.0.2"}}},
    }
    addresses = Addresses(parsed(services, networks={"n": {"ipam": {"config": [{"subnet": "10.5.0.0/16"}]}}}))
    assert addresses.of == {"a": ["10.5.0.3"], "b": ["10.5.0.2"]}
    assert [dict(addresses.hosts(name)).get("old") for name in "ab"] == ["10.5.0.2", None]


REDIS, POSTGRES = {"image": "redis:7"}, {"image": "library/postgres:16"}


def described(databases):
    return " ".join(f"{name}:{database.protocol}:{database.port}" for name, database in databases.items())


@pytest.mark.parametrize(
    ("services", "expected"),
    [
        ({"a": {"image": "mariadb", "expose": ["3306", "33060"]}}, "a:mysql:3306"),
        ({"a": {"image": "postgres-exporter"}}, ""),
        ({"a": REDIS | {"command": ["--tls-port", "1", "--port", "7000"]}}, "a:redis:7000"),
        ({"a": REDIS | {"expose": ["7000"]}}, ""),
        ({"a": POSTGRES | {"environment": {"WEB_PORT": "8000", "POSTGRES_PORT": "1"}}}, "a:postgres:5432"),
        ({"a": POSTGRES | {"environment": {"PGPORT": "5433"}}}, "a:postgres:5433"),
        (
            {"test": POSTGRES, "x": POSTGRES | {"command": ["-c", "wal_level=replica"]}},
            "test:postgres:5432 x:postgres:5432",
        ),
        ({"a": POSTGRES | {"command": ["sh", "-c", "psql -U postgres -h b"]}, "b": POSTGRES}, "b:postgres:5432"),
        ({"queue": REDIS, "sessions": REDIS}, "queue:redis:6379 sessions:redis:6379"),
        ({"a": REDIS, "b": REDIS | {"command": ["--replicaof", "a", "6379"]}, "c": POSTGRES}, "c:postgres:5432"),
        ({"a": REDIS, "b": REDIS | {"environment": {"REDIS_MASTER_HOST": "a"}}}, ""),
        ({"a": REDIS | {"scale": 2}}, ""),
    ],
)
def test_databases_are_recognized_by_their_image_and_settings(services, expected):
    assert described(found_databases(parsed(services).services)) == expected


@pytest.mark.parametrize(("line", "count"), [("replicaof a 6379", 0), ("# replicaof <masterip> <masterport>", 2)])
def test_replication_can_be_set_in_a_mounted_file_or_declared(line, count, tmp_path):
    (tmp_path / "redis.conf").write_text(line)
    mounts = {"volumes": [{"type": "bind", "source": str(tmp_path), "target": "/etc/redis"}]}
    services = parsed({"a": REDIS, "b": REDIS | mounts}).services
    assert len(found_databases(services)) == count
    assert not found_databases(services, replicas=["a", "b"])


def test_an_option_names_the_databases():
    services = parsed({"a": REDIS, "b": {}, "c": {}}).services
    assert described(named_databases(services, "a, b:mysql,c:redis:7")) == "a:redis:6379 b:mysql:3306 c:redis:7"
    assert not named_databases(services, "none")
    for text, error in {"d": "service", "b": "needs a protocol", "b:oracle": "protocol", "b:redis:0": "port"}.items():
        with pytest.raises(ValueError, match=error):
            named_databases(services, text)


@pytest.mark.slow
@pytest.mark.external
def test_an_override_file_is_merged(tmp_path):
    if project.parser() is None:
        pytest.skip(project.INSTALL)
    (tmp_path / "compose.yaml").write_text("services: {db: {image: 'postgres:17'}}")
    (tmp_path / "test.yaml").write_text("services: {db: {environment: {PGPORT: 5433}}}")
    assert (
        described(ComposeDriver(tmp_path / "compose.yaml", {"override": "test.yaml"}).databases) == "db:postgres:5433"
    )


@pytest.mark.parametrize("service", [0, 999, IDS - 1, IDS + 5])
def test_the_map_of_users_is_complete_and_gives_the_service_to_the_caller(service):
    ids = IdMap(service, 1000, 100_000)
    ranges = [map(int, line.split()) for line in ids.text().splitlines()]
    mapped = {inside + n: outside + n for inside, outside, count in ranges for n in range(count)}
    assert mapped == {number: 100_000 + number for number in range(IDS)} | {service: 1000}


@pytest.mark.full
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize(
    "kinds", ["kill,pause,partition", ",".join(every_kind(nodes=5, has={"links", "disks"}))], ids=len
)
def test_a_plan_covers_every_group_and_a_long_one_every_service(kinds, seed):
    groups = [{2: "a", 3: "b", 4: "c"}, {6: "cache"}]  # Node 5 runs the workload.
    setting = Setting(nodes=1, duration_range_us=(200_000, 3_000_000), tells_leader=False, service_groups=groups)

    def hit(seconds):
        plan = generate_episodes(parse_kinds(kinds), setting, duration_us=seconds * 10**6, seed=seed)
        assert FaultPlan.from_data(plan.to_data()) == plan
        return {(fault.kind, node) for fault in plan.faults if isinstance(fault.target, tuple) for node in fault.target}

    assert all(group.keys() & {node for _, node in hit(1)} for group in groups)
    long = hit(500)
    assert long >= {(kind, node) for kind in ("kill", "pause", "partition") for node in (2, 3, 4, 6)}
    assert 5 not in {node for _, node in long}
