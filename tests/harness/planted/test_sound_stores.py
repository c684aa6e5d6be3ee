"""With a generated plan and default options, the sound stores are VALID. test_table.py has the planted bugs."""

import json
from pathlib import Path

import pytest
from tests import warm

DRIVER = Path(__file__).with_name("driver.py")
RAFT = ("--system", f"{DRIVER}:Store")
GOSSIP = ("--system", f"{DRIVER}:Gossip", "--consistency", "eventual")
pytestmark = [pytest.mark.slow, pytest.mark.full]


def assert_valid(directory, *arguments):
    done = warm.run([*warm.SEATRIAL, "run", "--seed", "1", "--json", *arguments], cwd=directory, timeout=580)
    assert json.loads(done.stdout)["validity"] == "VALID", done


def test_the_sound_store_is_valid(tmp_path):
    assert_valid(tmp_path, *RAFT, "--faults", "kill,partition", "--duration", "15s", "--rate", "15")


@pytest.mark.parametrize(
    "system",
    [(*RAFT, "--option", "bug=leader-only"), GOSSIP, (*GOSSIP, "--option", "bug=lazy", "--convergence-timeout", "90s")],
    ids=["leader-only", "gossip", "lazy"],
)
@pytest.mark.sampled(1)
def test_a_sound_store_of_another_shape_is_valid(system, tmp_path):
    assert_valid(tmp_path, *system, "--faults", "kill", "--duration", "15s")
