"""The GitHub action: actionlint accepts it, and its shell steps work outside GitHub."""

import json
import os
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from seatrial.engine.build import engine_name

yaml = pytest.importorskip("yaml")
ROOT = Path(__file__).resolve().parents[2]
ACTION = yaml.safe_load((ROOT / "action.yml").read_text())
SCRIPTS = {step["id"]: step for step in ACTION["runs"]["steps"] if "run" in step}
STORE = ROOT / "tests/harness/drivers/habits.py"


def run_step(name, directory, *, programs=Path(sys.executable).parent, runner="github-hosted", **inputs):
    """Run a shell step as a runner would, in `directory`, with the directory `programs` first on the PATH."""
    given = {key: one.get("default") for key, one in ACTION["inputs"].items()} | inputs
    values = {f"${{{{ inputs.{key} }}}}": value for key, value in given.items()}
    values |= {"${{ steps.uv.outputs.uv-path }}": "uv", "3.12": sys.executable}
    values["${{ inputs.install-only == 'true' }}"] = json.dumps(given["install-only"] == "true")
    environment = {key: values[expression] for key, expression in SCRIPTS[name].get("env", {}).items()}
    environment |= {key: str(directory / key) for key in ("GITHUB_STEP_SUMMARY", "GITHUB_PATH", "GITHUB_OUTPUT")}
    environment |= {"RUNNER_TEMP": str(directory), "GITHUB_ACTION_PATH": str(ROOT)}
    environment |= {"GITHUB_ACTIONS": "true", "GITHUB_WORKSPACE": str(directory), "RUNNER_ENVIRONMENT": runner}
    environment["PATH"] = f"{programs}:{os.environ['PATH']}"
    command = ["bash", "--noprofile", "--norc", "-eo", "pipefail", "-c", SCRIPTS[name]["run"]]
    return subprocess.run(command, cwd=directory, env=os.environ | environment, capture_output=True, text=True)


def describe(directory, habits):
    command = [sys.executable, "-I", "-S", str(STORE), habits, "{node}", "{data_dir}", "{peer_host}", "{peer_port}"]
    (directory / "my store.toml").write_text(f"""
        name = "store"
        command = {json.dumps(command)}
        ports.peer = 7000
        endpoints.http = "http://{{peer_address}}"
    """)
    return "my store.toml"


def test_no_input_is_pasted_into_a_script():
    assert not [name for name, step in SCRIPTS.items() if "${{" in step["run"]]


@pytest.mark.parametrize(
    ("inputs", "status"),
    [
        *[({name: "true"}, 0) for name in ("system", "stress", "merge", "install-only")],
        ({}, 64),
        ({"system": "own", "install-only": "true"}, 64),
        ({"system": "own", "stress": "go test"}, 64),
    ],
)
def test_a_job_asks_for_exactly_one_thing(tmp_path, inputs, status):
    done = run_step("check", tmp_path, **inputs)
    assert (done.returncode, "::error::" in done.stdout) == (status, status != 0)


def test_an_installation_skips_the_search_and_its_uploads():
    steps = ACTION["runs"]["steps"]
    first = [step.get("id") for step in steps].index("learned")
    assert not [step for step in steps[:first] if "if" in step]
    for step in steps[first:]:
        assert step["if"].endswith(
            ("inputs.install-only != 'true'", " != ''", "steps.learned.outputs.cache-primary-key")
        )


