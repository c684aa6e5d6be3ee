"""A handwritten plan that cannot work on its system or in its environment is rejected before anything starts."""

import json

import pytest

from seatrial.cli.parser import run_arguments
from seatrial.harness.trial.settings.obstacles import obstacles
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve

LEADERLESS = """
name = "plain"
command = ["false"]
ports = { peer = 7000, http = 8000 }
endpoints = { http = "http://{http_address}" }
"""


def fault(kind="kill", target="one", **more):
    return {"kind": kind, "target": target, "at_us": 0, "duration_us": 1000} | more


def storm(cue, kind="kill", **more):
    return fault("storm", "all", settings={"reactions": [{"on": cue, "kind": kind, "duration_ms": [1, 2]} | more]})


@pytest.mark.full
@pytest.mark.parametrize("mode", ["", "--dry-run", "--repeat 2"])
@pytest.mark.parametrize(
    ("planned", "options", "reason"),
    [
        (storm("sync"), "", "the event sync can never start a kill: it requires --env exact"),
        (storm("message"), "--env sim", "requires --env exact"),
        (storm("rare-log"), "--env sim", "requires real processes"),
        (storm("election"), "--system plain.toml", "does not report its leader"),
        (storm("start", "isolate"), "--nodes 1", "isolate needs at least 2 nodes"),
        (storm("start", "latency", settings={"peers": [4]}), "", "there is no node 4"),
        (fault(target="leader"), "--system plain.toml --workload log", "does not report its leader"),
        (
            fault(when={"log": "a", "on": "follower"}),
            "--system plain.toml --workload log",
            "does not report its leader",
        ),
        (fault(target="follower"), "--nodes 1", "has no follower"),
        (fault("bridge"), "--nodes 2", "bridge needs at least 3 nodes"),
        (fault("messages") | {"settings": {"rule": "count"}}, "", "cannot be part of a plan"),
        (fault("messages"), "--system plain.toml", "requires the built-in server"),
    ],
)
def test_a_plan_that_cannot_work_is_invalid_input(planned, options, reason, mode, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "plain.toml").write_text(LEADERLESS)
    (tmp_path / "plan.json").write_text(json.dumps([planned]))
    assert run_arguments(f"run --plan plan.json --out out {options} {mode}".split()) == 64
    assert reason in capsys.readouterr().err
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize(
    ("planned", "environment"),
    [(storm("sync"), "exact"), (storm("election"), "sim"), (storm("sync") | {"episode_name": "storm"}, "local")],
)
def test_a_cue_that_can_occur_or_that_was_generated_is_no_obstacle(planned, environment):
    assert not list(obstacles(Prepared.of(resolve({"plan": (planned,), "environment": environment}))))
