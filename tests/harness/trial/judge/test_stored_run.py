"""`seatrial check DIR` and `seatrial report DIR` reproduce a run's verdict, and do not trust its directory."""

import json
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from seatrial.checkers.problems import Problem, Signature
from seatrial.cli.parser import run_arguments
from seatrial.engine.loops import Loop
from seatrial.env import RealClock
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.loops import verdict_of_loops
from seatrial.harness.trial.judge.run_record import EnvironmentRecord, Observations
from seatrial.harness.trial.judge.stored_run import check_run
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import FaultEvent, Op, OpType, to_json

SIMULATED = ("log", "kv", "set", "groups", "consumers", "transactions", "compacted")
MARKER = 'import pathlib\npathlib.Path(__file__).with_name("loaded").touch()\ndef nothing(run):\n    return ()\n'


def json_of(capfd, *arguments):
    status = run_arguments([*map(str, arguments), "--json"])
    return status, json.loads(capfd.readouterr().out)


def results(verdict):
    return {
        one["checker"]: (one["validity"], one["examined"], [anomaly["message"] for anomaly in one["anomalies"]])
        for one in verdict["checkers"]
    }


def stored(tmp_path, trial="", read=1, key="kv.0"):
    """Write an unfinished run of the kv workload that writes 1 and then reads `read`."""
    run = RunDirectory(tmp_path / "run")
    run.root.mkdir()
    run.trial.write_text(f'workloads = ["kv"]\n{trial}')
    events = [("invoke", "write", 1), ("ok", "write", 1), ("invoke", "read", None), ("ok", "read", read)]
    ops = [
        Op(index=index, time_ns=index, client=0, type=OpType(kind), f=f, key=key, value=value)
        for index, (kind, f, value) in enumerate(events)
    ]
    run.history.write_text("".join(to_json(op) + "\n" for op in ops))
    return run


@pytest.mark.slow
@pytest.mark.full
def test_check_reproduces_the_verdict_of_every_pair_of_workloads(tmp_path, capfd):
    """All workloads share one history, so each checker meets the operations of every other workload."""
    options = ("--env", "sim", "--faults", "none", "--duration", "1s", "--seed", "1", "--out", tmp_path / "run")
    status, ran = json_of(capfd, "run", "--workload", ",".join(SIMULATED), *options)
    checked_status, checked = json_of(capfd, "check", tmp_path / "run")
    assert (status, checked_status, results(checked)) == (0, 0, results(ran))
    for model in ("log", "kv", "groups", "transactions", "compacted"):
        assert json_of(capfd, "check", tmp_path / "run", "--model", model)[0] == 0, model


@pytest.mark.slow
@pytest.mark.full
def test_check_finds_a_violation_in_any_workload_of_the_run(tmp_path, capfd):
    options = ("--env", "sim", "--faults", "none", "--duration", "1s", "--seed", "1", "--out", tmp_path / "run")
    assert json_of(capfd, "run", "--workload", "log,kv", *options)[0] == 0
    run = RunDirectory(tmp_path / "run")
    ops = list(run.load_history())
    acknowledged = next(op for op in ops if op.f == "append" and op.type is OpType.OK)
    ops[acknowledged.index] = replace(acknowledged, value=[acknowledged.value[0] + 1000, acknowledged.value[1]])
    run.history.write_text("".join(to_json(op) + "\n" for op in ops))
    status, checked = json_of(capfd, "check", run.root)
    invalid = {name for name, (validity, *_) in results(checked).items() if validity == "INVALID"}
    assert (status, invalid) == (1, {"partition-log (log)"})


@pytest.mark.slow
@pytest.mark.parametrize(("read", "validity"), [(1, "UNKNOWN"), (2, "INVALID")])
def test_an_unfinished_run_is_never_valid(read, validity, tmp_path, capfd):
    assert json_of(capfd, "check", stored(tmp_path, read=read).root)[1]["validity"] == validity


@pytest.mark.slow
@pytest.mark.parametrize("command", ["check", "report"])
@pytest.mark.parametrize("line", ['checkers = ["X"]', 'faults = ["X"]', 'system = "X"', 'client = "X"'])
def test_code_named_by_a_run_directory_is_not_loaded(command, line, tmp_path):
    run = stored(tmp_path, line.replace("X", "marker.py:nothing"))
    (run.root / "marker.py").write_text(MARKER)
    run_arguments([command, str(run.root)])
    assert not (run.root / "loaded").exists()


