"""The containers of a Compose project behave as Docker's do, and each is a fault target."""

import asyncio
import json
import os
import shlex
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from tests import warm

from seatrial.env import Rng
from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.drivers.compose import project
from seatrial.harness.drivers.toml_driver import output_of
from seatrial.harness.environments.containers.container import join_command
from seatrial.harness.environments.containers.images import fetch
from seatrial.harness.environments.containers.layers import BadImage
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.faults.base import choose_nodes, injected
from seatrial.harness.faults.network import Partition
from seatrial.harness.faults.targets import parse_target
from seatrial.history import OpType

pytestmark = [pytest.mark.slow, pytest.mark.external]

ENTRYPOINT = """#!/bin/sh -ex
if [ "$(id -u)" = 0 ]; then
  chown -R service /data
  exec setpriv --reuid=service --regid=service --clear-groups "$0"
fi
[ "$(id -u) $$ $(ulimit -n)" = "999 1 777" ]
chown service /data/seed
if [ -e "/proc/$HOST_PID" ] || kill -0 "$HOST_PID"; then exit 1; fi
[ "$(cat /run/secrets/key /setting /data/seed /source/file)" = "secret setting seed old" ]
echo new > /source/file
touch /source/nested/file /memory/file
if touch /fixed/file; then exit 1; fi
case "$(getent hosts "$HOSTNAME")" in 10.5.0.9*) ;; *) exit 1;; esac
echo first line
echo second line > /dev/stdout
exec redis-server --port 80 --save ''
"""
LIKE_DOCKER = """
services:
  app:
    image: app.tar
    environment: [HOST_PID]
    ulimits: {nofile: 777}
    mem_limit: 1g
    tmpfs: /memory
    secrets: [key]
    configs: [setting]
    volumes: [./source:/source, /source/nested, data:/data, ./outside:/fixed:ro]
    networks: {default: {ipv4_address: 10.5.0.9}}
volumes: {data: }
secrets: {key: {environment: KEY}}
configs: {setting: {content: "setting "}}
"""
APPLICATION = """
services:
  db:
    image: redis.tar
    command: redis-server --protected-mode no --save ''
    healthcheck: {test: redis-cli ping}
    restart: always
    init: true
  app:
    image: redis-client.tar
    command: [sh, -c, 'redis-server --port 80 --protected-mode no & redis-cli -h db blpop nothing 0; exit 1']
    ports: ["PUBLISHED:80"]
    depends_on: {db: {condition: service_healthy}}
    restart: on-failure
  setup: {image: redis-client.tar, command: id}
"""


@pytest.fixture
def compose(tmp_path):
    if project.parser() is None:
        pytest.skip(project.INSTALL)

    def write(text):
        (tmp_path / "compose.yaml").write_text(text)
        return str(tmp_path / "compose.yaml")

    return write


async def eventually(cluster, condition):
    async def check():
        if not condition():
            raise NoAnswer("the condition does not hold")

    await cluster.until_passes("the project", check)


@pytest.mark.parametrize("wrapper", ["", "unshare --map-user=1000 --map-group=1000"], ids=["as is", "one user ID"])
def test_a_container_behaves_as_in_docker_and_stays_in_its_root(wrapper, build, compose, tmp_path):
    for name in ("source", "outside"):
        (tmp_path / name).mkdir()
    (tmp_path / "source/file").write_text("old")
    (tmp_path / ".env").write_text(f'KEY="secret "\nHOST_PID={os.getpid()}')
    links = {
        "etc/hostname": f"-> /.seatrial-host{tmp_path}/outside/file",
        "etc/resolv.conf": f"-> /proc/{os.getpid()}/root{tmp_path}/outside/file",
        "work": f"-> {'../' * 20}{tmp_path}/outside/directory",
    }
    files = {"entrypoint": ENTRYPOINT, "data/seed": "seed ", **links}
    health = {"Test": ["CMD-SHELL", "redis-cli -p 80 ping && touch /tmp/checked"]}
    settings = {"Entrypoint": ["/entrypoint"], "Healthcheck": health, "ExposedPorts": {"80/tcp": {}}}
    build("app", ["redis-server", "redis-cli"], files=files, WorkingDir="/work", **settings)
    options = ["--compose", compose(LIKE_DOCKER), "--directory", "run", "--control", "127.0.0.1:0", "--json"]
    command = [*wrapper.split(), sys.executable, "-m", "seatrial", "up", *options, "--", "true"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=280)
    assert done.returncode == 0, done.stderr
    assert done.stderr.count("mem_limit") == 1
    assert "80" in json.loads(done.stdout)["nodes"][0]
    assert (tmp_path / "run/services/app/stdout.log").read_text().startswith("first line\nsecond line\n")
    assert (tmp_path / "run/services/app/container/changes/tmp/checked").stat().st_uid == os.getuid()
    assert [(path.name, path.read_text()) for path in (tmp_path / "source").iterdir()] == [("file", "old")]
    assert not any((tmp_path / "outside").iterdir())


