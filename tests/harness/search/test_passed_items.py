"""`--resume` keeps the passes of items, but only for the same program and settings."""

from dataclasses import replace
from pathlib import Path

import pytest
from msgspec import structs
from tests.harness.search.checklist.test_items import OF_KILLS, names_in, pool_of
from tests.harness.search.simulated import ran_in, search_in, sound
from tests.harness.trial.shrinking.pretend import LOST

from seatrial.harness.search.checklist.judging import ItemState
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.search.passed_items import digest_of_settings
from seatrial.harness.search.work.purposes import Item

pytestmark = pytest.mark.slow
ALL = {"replication", *OF_KILLS}


@pytest.fixture
def program(tmp_path):
    (file := tmp_path / "program").write_text("first build")
    return file


def pool_using(*files, rule=sound):
    pool = pool_of(rule)
    with_evidence = pool.spoils

    def with_files(job, run):
        run = with_evidence(job, run)
        return replace(run, examination=structs.replace(run.examination, files=[*map(str, files)]))

    pool.spoils = with_files
    return pool


def items_run_in(root):
    return {ran.purpose.name for ran in ran_in(root) if isinstance(ran.purpose, Item)}


def test_searches_that_are_each_too_short_finish_the_checklist_together(program, tmp_path, monkeypatch):
    first = search_in(tmp_path / "a", pool_using(program), budget_s=10, limit_s=10)
    passed = set(names_in(first, ItemState.PASSED)) - {"replication"}  # It must show the leader again.
    assert first.validity == "UNKNOWN" and passed
    monkeypatch.setenv("SSH_TTY", "/dev/pts/another")
    second = search_in(tmp_path / "b", pool_using(program), budget_s=4, resume=tmp_path / "a")
    assert (second.validity, items_run_in(tmp_path / "b")) == ("VALID", ALL - passed)
    third = search_in(tmp_path / "c", pool_using(program), budget_s=4, resume=tmp_path / "b")
    assert (set(names_in(third, ItemState.PASSED)), items_run_in(tmp_path / "c")) == (ALL, {"replication"})
    assert {item.detail.count("earlier search") for item in third.checklist if item.name in OF_KILLS} == {1}


@pytest.mark.parametrize(
    "change", ["rebuilt", "removed", "unknown files", "options", "nodes", "client", "directory", "variable"]
)
def test_no_pass_survives_a_change(change, program, tmp_path, monkeypatch):
    search_in(tmp_path / "a", pool_using() if change == "unknown files" else pool_using(program), budget_s=1)
    pool = pool_using(program)
    match change:
        case "rebuilt":
            program.write_text("other build")
        case "removed":
            program.unlink()
        case "directory":
            monkeypatch.chdir(tmp_path)
        case "variable":
            monkeypatch.setenv("STORE_SYNC", "never")
        case "options" | "nodes" | "client":
            value = {"options": {"election_timeout_ms": "400"}, "nodes": 5, "client": "exec:true"}[change]
            pool.base = structs.replace(pool.base, **{change: value})
    search_in(tmp_path / "b", pool, budget_s=1, resume=tmp_path / "a")
    assert items_run_in(tmp_path / "b") == ALL


def test_an_item_that_has_once_failed_with_this_program_runs_again(program, tmp_path):
    search_in(tmp_path / "a", pool_using(program), budget_s=1)
    failing = pool_using(program, rule=lambda trial, kinds: [LOST] * ("kill" in kinds))
    search_in(tmp_path / "b", failing, budget_s=1, resume=tmp_path / "a", items=["restart"])
    search_in(tmp_path / "c", pool_using(program), budget_s=1, resume=tmp_path / "a")
    assert items_run_in(tmp_path / "c") == {"replication", "restart"}


@pytest.mark.full
@pytest.mark.parametrize("environment", ["exact", "local"])
@pytest.mark.sampled(1)
def test_an_edit_of_a_module_that_the_client_imports_is_noticed(environment, engine, ledger, result_of, tmp_path):
    (module := tmp_path / "settings.py").write_text("TIMEOUT_S = 1\n")
    client = (Path(__file__).parent / "ledger_client.py").read_text()
    (tmp_path / "client.py").write_text(f"{client}\nimport settings\n")
    options = (*ledger("sound"), "--client", "client.py:Registers", "--env", environment, "--faults", "kill")

    def is_kept(out, *resume):
        result = result_of("search", *options, "--shard", "3/19", "--budget", "1ms", "--jobs", 1, "--out", out, *resume)
        (restart,) = (item for item in result["checklist"] if item["name"] == "restart")
        assert restart["state"] == "passed"
        return "earlier search" in restart["detail"]

    assert not is_kept("a")
    assert is_kept("b", "--resume", "a")
    module.write_text("TIMEOUT_S = 20\n")
    assert not is_kept("c", "--resume", "b")


def test_another_seed_keeps_the_passes_of_a_system_with_tunables():
    def digest(**options):
        system = str(Path(__file__).parents[3] / "examples/raft/raftkv.toml")
        return digest_of_settings(Space.of({"system": system, "environment": "local", **options}).base)

    (only,) = {digest(seed=seed) for seed in range(6)}
    assert only != digest(seed=0, options={"batch": "4"})
