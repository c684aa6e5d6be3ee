"""Nodes run from images, and faults reach them."""

import asyncio
import json
import subprocess
import sys
from pathlib import Path

import pytest

from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.drivers.registry import by_name
from seatrial.harness.environments.containers.container import join_command
from seatrial.harness.environments.spawn import spawn_cluster

# Like the entrypoints of published images, this changes the owner of the volume and switches user if it runs as root.
ENTRYPOINT = """#!/bin/sh
set -e
if [ "$(id -u)" = 0 ]; then
  chown -R service /data
  exec setpriv --reuid=service --regid=service --clear-groups "$0" "$@"
fi
exec "$@"
"""
SERVICE = {"Entrypoint": ["/entrypoint"], "Volumes": {"/data": {}}, "WorkingDir": "/data"}
CLIENT = """
import asyncio
from seatrial.api import Client

class Registers(Client):
    writer = None

    async def open(self):
        self.reader, self.writer = await asyncio.open_connection(*self.node.address())

    async def close(self):
        if self.writer:
            self.writer.close()

    async def read(self, key):
        self.writer.write(f"GET {key}\\r\\n".encode())
        size = await self.reader.readline()
        assert size[:1] == b"$", size
        return None if size == b"$-1\\r\\n" else int(await self.reader.readline())

    async def write(self, key, value):
        self.writer.write(f"SET {key} {value}\\r\\n".encode())
        assert await self.reader.readline() == b"+OK\\r\\n"
"""


def real(test):
    return pytest.mark.slow(pytest.mark.external(test))


def describe(directory, text):
    (directory / "system.toml").write_text(f'name = "s"\n{text}')
    return str(directory / "system.toml")


def inside(cluster, node, script):
    done = subprocess.run(
        join_command(cluster.data_directory(node), ["sh", "-c", script]), capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


def redis_system(build, directory, appendfsync):
    build("redis", ["redis-server", "redis-cli"], files={"entrypoint": ENTRYPOINT}, **SERVICE)
    (directory / "client.py").write_text(CLIENT)
    command = ["redis-server", "--protected-mode", "no", "--appendonly", "yes", "--appendfsync", appendfsync]
    return describe(directory, f'image = "redis.tar"\ncommand = {json.dumps(command)}\nports = {{peer = 6379}}\n')


def seatrial(directory, *arguments):
    command = [
        sys.executable,
        "-m",
        "seatrial",
        *arguments,
        "--client",
        "client.py:Registers",
        "--nodes",
        "1",
        "--json",
    ]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=280)
    assert done.returncode in (0, 1), done.stdout + done.stderr
    return json.loads(done.stdout)


@real
def test_a_container_has_the_settings_of_its_image_from_a_registry(build, registry, tmp_path, monkeypatch):
    script = 'trap "touch stopped; exit" USR1; redis-server --port 7000 & touch ready; while :; do sleep 0.1 || :; done'
    files = {"entrypoint": ENTRYPOINT, "data/seed": "seeded"}
    settings = {"Cmd": ["sh", "-c", script], "Env": ["A=image", "B=image"], "StopSignal": "SIGUSR1"}
    archive, name = build("app", ["redis-server"], files=files, **SERVICE, **settings), f"{registry}/app:1"
    push = ["skopeo", "copy", "--dest-tls-verify=false", "--digestfile", tmp_path / "digest"]
    subprocess.run([*push, f"docker-archive:{archive}", f"docker://{name}"], check=True)
    rest = 'ports = {peer = 7000}\nenvironment = {B = "node {node}"}\nhealth = {command = ["cat", "ready"]}\n'
    monkeypatch.setenv("C", "host")

    async def scenario():
        with pytest.raises(CannotRunHere, match=r"app:12 cannot be fetched: .*manifest unknown"):
            async with spawn_cluster(ClusterSpec(system=describe(tmp_path, f'image = "{name}2"\n{rest}'))):
                pass
        driver = by_name(describe(tmp_path, f'image = "{name}"\n{rest}'), None, {})
        async with spawn_cluster(ClusterSpec(nodes=2), driver=driver) as cluster:
            assert driver.image_digests == {f"docker://{name}": (tmp_path / "digest").read_text()}
            seen = inside(cluster, 2, "echo $A $B $C $HOSTNAME; id -u; id -g; cat seed; touch /changed")
            assert seen == ["image", "node", "2", "node2", "999", "998", "seeded"]
            assert inside(cluster, 2, "getent hosts node1")[0] == cluster.addresses(1).address().host
            await cluster.terminate(2)
            volume = cluster.data_directory(2) / "volumes/data"
            assert (volume / "stopped").exists()
            (volume / "ready").unlink()
            await cluster.start(2)
            assert [inside(cluster, node, "find / -maxdepth 1 -name changed") for node in (1, 2)] == [[], ["/changed"]]
            await cluster.kill(2)
            await cluster.wipe(2)
            await cluster.start(2)
            assert inside(cluster, 2, "find / /data -maxdepth 1 -name changed -o -name stopped") == []

    asyncio.run(scenario())


