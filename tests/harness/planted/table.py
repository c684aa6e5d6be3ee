"""Each planted bug with a fixed fault that forces it, and the verdict that every entry point must give.

driver.py and shared_log.py describe the bugs. benchmarks/planted.py measures how often generated plans find them.
"""

import sys
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).parent
SHARED_LOG = """
name = "shared-log"
command = ["{python}", "-IS", "{store}", "{{node}}", "{{data_dir}}", "{{http_address}}", "{bug}"]
failover_time = "100ms"
node_count = 3
survives_on_all_nodes = ["kill"]
ports = {{ peer = 7000, http = 8000 }}
health = {{ url = "http://{{http_address}}/status" }}
endpoints = {{ http = "http://{{http_address}}", sessions = true }}

[status]
url = "http://{{http_address}}/status"
leader = "leader"
term = "term"
last_applied = "applied"
digest = "digest"
"""
LISTS = """
[operations]
create = { method = "POST", path = "/lists/create/{key}" }
add = { path = "/lists/add/{key}", body = "{number}" }
drop = { method = "POST", path = "/lists/drop/{key}" }
compact = { method = "POST", path = "/lists/compact/all" }
describe = { path = "/lists/describe/{key}", ignore = ["served_by"] }
"""


def write_shared_log(file, bug, *, has_lists=False):
    text = SHARED_LOG.format(python=sys.executable, store=HERE / "shared_log.py", bug=bug)
    file.write_text(text + LISTS if has_lists else text)


class Fault(NamedTuple):
    kind: str
    target: str | tuple[int, ...]
    seconds: float
    load: str = "steady"


class Row(NamedTuple):
    """A store, the fault that forces its bug, and the verdict of `run` and `check`.

    Attributes:
        shows: A regular expression for the anomalies and reasons of that verdict.
        in_pytest: The same for the failure of a test, if it differs. It is None where only a trial has the check.
    """

    store: str
    fault: Fault
    validity: str
    shows: str
    in_pytest: str | None = ""
    environment: str = "exact"
    unavailability_max_s: float | None = None

    def system(self, bug, directory):
        """Return the system and its options."""
        if self.store not in ("SharedLog", "Lists"):
            return f"{HERE}/driver.py:{self.store}", {"bug": "" if bug.startswith("sound") else bug}
        write_shared_log(directory / f"{bug}.toml", bug, has_lists=self.store == "Lists")
        return str(directory / f"{bug}.toml"), {}

    @property
    def workloads(self):
        return ["kv", "operations"] if self.store == "Lists" else ["kv"]

    @property
    def consistency(self):
        return "eventual" if self.store == "Gossip" else None


KILL_FOLLOWER = Fault("kill", "follower", 0.5)
KILL_LEADER = Fault("kill", "leader", 0.5)
KILL_FIRST = Fault("kill", (1,), 0.3)
KILL_ALL = Fault("kill", "all", 0.1)
KILL_AT_REST = Fault("kill", "all", 0.1, "at-rest")
POWER_AT_REST = Fault("power-failure", "all", 0.1, "at-rest")
ISOLATE_FOLLOWER = Fault("isolate", "follower", 2)
# The clients stop while the node is down, so that no later write repairs it.
QUIET_FOLLOWER = Fault("kill", "follower", 2, "quiet-recovery")
QUIET_FIRST = Fault("kill", (1,), 2, "quiet-recovery")
UNREAD = "final reads of kv got no response"
LOST = "lost-write|nonlinearizable"
# These accompany the anomaly no-recovery.
NO_WRITES = "no node accepted a write|no write of kv.* was acknowledged"
NODE_REFUSES = r"node \d accepted no write|no write of kv.* was acknowledged"
NO_READS = f"a read .* no response|{UNREAD}"
NO_STATUS = "does not respond"
OUTAGES = (NO_WRITES, NODE_REFUSES, NO_READS, NO_STATUS)

