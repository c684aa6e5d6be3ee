"""No command stores a planted secret, whether that is in a variable or in a file, and the results still replay."""

import gzip
import io
import json
import os
import shutil
import subprocess
import sys
import tarfile
import zipfile

import pytest
import zstandard
from tests import warm
from tests.harness.environments.containers.conftest import build as build

from seatrial.api import password
from seatrial.harness.drivers.compose.project import INSTALL, parser

pytestmark = [pytest.mark.slow, pytest.mark.full]

MARK = b"FAKE-"
VARIABLES = {"DEPLOY_TOKEN": "FAKE-token-0001", "COLOR": "FAKE-color-0002"}
FILES = {
    "closed.txt": "FAKE-closed-0003\n",
    "ignored.txt": "FAKE-ignored-0004\n",
    "deploy.pem": f"FAKE-key-0005\n-----BEGIN PRIVATE KEY-----\nFAKE{'A' * 60}\n-----END PRIVATE KEY-----\n",
}
STORE = """
import os, sys
from http.server import BaseHTTPRequestHandler, HTTPServer

_, data, address, *files = sys.argv
secrets = [os.environ["DEPLOY_TOKEN"], *(open(name).read() for name in files)]

values = {}

class Forgetful(BaseHTTPRequestHandler):
    def do_PUT(self):
        values[self.path.partition("?")[0]] = self.rfile.read(int(self.headers["content-length"] or 0))
        with open(f"{data}/log", "a") as log:
            log.write("a write that is never read\\n")
        self.answer(200)

    def do_GET(self):
        path = self.path.partition("?")[0]
        self.answer(200 if path in ("/ping", *values) else 404, values.get(path, b""))

    def answer(self, status, body=b""):
        self.send_response(status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

host, port = address.split(":")
HTTPServer((host, int(port)), Forgetful).serve_forever()
"""
SYSTEM = """
name = "forgetful"
command = ["python3", "-IS", "{here}/store.py", "{data_dir}", "{peer_address}",
           "{here}/closed.txt", "{here}/ignored.txt", "{here}/deploy.pem"]  # It also reads $DEPLOY_TOKEN.
node_count = 1
ports.peer = 7000
endpoints.http = "http://{peer_address}"
health.url = "http://{peer_address}/ping"
"""
COMPOSE = """
services:
  app:
    image: app.tar
    command: [sh, -c, '[ -n "$$COLOR" ] && cat /run/secrets/key /app/*.* > /dev/null && touch /app/new && sleep 600']
    environment: {COLOR: "${COLOR}"}
    healthcheck: {test: '[ -n "$$COLOR" ] && [ -e /app/new ]'}
    secrets: [key]
    volumes: [".:/app"]
secrets: {key: {environment: DEPLOY_TOKEN}}
"""
LOG_IN = """
import asyncio, os, sys
from urllib.parse import urlsplit

def log_in(url):
    if url.startswith("amqp"):
        import aio_pika

        async def connect():
            await (await aio_pika.connect(url)).close()

        asyncio.run(connect())
    elif url.startswith("mysql"):
        import pymysql
        parts = urlsplit(url)
        pymysql.connect(host=parts.hostname, port=parts.port, user=parts.username, password=parts.password).close()
    else:
        import psycopg
        psycopg.connect(url).close()

url = os.environ.get("AMQP_URL") or os.environ["DATABASE_URL"]
os.environ.pop("PGPASSWORD", None)
log_in(url)
for guess in ("", "guest"):
    try:
        log_in(url.replace(urlsplit(url).password, guess))
    except Exception as error:
        print(error)
    else:
        sys.exit(f"the password {guess!r} was accepted")
"""
TRIAL = "--system store.toml --workload set --faults kill --duration 2s --rate 10 --seed 1"
READER = f"cksum {' '.join(FILES)}; echo $DEPLOY_TOKEN | cksum; exit 1"


def unpacked(data):
    """Yield the data, and the contents of each archive in it."""
    yield data
    if data.startswith(b"\x28\xb5\x2f\xfd"):
        yield from unpacked(zstandard.ZstdDecompressor().stream_reader(data).read())
    elif data.startswith(b"\x1f\x8b"):
        yield from unpacked(gzip.decompress(data))
    elif data.startswith(b"PK\3\4"):
        with zipfile.ZipFile(io.BytesIO(data)) as archive:
            yield from (part for name in archive.namelist() for part in unpacked(archive.read(name)))
    elif data[257:262] == b"ustar":
        with tarfile.open(fileobj=io.BytesIO(data)) as archive:
            yield from (part for one in archive if one.isfile() for part in unpacked(archive.extractfile(one).read()))


def leaks_in(directory, secret=MARK):
    files = [path for path in directory.rglob("*") if path.is_file()]
    assert files, f"nothing was stored in {directory}"
    return [str(path) for path in files if any(secret in part for part in unpacked(path.read_bytes()))]


