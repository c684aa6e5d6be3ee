"""A failure replays, shrinks and opens in gdb in another place, without the files that it was recorded with."""

import json
import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest
from tests import warm

from seatrial.engine.bundle import ENGINE, Bundle
from seatrial.engine.execution import ORDER, PREPARED
from seatrial.engine.recording import Recording
from seatrial.harness.output.report.html import render
from seatrial.harness.output.rundir import RunDirectory

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(900), pytest.mark.usefixtures("engine")]

JOURNAL = Path(__file__).with_name("programs") / "journal.py"
FAULTS = [
    {"at_us": 200_000 + n * 400_000, "duration_us": 100_000, "kind": kind, "target": "one"}
    for n, kind in enumerate(["pause", "power-failure", "pause"])
]
KERNEL = os.environ.get("SEATRIAL_TEST_KERNEL")


def seatrial(directory, *arguments, **variables):
    command = [*warm.SEATRIAL, *arguments]
    environment = os.environ | variables
    done = warm.run(command, cwd=directory, env=environment, merged=True, timeout=880)
    assert "\nTraceback" not in done.stdout, done.stdout
    return done


def verdict_in(run):
    return json.loads((run / "verdict.json").read_text())


@pytest.fixture(scope="module")
def laptop(tmp_path_factory):
    """A directory with only the run directory `found`. The checkout in which that was recorded is gone."""
    checkout, laptop = tmp_path_factory.mktemp("checkout"), tmp_path_factory.mktemp("laptop")
    shutil.copy(JOURNAL, checkout)
    (checkout / "greeting").write_text("hello")
    (checkout / "plan.json").write_text(json.dumps(FAULTS))
    options = "--env exact --system journal.py:Journal --nodes 1 --workload set --option sync=no --plan plan.json"
    options += f" --option greeting={checkout}/greeting --duration 2s --rate 10 --seed 1 --out found"
    done = seatrial(checkout, "run", *options.split(), UNRELATED="unrelated-value")
    assert done.returncode == 1, done.stdout
    shutil.copytree(checkout / "found", laptop / "found", copy_function=shutil.copyfile)
    shutil.rmtree(checkout)
    return laptop


def test_a_foreign_bundle_replays_without_a_compiler_but_only_if_allowed(laptop, tmp_path):
    other_host = {"XDG_CACHE_HOME": str(tmp_path), "PATH": str(tmp_path)}
    for command in (("run", "found/trial.toml"), ("debug", "found")):
        refused = seatrial(laptop, *command, **other_host)
        assert (refused.returncode, "--allow-code" in refused.stdout) == (64, True), refused.stdout
    assert not list(tmp_path.iterdir())
    done = seatrial(laptop, "run", "found/trial.toml", "--allow-code", "--out", "again", **other_host)
    assert (done.returncode, "replayed exactly" in done.stdout) == (1, True), done.stdout
    assert verdict_in(laptop / "found")["replay"] == "seatrial run found/trial.toml"
    checkers = {one["checker"]: one["validity"] for one in verdict_in(laptop / "again")["checkers"]}
    assert checkers["replay"] == "VALID"
    for name in ("history.jsonl", "faults.jsonl", "nodes/1/data/journal"):
        assert (laptop / "again" / name).read_bytes() == (laptop / "found" / name).read_bytes()
    assert "unrelated-value" not in "".join(path.read_text() for path in (laptop / "found").rglob("*.json"))


def test_without_the_bundle_the_missing_file_is_noticed(laptop):
    done = seatrial(laptop, "run", "found/trial.toml", "--no-bundle", "--out", "without")
    assert (done.returncode, "not a replay" in done.stdout) == (2, True), done.stdout


def test_until_keeps_the_files_and_calls_of_that_moment(laptop):
    done = seatrial(laptop, "run", "found/trial.toml", "--until", "0.55s", "--out", "early")
    assert done.returncode == 0, done.stdout
    assert (laptop / "early/nodes/1/data/journal").stat().st_size > 0
    calls = (laptop / "early/calls.log").read_text().splitlines()
    assert 0.35 < float(calls[-1].split()[0]) <= 0.551
    assert any(" node 1 " in call and " write(" in call for call in calls)


