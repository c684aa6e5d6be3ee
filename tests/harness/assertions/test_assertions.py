"""A failed assertion in a node makes the verdict INVALID in every entry point."""

import asyncio
import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests import warm

from seatrial.checkers.assertions import Assertions, merged
from seatrial.checkers.base import Evidence, Validity
from seatrial.harness.environments.local.linux.disk_faults import unavailable
from seatrial.harness.output import assertion_files
from seatrial.harness.output.rundir import RunDirectory
from seatrial.history import FaultEvent, History
from seatrial.scenario import CheckFailed, local

TESTDATA = Path(__file__).with_name("testdata")
FAILED = "recovery counts every record"


def line(kind, *, hit=True, must_hit=True, condition=True, message="m"):
    fields = {"assert_type": kind, "hit": hit, "must_hit": must_hit, "condition": condition, "message": message}
    return json.dumps({"antithesis_assert": fields}) + "\n"


def verdict_of(directory, *outputs, excuses=None, faults=()):
    """Return the verdict on the output of successive starts of node 1."""
    run = RunDirectory(directory)
    for output in outputs:
        assertion_files.new_file(run.node(1), excuses or {}).write_bytes(output.encode())
    events = [FaultEvent(time_ns=0, type="inject", id=0, fault=k, description="", targets=(n,)) for k, n in faults]
    return Assertions().check(Evidence(history=History(), faults=events, assertions=assertion_files.stored_in(run)))


@pytest.mark.parametrize(
    ("output", "result"),
    [
        (line("always"), "held"),
        (line("always") + line("always", condition=False), "failed"),
        (line("always", hit=False), "not_reached"),
        (line("always", hit=False, must_hit=False), None),
        (line("sometimes", condition=False), "not_reached"),
        (line("sometimes", condition=False) + line("sometimes"), "held"),
        (line("reachability", hit=False), "not_reached"),
        (line("reachability"), "held"),
        (line("reachability", must_hit=False, condition=False), "failed"),
        (line("reachability", hit=False, must_hit=False), None),
        ("\ufeff" + line("always", condition=False).replace("\n", "\r\n\r\n"), "failed"),
        (line("always", condition=False).strip(), "failed"),
        ((line("always") + line("always", condition=False)).replace("\n", "\r"), "failed"),
        ('{"antithesis_sdk": {}}\n' + line("always") + '{"antithesis_ass', "held"),
    ],
)
def test_each_kind_of_assertion_is_judged(output, result, tmp_path):
    verdict = verdict_of(tmp_path, output)
    assert [key for key, names in verdict.stats.items() if names] == ([result] if result else [])
    assert verdict.validity is (Validity.INVALID if result == "failed" else Validity.VALID)
    assert bool(verdict.not_checked) == (result not in ("held", "failed"))


@pytest.mark.parametrize(
    "damaged", ['{"antithesis_ass\n', "[]\n", '{"antithesis_assert": {"hit": 1}}\n', "[" * 10**5 + "\n"], ids=len
)
def test_unreadable_output_is_unknown_and_hides_no_failure(damaged, tmp_path):
    assert verdict_of(tmp_path / "a", damaged + line("always")).validity is Validity.UNKNOWN
    assert verdict_of(tmp_path / "b", damaged + line("always", condition=False)).validity is Validity.INVALID


@pytest.mark.parametrize(
    "last", ['{"antithesis_assert": null}\n', '{"assert_type": "always", "condition": false}\n', "oops", '{"a" 1}']
)
def test_a_malformed_last_record_is_reported(last, tmp_path):
    assert verdict_of(tmp_path, line("always") + last).validity is Validity.UNKNOWN


def test_a_record_may_be_cut_anywhere(tmp_path):
    record = line("always", message='a "b" \\ \u00e9').replace('"hit"', '"n": [-1.5e-3, null], "hit"').strip()
    file = assertion_files.new_file(tmp_path, {})
    for length in range(len(record)):
        file.write_text(record[:length])
        assert assertion_files.read([file]) == [], record[:length]


def test_records_without_line_breaks_are_not_mistaken_for_a_cut_one(tmp_path):
    assert verdict_of(tmp_path, 2 * line("always", condition=False).strip()).validity is Validity.INVALID


@pytest.mark.parametrize(("holds", "validity"), [(True, Validity.VALID), (False, Validity.INVALID)])
def test_the_records_of_the_rust_and_cpp_sdks_are_read(holds, validity, tmp_path):
    last = line("always", condition=holds, message="nan, inf")
    last = last.replace('"hit"', '"numbers": [nan, -nan, -inf], "hit"')
    verdict = verdict_of(tmp_path, line("always").strip() + last + "\n")
    assert verdict.validity is validity
    assert "nan, inf" in verdict.stats["held" if holds else "failed"]


@pytest.mark.parametrize("written", ["", assertion_files.CPP_SDK + '}}}\n{"antithesis_as'])
def test_records_that_the_cpp_sdk_did_not_flush_are_missed(written, tmp_path):
    file = assertion_files.new_file(tmp_path, {})
    file.write_text(written)
    file.chmod(0o644)
    assertion_files.discard_if_empty(file)
    (found,) = assertion_files.read([file])
    assert found.outcome == "unreadable" and "fflush" in found.name


