"""The quiet check finds a key that stays locked after one episode, although a later one would free it."""

import json

import pytest
from tests import warm

STORE = """
from seatrial.api import Client, Effect, Failed, Fault

VALUES, LOCKED = {}, set()


class Registers(Client):
    async def read(self, key):
        return VALUES.get(key)

    async def write(self, key, value):
        if key in LOCKED:
            raise Failed("locked")
        VALUES[key] = value


class Locks(Fault):
    stay: bool = False

    async def inject(self, cluster, nodes, rng):
        LOCKED.clear()
        yield Effect(bit=True)
        LOCKED.update(VALUES if self.stay else ())
"""
EPISODE = """
[[plan]]
at_us = {number}_000_000
duration_us = 1000
kind = "store.py:Locks"
target = [1]
settings = {{stay = {stay}}}
ordered = true
episode = {number}
"""


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(("stay", "validity"), [("false", "VALID"), ("true", "INVALID")])
def test_the_keys_in_use_accept_writes_after_each_episode(stay, validity, tmp_path):
    (tmp_path / "store.py").write_text(STORE)
    (tmp_path / "plan.toml").write_text(EPISODE.format(number=1, stay=stay) + EPISODE.format(number=2, stay="false"))
    options = "--env sim --nodes 1 --workload set --client store.py:Registers --plan plan.toml --load-shape varied"
    limits = "--rate 20 --duration 3s --convergence-timeout 2s --seed 1 --json"
    command = [*warm.SEATRIAL, "run", *options.split(), *limits.split()]
    verdict = json.loads(warm.run(command, cwd=tmp_path, timeout=100).stdout)
    assert verdict["validity"] == validity, verdict
    assert ("no node accepted a write of set." in str(verdict["assumptions"])) == (stay == "true")
