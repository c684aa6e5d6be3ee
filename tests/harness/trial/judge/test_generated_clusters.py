"""The rule for joining is compared with generated clusters, in which it is known who has really joined.

Each node acts out a habit. That leaves files, statuses and traffic, which are all that the rule gets to see.
"""

import base64
import random
import zlib

import pytest
from tests.harness.trial.judge.test_participation import run_with

from seatrial.harness.trial.judge.participation import Attendance, Participation, Signs
from seatrial.harness.trial.judge.stored_writes import storage_in
from seatrial.harness.trial.live.participation import Stances
from seatrial.history import StatusSample

KEYS = [f"kv.{number}" for number in range(20)]
JOURNAL = "".join(f"{key}=7\n" for key in KEYS).encode()
FILES = {
    "plain": JOURNAL,
    "base64": base64.b64encode(JOURNAL),
    "compressed": zlib.compress(JOURNAL),
    "none": b"",
    "log": b"".join(b"WARN not a member: %b\n" % line for line in JOURNAL.split()),
}
COPYING = ("server", "replica", "cascaded")
WITNESSES = ("witness", "silent witness")
JOINED = (*COPYING, *WITNESSES, "slow copy", "other shard")
STRANGERS = ("mute", "refused", "redirected", "own leader")
SILENT = ("silent witness", "mute", "own leader")


class Cluster:
    def __init__(self, seed):
        self.rng = rng = random.Random(seed)
        habits = rng.choice([JOINED, JOINED + STRANGERS, STRANGERS])
        self.habits = dict(enumerate(["server", *rng.choices(habits, k=rng.randint(1, 4))], 1))
        self.format = rng.choice(["plain", "base64", "compressed", "none"])
        self.is_sharded = bool(self.having("other shard"))
        statuses = [{"leader"}, {"leader", "last_applied"}]
        self.fields = rng.choice(statuses if self.is_sharded else [*statuses, {"last_applied"}, set()])
        self.declared = self.having(*WITNESSES) if rng.random() < 0.7 else set()
        self.links = [{node, self.upstream(node)} for node in self.habits.keys() - self.having(*SILENT) - {1}]

    def having(self, *habits):
        return {node for node, habit in self.habits.items() if habit in habits}

    def upstream(self, node):
        if self.habits[node] != "cascaded":
            return 1
        return max(other for other in self.having(*COPYING) if other < node)

    def status(self, node, step):
        habit = self.habits[node]
        leaders = {"mute": None, "refused": None, "silent witness": None, "own leader": node, "other shard": node}
        leaders["redirected"] = 1 if step else node  # It starts alone, and then learns the leader from a refusal.
        applied = step if habit in COPYING else 0
        if habit == "own leader" and "leader" in self.fields:
            applied = step  # It commits entries of its own.
        values = {"leader": leaders.get(habit, self.upstream(node)), "last_applied": applied}
        group = f"idle {node}" if habit == "other shard" else "g"
        reported = {name: values[name] for name in self.fields}
        return StatusSample(time_ns=step, node=node, group=group, role="follower", term=step, **reported)

    def observe(self, storages):
        stances, serving, nodes = Stances(), self.having("server"), {}
        for step in range(3 if self.fields else 0):
            for node in self.habits:
                stances.add(self.status(node, step))
        for node, habit in self.habits.items():
            is_idle = self.is_sharded and stances.has_only_idle_shards(node, serving)
            nodes[node] = Signs(
                has_served=node in serving,
                storage=storages[self.format if habit in COPYING else self.rng.choice(["none", "log"])],
                stance=stances.of(node, serving),
                expects_writes=not is_idle and node not in self.declared,
                was_restarted=self.rng.random() < 0.3,
                peers=[peer for link in self.links if node in link for peer in link - {node}],
            )
        return Participation(nodes=nodes, is_silent=not self.links)


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    storages = {}
    for name, contents in FILES.items():
        directory = tmp_path_factory.mktemp(name)
        (directory / "file").write_bytes(contents)
        storages[name] = storage_in(directory, KEYS, 0)
    return [(cluster, cluster.observe(storages)) for cluster in map(Cluster, range(200))]


def test_every_stranger_is_missed_and_no_visible_replica_is(clusters):
    for cluster, seen in clusters:
        summary, attendance = run_with(seen).summary, Attendance()
        attendance.add(summary.not_tested, summary.established)
        are_copies_visible = cluster.format in ("plain", "base64") or "last_applied" in cluster.fields
        visible = cluster.having(*COPYING) if are_copies_visible else cluster.having("server")
        excused = cluster.declared | cluster.having("other shard")
        assert attendance.missing() == cluster.habits.keys() - visible - excused, vars(cluster)
