"""`seatrial doctor` on this host, and on imitations of hosts that lack something."""

import json
import subprocess
import sys

import pytest

from seatrial.cli import launcher
from seatrial.cli.doctor.host import apparmor_command, host_command
from seatrial.harness.environments.local.linux import disk_faults
from seatrial.harness.environments.local.netns.unshare import ALLOW, remedy
from seatrial.text.container_advice import ADVICE, is_in_container

# WSL2 with mirrored networking runs every process below a seccomp filter that has a listener.
LIKE_WSL = """
import subprocess, sys
from seatrial.harness.environments.local.linux import seccomp_exec
seccomp_exec.instructions = lambda scope: (bytes.fromhex("060000000000ff7f"), 1)
seccomp_exec.lay()
sys.exit(subprocess.run([sys.executable, "-m", "seatrial", "doctor", "--json"]).returncode)
"""


@pytest.mark.slow
@pytest.mark.full
def test_a_seccomp_listener_is_reported_with_its_usual_cause():
    if reason := disk_faults.unavailable():
        pytest.skip(reason)
    done = subprocess.run([sys.executable, "-c", LIKE_WSL], capture_output=True, text=True, timeout=120)
    report = json.loads(done.stdout)
    assert (done.returncode, report["faults"]["kill"]) == (0, None)
    assert "networkingMode=NAT" in report["faults"]["power-failure"]
    assert report["commands"]["explore"] == report["faults"]["power-failure"]


def test_the_setting_that_forbids_user_namespaces_is_named(tmp_path):
    (tmp_path / "kernel").mkdir()
    (setting := tmp_path / "kernel/apparmor_restrict_unprivileged_userns").write_text("1\n")
    assert remedy(tmp_path).endswith("`sudo apparmor_parser -r /etc/apparmor.d/seatrial`")
    setting.write_text("0\n")
    assert remedy(tmp_path) == (ADVICE if is_in_container() else ALLOW)
    (tmp_path / "kernel/unprivileged_userns_clone").write_text("0\n")
    assert remedy(tmp_path).endswith("`sudo sysctl kernel.unprivileged_userns_clone=1`")


def test_the_profile_for_apparmor_names_only_the_program_to_which_the_command_links(tmp_path, monkeypatch, capsys):
    (tmp_path / "bin").mkdir()
    (tmp_path / "a*[b]").touch(0o755)
    (tmp_path / "bin/seatrial").symlink_to(tmp_path / "a*[b]")
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    assert apparmor_command() == 0
    assert rf'profile seatrial "{tmp_path}/a\*\[b\]" flags=(unconfined)' in capsys.readouterr().out
    monkeypatch.setenv("PATH", str(tmp_path))
    assert apparmor_command() == 2


def test_on_macos_no_environment_works(monkeypatch, capsys):
    monkeypatch.setattr(sys, "platform", "darwin")
    assert host_command(json=True) == 2
    assert all("requires Linux" in problem for problem in json.loads(capsys.readouterr().out)["environments"].values())


@pytest.mark.parametrize("arguments", ["run --env sim", "sim", "up", "explore", "zoo etcd-13766"])
def test_on_macos_a_command_that_starts_nodes_refuses_in_one_line(arguments, monkeypatch, capsys):
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(sys, "argv", ["seatrial", *arguments.split()])
    assert launcher._run() == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert "requires Linux, and this is darwin" in line


@pytest.mark.slow
def test_the_report_fits_a_narrow_terminal_and_ends_with_the_environments(monkeypatch, capsys):
    monkeypatch.setenv("COLUMNS", "80")
    host_command(json=False)
    lines = capsys.readouterr().out.splitlines()
    assert all(len(line) <= 80 or len(line.split()) == 1 for line in lines[1:])
    topic, step = [line for line in lines[1:] if line[:1].isalpha()][-2:]
    assert topic == "environments"
    assert step.split()[:4] == ["next", "seatrial", "docs", "start/tutorial"]