def test_until_is_refused_if_the_settings_differ(laptop):
    done = seatrial(laptop, "run", "found/trial.toml", "--until", "1s", "--seed", "2", "--out", "other")
    assert (done.returncode, "the settings differ" in done.stdout) == (64, True), done.stdout


def test_the_timeline_shows_when_the_failure_became_inevitable(laptop, tmp_path):
    run = RunDirectory(laptop / "found")
    verdict = verdict_in(run.root) | {"inevitable_ns": [500_000_000, 580_000_000]}
    page = render(run, verdict, to=tmp_path / "page.html").read_text()
    assert "the failure became inevitable between 0.500 s and 0.580 s" in page
    assert "the failure became inevitable" not in run.report.read_text()


def test_the_report_and_the_logs_show_messages_paths_and_peers(laptop):
    assert re.search(
        r"Messages around the first anomaly.*&gt; node 1:", (laptop / "found/report.html").read_text(), re.S
    )
    done = seatrial(laptop, "debug", "found", "--core", "--at", "0.5s", "--out", "look")
    assert done.returncode == 0, done.stdout
    assert len(list(laptop.glob("look/cores/*/*.core"))) == 1
    calls = (laptop / "look/calls.log").read_text()
    assert {line.split()[2] for line in calls.splitlines()} == {"1"}
    assert re.search(r"write\(\d+<nodes/1/data/journal>", calls)
    assert re.search(r"sendto\(\d+<tcp to client ", calls)
    assert re.search(r'client:\d+ > node 1:\d+ \(arrived .*\["set', (laptop / "look/network.log").read_text())


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["."], "has no exact.json"),
        (["found", "--node", "7"], "no such node"),
        (["found", "--at", "99999"], "a time needs a unit"),
        (["found", "--messages", "--at", "1h"], "the run ended at"),
    ],
)
def test_what_cannot_be_debugged_is_refused(laptop, arguments, message):
    done = seatrial(laptop, "debug", *arguments)
    assert (done.returncode, message in done.stdout) == (64, True), done.stdout


@pytest.mark.external
@pytest.mark.skipif(not shutil.which("gdb"), reason="gdb is not installed")
def test_gdb_finds_the_lost_write_with_the_libraries_of_the_bundle(laptop):
    commands = ["break *write", "continue", "x/s $rsi", "info sharedlibrary libc.so"]
    done = seatrial(laptop, "debug", "found", "--", "-nx", "-batch", *(f"-ex={command}" for command in commands))
    assert done.returncode == 0, done.stdout
    expected = r'acknowledged (set\S+) = .*Breakpoint 1, .*"\1.*/sysroot/\S+/libc.*replayed exactly'
    assert re.search(expected, done.stdout, re.DOTALL), done.stdout


@pytest.mark.external
@pytest.mark.skipif(not (shutil.which("gdb") and shutil.which("go")), reason="gdb or go is not installed")
def test_the_guides_steps_lead_from_the_verdict_to_etcds_faulty_line(tmp_path):
    guide = (Path(__file__).parents[4] / "docs/start/debug-and-verify.md").read_text()
    plan = re.search(r"# file: crash.toml\n(.*?)```", guide, re.DOTALL)[1]
    (tmp_path / "crash.toml").write_text(plan)
    command = re.search(r"^\$ seatrial (run .*)", guide, re.MULTILINE)[1]
    # The guide says to try other seeds. The write is safe if etcd's periodic commit happens to begin just before it.
    for seed in range(1, 21):
        run = seatrial(tmp_path, *command.replace("--seed 1 --out found", f"--seed {seed} --out {seed}").split())
        if run.returncode != 0:
            break
    assert "lost-write" in run.stdout
    steps = [f"-ex={step}" for step in re.findall(r"^\(gdb\) (.*)", guide, re.MULTILINE)]
    printed = seatrial(tmp_path, "debug", str(seed), "--", "-nx", "-batch", *steps).stdout
    expected = r"\$1 = (\d+)\n\$2 = \1\n.*r\.applyc <- ap.*s\.w\.Trigger.*ended by signal 9.*replayed exactly"
    assert re.search(expected, printed, re.DOTALL), printed


