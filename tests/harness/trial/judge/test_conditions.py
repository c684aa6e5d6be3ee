"""Each condition for VALID, with records that meet it and records that do not."""

from dataclasses import replace

import pytest
from tests.harness.trial.judge.records import (
    BOTH,
    SECOND,
    TRIAL,
    assert_unknown,
    check_assumptions,
    fault,
    history,
    judged,
    load,
)

from seatrial.checkers.answers.log import Change, Declaration
from seatrial.checkers.base import Evidence, Validity, merge
from seatrial.checkers.operations import OperationsRecord
from seatrial.checkers.registry import by_model
from seatrial.checkers.stops import unspecified
from seatrial.harness.cluster.links import NO_TRAFFIC
from seatrial.harness.faults.registry import FAULTS
from seatrial.harness.trial.judge.checking import Checks
from seatrial.harness.trial.judge.conditions import Claims, changes_were_accepted, checkers_could_fail, excused_kinds
from seatrial.harness.trial.judge.verdict import claims_of
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.history import History, Standstill


def test_a_run_that_meets_every_condition_is_valid():
    assert (judged().validity, judged().reason) == (Validity.VALID, "")


@pytest.mark.parametrize(
    ("last", "validity"),
    [({"unused": "no sync"}, Validity.VALID), ({"note": "no sync"}, Validity.UNKNOWN), (None, Validity.UNKNOWN)],
)
def test_one_of_many_kinds_is_excused_only_if_the_nodes_were_seen_not_to_use_its_resource(last, validity):
    kinds = tuple(FAULTS)[:12]
    faults = [event for number, kind in enumerate(kinds[:-1]) for event in fault(kind, number)]
    faults += [] if last is None else fault(kinds[-1], 99, bit=False, **last)
    verdict = judged(faults=faults, trial=Trial(faults=kinds))
    assert verdict.validity is validity and kinds[-1] in verdict.reason


def test_traffic_outside_the_proxies_is_reported():
    assert_unknown(judged(bypasses=["node 1 connects directly"]), "network faults did not reach all traffic: node 1")


@pytest.mark.parametrize("access", ["read", "write"])
def test_reads_and_writes_must_both_succeed_after_the_last_fault(access):
    verdict = judged([*load(range(12)), *load(range(12, 20), **{access: "fail"})])
    assert_unknown(verdict, f"no {access} of kv was acknowledged after the last fault (last error: HTTP 503)")


def test_one_workload_or_partition_cannot_show_the_recovery_of_another():
    stuck = [(second + 0.2, "append", "t/1", second, "ok" if second < 9 else "fail", None) for second in range(20)]
    fine = [(second + 0.3, "append", "t/0", second, "ok", None) for second in range(20)]
    assert_unknown(judged([*load(), *fine, *stuck]), "no write of t/1 was acknowledged after the last fault")


@pytest.mark.parametrize(("at_first", "validity"), [("ok", Validity.UNKNOWN), ("fail", Validity.VALID)])
def test_a_node_must_accept_writes_again_if_it_did_beside_another_one(at_first, validity):
    def outcome(second):  # Node 1 is the leader at the end. Node 2 accepted writes too at first, or only later.
        return at_first if second < 2 else "ok" if second < 6 else "fail"

    second_node = [(second + 0.1, "write", "kv.2", 1, outcome(second), 1) for second in range(20)]
    ops = History(replace(op, node=2 if op.key == "kv.2" else 1) for op in history(*load(), *second_node))
    verdict = check_assumptions(claims_of(TRIAL), Evidence(history=ops, faults=BOTH))
    assert verdict.validity is validity
    assert verdict.reason.startswith("node 2 no longer accepted writes of kv") is (validity is Validity.UNKNOWN)


def test_acknowledgements_must_come_from_the_nodes():
    assert_unknown(judged(unserved="kv"), "writes of kv were acknowledged while every node was paused")


def test_a_mismatch_does_not_show_that_writes_succeed():
    later = [(second + 0.2, "cas", "kv.0", [0, 1], "mismatch", None) for second in range(12, 20)]
    operations = [*load(range(12)), *load(range(12, 20), write="fail"), *later]
    assert_unknown(judged(operations), "no write of kv was acknowledged")
    evidence = Evidence(history=history(*operations), faults=BOTH, duration_ns=20 * SECOND)
    (verdict,) = Checks.of(None, gap_max_s=5).judge(evidence)
    assert "no write was acknowledged for 8.00 s" in verdict.anomalies[0].message
    assert verdict.stats["read_outage_max_s"] < 2 < verdict.stats["write_outage_max_s"]


