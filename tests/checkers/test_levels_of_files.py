"""`check` takes the levels of registers, and treats a response that contradicts its request as malformed."""

import json

import pytest

from seatrial.checkers.subset_sums import SubsetSums
from seatrial.cli.check_command import check_command
from seatrial.harness.trial.settings.model import BadTrial


@pytest.fixture
def check(tmp_path, capsys):
    def run(model, operations, **options):
        """Check (client, f, key, request, response) in turn, and return the verdict."""
        with (path := tmp_path / "history").open("w") as file:
            for client, f, key, *values in operations:
                for kind, value in zip(("invoke", "ok"), values, strict=True):
                    record = {"type": kind, "process": client, "f": f, "key": key, "value": value}
                    print(json.dumps(record | {"final?": client == "z"}), file=file)
        check_command(path, model=model, json=True, **options)
        return json.loads(capsys.readouterr().out)

    return run


@pytest.mark.parametrize(
    ("text", "verdicts"),
    [
        ("awx1 brx1", "VVVU"),
        ("awx1 awx1 brx1 zrx1", "VVVV"),
        ("awx1 bwx2 brx1 zrx1", "IVVV"),
        ("awx1 bwy1 ary0 brx0 zrx1 zry1", "IIVV"),
        ("awx1 bwx2 crx1 crx2 crx1 zrx1", "IIIV"),
        ("awx1 zrx0", "IIII"),
    ],
)
def test_the_levels_of_registers(check, text, verdicts):
    steps = [(client, f, key, int(value) or None) for client, f, key, value in text.split()]
    operations = [(c, "write", k, v, v) if f == "w" else (c, "read", k, None, v) for c, f, k, v in steps]
    found = [check("kv", operations, consistency=one) for one in ("linearizable", "sequential", "sessions", "eventual")]
    assert "".join(verdict["validity"][0] for verdict in found) == verdicts
    assert not any("holds" in verdict["stats"] for verdict in found)


def test_an_isolation_level_does_not_apply_to_registers(check):
    with pytest.raises(BadTrial, match="registers accept linearizable, sequential"):
        check("kv", [], consistency="serializable")


@pytest.mark.parametrize(
    ("model", "f", "asked", "told"),
    [
        ("list-append", "txn", [["r", 4, None]], [["r", "4", [9]]]),
        ("list-append", "txn", [["append", 4, 1]], [["append", 4, 2]]),
        ("rw-register", "txn", [["w", 4, 1]], [["r", 4, 1]]),
        ("multi-register", "txn", [["w", 4, 1], ["r", 4, None]], [["w", 4, 1]]),
        ("set", "add", 1, 2),
        ("queue", "enqueue", 1, 2),
    ],
)
def test_a_response_that_contradicts_its_request_is_malformed(check, model, f, asked, told):
    verdict = check(model, [(0, f, None, asked, asked), (1, f, None, asked, told)])
    assert verdict["validity"] == "UNKNOWN"
    assert verdict["reason"].startswith("line 4")


def test_too_many_sums_leave_only_the_bounds():
    sums = SubsetSums().including([3**power for power in range(30)])
    assert sums.offsets is None
    assert sums.violation("it is", 2, 0) is None
    assert sums.violation("it is", -1, 0)[0] == "out-of-bounds"
