"""Which runs count as replays, which bundles are trusted, and which moment and messages a user is shown."""

import json
import random
import sys

import cramjam
import msgspec
import pytest

from seatrial.checkers.problems import Problem, Signature
from seatrial.cli.debug_command import find_moment
from seatrial.engine import trust
from seatrial.engine.bundle import ENGINE, Bundle, Entry, Manifest, digest_of
from seatrial.engine.execution import Execution
from seatrial.engine.messages import EXCERPT_MESSAGES, around, read_capture
from seatrial.engine.recording import CHECKPOINT_NS, Launch, Recording, fingerprint
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.output.report.life import Fact, Life, NoStack, Rule
from seatrial.harness.output.report.summary import RunSummary, Story
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.run_record import store_crashes
from seatrial.harness.trial.runners.exact.stored import (
    has_bundled_system,
    has_recorded_settings,
    identity_of,
    read_trial,
)
from seatrial.harness.trial.settings.model import BadTrial, Trial

DESCRIPTION = b'name = "m"'


@pytest.fixture
def recorded(tmp_path, monkeypatch):
    """The recording of a run in `tmp_path`. Its bundle is foreign, and its system's file does not exist."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    trial = Trial(format=3, system=str(tmp_path / "store.toml"), environment="exact", duration_s=25)
    trial.save(tmp_path / "trial.toml")
    launch = Launch("python", {}, [], json.dumps({"trial": {"system": "/store.toml"}}), "")
    numbers = {"origin_ns": 0, "elapsed_ns": 0, "calls": 0}
    subject = identity_of(tmp_path / "trial.toml")
    recorded = Recording(subject=subject, launch=launch, digest="m", checkpoints=[], inputs={}, **numbers)
    recorded.save(tmp_path / "exact.json")
    (tmp_path / digest_of(DESCRIPTION)).write_bytes(cramjam.zstd.compress(DESCRIPTION))
    entries = [Entry(path="/seatrial", kind="directory"), Entry(path=ENGINE, kind="file")]
    entries.append(Entry(path="/store.toml", kind="file", size=len(DESCRIPTION), content=digest_of(DESCRIPTION)))
    Bundle.write(tmp_path, Manifest(command=[], variables=[], cpu_features=[], mounts={}, entries=entries), tmp_path)
    return recorded


def test_only_the_bundle_and_launch_that_this_user_packed_need_no_permission(recorded, tmp_path):
    trial = tmp_path / "trial.toml"
    with pytest.raises(BadTrial, match="--allow-code"):
        read_trial(trial, {"seed": 0}, allow_code=False)
    assert read_trial(trial, {"bundle": False}, allow_code=False) == Trial.read_fields(trial)
    trust.mark_as_own(Bundle.of_run(tmp_path), recorded.launch)
    assert read_trial(trial, {}, allow_code=False) == read_trial(trial, {}, allow_code=True)
    changed = msgspec.structs.replace(recorded.launch, environment={"A": "b"})
    msgspec.structs.replace(recorded, launch=changed).save(tmp_path / "exact.json")
    with pytest.raises(BadTrial, match="--allow-code"):
        read_trial(trial, {}, allow_code=False)


@pytest.mark.parametrize("content", [None, b'name = "a"', b'name = "z"', DESCRIPTION])
def test_a_replay_gets_the_recorded_description_and_a_new_run_the_users(content, recorded, tmp_path):
    trial, own, bundle = tmp_path / "trial.toml", tmp_path / "store.toml", Bundle.of_run(tmp_path)
    if content:
        own.write_bytes(content)
    expected = own if content == DESCRIPTION else bundle.file("/store.toml")
    assert read_trial(trial, {}, allow_code=True)["system"] == str(expected)
    assert read_trial(trial, {"seed": 5}, allow_code=True)["system"] == str(own)
    assert has_bundled_system("redis", bundle, recorded)
    for seed in range(1, 9):
        Trial(system=str(own), seed=seed).save(trial)
        assert read_trial(trial, {}, allow_code=True)["system"] == str(own)


def test_only_paths_and_the_use_of_a_bundle_may_differ_in_a_replay(recorded, tmp_path):
    stored, new = tmp_path / "trial.toml", tmp_path / "new.toml"
    trial = Trial.load(stored)

    def is_replay(**changes):
        msgspec.structs.replace(trial, **changes).save(new)
        return has_recorded_settings(new, stored, recorded)

    assert is_replay()
    assert is_replay(system="/elsewhere/store.toml", bundle=False)
    assert not is_replay(system="/elsewhere/other.toml")
    for seed in range(1, 9):
        assert not is_replay(seed=seed)
        stored.write_bytes(new.read_bytes())
        assert not is_replay(seed=seed)
    stored.unlink()
    assert is_replay()
    assert not is_replay(duration_s=25.5)


def test_executions_differ_exactly_if_a_compared_checkpoint_or_the_digest_does(recorded):
    rng = random.Random(1)
    checkpoints = [(step * CHECKPOINT_NS, "m") for step in (3, 4, 6)]
    recorded = msgspec.structs.replace(recorded, checkpoints=checkpoints)
    for _ in range(500):
        seen = [(step * CHECKPOINT_NS, rng.choice("ammmmz")) for step in (3, 4, 6, 7)[: rng.randrange(5)]]
        execution = Execution(ending=rng.choice(["until", "exited"]), digest=rng.choice("amz"), checkpoints=seen)
        before_ns = rng.choice([None, rng.randrange(9) * CHECKPOINT_NS - rng.randrange(2)])
        compared = [each for each in seen[:3] if before_ns is None or each[0] + CHECKPOINT_NS <= before_ns]
        is_cut = len(compared) < len(seen[:3]) or (execution.ending == "until" and len(seen) <= 3)
        agrees = compared == checkpoints[: len(compared)] and (is_cut or execution.digest == "m")
        assert (recorded.divergence_ns(execution, before_ns) is None) == agrees


@pytest.mark.parametrize(
    ("at", "expected"), [("0", (10, 2)), ("op 2", (10, 2)), ("1", (11, None)), ("2s", (2e9, None))]
)
def test_either_event_of_an_operation_means_its_start_on_the_node_that_served_it(at, expected, tmp_path):
    events = [{"client": 0, "type": "invoke"}, {"client": 1, "type": "invoke"}, {"client": 0, "type": "ok", "node": 2}]
    lines = [json.dumps({"index": n, "time_ns": 10 + n, "f": "read"} | event) for n, event in enumerate(events)]
    (tmp_path / "history.jsonl").write_text("\n".join(lines) + "\n")
    assert find_moment(RunDirectory(tmp_path), at)[:2] == expected


@pytest.mark.parametrize(("sent_ns", "advice"), [(10, "`--node 2 --at 0`"), (30, "an earlier `--at`")])
def test_an_answer_from_library_code_comes_with_a_moment_before_its_handler(sent_ns, advice, tmp_path):
    request = {"index": 0, "time_ns": sent_ns, "f": "write", "client": 0, "type": "invoke"}
    (tmp_path / "history.jsonl").write_text(json.dumps(request) + "\n")
    breach = Fact(rule=Rule.SYNC, node=2, time_ns=21, onset_ns=20, text="", is_breach=True, no_stack=NoStack.LIBRARY)
    lost = Signature("lost-write")
    story = Story(signature=lost, op=0, life=Life(facts=(breach,)))
    summary = RunSummary(validity="INVALID", problems=(Problem(signature=lost, message=""),), stories=(story,))
    (tmp_path / "verdict.json").write_bytes(msgspec.json.encode(summary))
    reason, remedy = find_moment(RunDirectory(tmp_path), None).notes
    assert "only library code" in reason and advice in remedy


@pytest.mark.parametrize(("started_s", "expected_s"), [(1, 4), (14.5, 4.5)])
def test_a_crash_is_debugged_from_a_time_at_which_its_program_runs(started_s, expected_s, recorded, tmp_path):
    exits = [(1, -11, 0, 1), (2, 1, 0, 2), (2, -11, int(started_s * 1e9), 15 * 10**9)]
    msgspec.structs.replace(recorded, origin_ns=10 * 10**9, error_exits=exits).save(tmp_path / "exact.json")
    store_crashes(RunDirectory(tmp_path), [NodeExited("node 2", -11, "")])
    assert find_moment(RunDirectory(tmp_path), None)[:2] == (expected_s * 1e9, 2)


def test_an_exit_with_an_error_is_debugged_in_its_own_call(recorded, tmp_path):
    exits = [(2, 1, 0, 15 * 10**9)]
    msgspec.structs.replace(recorded, origin_ns=10 * 10**9, error_exits=exits).save(tmp_path / "exact.json")
    store_crashes(RunDirectory(tmp_path), [NodeExited("node 2", 1, "")])
    moment = find_moment(RunDirectory(tmp_path), None)
    assert (moment.time_ns, moment.node, moment.is_given) == (5 * 10**9, 2, True)


def test_the_excerpt_has_the_nodes_messages_on_both_sides_and_no_control_character(tmp_path):
    lines = [f"sent {n} {n * 1000} data {n % 2} 127.0.0.1:5 2 127.0.0.2:6 9 1b0a41\n" for n in range(200)]
    (tmp_path / "capture").write_text("".join(lines) + "lost 101 150000\n")
    excerpt = around(read_capture(tmp_path / "capture", 0), 100_000)
    assert [message.sent_ns // 1000 for message in excerpt] == list(range(61, 141, 2))
    assert excerpt[EXCERPT_MESSAGES].text() == r"0.000101 node 1:5 > node 2:6 (lost 0.000150) data 9: \x1b\nA..."


def test_a_launch_is_repeated_only_with_its_python_order_and_cache(tmp_path):
    launch = Launch(sys.executable, {"XDG_CACHE_HOME": str(tmp_path)}, [], "m", "")
    assert [launch.can_repeat(order) for order in "amz"] == [False, True, False]
    tmp_path.rmdir()
    assert not launch.can_repeat("m")


@pytest.mark.parametrize(("count", "end"), [(5, "$3, $4"), (6, "$4 and 1 more"), (13, "$4 and 8 more")])
def test_a_divergence_names_its_time_and_the_first_changed_inputs(count, end, recorded):
    inputs = {f"${n}": "m" for n in range(count)}
    recorded = msgspec.structs.replace(recorded, inputs=inputs, origin_ns=7)
    assert recorded.divergence_ns(Execution(ending="exited")) == 0
    assert "during start-up" in recorded.describe_divergence(6, inputs)
    assert "at 0.0 s" in recorded.describe_divergence(7, inputs)
    for value in "az":
        assert recorded.describe_divergence(7, dict.fromkeys(inputs, value)).endswith(end)


def test_a_directory_is_the_same_input_until_a_visible_entry_appears(recorded, tmp_path):
    before = fingerprint([str(tmp_path)], {})
    (tmp_path / "__pycache__").mkdir()
    assert fingerprint([str(tmp_path)], {}) == before
    (tmp_path / "new").touch()
    after = fingerprint([str(tmp_path)], {})
    recorded = msgspec.structs.replace(recorded, inputs=before | {"$A": "old"})
    assert recorded.describe_divergence(0, after | {"$A": "old"}).endswith(f"differ: {tmp_path}")
    assert recorded.describe_divergence(0, after | {"$A": "new"}).endswith("differ: $A")