def test_a_workload_that_stops_before_the_last_fault_ends_shows_no_recovery():
    assert "no write of kv was sent after the last fault" in judged(load(range(11))).reason


BALANCES = {"a": 5, "b": 5}
TRANSFER = {"from": "a", "to": "b", "amount": 1}


@pytest.mark.parametrize(
    ("model", "empty", "write", "shown"),
    [
        ("register", ("read", None, None), ("write", 1), ("read", None, 1)),
        ("kv", ("read", None, None), ("write", 1), ("read", None, 1)),
        ("string-kv", ("get", None, ""), ("put", "x"), ("get", None, "x")),
        ("bank", ("read", None, BALANCES), ("transfer", TRANSFER), ("read", None, {"a": 4, "b": 6})),
        (
            "multi-register",
            ("txn", [["r", "k", None]], [["r", "k", None]]),
            ("txn", [["w", "k", 1]]),
            ("txn", [["r", "k", None]], [["r", "k", 1]]),
        ),
    ],
)
def test_a_read_must_return_a_written_value(model, empty, write, shown):
    def verdicts(*operations):
        ops = history(
            *((second, f, "w.k", value, "ok", result) for second, (f, value, result) in enumerate(operations))
        )
        return Checks([ScopedChecker(by_model(model), "w", "w.")]).judge(Evidence(history=ops))

    assert_unknown(verdicts(empty, empty, (*write, write[1]))[-1], "no read of w returned a written value")
    assert merge(verdicts(empty, (*write, write[1]), shown)) is Validity.VALID


@pytest.mark.parametrize(
    ("seconds", "place", "text"),
    [
        (15, "Mine.open (mine.py:3)", "Mine.open (mine.py:3) blocked the harness for 15 of 20 s"),
        (15, None, "the harness was suspended or starved of CPU for 15 of 20 s"),
        (6, "Mine.open (mine.py:3)", "Mine.open (mine.py:3) blocked the harness for 6 of 20 s"),
        (6, None, "no response"),
        (2, "Mine.open (mine.py:3)", "no response"),
    ],
)
def test_a_harness_that_did_not_keep_up_does_not_blame_the_system(seconds, place, text):
    standstills = [Standstill(time_ns=0, end_ns=seconds * SECOND, place=place)]
    assert_unknown(judged(standstills=standstills, unfinished=["no response"]), text)


