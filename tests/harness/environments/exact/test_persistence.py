"""The same calls leave the same bytes after a power failure in `local`, in `exact` and in `explore`."""

import asyncio
import os
import random
import sys
from collections import Counter
from pathlib import Path

import pytest

import seatrial
from seatrial.engine.execution import PRIVATE, Settings, execute
from seatrial.harness.environments.local.linux.disk_faults import DiskCalls, unavailable
from seatrial.harness.environments.local.persistence import PAGE, Mode, Tree, surviving
from seatrial.harness.environments.local.process import Processes

pytestmark = [pytest.mark.slow, pytest.mark.full]
NEEDS_FILTER = pytest.mark.skipif(unavailable() is not None, reason=str(unavailable()))

PROGRAM = Path(__file__).with_name("programs") / "file_calls.py"
OLD, NEW = {"a": b"old"}, {"a": b"new"}
BLOCK = b"x" * PAGE
ALLOCATED = "ftruncate(f, 4096); fsync(f); "
REPLACED = "g = opened('b'); write(g, b'new'); fsync(g); rename('b', 'a'); "
SURVIVORS = {
    "write(f, b'newer')": OLD,
    "write(f, b'new'); fsync(f); write(f, b'er')": NEW,
    "write(f, b'new'); fdatasync(opened('a'))": NEW,
    "write(f, b'new'); fsync(opened('b'))": OLD | {"b": b""},
    "write(f, b'new'); call('sync_file_range', f, 0, 0, 7)": OLD,
    "write(f, b'new'); msync(f, MS_ASYNC)": OLD,
    "write(f, b'new'); write(opened('b'), b'x'); msync(f, MS_SYNC)": NEW | {"b": b""},
    "write(f, b'new'); posix_fallocate(f, 0, 9)": OLD,
    "write(f, b'new'); ftruncate(f, 2)": OLD,
    "posix_fallocate(f, 0, 9000); fsync(f); ftruncate(f, 1); pwrite(f, b'x', 5000)": {"a": b"old".ljust(9000, b"\0")},
    "write(f, b'new'); truncate('a', 2); fsync(opened('b'))": {"a": b"ol", "b": b""},
    "call('fallocate', f, PUNCH_HOLE, 0, 2)": OLD,
    "write(opened('a', O_TRUNC), b'new')": OLD,
    "write(opened('a', O_DSYNC), b'new')": NEW,
    "pwritev(f, [b'n', b'ew'], 0, RWF_DSYNC)": NEW,
    "write(f, b'new'); pwrite(opened('a', O_SYNC), b'x', 4096)": {"a": b"old".ljust(PAGE, b"\0") + b"x"},
    "write(opened('a', O_DIRECT), aligned(b'x' * 4096))": OLD,
    ALLOCATED + "write(opened('a', O_DIRECT), aligned(b'x' * 4096))": {"a": BLOCK},
    REPLACED: OLD | {"b": b"new"},
    "write(f, b'xx'); " + REPLACED: OLD | {"b": b"new"},
    REPLACED + "fsync(open('.', O_RDONLY))": NEW,
    "write(f, b'new'); write_during_sync(f, b'er', 3)": NEW,
    "submit((AIO_WRITE, f, b'new', 0, 0), (AIO_WRITE, f, b'er', 3, 0))": OLD,
    "submit((AIO_WRITE, f, b'new', 0, RWF_DSYNC), (AIO_WRITE, f, b'x', 4096, 0))": NEW,
    "submit((AIO_WRITE, f, b'new', 0, 0), (AIO_FSYNC, f, b'', 0, 0))": NEW,
    ALLOCATED + "submit((AIO_WRITE, opened('a', O_DIRECT), b'x' * 4096, 0, 0))": {"a": BLOCK},
}


