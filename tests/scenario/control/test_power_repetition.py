"""Power failures in the cluster of a test, with and without the tracking of its writes."""

import random
import re
import time
from pathlib import Path

import pytest
from tests.scenario.control.stores import post, raft_variant, up

from seatrial.harness.environments.local.linux.disk_faults import cannot_attach, has_opaque_rings, unavailable

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.skipif(bool(unavailable()), reason="needs seccomp")]
NO_SYNC = ('if (unsynced) must(!fdatasync(wal), "sync");', "")
HANDLER = ("#include <poll.h>", "#include <poll.h>\n#include <signal.h>\nstatic void ignore(int number) {}")
UNUSED_HANDLER = [HANDLER, ("    load();", "load(); sigaction(SIGCHLD, &(struct sigaction){.sa_handler = ignore}, 0);")]
# With this setting, the last write is recent even on a busy host. The fault then also watches the nodes for as long.
RECENT = {"written_back_s": 3}
starts_without_filter = pytest.mark.skipif(bool(cannot_attach()), reason="a filter cannot be attached")


def signal_storm(seed):
    """Return the changes after which a node catches thousands of signals each second, without SA_RESTART."""
    rng = random.Random(seed)
    number = rng.choice(["SIGUSR1", "SIGUSR2", "SIGCHLD", "SIGIO", "SIGALRM", "SIGRTMIN + 3"])
    period = f"{{0, {rng.randrange(100_000, 300_000)}}}"
    storm = f"""
        timer_t timer;
        sigaction({number}, &(struct sigaction){{.sa_handler = ignore}}, 0);
        timer_create(CLOCK_MONOTONIC, &(struct sigevent){{.sigev_signo = {number}}}, &timer);
        timer_settime(timer, 0, &(struct itimerspec){{{period}, {period}}}, 0);
    """
    return [HANDLER, ("    load();", f"load(); {storm}")]


@pytest.mark.parametrize("syncs", [True, False])
def test_a_tracked_cluster_loses_an_old_write_unless_it_was_synced(tmp_path, syncs):
    system = raft_variant(tmp_path) if syncs else raft_variant(tmp_path, NO_SYNC)
    with up(system, tmp_path, "--nodes", "1", "--track-writes") as control:
        post(control, "/kv/put", key="x", value="1")
        time.sleep(1.1)  # The fault `power-failure` would take the write as written back by now.
        post(control, "/nodes/power-failure", nodes=[1])
        verdict = post(control, "/verify")
        assert verdict["validity"] == ("VALID" if syncs else "INVALID"), verdict["summary"]


@starts_without_filter
@pytest.mark.parametrize(("syncs", "is_recent"), [(True, True), (False, True), (False, False)])
def test_a_recent_write_of_an_untracked_cluster_is_repeated(tmp_path, syncs, is_recent):
    system = raft_variant(tmp_path) if syncs else raft_variant(tmp_path, NO_SYNC, *UNUSED_HANDLER)
    with up(system, tmp_path, "--nodes", "1") as control:
        post(control, "/kv/put", key="x", value="1")
        settings = RECENT if is_recent else {"written_back_s": 0}
        post(control, "/faults", fault="power-failure", target=[1], settings=settings)
        of_old_library, with_own_client = post(control, "/verify"), post(control, "/verify", own_client=True)
        assert of_old_library["validity"] == with_own_client["validity"] == "VALID"
        assert "requests of its own" in with_own_client["notices"][0]
        for verdict in [post(control, "/verify", own_client=False) for _ in range(2)]:
            if syncs or not is_recent:
                assert verdict["validity"] == "VALID", verdict["summary"]
                assert ["has survived" in notice for notice in verdict["notices"]] == [True] * is_recent
            else:
                assert "linearizability: INVALID" in verdict["summary"] and "second cluster" in verdict["summary"]
                assert verdict["validity"] == "INVALID" and Path(verdict["report"]).is_file()


@starts_without_filter
def test_a_write_is_not_repeated_if_a_restart_may_have_synced_it(tmp_path):
    with up(raft_variant(tmp_path, NO_SYNC), tmp_path, "--nodes", "1") as control:
        post(control, "/kv/put", key="x", value="1")
        post(control, "/nodes/restart", nodes=[1])  # At its start, the node writes its log anew and syncs it.
        post(control, "/faults", fault="power-failure", target=[1], settings=RECENT)
        verdict = post(control, "/verify", own_client=False)
        assert verdict["validity"] == "VALID", verdict["summary"]


@starts_without_filter
@pytest.mark.sampled(1)
@pytest.mark.parametrize("seed", range(4))
def test_a_sound_store_passes_in_a_storm_of_signals(tmp_path, seed):
    with up(raft_variant(tmp_path, *signal_storm(seed)), tmp_path, "--nodes", "1") as control:
        for value in range(100):
            post(control, "/kv/put", key="x", value=str(value))
        post(control, "/faults", fault="power-failure", target=[1], settings=RECENT)
        verdict = post(control, "/verify", own_client=False)
        assert verdict["validity"] == "VALID", verdict["summary"]


@starts_without_filter
def test_a_node_has_no_filter_unless_the_test_asks_for_tracking(tmp_path):
    def restrictions(pid):
        return re.findall(r"(?m)^(?:Seccomp|NoNewPrivs).*", Path(f"/proc/{pid}/status").read_text())

    with up(raft_variant(tmp_path), tmp_path, "--nodes", "1") as control:
        added = set(restrictions(control.get("/nodes").json()[0]["pid"])) - set(restrictions("self"))
        assert not added or has_opaque_rings()  # On such a kernel, a filter makes io_uring_setup fail.
        error = control.post("/nodes/power-failure", json={"nodes": [1]}).json()
        assert error["code"] == "not-supported" and "TrackWrites()" in error["error"]
