"""Each of the later items passes on the example store, with or without its status, and fails with its mistake."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from seatrial.cli.doctor.checklist import run_checklist
from seatrial.harness.search.checklist.items import NO_WRITE, Checklist
from seatrial.harness.search.checklist.opening import planned_items
from seatrial.harness.search.checklist.table import CHECKLIST
from seatrial.harness.search.draw.facts import Facts
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.search.probes import first_facts

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(900)]
RAFT = Path(__file__).parents[4] / "examples" / "raft"
SILENT_PEERS = "now - MAX(peers[1].heard, MAX(peers[2].heard, peers[3].heard)) > 200"
# The leader appends an entry again if a follower has not confirmed it in time.
PROPOSE_AGAIN = """
    static long awaited, since;
    if (role == LEADER && now - since > 300) {
        EACH_PEER(p) if (awaited > peers[p].match) { Entry again = *entry(awaited); store(last() + 1, &again); }
        awaited = 0, since = now;
    }
    EACH_CONN(c) if (!awaited && c->index && !entry(c->index)->client) awaited = c->index, since = now;
"""
# For each item: a part of the source, its replacement, and the start of the anomaly that this causes.
MISTAKES = {
    "quorum-lost": ("own_term && majority(copies)", f"own_term && (majority(copies) || {SILENT_PEERS})", "lost-write"),
    "uncommitted": ("    load();\n", "load(), commit = last(), apply();", ""),
    "leader-and-follower": (
        "    role = is_removed() ?",
        "if (role == CANDIDATE && type == PREVOTE) abort(); role = is_removed() ?",
        "process-crashed",
    ),
    "three-leaders": ("now >= election_at) campaign", "now >= election_at && !restarted) campaign", "majority-stalls"),
    "write-failed": ('must(write(fd, data, size) == (ssize_t)size, "write");', "write(fd, data, size);", "lost-write"),
    "write-cut-short": (
        "    save_term();\n    rewrite();",
        'save_term(); if (f) wal = open("wal", O_WRONLY | O_APPEND); else rewrite();',
        "lost-write",
    ),
    "late-replies": ("        round_now++;\n", f"round_now++; {PROPOSE_AGAIN}", "nonlinearizable"),
    "large-value": ('respond(c, 413, "", "too large");', "abort();", "process-crashed"),
}


# A POST adds its number to a counter. Its entry has the version -1.
COUNTERS = {
    'if (strcmp(method, "PUT"))': "if (*method != 'P')",
    "version ? atol(version) : 0}": "version ? atol(version) : -(method[1] == 'O')}",
    "    long result = e->if_version": """
        if (e->if_version < 0) return set(e->key, e->value + (item ? item->value : 0), index), index;
        long result = e->if_version""",
}
OPERATIONS = """
add = { method = "POST", path = "/api/v1/kv/{key}", body = "{number}" }
show = { path = "/api/v1/kv/{key}" }
"""
# After a late reply, the leader appends the additions of that call again.
ADD_AGAIN = """
    if (sent->type == APPEND && c->deadline - now < CALL_TIMEOUT_MS - 400)
        for (long i = MAX(base, sent->index) + 1; i <= sent->index + sent->bytes / (long)sizeof(Entry); i++) {
            Entry again = *entry(i);
            if (again.if_version == -1) entry(i)->if_version = again.if_version = -2, store(last() + 1, &again);
        }