class Project:
    """A checkout with the secrets. Its results go to the directory `out` beside it."""

    def __init__(self, parent):
        self.root, self.out = parent / "project", parent / "out"
        self.root.mkdir()
        for name, text in (FILES | {".gitignore": "ignored.txt\n", "store.py": STORE, "store.toml": SYSTEM}).items():
            (self.root / name).write_text(text)
        (self.root / "closed.txt").chmod(0o600)
        subprocess.run(["git", "init", "-q"], cwd=self.root, check=True)
        self.another_host = {"XDG_STATE_HOME": str(parent / "state"), "JOB": "another"}

    def run(self, status, words, *more, program=warm.SEATRIAL, variables=VARIABLES):
        command = [*program, *words.replace("OUT", str(self.out)).split(), *more]
        done = warm.run(command, cwd=self.root, env=os.environ | variables, timeout=550)
        assert done.returncode == status, done.stdout + done.stderr
        return done

    def delete_secrets(self):
        for name in FILES:
            (self.root / name).unlink()


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def test_the_search_for_secrets_looks_into_archives(project):
    shutil.make_archive(project.out / "packed", "gztar", project.root, "closed.txt")
    (project.out / "object").write_bytes(zstandard.compress(MARK * 99))
    assert len(leaks_in(project.out)) == 2


def test_stress(project, engine):
    project.run(1, "stress --runs 1 --jobs 1 --out OUT/found -- sh -c", READER)
    project.run(1, "verify OUT/found --jobs 1 --out OUT/verified", variables={})
    assert leaks_in(project.out) == []
    project.delete_secrets()
    assert "replayed exactly" in project.run(1, "run OUT/found", variables={}).stdout

    replayed = json.loads(project.run(2, "run OUT/found --json", variables=project.another_host).stdout)
    assert set(replayed["missing"]) - {"$XDG_STATE_HOME", "$GOFLAGS"} == {
        *(str(project.root / name) for name in FILES),
        "$DEPLOY_TOKEN",
        "$COLOR",
    }
    assert "deploy.pem" in replayed["reason"]
    for name, text in FILES.items():
        (project.root / name).write_text(text)
    project.run(1, "run OUT/found", variables=project.another_host | {"DEPLOY_TOKEN": VARIABLES["DEPLOY_TOKEN"]})


def test_another_host_replays_a_test_that_has_read_nothing_private(project, engine):
    project.run(1, "stress --runs 1 --jobs 1 --out OUT -- env WORKERS=2 sh -c", "cat store.toml; exit $WORKERS")
    shutil.rmtree(project.root / ".git")
    (project.root / "store.toml").unlink()
    assert "replayed exactly" in project.run(1, "run OUT", variables=project.another_host | {"COLOR": "red"}).stdout


def test_a_run_under_the_engine(project, engine):
    project.run(1, f"run {TRIAL} --env exact --out OUT/found")
    project.delete_secrets()
    assert "replayed exactly" in project.run(1, "run OUT/found --out OUT/again").stderr
    assert leaks_in(project.out) == []
    elsewhere = project.run(2, "run OUT/found --out OUT/elsewhere", variables=project.another_host)
    assert f"must supply {project.root}/closed.txt" in elsewhere.stderr


@pytest.mark.parametrize(
    "command",
    [
        f"run {TRIAL} --env local",
        "search --system store.toml --env local --faults kill --fail-fast --time-limit 60s --jobs 1 --seed 1",
        "explore --system store.toml --faults kill --operations 3 --jobs 1",
    ],
    ids=lambda command: command.split()[0],
)
def test_real_processes(command, project):
    # A driver may pass a secret on to its nodes under another name.
    (project.root / "store.toml").write_text(f'{SYSTEM}environment.LOGIN = "me:{VARIABLES["DEPLOY_TOKEN"]}"\n')
    project.run(1, f"{command} --out OUT")
    assert leaks_in(project.out) == []


def test_a_failed_test(project):
    (project.root / "test_store.py").write_text("async def test_fails(cluster):\n    assert not cluster.nodes\n")
    project.run(1, "--cluster-env=local --cluster-system=store.toml --cluster-directory=OUT", program=warm.PYTEST)
    assert leaks_in(project.out) == []


@pytest.mark.external
def test_compose(project, build):
    if parser() is None:
        pytest.skip(INSTALL)
    shutil.move(build("app"), project.root.parent / "app.tar")
    (project.root / "compose.yaml").write_text(COMPOSE.replace("app.tar", str(project.root.parent / "app.tar")))
    project.run(0, "up --compose compose.yaml --directory OUT --control 127.0.0.1:0 -- true")
    assert leaks_in(project.out) == [] and list(project.out.rglob("store.toml"))


@pytest.mark.external
@pytest.mark.parametrize("system", ["postgres", "patroni", "galera", "rabbitmq"])
def test_a_named_system_requires_a_password_that_is_not_stored(system, project):
    pytest.importorskip({"galera": "pymysql", "rabbitmq": "aio_pika"}.get(system, "psycopg"))
    (project.root / "log_in.py").write_text(LOG_IN)
    nodes = 1 if system == "rabbitmq" else 2
    project.run(
        0, f"up --system {system} --nodes {nodes} --directory OUT --control 127.0.0.1:0 --", sys.executable, "log_in.py"
    )
    assert leaks_in(project.out, password().encode()) == []
