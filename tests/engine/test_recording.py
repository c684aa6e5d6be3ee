"""Comparing an execution with a recording."""

import os
import sys

import pytest

from seatrial.engine.execution import Execution
from seatrial.engine.recording import Launch, Recording, fingerprint

SECOND = 10**9
CHECKPOINTS = [(0, "a"), (2 * SECOND, "b"), (3 * SECOND, "c")]


def recording(inputs=None):
    launch = Launch(python="python", environment={}, shares=[], order="", prepared="")
    times = {"origin_ns": SECOND, "elapsed_ns": 4 * SECOND}
    return Recording(
        subject="", launch=launch, calls=1, digest="d", checkpoints=CHECKPOINTS, inputs=inputs or {}, **times
    )


@pytest.mark.parametrize(
    ("ending", "checkpoints", "digest", "before_ns", "expected"),
    [
        ("exited", CHECKPOINTS, "d", None, None),
        ("exited", CHECKPOINTS, "x", None, 3 * SECOND),
        ("exited", CHECKPOINTS[:2], "x", None, 2 * SECOND),
        ("until", CHECKPOINTS[:2], "x", None, None),
        ("until", [(0, "a"), (2 * SECOND, "x")], "x", None, 0),
        ("exited", [*CHECKPOINTS[:2], (3 * SECOND, "x")], "x", None, 2 * SECOND),
        ("exited", [*CHECKPOINTS[:2], (3 * SECOND, "x")], "x", 3 * SECOND, None),
        ("exited", [(0, "a"), (2 * SECOND, "x")], "x", 3 * SECOND, 0),
    ],
)
def test_the_divergence_is_the_last_checkpoint_that_agrees(ending, checkpoints, digest, before_ns, expected):
    execution = Execution(ending=ending, checkpoints=checkpoints, digest=digest)
    assert recording().divergence_ns(execution, before_ns) == expected


@pytest.mark.skipif(sys.platform != "linux", reason="the fingerprint reads /proc")
def test_changed_and_removed_inputs_are_named_but_unused_ones_are_not(tmp_path):
    changed, removed, unused = paths = [tmp_path / name for name in ("changed", "removed", "unused")]
    for path in paths:
        path.write_text("before")
    recorded = recording(fingerprint(map(str, paths), {"TOKEN": "secret"}))
    assert "secret" not in str(recorded)
    assert "no recorded input differs" in recorded.describe_divergence(0, recorded.inputs)
    changed.write_text("after")
    removed.unlink()
    told = recorded.describe_divergence(3 * SECOND, fingerprint([str(changed)], {"TOKEN": "other"}))
    assert told.endswith(f"at 2.0 s; these inputs differ: $TOKEN, {changed}, {removed}")
    assert str(unused) not in told


@pytest.mark.skipif(sys.platform != "linux", reason="the fingerprint reads /proc")
@pytest.mark.parametrize("is_settled", [False, True])
def test_a_remembered_digest_hides_no_change_that_keeps_the_size(is_settled, tmp_path, monkeypatch):
    monkeypatch.setattr(f"{fingerprint.__module__}.SETTLED_S", -3600 if is_settled else 3600)
    path, digests = tmp_path / "input", set()
    for number in range(3):
        path.write_text(str(number))
        if is_settled:  # The change then has a timestamp of its own.
            os.utime(path, (number, number))
        digests.add(fingerprint([str(path)], {})[str(path)])
    assert len(digests) == 3


def test_a_damaged_recording_is_named(tmp_path):
    (tmp_path / "exact.json").write_text('{"format": 2}')
    with pytest.raises(ValueError, match=r"cannot read the recording .*exact\.json"):
        Recording.load(tmp_path / "exact.json")
