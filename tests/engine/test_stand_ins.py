"""Writes below directories of another owner or group give the same results in the sandbox as on the host."""

import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from seatrial.engine.build import built

pytestmark = [pytest.mark.full, pytest.mark.skipif(os.geteuid() != 0, reason="only root can create such files")]
USER, OTHER_USER, SHARED_GROUP = 4321, 4322, 4323
OWNERS = [(USER, SHARED_GROUP), (OTHER_USER, SHARED_GROUP), (USER, USER), (OTHER_USER, OTHER_USER)]
OPERATIONS = [
    "open(D + '/new', 'w').write('new')",
    "open(D + '/old', 'a').write('more')",
    "os.truncate(D + '/old', 1)",
    "os.rename(D + '/old', D + '/renamed')",
    "os.rename(D + '/link', D + '/moved')",
    "os.remove(D + '/old')",
    "os.mkdir(D + '/made')",
    "os.utime(os.open(D + '/old', os.O_RDONLY))",
    "socket.socket(socket.AF_UNIX).bind(D + '/socket')",
    "print(open(D + '/old').read(), sorted(os.listdir(D)))",
]
DIRECTORIES = [".", "a", "a/b", "c", "../sibling"]
AS_USER = """
import json, os, subprocess, sys
from pathlib import Path
from seatrial.engine import command, stand_ins, stored
from seatrial.engine.schedules import Schedule
stand_ins.BYTES_MAX = int(sys.argv[1])
one = command.Command.here([sys.executable, "-I", "-S", "-c", sys.argv[2]])
scheduled = command.run(one, Schedule(1))
unscheduled = command.run_natively(one, timeout_s=300)
kept = stored.Stored.create(Path(os.environ["XDG_CACHE_HOME"], "found"), one, Schedule(1))
print(json.dumps({
    "scheduled": scheduled.output.decode(),
    "unscheduled": unscheduled.output.decode(),
    "denied": [[Path(each.path).name, each.cause.name] for each in scheduled.denials.unwritable],
    "replays": kept.is_exact(kept.replay()) and kept.outcome.digest == scheduled.digest,
    "host": subprocess.check_output(one.arguments, text=True),
}))
"""


@pytest.fixture
def project(engine):
    with tempfile.TemporaryDirectory() as name:
        root = Path(name)
        root.chmod(0o755)
        (root / "cache/seatrial/exact").mkdir(parents=True)
        shutil.copy(built(), root / "cache/seatrial/exact")
        for path in (root / "cache", *(root / "cache").rglob("*")):
            os.chown(path, USER, USER)
        (root / "checkout/.git").mkdir(parents=True)
        (root / "checkout/package").mkdir()
        yield root / "checkout/package"


def as_user(project, code, bytes_max=1 << 20):
    home = str(project.parents[1] / "cache")
    environment = {"HOME": home, "XDG_CACHE_HOME": home, "PYTHONDONTWRITEBYTECODE": "1"}
    identity = {"user": USER, "group": USER, "extra_groups": [SHARED_GROUP], "env": environment, "cwd": project}
    try:
        subprocess.run([sys.executable, "-c", "import seatrial"], check=True, capture_output=True, **identity)
    except (PermissionError, subprocess.CalledProcessError):
        pytest.skip("other users cannot read this installation")
    return json.loads(subprocess.check_output([sys.executable, "-c", AS_USER, str(bytes_max), code], **identity))


def test_generated_writes_succeed_and_fail_as_on_the_host(project):
    rng = random.Random(1)
    for name in DIRECTORIES:
        directory = project / name
        directory.mkdir(exist_ok=True)
        (directory / "old").write_text("old")
        (directory / "link").symlink_to("old")
        for path in (directory, directory / "old", directory / "link"):
            os.lchown(path, *rng.choice(OWNERS[:2] if path == directory else OWNERS[:3]))
        directory.chmod(0o775)
        (directory / "old").chmod(0o664)
    os.chown(project / "c", *OWNERS[3])
    steps = [(rng.choice(DIRECTORIES), rng.choice(OPERATIONS)) for _ in range(60)]
    code = f"""
import os, socket
for D, operation in {steps}:
    try: exec(operation)
    except OSError as error: print(D, operation, error.strerror)
"""
    seen = as_user(project, code)
    assert "Permission denied" in seen["host"]
    assert seen["scheduled"] == seen["unscheduled"] == seen["host"]
    assert seen["denied"] == []


def test_a_run_with_stand_ins_replays_from_its_bundle(project):
    (project / "data").write_text("old")
    for path in (project, project / "data"):
        os.chown(path, USER, SHARED_GROUP)
    seen = as_user(project, "import os; print(os.stat('data').st_mtime); print(open('data', 'a').write('new'))")
    assert seen["replays"] and seen["scheduled"] == seen["host"]


def test_a_file_that_is_too_large_for_a_stand_in_is_named(project):
    (project / "large").write_bytes(bytes(2000))
    os.chown(project / "large", USER, SHARED_GROUP)
    seen = as_user(project, "open('large', 'a')", bytes_max=1000)
    assert seen["denied"] == [["large", "FOREIGN_OWNER"]]