@pytest.mark.parametrize(
    ("excuses", "faults", "is_excused"),
    [
        ({"write [1] failed": []}, [], True),
        ({"write": []}, [], False),
        ({"write *": ["io-error"]}, [("disk-error", 1)], True),
        ({"*": ["disk-error"]}, [("disk-error", 2), ("kill", 1)], False),
    ],
)
def test_a_failure_is_excused_by_name_or_by_a_fault_of_its_node(excuses, faults, is_excused, tmp_path):
    output = line("always", condition=False, message="write [1] failed")
    verdict = verdict_of(tmp_path, output, excuses=excuses, faults=faults)
    assert (verdict.validity is Validity.VALID) == is_excused == ("1 excused" in verdict.reason)


def test_an_assertion_is_not_reached_only_if_no_run_reached_it(tmp_path):
    never = line("sometimes", condition=False, message="never")
    runs = [verdict_of(tmp_path / str(hit), never + line("reachability", hit=hit)).stats for hit in (False, True)]
    assert merged(runs) == {"held": ["m"], "failed": [], "excused": [], "not_reached": ["never"]}


def system_file(directory, command, more=""):
    text = f'name = "s"\ncommand = {json.dumps(list(map(str, command)))}\nports = {{peer = 7000}}\n'
    (directory / "system.toml").write_text(text + 'endpoints = {http = "http://{peer_address}"}\n' + more)
    return str(directory / "system.toml")


def python_store(directory, bug, more=""):
    pytest.importorskip("antithesis")
    return system_file(
        directory, [sys.executable, TESTDATA / "store.py", "{data_dir}", "{peer_host}", "{peer_port}", bug], more
    )


def seatrial(directory, *arguments):
    command = [*warm.SEATRIAL, *arguments, "--json"]
    done = warm.run(command, cwd=directory, timeout=110)
    assert done.returncode in (0, 1), done.stdout + done.stderr
    return json.loads(done.stdout)


async def restart_twice(system):
    async with local(system=system, nodes=1) as cluster:
        await cluster.restart(1)
        await cluster.restart(1)


@pytest.mark.slow
@pytest.mark.full
def test_a_failure_survives_a_restart_and_fails_a_test_that_checks_nothing(tmp_path):
    with pytest.raises(CheckFailed, match=rf"{FAILED}' at \S*store.py:\d+, with {{\"missing\": 1}}"):
        asyncio.run(restart_twice(python_store(tmp_path, "miscounts")))


@pytest.mark.slow
@pytest.mark.full
def test_an_excused_failure_does_not_fail_a_test(tmp_path):
    asyncio.run(
        restart_twice(
            python_store(tmp_path, "miscounts", '[excused_assertions]\n"recovery *" = ["kill", "terminate", "restart"]')
        )
    )


RUN = ("--nodes", "1", "--plan", "plan.json", "--duration", "2s", "--rate", "50", "--seed", "1")
PLAN = [{"kind": "kill", "target": [1], "at_us": 500_000, "duration_us": 100_000, "over_budget": True}]


@pytest.mark.slow
@pytest.mark.full
def test_run_and_check_report_a_failure_that_no_client_can_see(tmp_path):
    (tmp_path / "plan.json").write_text(json.dumps(PLAN))
    ran = seatrial(tmp_path, "run", "--system", python_store(tmp_path, "miscounts"), *RUN, "--out", "run")
    (tmp_path / "run/verdict.json").unlink()
    for verdict in (ran, seatrial(tmp_path, "check", "run")):
        (invalid,) = (one for one in verdict["checkers"] if one["validity"] == "INVALID")
        assert (invalid["anomalies"][0]["name"], invalid["stats"]["failed"]) == ("assertion-failed", [FAILED])


@pytest.mark.slow
@pytest.mark.full
def test_a_search_of_a_sound_store_lists_what_no_seed_reached(tmp_path):
    (tmp_path / "plan.json").write_text(json.dumps(PLAN))
    verdict = seatrial(tmp_path, "run", "--system", python_store(tmp_path, "none"), *RUN, "--repeat", "1")
    assert verdict["validity"] == "VALID"
    assert verdict["assertions"]["not_reached"] == ["the log is huge"]
    assert verdict["assertions"]["held"] == ["a node restarts", FAILED]


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.skipif(unavailable() is not None, reason=str(unavailable()))
@pytest.mark.parametrize("bug", ["miscounts", "always", "none"])
def test_explore_reports_a_failed_assertion(bug, tmp_path):
    options = ("--faults", "kill", "--operations", "3", "--jobs", "1")
    options += ("--budget", "1ms") if bug == "miscounts" else ()  # The first experiment always runs, and shows it.
    verdict = seatrial(tmp_path, "explore", "--system", python_store(tmp_path, bug), *options)
    assert verdict["validity"] == ("VALID" if bug == "none" else "INVALID")
    assert {one["symptom"] for one in verdict["findings"]} == (set() if bug == "none" else {"assertion-failed"})
    assert verdict["summary"].startswith("Without any fault") == (bug == "always")
    assert verdict["assertions"]["not_reached"] == ["the log is huge"]


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.skipif(shutil.which("go") is None, reason="the SDK for Go requires Go")
def test_the_go_sdk_cannot_erase_a_failure(tmp_path):
    subprocess.run(["go", "build", "-o", tmp_path / "node"], cwd=TESTDATA / "go", check=True)
    with pytest.raises(CheckFailed, match=r"reached the Unreachable assertion 'no marker' at \S*main.go:13"):
        asyncio.run(restart_twice(system_file(tmp_path, [tmp_path / "node", "{data_dir}", "{peer_address}"])))