def files_in(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def in_exact(scripts, engine, directory):
    source = Path(seatrial.__file__).parents[1]
    needed = (PROGRAM.parent, source, Path(sys.prefix), Path(sys.base_prefix))
    shares = sorted({str(path) for path in needed if path.parts[1] in PRIVATE})
    settings = Settings(seed=1, shares=shares, files_out=directory, environment={"PYTHONPATH": str(source)})
    output = []
    command = [sys.executable, "-S", str(PROGRAM), "--engine", *scripts]
    execution = execute(command, settings, output=output.append, engine=engine)
    assert (execution.failure, execution.status) == ("", 0), b"".join(output).decode()
    return {script: files_in(directory / str(number)) for number, script in enumerate(scripts)}


async def in_local(disks, data, run, delay_s):
    async with disks.hit(1, Counter(), on="sync", delay_s=delay_s):
        await run(lasting=True)
    cut = await disks.lose_writes(1, 0)
    assert not cut.counted["calls_unexamined"], cut.notes
    return files_in(data)


async def in_explore(disks, data, run, delay_s):
    recording = await disks.record(1, data, hold_s=delay_s, reads=False)
    await run(lasting=False)
    tree = Tree(surviving(await recording.finish(), Mode.ROLLBACK))
    return {path: tree.content(path) for path in tree.paths()}


async def under_filter(environment, scripts, root):
    processes = Processes(lambda process: None)
    disks = DiskCalls(processes, root / "disks")

    async def survivors(script, data):
        async def run(lasting):
            argv = disks.wrap(1, data, [sys.executable, "-I", "-S", str(PROGRAM), script], lasting=lasting)
            node = processes.spawn("node", argv, environment={}, cwd=data, logs=root, inherited=disks.inherited)
            assert await asyncio.wait_for(node.wait(), 60) == 0, node.log_tail()

        data.mkdir()
        (data / "a").write_bytes(b"old")
        return await environment(disks, data, run, 0.2 if "during" in script else 0)

    try:
        return {script: await survivors(script, root / f"data-{number}") for number, script in enumerate(scripts)}
    finally:
        await processes.close()
        disks.close()


def rows_for(directory):
    """Return the table, without O_DIRECT if the file system lacks it, as a tmpfs does before Linux 6.6."""
    try:
        os.close(os.open(directory, os.O_TMPFILE | os.O_RDWR | os.O_DIRECT))
    except OSError:
        return {script: files for script, files in SURVIVORS.items() if "O_DIRECT" not in script}
    return SURVIVORS


def test_the_table_holds_in_exact(engine, tmp_path):
    rows = rows_for("/dev/shm") | {"write(f, b'new'); sync()": NEW, "write(f, b'new'); call('syncfs', f)": NEW}
    assert in_exact(rows, engine, tmp_path) == rows


@NEEDS_FILTER
def test_the_table_holds_in_local(tmp_path):
    rows = rows_for(tmp_path)
    assert asyncio.run(under_filter(in_local, rows, tmp_path)) == rows


@NEEDS_FILTER
def test_the_table_holds_in_explore_which_offers_no_linux_aio(tmp_path):
    rows = {script: files for script, files in rows_for(tmp_path).items() if "submit" not in script}
    assert asyncio.run(under_filter(in_explore, rows, tmp_path)) == rows


def generate_script(rng):
    steps = ["g = opened('b')"]
    for _ in range(rng.randint(2, 9)):
        file = rng.choice("ffg")
        name = rng.choice("ab")
        offset = rng.choice([0, 2, 4090, 4096, 9000])
        size = rng.choice([1, 10, 5000])
        byte = rng.choice(b"\0\0tuvwxyz")
        data = f"bytes([{byte}]) * {size}"
        flag = rng.choice(["0", "0", "RWF_DSYNC", "RWF_APPEND"])
        choices = [
            f"write({file}, {data})",
            f"pwritev({file}, [{data}], {offset}, {flag})",
            f"submit((AIO_WRITE, {file}, {data}, {offset}, {flag}))",
            f"write(opened('{name}', {rng.choice(['O_APPEND', 'O_TRUNC', 'O_DSYNC'])}), {data})",
            f"ftruncate({file}, {offset})",
            f"call('fallocate', {file}, {rng.choice(['0', '1', 'PUNCH_HOLE'])}, {offset}, {size})",
            f"fsync({file})",
            f"opened('{name}'); rename('{name}', '{rng.choice('abc')}')",
        ]
        steps.append(rng.choice(choices))
    return "; ".join(steps)


@NEEDS_FILTER
@pytest.mark.parametrize("first", range(0, 300, 60))
@pytest.mark.sampled(1)
def test_generated_calls_leave_the_same_bytes_in_exact_and_in_local(first, engine, tmp_path):
    scripts = [generate_script(random.Random(seed)) for seed in range(first, first + 60)]
    exact = in_exact(scripts, engine, tmp_path)
    local = asyncio.run(under_filter(in_local, scripts, tmp_path))
    assert [script for script in scripts if exact[script] != local[script]] == []


def test_the_engine_writes_back_the_largest_file_when_its_memory_is_used_up(engine, tmp_path):
    script = "write(f, b'new'); g = opened('b')\nfor n in range(300): pwrite(g, b'%3d ' % n * (1 << 18), 0)"
    files = in_exact([script], engine, tmp_path)[script]
    assert (files["a"], files["b"][:3]) == (b"old", b"256")