def test_faults_reach_each_service_and_a_restart_policy_hides_no_crash(build, compose, tmp_path):
    (tmp_path / "redis-client.tar").symlink_to(build("redis", ["redis-server", "redis-cli"]))
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    system = compose(APPLICATION.replace("PUBLISHED", str(port)))

    async def scenario():
        async with spawn_cluster(ClusterSpec(system=system, clients=True)) as cluster:
            (app,) = await choose_nodes(parse_target("service:app"), cluster, Rng(1))
            await eventually(cluster, lambda: cluster.all_nodes == (1, app))
            assert await output_of(["redis-cli", "-p", str(port), "ping"], {}) == "PONG\n"
            assert [proxy.protocol for proxy in cluster.database_proxies] == ["redis"]

            redis = join_command(cluster.data_directory(app), ["redis-cli", "-h", "db"])
            await output_of([*redis, "rpush", "list", "7", "a b"], {})
            assert await cluster.database_proxies[0].select("LRANGE list 0 -1") == [(7,), ("a b",)]
            with pytest.raises(ValueError, match="read-only"):
                await cluster.database_proxies[0].select("DEL list")
            async with injected(Partition(peer="db", mode="reset"), cluster, [app], Rng(1)) as cut:
                assert cluster.connected_majority() is None
                with pytest.raises(NoAnswer):
                    await output_of([*redis, "ping"], {})
            assert cut.bit

            await cluster.kill(1)
            await eventually(cluster, lambda: cluster.node_state(app).incarnation > 1)
            await cluster.heal_everything(120)
            await cluster.until_passes("the application", lambda: output_of([*redis, "ping"], {}))
            assert cluster.crashes() == []

            crash = join_command(cluster.data_directory(1), ["sh", "-c", "kill -KILL 2"])
            await asyncio.to_thread(subprocess.run, crash, timeout=60)
            await eventually(cluster, lambda: cluster.node_state(1).incarnation > 2)
            assert [(exited.node, exited.cause) for exited in cluster.crashes()] == [(1, None)]

    asyncio.run(scenario())


def test_a_kill_ends_a_command_without_blaming_it(build, compose):
    record = {"assert_type": "always", "message": "m", "hit": True, "must_hit": True, "condition": False}
    report = f"echo '{json.dumps({'antithesis_assert': record})}' >> $ANTITHESIS_OUTPUT_DIR/sdk.jsonl"
    scripts = {"anytime_fail": "exit 3", "anytime_wait": f"{report}; sleep 600"}
    build("db", files={f"opt/antithesis/test/v1/main/{name}": f"#!/bin/sh\n{text}" for name, text in scripts.items()})
    system = compose("services: {db: {image: db.tar, command: sleep 600}}")

    async def scenario():
        async with spawn_cluster(ClusterSpec(system=system)) as cluster:
            failing, waiting = cluster.templates.commands()
            assert (await cluster.templates.run(failing)).value[0]["status"] == 3
            running = asyncio.create_task(cluster.templates.run(waiting))
            await eventually(cluster, cluster.assertions)
            await cluster.kill(1)
            assert (await running).type is OpType.INFO
            assert [one.outcome for one in cluster.assertions()] == ["failed"]

    asyncio.run(scenario())


def test_an_image_of_another_architecture_is_refused(build):
    with pytest.raises(BadImage, match="it is for linux/s390x"):
        fetch(f"docker-archive:{build('app', architecture='s390x')}")


def test_an_application_on_the_host_is_explored_on_the_databases_of_a_project(build, compose, tmp_path):
    pytest.importorskip("psycopg")
    pytest.importorskip("redis")
    build("cache", ["redis-server", "redis-cli"])
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    system = compose("services: {index: {image: cache.tar, command: redis-server --port 7000 --protected-mode no}}")
    (tmp_path / "ports.yaml").write_text(f"services: {{index: {{ports: ['{port}:7000']}}}}")
    service = shlex.join([sys.executable, str(Path(__file__).parents[3] / "applications/order_service.py"), "indexed"])
    command = [*warm.SEATRIAL, "explore", "--system", system, "--system", "postgres"]
    command += ["--option", "override=ports.yaml", "--option", "databases=index:redis", "--faults", "drop-response"]
    command += ["--app", f"REDIS_URL=redis://127.0.0.1:{port} {service}", "--request", "http://127.0.0.1:{port}/{n}"]
    command += ["--results", "index: SMEMBERS orders", "--results", "SELECT id FROM orders", "--settle", "0.5s"]
    done = warm.run(command, cwd=tmp_path, timeout=280)
    assert done.stdout.startswith("VALID  2 faults at 2 commits"), done.stdout + done.stderr