@real
@pytest.mark.parametrize(("appendfsync", "validity"), [("no", "INVALID"), ("always", "VALID")])
def test_a_power_failure_loses_what_redis_in_an_image_did_not_sync(appendfsync, validity, build, tmp_path):
    system = redis_system(build, tmp_path, appendfsync)
    arguments = ("--workload", "set", "--faults", "power-failure", "--duration", "4s", "--rate", "60", "--seed", "1")
    verdict = seatrial(tmp_path, "run", "--system", system, *arguments)
    assert verdict["validity"] == validity, verdict
    assert verdict["versions"][f"docker-archive:{tmp_path}/redis.tar"].startswith("sha256:")


@real
@pytest.mark.parametrize(("appendfsync", "validity"), [("no", "INVALID"), ("always", "VALID")])
@pytest.mark.sampled(1)
def test_redis_in_an_image_is_explored(appendfsync, validity, build, tmp_path):
    system = redis_system(build, tmp_path, appendfsync)
    verdict = seatrial(
        tmp_path, "explore", "--system", system, "--faults", "power", "--operations", "3", "--budget", "25s"
    )
    assert verdict["validity"] == validity, verdict


@real
def test_postgres_starts_although_its_entrypoint_switches_user(build, tmp_path):
    if not (found := sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))):
        pytest.skip("Debian's PostgreSQL is not installed")
    home = found[-1].parents[1]
    script = ENTRYPOINT.replace('exec "$@"', '[ -s /data/PG_VERSION ] || initdb --no-sync --no-locale\nexec "$@"')
    settings = {"Cmd": ["postgres", "-k", "/tmp"], "Env": [f"PATH={home}/bin:/usr/bin", "PGDATA=/data"]}
    trees = [str(home / "bin"), f"/usr/share/postgresql/{home.name}", "/usr/share/zoneinfo/Etc"]
    trees += [str(path) for name in ("plpgsql", "dict_snowball") for path in home.glob(f"lib/{name}.so")]
    build("postgres", trees=trees, files={"entrypoint": script}, StopSignal="SIGINT", **SERVICE, **settings)
    text = 'image = "postgres.tar"\nports = {peer = 5432}\n'
    text += 'health = {command = ["pg_isready", "-h", "/tmp"]}\nstart_timeout = 120'

    async def scenario():
        async with spawn_cluster(ClusterSpec(system=describe(tmp_path, text), nodes=1)) as cluster:
            assert inside(cluster, 1, "psql -h /tmp -Atc 'select current_user' postgres") == ["service"]
            assert (await cluster.terminate(1, 60)).exit_status == 0
            assert "fast shutdown" in cluster.log_tail(1)

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "command is missing"),
        ('command = ["a"]\nuser = "b"', "user requires image"),
        ('image = "a"\ndata = ["b"]', "absolute"),
    ],
)
def test_a_wrong_description_is_rejected(text, error, tmp_path):
    with pytest.raises(ValueError, match=error):
        by_name(describe(tmp_path, f"ports = {{peer = 7000}}\n{text}"), None, {})