@pytest.mark.parametrize(("place", "validity"), [(None, Validity.VALID), ("Mine.read (mine.py:3)", Validity.UNKNOWN)])
def test_many_short_stalls_count_only_if_a_method_of_the_user_caused_them(place, validity):
    stalls = [Standstill(time_ns=n * SECOND, end_ns=n * SECOND + SECOND * 3 // 4, place=place) for n in range(20)]
    assert judged(standstills=stalls).validity is validity


def test_a_run_without_an_acknowledgement_is_unknown():
    assert_unknown(judged(load(write="fail", read="fail")), "the cluster never accepted a write")
    assert "no operation was acknowledged" in judged(load(write="fail", read="fail")).reason


@pytest.mark.parametrize("read", ["ok", "fail"])
def test_a_cluster_that_never_accepts_a_write_says_so_first(read):
    assert judged(load(write="fail", read=read)).reason.startswith("the cluster never accepted a write")


def test_faults_that_had_no_time_are_not_missed_if_the_run_ended_early():
    evidence = Evidence(history=history(*load(range(3))))
    assert_unknown(
        check_assumptions(claims_of(TRIAL, ended_early=True), evidence, unspecified(["ended after 3 s"])), "ended after"
    )


def test_a_response_that_the_client_could_not_parse_is_not_harmless():
    garbled = (3.7, "read", "kv.0", None, "unparsable response: mine.py:9: ValueError", None)
    assert_unknown(judged([*load(), garbled]), "the client could not parse the response to 1 read (op 17: ")


def test_omitted_obligations_are_named():
    verdict = judged(omitted=["kill of a follower"])
    assert verdict.validity is Validity.VALID and verdict.reason.startswith("not tested: kill of a follower")


@pytest.mark.parametrize(("back", "validity"), [(14, Validity.VALID), (28, Validity.INVALID)])
def test_an_outage_lasts_until_a_request_succeeds_even_after_the_fault_phase(back, validity):
    def failing(seconds):
        return load(seconds, write="fail", read="fail")

    ops = history(*load(range(12)), *failing(range(12, back)), *load([back]), *failing(range(back + 1, 60)))
    (verdict,) = Checks.of(None, gap_max_s=5).judge(Evidence(history=ops, faults=BOTH, duration_ns=13 * SECOND))
    assert (verdict.validity, verdict.stats["outage_max_s"]) == (validity, pytest.approx(back - 12))


def test_a_kind_is_not_excused_if_only_some_of_its_faults_found_the_resource_unused():
    claims = Claims(kinds=dict.fromkeys(FAULTS, ""))
    unused = fault("slow-disk", 0, bit=False, unused="no sync")
    assert excused_kinds(claims, unused) == {"slow-disk": "no sync"}
    assert not excused_kinds(claims, [*fault("slow-disk", 1, bit=False), *unused])
    assert not excused_kinds(claims, [*fault("slow-disk", 1), *unused])


@pytest.mark.parametrize("stores_data", [True, False])
def test_a_power_failure_must_see_the_writes_of_a_system_that_stores_data(stores_data):
    claims = Claims(kinds=dict.fromkeys(FAULTS, ""), stores_data=stores_data)
    assert bool(excused_kinds(claims, fault("power-failure", 0, bit=False, unused="no write"))) != stores_data


def test_a_fault_without_an_effect_does_not_count_as_one_under_load():
    faults = [*BOTH, *fault("pause", 2, 15, 17, bit=False)]
    assert_unknown(judged(load([*range(7), *range(14, 20)]), faults), "the clients were idle during every pause")


def test_a_longer_wait_is_advised_only_after_faults():
    assert "--convergence-timeout" in judged(load(write="fail")).reason
    assert "--convergence-timeout" not in judged(load(write="fail"), [], trial=Trial()).reason


def test_the_method_that_blocked_longest_is_named_with_the_length_of_the_whole_run():
    stalls = [
        Standstill(time_ns=0, end_ns=SECOND, place="brief"),
        Standstill(time_ns=SECOND, end_ns=9 * SECOND, place="long"),
    ]
    assert_unknown(judged(load([*range(20), 39.5]), standstills=stalls), "long blocked the harness for 9 of 40 s")


def test_a_network_fault_is_excused_if_the_nodes_send_nothing():
    assert excused_kinds(Claims(kinds={"partition": ""}), fault("partition", 0, bit=False, **{NO_TRAFFIC: True}))


@pytest.mark.parametrize(("old", "outcome", "shows"), [(1, "ok", True), (None, "ok", False), (1, "fail", False)])
def test_a_compare_and_set_shows_a_write_only_if_it_replaced_a_value(old, outcome, shows):
    evidence = Evidence(history=history((0, "cas", "kv.0", [old, 2], outcome, [old, 2])))
    assert (not list(checkers_could_fail(Claims(stores={"kv": "kv."}), evidence))) is shows


@pytest.mark.parametrize(("accepted", "is_enough"), [([], False), (["get"], False), (["put"], True)])
def test_some_change_must_be_accepted_if_only_before_the_load(accepted, is_enough):
    errors = [("a", "not connected"), ("b", "HTTP 401 id 7"), ("c", "HTTP 401 id 8"), *[("c", "no value")] * 5]
    ops = history(*((second, "do:put", key, 1, error, None) for second, (key, error) in enumerate(errors)))
    declared = [Declaration(name="put"), Declaration(name="get", adds_read=True)]
    claims = Claims(operations=OperationsRecord(declared=declared, log=[Change(name, "n2") for name in accepted]))
    doubts = list(changes_were_accepted(claims, Evidence(history=ops)))
    assert ["no change was accepted (commonest error: HTTP 401" in doubt for doubt in doubts] == [True] * (
        not is_enough
    )