def test_shrinking_names_the_decisive_fault(laptop):
    printed = seatrial(laptop, "run", "found/trial.toml", "--shrink", "--out", "shrunk").stdout
    decisive = re.search(r"decisive    fault 2 of 3, power-failure at (\S+) s", printed)
    interval = re.search(r"inevitable  between (\S+) s and (\S+) s", printed)
    assert decisive and interval, printed
    assert float(interval[1]) - 0.01 <= float(decisive[1]) <= float(interval[2]) <= float(decisive[1]) + 0.11


def replay_in_guest(run, seed, directory):
    """Replay a bundle on an emulated CPU of the other vendor, and return what the guest prints.

    The guest has only busybox and the unpacked bundle. It starts a template and its copy, as `templates.execute` does.
    """
    bundle, launch = Bundle.of_run(run), Recording.load(run / "exact.json").launch
    image = directory / "image"
    for name in ("given", "proc", "dev", "tmp"):
        (image / name).mkdir(parents=True)
    subprocess.run(["cp", "-a", bundle.unpacked(), image / "bundle"], check=True)
    shutil.copy(shutil.which("busybox"), image)
    (image / "given" / ORDER).write_text(launch.order)
    (image / "given" / PREPARED).write_text(launch.prepared)
    variables = [f"{name}={value}" for name, value in launch.environment.items()]
    engine = ["/busybox", "env", "-i", *variables, f"/bundle{ENGINE}"]
    for path, source in bundle.manifest.mounts.items():
        engine += [f"--share={path}", f"--source=/bundle{source}"]
    start, harness = shlex.join(engine), shlex.join(bundle.manifest.command)
    script = f"""#!/busybox sh
        /busybox mount -t proc proc /proc; /busybox mount -t devtmpfs dev /dev
        /busybox uname -r; /busybox grep vendor_id /proc/cpuinfo
        /busybox mkfifo /tmp/parked
        {start} --report=/tmp/template --seed=0 --parking=3 -- {harness} 3>/tmp/parked &
        /busybox dd if=/tmp/parked of=/dev/null bs=1 count=1
        {start} --report=/tmp/report --seed={seed} --files_in=/given --template=$! -- {harness}
        /busybox grep -hE '^(checkpoint|failure|end) ' /tmp/template /tmp/report
        /busybox poweroff -f
    """
    (image / "init").write_text(script)
    (image / "init").chmod(0o755)
    subprocess.run("find . | busybox cpio -o -H newc -R 0:0 > ../initrd", shell=True, cwd=image, check=True)
    cpu = "Haswell" if "AuthenticAMD" in Path("/proc/cpuinfo").read_text() else "EPYC"
    qemu = ["qemu-system-x86_64", "-cpu", cpu, "-m", "3G", "-nographic", "-no-reboot", "-nic", "none"]
    qemu += [
        "-kernel",
        KERNEL,
        "-initrd",
        directory / "initrd",
        "-append",
        "console=ttyS0 quiet panic=-1 mitigations=off",
    ]
    return subprocess.run(qemu, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=850).stdout


@pytest.mark.external
@pytest.mark.skipif(
    not (KERNEL and shutil.which("qemu-system-x86_64") and shutil.which("busybox")),
    reason="needs QEMU, a static busybox, and the path of a vmlinuz in SEATRIAL_TEST_KERNEL",
)
def test_a_bundle_replays_on_another_kernel_and_cpu_vendor(laptop, tmp_path):
    recorded = Recording.load(laptop / "found/exact.json")
    printed = replay_in_guest(laptop / "found", 1, tmp_path)
    assert f"end exited 0 {recorded.elapsed_ns} {recorded.calls} {recorded.digest}" in printed, printed
