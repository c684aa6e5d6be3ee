"""What a release documented and stored, in `COMMIT.zip`, is there in every later one.

The archive holds its README.md, docs/ and examples/ (`tests/docs/test_documented_commands.py` runs their commands),
data/ of a cluster of three nodes that was stopped, and run/, the directory of a trial in the simulator.  A release is
added as an archive of the same under its commit's name.
"""

from __future__ import annotations

import ast
import asyncio
import io
import json
import re
import signal
import subprocess
import zipfile
from pathlib import Path

import httpx
import pytest
from confluent_kafka import OFFSET_INVALID, Consumer, TopicPartition
from tests import warm

from seatrial.scenario import local

ROOT = Path(__file__).parents[2]
NAME = re.compile(r"^\| `([^`(]+)", flags=re.MULTILINE)  # what a row of a table is about
KEY = re.compile(r"^ *(\[[a-z]+\]|[a-z_]+ =)", flags=re.MULTILINE)  # of a system's file


@pytest.fixture(params=sorted(Path(__file__).parent.glob("*.zip")), ids=lambda path: path.stem)
def release(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    zipfile.ZipFile(request.param).extractall(tmp_path)
    return tmp_path


# The data in this archive has the contents that `assert_all_is_there` expects. test_aaf3af6.py checks the later data.
FIRST_RELEASE = pytest.mark.parametrize(
    "release", [Path(__file__).with_name("2e84b85.zip")], ids=["2e84b85"], indirect=True
)


# Later releases have an api.txt that lists the parameters too.
@pytest.mark.parametrize(
    "release", [Path(__file__).with_name(f"{commit}.zip") for commit in ("2e84b85", "aaf3af6")], indirect=True
)
def test_each_option_key_name_and_field_of_the_reference_is_there(release: Path) -> None:
    was = (release / "docs/reference.md").read_text()
    today = "\n".join(page.read_text() for page in (ROOT / "docs/reference").glob("*.md"))
    for pattern in (NAME, KEY):
        before, now = ({name for found in pattern.findall(text) for name in found.split(", ")} for text in (was, today))
        assert len(before) > 10
        assert not before - now
    for line in (line for line in was.splitlines() if line.startswith("Fields: ")):
        fields = set(re.findall(r"`(\w+)`", line))
        blocks = re.findall(r"```python\n(.*?)```", today, flags=re.DOTALL)
        assert any(fields <= set(re.findall(r"^(\w+):", block, flags=re.MULTILINE)) for block in blocks), line


def test_each_import_that_the_pages_show_works(release: Path) -> None:
    pages = [path.read_text() for path in (release / "README.md", *(release / "docs").rglob("*.md"))]
    blocks = re.findall(r"```python\n(.*?)```", "\n".join(pages), flags=re.DOTALL)
    blocks = [block for block in blocks if "import " in block]  # the others may be signatures
    sources = [*blocks, *(path.read_text() for path in (release / "examples").glob("*.py"))]
    imports = [node for source in sources for node in ast.walk(ast.parse(source)) if isinstance(node, ast.ImportFrom)]
    shown = {
        (node.module, name.name) for node in imports for name in node.names if str(node.module).startswith("seatrial")
    }
    assert len(shown) > 10
    optional = set()
    for module, name in shown:
        try:
            exec(f"from {module} import {name}")
        except ModuleNotFoundError as error:
            if str(error.name).startswith("seatrial"):
                raise
            optional.add(error.name)
    if optional:
        pytest.skip(f"some imports need the client libraries of named systems: {', '.join(sorted(optional))}")


@pytest.mark.slow
@pytest.mark.full
@FIRST_RELEASE
def test_a_stored_run_is_shown_judged_and_replayed(release: Path) -> None:
    stored = json.loads((release / "run/verdict.json").read_text())
    for words in (
        ["report", "run"],
        ["check", "run/history.jsonl", "--model", "kv"],
        ["run", "run/trial.toml", "--out", "again"],
    ):
        done = warm.run([*warm.SEATRIAL, *words], cwd=release, timeout=60)
        assert done.returncode == 0, done.stderr
    again = json.loads((release / "again/verdict.json").read_text())
    assert stored["validity"] == again["validity"] == "VALID"
    assert stored.keys() <= again.keys()


@pytest.mark.slow
@pytest.mark.full
@FIRST_RELEASE
def test_stored_data_is_served(release: Path) -> None:
    with warm.Process([*warm.SEATRIAL, "up", "--directory", "data"], cwd=release) as process:
        said = ""
        while "bootstrap.servers=" not in said:
            said += (line := process.stdout.readline())
            assert line, said
        http = re.findall(r"http://[\d.:]+", said)[0]
        servers = said.rpartition("bootstrap.servers=")[2].strip()
        assert_all_is_there(servers, http)
        assert process.stop(signal.SIGINT) == 0


@pytest.mark.slow
@pytest.mark.full
@FIRST_RELEASE
def test_one_node_after_the_other_is_upgraded_under_load(
    release: Path, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    commit = request.node.callspec.params["release"].stem
    archive = subprocess.run(["git", "archive", "--format=zip", commit, "src"], cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.skip(f"the sources of {commit} are not in this checkout's history")
    zipfile.ZipFile(io.BytesIO(archive.stdout)).extractall(release)

    async def upgrade() -> None:
        async with local(directory=release / "data", boot=False) as cluster:
            with monkeypatch.context() as old:
                old.setenv("PYTHONPATH", str(release / "src"))
                old.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
                await cluster.start_all()
            assert (release / "src/seatrial/server/__pycache__").exists(), "it is the release that runs"
            async with cluster.traffic(kv=True, log=True) as traffic:
                for node in cluster.nodes:
                    await traffic.progress(more=50, timeout=60)
                    await cluster.restart(node)
                    await cluster.members.transfer(
                        node, group=cluster.kv.group, timeout=60
                    )  # old nodes follow a new one
                await traffic.progress(more=50, timeout=60)
            await traffic.assert_valid()
            assert not cluster.crashes()
            assert_all_is_there(str(cluster.bootstrap_servers), cluster.addresses(1).http)

    asyncio.run(upgrade())


def assert_all_is_there(servers: str, http: str) -> None:
    """300 records in each of two topics, a group's offsets, and 100 keys."""
    settings = {"group.id": "billing", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = Consumer({"bootstrap.servers": servers, **settings})
    for topic, partitions in (("shop-orders", 3), ("audit-log", 1)):
        for partition in range(partitions):
            numbers = range(partition, 300, partitions)
            consumer.assign([TopicPartition(topic, partition, 0)])
            records = consumer.consume(len(numbers) + 1, timeout=20)[:-1]
            assert [record.value() for record in records] == [
                f"{topic} value {number} {'é' * (number % 40)}".encode() for number in numbers
            ]
            assert [record.timestamp()[1] for record in records] == [1_700_000_000_000 + n for n in numbers]
    committed = consumer.committed([TopicPartition("shop-orders", partition) for partition in range(3)], timeout=60)
    assert [offset.offset for offset in committed] == [50, 100, OFFSET_INVALID]
    consumer.close()
    with httpx.Client(base_url=http, follow_redirects=True) as client:
        for number in range(100):
            assert client.get(f"/api/v1/kv/key-{number}").text == f"value {number} ünï"