@pytest.mark.slow
def test_a_skipped_checker_names_the_option_that_loads_it(tmp_path, capfd):
    run = stored(tmp_path, 'checkers = ["marker.py:nothing"]')
    (run.root / "marker.py").write_text(MARKER)
    assert "--allow-code" in json_of(capfd, "check", run.root)[1]["reason"]
    assert "--allow-code" not in json_of(capfd, "check", run.root, "--allow-code")[1]["reason"]
    assert (run.root / "loaded").exists()


@pytest.mark.slow
def test_links_out_of_the_run_directory_are_not_followed(tmp_path):
    run, outside = stored(tmp_path), tmp_path / "outside"
    outside.mkdir()
    secret = outside / "secret.log"
    secret.write_text("private words")
    run.node(1).mkdir(parents=True)
    (run.node(1) / "stderr.log").symlink_to(secret)
    run.node(2).symlink_to(outside)
    (run.root / "report.html.tmp").symlink_to(secret)
    assert run_arguments(["report", str(run.root)]) == 0
    assert "private words" not in run.report.read_text()
    assert secret.read_text() == "private words"
    for link in (run.faults, run.crashes, run.log_sizes):
        link.symlink_to(secret)
        with pytest.raises(PermissionError, match=link.name):
            run.reject_outside_links()
        assert run_arguments(["report", str(run.root)]) == 2
        link.unlink()


@pytest.mark.slow
@pytest.mark.parametrize("target", ["", "history.jsonl"])
def test_control_characters_do_not_reach_the_terminal(target, tmp_path, capfd):
    run = stored(tmp_path, read="\x1b]0;title\x07\x9b", key="kv.\x1b[35m")
    assert run_arguments(["check", str(run.root / target)]) == 1
    printed = "".join(capfd.readouterr())
    assert "\\x1b[35m" in printed
    assert not set(printed) & set("\x1b\x07\x9b")