@pytest.mark.external
def test_actionlint_accepts_the_workflows_and_the_action(tmp_path):
    if not (shutil.which("actionlint") and shutil.which("shellcheck")):
        pytest.skip("this test requires actionlint and shellcheck, which conda-forge has")
    workflows = tmp_path / ".github/workflows"
    for directory in (workflows, tmp_path / ".git", tmp_path / ".seatrial-action"):
        directory.mkdir(parents=True)
    shutil.copy(ROOT / "action.yml", tmp_path / ".seatrial-action")
    shutil.copytree(ROOT / "examples/github", workflows, dirs_exist_ok=True)
    shutil.copy(ROOT / ".github/workflows/ci.yml", workflows)
    # actionlint examines the steps of workflows only, so those of the action are also given to it as one.
    inputs = {name: {"type": "string"} for name in ACTION["inputs"]}
    job = {"runs-on": "ubuntu-latest", "steps": ACTION["runs"]["steps"]}
    (workflows / "steps.yml").write_text(json.dumps({"on": {"workflow_call": {"inputs": inputs}}, "jobs": {"a": job}}))
    done = subprocess.run(["actionlint"], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(("restricted", "sudo_status"), [(0, 0), (1, 0), (1, 1)])
def test_user_namespaces_are_allowed_only_where_they_are_restricted(tmp_path, restricted, sudo_status):
    for name, script in {"sysctl": f"echo {restricted}", "sudo": f'echo "sudo $*"; exit {sudo_status}'}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    done = run_step("namespaces", tmp_path, programs=tmp_path)
    assert done.returncode == 0
    assert ("sudo -n sysctl -w" in done.stdout, "::warning::" in done.stdout) == (restricted, sudo_status)
    assert run_step("namespaces", tmp_path, programs=tmp_path, runner="self-hosted").stdout == ""


@pytest.mark.slow
@pytest.mark.full
def test_a_missing_file_of_findings_fails_the_job_with_its_name(tmp_path):
    assert run_step("test", tmp_path, system="own", findings="my findings.toml").returncode == 64
    assert "my findings.toml" in (tmp_path / "GITHUB_STEP_SUMMARY").read_text()


@pytest.mark.slow
@pytest.mark.full
def test_a_finding_fails_the_job_with_its_replay_command_in_the_summary(tmp_path):
    options = "--nodes 1 --env local --workload kv\n--faults pause --repeat 1 --seed 1"
    inputs = {"system": describe(tmp_path, "errors-in-200"), "budget": "1s", "options": options}
    done = run_step("test", tmp_path, **inputs)
    assert done.returncode == 1, done.stdout
    assert "seatrial run" in (tmp_path / "GITHUB_STEP_SUMMARY").read_text()
    results = tmp_path / "seatrial-results"
    assert {"junit.xml", "report.html", "findings.toml"} <= {path.name for path in results.iterdir()}
    assert json.loads((tmp_path / "seatrial-learned-seatrial.json").read_text())["drawn"] == 1


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.timeout(900)
def test_the_action_installs_seatrial(tmp_path):
    if not shutil.which("uv"):
        pytest.skip("this test requires uv, which conda-forge has")
    (tmp_path / "client/my_client").mkdir(parents=True)
    (tmp_path / "client/my_client/__init__.py").touch()
    # The lock has another version of a package with this name.
    (tmp_path / "client/pyproject.toml").write_text('[project]\nname = "redis"\nversion = "1"\n')
    done = run_step("install", tmp_path, packages="./client\n--no-compile")
    assert done.returncode == 0, done.stderr
    subprocess.run([tmp_path / "seatrial-venv/bin/python", "-I", "-c", "import my_client"], check=True)
    installed = subprocess.check_output([tmp_path / "seatrial-venv/bin/pip", "freeze"], text=True).lower().splitlines()
    versions = {line.replace("_", "-") for line in installed if "==" in line}
    assert versions and versions <= set((ROOT / "requirements.lock").read_text().split())
    program = Path((tmp_path / "GITHUB_PATH").read_text().strip()) / "seatrial"
    assert subprocess.check_output([program, "--version"], text=True).startswith("seatrial ")
    assert (tmp_path / "GITHUB_OUTPUT").read_text() == f"engine={engine_name()}\ntemp={tmp_path}\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("inputs", "limit"), [({}, "1200s"), ({"time-limit": "7m"}, "7m"), ({"options": "--time-limit 3m"}, "3m")]
)
def test_the_search_always_has_one_time_limit(tmp_path, inputs, limit):
    for name, script in {"seatrial": 'echo "$*"', "python": f'exec "{sys.executable}" "$@"'}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    command = run_step("test", tmp_path, programs=tmp_path, system="own", **inputs).stdout
    assert f"--time-limit {limit} " in command and command.count("--time-limit") == 1


@pytest.mark.slow
@pytest.mark.full
def test_the_shards_of_stress_are_annotated_and_merged_and_their_output_is_no_command(tmp_path, engine):
    (tmp_path / "fails.c").write_text(
        '#include <assert.h>\n#include <stdio.h>\nint main() {\nputs("::error::x");\nassert(!"##[error]");\n}\n'
    )
    subprocess.run(["cc", "-g", "-o", "my test", "fails.c"], cwd=tmp_path, check=True, timeout=120)
    done = run_step("test", tmp_path, stress="'./my test' $(false)", shard="1/2", options="--runs 1 --verbose")
    (command,) = [line for line in (done.stdout + done.stderr).splitlines() if "::" in line or "##[" in line]
    assert done.returncode == 1 and command.startswith("::error file=fails.c,line=5,"), done
    assert "covers only part 1 of 2" in (tmp_path / "GITHUB_STEP_SUMMARY").read_text()
    assert run_step("collect", tmp_path).returncode == 0
    shutil.copytree(tmp_path / "seatrial-upload", tmp_path / "seatrial-shards-seatrial", copy_function=shutil.copyfile)
    merged = run_step("test", tmp_path, merge="stress-*")
    assert merged.returncode == 1 and "lacks 1 shard (2/2)" in merged.stdout, merged
    names = {path.name for path in (tmp_path / "seatrial-results").iterdir()}
    assert {"junit.xml", "report.html", "findings.toml", "1"} <= names


def test_a_command_with_an_open_quote_is_not_run(tmp_path):
    done = run_step("test", tmp_path, stress="go test -run 'TestA")
    assert done.returncode != 0 and "unmatched single quote" in done.stderr


def test_the_page_shows_both_workflows():
    page = (ROOT / "docs/start/ci.md").read_text()
    assert [file.read_text() in page for file in (ROOT / "examples/github").iterdir()] == [True, True]


def test_files_whose_names_an_artifact_rejects_are_uploaded_in_an_archive(tmp_path):
    assert run_step("collect", tmp_path).returncode == 0  # The search did not start.
    plain = ["report.html", "seed-1/nodes/1/stdout.log", "seed-1/nodes/1/logs/data"]
    rejected = ["seed-1/nodes/1/127.0.0.1:7000.log", "seed-1/bundle/pci0000:00/cpu", "seed-1/a\nb", "seed-1/why?"]
    files = [tmp_path / "seatrial-results" / name for name in (*plain, *rejected, "seed-1/nodes/1/data/wal:1")]
    for file in files:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch()
    done = run_step("collect", tmp_path)
    assert done.returncode == 0, done.stderr
    upload = tmp_path / "seatrial-upload"
    uploaded = {str(path.relative_to(upload)) for path in upload.rglob("*") if path.is_file()}
    assert uploaded == {*plain, "other-files.tar.gz"} and all(file.exists() for file in files)
    with tarfile.open(upload / "other-files.tar.gz") as archive:
        assert {one.name.removeprefix("./") for one in archive if one.isfile()} == set(rejected)