"""
NO_LIMIT = {"size > REQUEST_BYTES_MAX": "0"}


# The log is written to a temporary file outside the data directory, which is then renamed.
RENAMED_LOG = {
    "    put(wal, &r, sizeof r);\n": "",
    '    if (wal > 0) close(wal);\n    must((wal = open("wal.new",': """
        char name[64];
        sprintf(name, "../wal-%d.new", me);
        if (wal > 0) close(wal);
        must((wal = open(name,""",
    'must(!fdatasync(wal), "sync");': "rewrite();",
}
CHECKED_RENAME = 'must(!fsync(wal) && !rename("wal.new", "wal"), "sync");'


def run_items(directory, names, old="", new="", *, has_status=True, features=None, declared="", **options):
    """Build the store with one change and some further `features`, and return these items of its checklist by name."""
    source, system = (RAFT / "raftkv.c").read_text(), (RAFT / "raftkv.toml").read_text()
    system += declared
    for part, replacement in (({old: new} if old else {}) | (features or {})).items():
        assert source.count(part) == 1
        source = source.replace(part, replacement)
    source = source.replace("    unsigned seed;", 'int restarted = !access("wal", 0); unsigned seed;')
    (directory / "raftkv.c").write_text(source)
    subprocess.run([shutil.which("cc") or "gcc", "-w", "-o", "raftkv", "raftkv.c"], cwd=directory, check=True)
    (file := directory / "raftkv.toml").write_text(system if has_status else re.sub(r"\[status\][^[]*", "", system))
    options = {"system": str(file), "environment": "exact", "seed": 1, "bundle": False, "deletions": "never"} | options
    space = Space.of(options)
    checklist = Checklist(item for item in planned_items(space, 1) if item.name in names)
    facts = Facts(first_facts(space))
    return {item.name: item for item in run_checklist(checklist, facts, space, directory / "runs")}


@pytest.mark.parametrize("has_status", [True, False])
@pytest.mark.sampled(1)
def test_the_sound_store_passes_every_item_that_applies(engine, tmp_path, has_status):
    items = run_items(tmp_path, CHECKLIST, has_status=has_status)
    if not has_status:
        replaced = items.pop("member-replaced")
        assert replaced.state == "not tested" and replaced.detail.startswith("it requires a status")
    assert not {name: item.detail for name, item in items.items() if item.state != "passed"}
    assert not [item.detail for item in items.values() if "without nodes" in item.detail]
    assert items["leader-killed"].detail.count("without node") == 1


@pytest.mark.parametrize(("relays", "state"), [(False, "passed"), (True, "not tested")])
@pytest.mark.sampled(1)
def test_an_item_is_not_charged_with_the_loss_of_the_leader(engine, tmp_path, monkeypatch, relays, state):
    """Node 1 always leads first, and every other leader has forgotten the keys. `relays` hides who leads."""
    monkeypatch.setattr(Facts, "has_known_leader", False if relays else Facts.has_known_leader)
    old = "now + ELECTION_MS + random() % ELECTION_MS; }"
    new = """now + ELECTION_MS + (me == 1 && !term ? -250 : random() % ELECTION_MS);
        if (role == CANDIDATE && me != 1) items.size = 0, memset(slots, 0, sizeof slots); }"""
    items = run_items(tmp_path, ["replication", "follower-down", "leader-killed"], old, new, has_status=False)
    assert (items["follower-down"].state, items["leader-killed"].state) == (state, "failed")


@pytest.mark.parametrize("name", MISTAKES)
@pytest.mark.sampled(4)
def test_an_item_fails_with_its_mistake(engine, tmp_path, name):
    old, new, anomaly = MISTAKES[name]
    item = run_items(tmp_path, [name], old, new)[name]
    assert item.state == "failed" and item.detail.startswith(anomaly), item.detail


@pytest.mark.parametrize(
    ("mistake", "state", "text"),
    [("", "passed", "unfaulted copies"), (ADD_AGAIN, "failed", "answer-changed")],
    ids=["sound", "twice"],
)
@pytest.mark.sampled(1)
def test_late_replies_compare_declared_operations_with_twins(engine, tmp_path, mistake, state, text):
    old = "    if (role != LEADER) return;\n"
    item = run_items(tmp_path, ["late-replies"], old, old + mistake, features=COUNTERS, declared=OPERATIONS)[
        "late-replies"
    ]
    assert item.state == state and text in item.detail, item.detail


def test_a_weakly_consistent_store_gets_no_large_value_that_would_leave_its_run_undecided(engine, tmp_path):
    item = run_items(tmp_path, ["large-value"], consistency="eventual")["large-value"]
    assert item.state == "not tested" and "requires --consistency linearizable" in item.detail


@pytest.mark.parametrize(("kept", "state"), [(2 << 20, "passed"), (1 << 20, "failed")])
@pytest.mark.sampled(1)
def test_a_truncated_large_value_fails_its_item_even_beside_stale_reads(engine, tmp_path, kept, state):
    """The store returns the start of the padded large value. It also has stale reads at first, without any fault."""
    old = "    Item *item = find(c->key, 0);\n    char body[32];\n"
    new = f"""{old}
        if (item && strstr(c->key, "999999999")) {{
            static char text[3 << 20];
            add(&c->out, text, sprintf(text, "HTTP/1.1 200 -\\r\\nContent-Length: {kept}\\r\\n\\r\\n"));
            add(&c->out, text, MIN({kept}, sprintf(text, "%{2 << 20}ld", item->value)));
            c->busy = c->round = 0;
            return;
        }}
        if (item && applied < 12) item = NULL;"""
    items = run_items(tmp_path, ["replication", "large-value"], old, new, features=NO_LIMIT)
    assert (items["replication"].state, items["large-value"].state) == ("failed", state), items
    assert items["large-value"].detail.startswith("damaged-value") == (state == "failed")


def test_a_store_that_keeps_only_the_number_has_not_shown_a_large_value(engine, tmp_path):
    item = run_items(tmp_path, ["large-value"], features=NO_LIMIT)["large-value"]
    assert item.state == "not tested" and "returns the whole text" in item.detail


@pytest.mark.parametrize("has_status", [True, False])
@pytest.mark.parametrize(
    ("vote", "state", "text"),
    [("return 0;", "not tested", "never accepted a write"), ("abort();", "failed", "process-crashed")],
)
@pytest.mark.sampled(1)
def test_a_cluster_without_a_leader_says_so_and_its_panic_is_a_finding(engine, tmp_path, has_status, vote, state, text):
    old = "static int on_vote(Message *m) {"
    item = run_items(tmp_path, ["replication"], old, f"{old} {vote}", has_status=has_status)["replication"]
    assert item.state == state and text in item.detail[:80], item.detail


@pytest.mark.parametrize(("refuses_until_ms", "is_skipped"), [(10**9, True), (8000, False)])
@pytest.mark.sampled(1)
def test_the_other_items_do_not_run_on_a_cluster_that_accepts_no_write(engine, tmp_path, refuses_until_ms, is_skipped):
    old = '    if (strcmp(method, "PUT"))'
    refusal = f'if (now - (began = began ?: now) < {refuses_until_ms}) return respond(c, 503, "", "read-only");'
    items = run_items(tmp_path, ["replication", "leader-partitioned"], old, f"static long began; {refusal} {old}")
    assert (items["leader-partitioned"].detail == NO_WRITE) is is_skipped


@pytest.mark.parametrize("has_status", [True, False])
@pytest.mark.parametrize(
    ("mistake", "name"),
    [("no-prev-term", "stale-log"), ("vote-by-length", "stale-log"), ("half-is-majority", "even-split")],
)
@pytest.mark.sampled(3)
def test_an_item_about_elections_or_transfers_fails_with_its_mistake(engine, tmp_path, mistake, name, has_status):
    names = [name] if has_status else ["replication", name]
    item = run_items(tmp_path, names, has_status=has_status, options={"mistake": mistake})[name]
    assert item.state == "failed", item.detail


@pytest.mark.parametrize(
    ("mistake", "state"), [("none", "passed"), ("no-prev-term", "failed"), ("vote-by-length", "failed")]
)
@pytest.mark.sampled(1)
def test_the_stale_log_is_the_leaders_even_if_nothing_reveals_the_leader(engine, tmp_path, monkeypatch, mistake, state):
    monkeypatch.setattr(Facts, "has_known_leader", False)
    item = run_items(tmp_path, ["stale-log"], has_status=False, options={"mistake": mistake})["stale-log"]
    assert item.state == state, item.detail


def test_the_even_split_does_not_apply_to_a_store_that_asserts_its_size(engine, tmp_path):
    item = run_items(tmp_path, ["even-split"], "    load();\n", "if (nodes != 3) abort(); load();")["even-split"]
    assert item.state == "not tested" and item.detail.startswith("the system does not run with 4 nodes")


def test_a_stall_after_quick_changes_of_leader_is_a_failure_without_a_status(engine, tmp_path):
    """A node campaigns only once, so no leader is left in the end."""
    old, new = "now >= election_at) campaign", "now >= election_at && !restarted && term < 2) campaign"
    item = run_items(tmp_path, ["replication", "three-leaders"], old, new, has_status=False)["three-leaders"]
    assert item.state == "failed", item.detail


@pytest.mark.parametrize(
    ("answer", "options"),
    [
        ('respond(c, 503, "", "stuck");', {}),
        ("c->busy = 1, c->deadline = now + 99000;", {"convergence_timeout_s": 70.0}),
    ],
    ids=["refused", "ignored-for-longer-than-the-trial"],
)
@pytest.mark.sampled(1)
def test_a_store_that_a_large_value_stops_fails_its_item(engine, tmp_path, answer, options):
    """The leader refuses or ignores the value and all later writes, until the item's kill replaces it."""
    old = 'if (size > REQUEST_BYTES_MAX) respond(c, 413, "", "too large");'
    new = f"static int stuck; if ((stuck |= size > REQUEST_BYTES_MAX) && *head == 'P') {answer}"
    item = run_items(tmp_path, ["large-value"], old, new, **options)["large-value"]
    assert item.state == "failed" and "after a write of 2 MiB" in item.detail, item.detail


@pytest.mark.parametrize("environment", ["exact", "local"])
@pytest.mark.sampled(1)
def test_a_failed_write_reaches_a_store_that_renames_a_temporary_file(engine, tmp_path, environment):
    new = 'must(!fsync(wal) && !rename(name, "wal"), "sync");'
    items = run_items(tmp_path, ["write-failed"], CHECKED_RENAME, new, features=RENAMED_LOG, environment=environment)
    assert items["write-failed"].state == "passed", items