def test_a_run_directory_keeps_the_local_files_that_a_driver_imports(tmp_path):
    files = {
        "driver.py": "import json, wire\n",
        "wire.py": "import driver\ndef late():\n    from codec.frames import x\n",
        "codec/__init__.py": "",
        "codec/frames.py": "from stubs import kv_pb2\n",
        "stubs/kv_pb2.py": "",
        "stubs/unused.py": "",
        "unrelated.py": "",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    run = tmp_path / "run"
    run.mkdir()
    Trial(system=f"{tmp_path}/driver.py:Store").keep(run)
    assert {str(path.relative_to(run)) for path in run.rglob("*.py")} == files.keys() - {
        "unrelated.py",
        "stubs/unused.py",
    }
    assert 'system = "driver.py:Store"' in (run / "trial.toml").read_text()


@pytest.mark.parametrize("user", ["driver.py", "paths.py"])
def test_code_that_finds_files_beside_itself_runs_from_its_original_if_that_exists(tmp_path, user):
    (project := tmp_path / "project").mkdir()
    for name in ("driver.py", "paths.py"):
        (project / name).write_text("import paths\n" + "HERE = Path(__file__).parent\n" * (name == user))
    Trial(system=f"{project}/driver.py:Store").keep(tmp_path)
    assert Trial.load(tmp_path / "trial.toml").system == f"{project}/driver.py:Store"
    project.rename(tmp_path / "moved")
    assert Trial.load(tmp_path / "trial.toml").system == f"{tmp_path}/driver.py:Store"


SKEWED_CLIENT = """
from seatrial.api import Client
class Skewed(Client):
    consistency = "strict-serializable"
    async def txn(self, operations):
        raise NotImplementedError
"""


@pytest.mark.slow
def test_check_uses_the_consistency_level_of_the_run(tmp_path, capfd):
    run = stored(tmp_path)
    (run.root / "skewed.py").write_text(SKEWED_CLIENT)
    run.trial.write_text('workloads = ["txn"]\nclient = "skewed.py:Skewed"\nconsistency = "snapshot-isolation"\n')
    events = [(kind, client, keys) for kind in ("invoke", "ok") for client, keys in enumerate(("xy", "yx"))]
    write_skew = [
        Op(index=n, time_ns=n, client=client, type=OpType(kind), f="txn", key="txn.", value=value)
        for n, (kind, client, (read, written)) in enumerate(events)
        for value in [[["r", read, []], ["append", written, 1]]]
    ]
    run.history.write_text("".join(to_json(op) + "\n" for op in write_skew))

    def anomalies(*options):
        return {one["name"] for one in json_of(capfd, "check", run.root, "--allow-code", *options)[1]["anomalies"]}

    assert "G2-item" not in anomalies() | anomalies("--model", "list-append")
    assert "G2-item" in anomalies("--consistency", "serializable")


@pytest.mark.parametrize(("read", "validity"), [(1, "UNKNOWN"), (None, "INVALID")])
def test_a_run_that_was_killed_is_judged_by_what_it_wrote(read: int | None, validity: str, tmp_path: Path) -> None:
    """Its last line is torn, its last operation and its last fault never ended; a stale read is one all the same."""
    run = RunDirectory(tmp_path)
    Trial(workloads=("kv",), faults=("kill",), seed=3).save(run.trial)
    steps = [
        ("write", OpType.INVOKE, 1),
        ("write", OpType.OK, 1),
        ("read", OpType.INVOKE, None),
        ("read", OpType.OK, read),
    ]
    ops = [
        Op(index=i, time_ns=i, client=0, type=kind, f=f, key="kv.1", value=value)
        for i, (f, kind, value) in enumerate([*steps, ("write", OpType.INVOKE, 2)])
    ]
    run.history.write_text("".join(to_json(op) + "\n" for op in ops) + '{"index":5,"time_')
    run.faults.write_text(to_json(FaultEvent(time_ns=2, type="inject", id=0, fault="kill", description="kill")) + "\n")
    verdict = check_run(run)
    assert verdict["validity"] == validity, json.dumps(verdict["checkers"], indent=1)
    assert "the run was interrupted or is still in progress" in verdict["assumptions"][0]


@pytest.mark.parametrize(("missing", "validity"), [(2, "UNKNOWN"), (6, "INVALID")])
def test_a_stored_history_with_a_gap_is_judged_up_to_there(tmp_path, missing, validity):
    run, recorder = RunDirectory(tmp_path), Recorder(RealClock())
    Trial(workloads=("kv",), seed=1).save(run.trial)
    for f, value in [("write", 1), ("write", 2), ("read", 1), ("read", 2)]:
        recorder.invoke(0, Request(f, "kv.1", value))
        recorder.complete(0, Completion(type=OpType.OK, value=value))
    run.history.write_text("".join(f"{to_json(op)}\n" for op in recorder.history if op.index != missing))
    assert check_run(run)["validity"] == validity


def test_a_stored_pass_with_a_dead_thread_is_shown_with_both_verdicts(tmp_path):
    run, death = stored(tmp_path), Problem(signature=Signature("thread-died"), message="a thread died")
    Observations(format=1, nodes=(1,), dead_threads=[death]).store(run)
    run.verdict.write_bytes(msgspec.json.encode({"validity": "VALID", "problems": [death]}))
    assert "VALID, with a warning of thread-died; by today's rules it is INVALID" in check_run(run)["rules_changed"]


@pytest.mark.parametrize(("stored_format", "busy_polling"), [(1, False), (1, True), (2, False)])
def test_a_former_warning_becomes_invalid_only_beside_the_stored_verdict(stored_format, busy_polling, tmp_path):
    run = stored(tmp_path)
    loops = verdict_of_loops([Loop(1, 0, 20 * 10**9, "", None)], {}, origin_ns=0)
    environment = EnvironmentRecord(verdicts=[loops], busy_polling=busy_polling)
    Observations(format=stored_format, nodes=(1,), environment=environment).store(run)
    warning = {"signature": {"anomaly": "endless-loop"}, "message": "a thread spins"}
    run.verdict.write_text(json.dumps({"validity": "VALID", "edition_warnings": [warning]}))
    verdict = check_run(run)
    assert verdict["validity"] == ("VALID" if busy_polling else "INVALID")
    if stored_format == 1 and not busy_polling:
        assert verdict["stored_validity"] == "VALID"
        assert "VALID, with a warning of endless-loop; by today's rules it is INVALID" in verdict["rules_changed"]
    else:
        assert "rules_changed" not in verdict