ROWS = {
    "sound-raft": Row("Store", KILL_ALL, "VALID", ""),
    "read-only-after-restart": Row("Store", KILL_FOLLOWER, "INVALID", NO_WRITES),
    "write-only-after-restart": Row("Store", KILL_FOLLOWER, "INVALID", NO_READS),
    "one-node-read-only-after-restart": Row("Store", KILL_FOLLOWER, "INVALID", NODE_REFUSES),
    "deaf-to-clients-after-restart": Row("Store", KILL_FOLLOWER, "INVALID", NODE_REFUSES, UNREAD),
    "deaf-to-peers-after-restart": Row("Store", KILL_FOLLOWER, "UNKNOWN", "replica-behind", UNREAD),
    "never-catches-up": Row("Store", KILL_FOLLOWER, "UNKNOWN", "replica-behind", "ended with the applied index 0"),
    "stuck-without-status": Row("Store", KILL_FOLLOWER, "INVALID", NO_STATUS, "did not respond"),
    "catches-up-only-on-write": Row("Store", QUIET_FOLLOWER, "UNKNOWN", "replica-behind", "no consensus of all nodes"),
    "diverges-after-restart": Row("Store", KILL_FOLLOWER, "INVALID", "replica-divergence"),
    "unreplicated-shard": Row("Store", KILL_AT_REST, "INVALID", LOST),
    "forgetful-daemon": Row("Store", KILL_AT_REST, "INVALID", LOST),
    "data-outside-directory": Row("Store", POWER_AT_REST, "UNKNOWN", "no power-failure had an observable effect", None),
    "never-reconnects": Row("Store", ISOLATE_FOLLOWER, "UNKNOWN", "replica-behind", UNREAD),
    # The engine cuts all traffic between two hosts, so these two bypass only the proxies of `local`.
    "second-data-port": Row("Store", ISOLATE_FOLLOWER, "UNKNOWN", "did not reach all traffic.*7100", None, "local"),
    "udp": Row("Store", ISOLATE_FOLLOWER, "UNKNOWN", "did not reach all traffic.*UDP", None, "local"),
    "unix-socket": Row("Store", ISOLATE_FOLLOWER, "UNKNOWN", "did not reach all traffic.*Unix", None),
    "never-joins": Row("Store", KILL_FOLLOWER, "UNKNOWN", "no leader of group", "no leader"),
    "never-writes": Row("Store", KILL_FOLLOWER, "UNKNOWN", "no write of kv.*not configured", NO_WRITES),
    "never-reads": Row("Store", KILL_FOLLOWER, "UNKNOWN", "accepted a write.*not configured"),
    "client-swallows-write-errors": Row("Store", KILL_LEADER, "INVALID", LOST),
    "client-swallows-read-errors": Row("Store", KILL_LEADER._replace(seconds=6), "INVALID", "nonlinearizable"),
    "client-ignores-the-system": Row("Store", KILL_ALL._replace(seconds=2), "UNKNOWN", "did not stop node", None),
    "client-blocks": Row("Store", KILL_FOLLOWER._replace(seconds=2), "UNKNOWN", "blocked the harness", None),
    "never-syncs": Row("Store", POWER_AT_REST, "INVALID", LOST),
    "compacts-without-sync": Row("Store", POWER_AT_REST._replace(load="idle"), "INVALID", LOST),
    "syncs-before-flush": Row("Store", POWER_AT_REST, "INVALID", LOST),
    "read-only-after-partition": Row("Store", Fault("isolate", "leader", 5), "INVALID", NODE_REFUSES),
    "sound-gossip": Row("Gossip", QUIET_FIRST, "VALID", ""),
    "never-resends": Row("Gossip", QUIET_FIRST, "INVALID", "diverged"),
    "never-resends-behind-a-balancer": Row("Gossip", QUIET_FIRST, "INVALID", "diverged"),
    "read-only-shard": Row("Gossip", KILL_ALL, "INVALID", NO_WRITES),
    "one-node-refuses": Row("Gossip", KILL_FIRST, "INVALID", NODE_REFUSES),
    "ignores-overwrites": Row("Gossip", KILL_ALL, "INVALID", "invisible-write"),
    "empty-reads": Row("Gossip", KILL_FIRST, "UNKNOWN", "could not parse the response"),
    "cold-start": Row("Gossip", KILL_ALL, "INVALID", "unavailable", UNREAD, unavailability_max_s=2),
    "sound-log": Row("SharedLog", KILL_ALL, "VALID", ""),
    "drops-writes": Row("SharedLog", KILL_ALL, "INVALID", f"{LOST}|invisible-write"),
    "panics": Row("SharedLog", KILL_FIRST, "INVALID", "process-crashed"),
    "panics-in-recovery": Row("SharedLog", KILL_FIRST, "INVALID", "process-crashed", "exited with status 70"),
    "diverges": Row("SharedLog", KILL_FIRST, "INVALID", "replica-divergence"),
    "forgets-term": Row("SharedLog", KILL_FIRST, "INVALID", "term-went-back"),
    "repeats-retries": Row("SharedLog", KILL_ALL, "INVALID", "retry-applied-twice"),
    "sound-lists": Row("Lists", KILL_ALL, "VALID", "", None),
    "forgets-lists": Row("Lists", KILL_ALL, "INVALID", "answer-changed", None),
    "unreadable-lists": Row("Lists", KILL_ALL, "INVALID", "unreadable-object", None),
    "mixes-up-lists": Row("Lists", KILL_FIRST, "INVALID", "different-answers", None),
    "keeps-dropped-lists": Row("Lists", KILL_FIRST, "INVALID", "unreplicated-change", None),
    "create-hangs": Row("Lists", KILL_ALL, "INVALID", "request-hangs", None),
}
