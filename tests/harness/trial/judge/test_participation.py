"""A node is an outsider only if nothing shows that it belongs to its cluster."""

from dataclasses import replace

import pytest
from msgspec import structs
from tests.harness.search.made_up import finished, searched

from seatrial.checkers.counts import Count
from seatrial.checkers.problems import Omission
from seatrial.harness.trial.judge.participation import (
    Participation,
    Signs,
    Stance,
    account_of_nodes,
    outsiders_in,
)
from seatrial.harness.trial.judge.stored_writes import Storage

SERVER = Signs(has_served=True, storage=Storage.KEYS)
VOLATILE = Signs(has_served=True)
REPLICA = Signs(storage=Storage.KEYS)
TALKER = Signs(peers=[1])
RESTARTED_TALKER = replace(TALKER, was_restarted=True)
CLUSTERS = {  # the nodes, and the outsiders among them
    "silent": ([SERVER, Signs(), Signs()], {2, 3}),
    "two groups": ([SERVER, REPLICA, REPLICA, Signs(peers=[5]), Signs(peers=[4])], {4, 5}),
    "terse log": ([SERVER, Signs(storage=Storage.TEXT)], {2}),
    "configured leader": ([SERVER, Signs(stance=Stance.AGREES)], {2}),
    "shards or stateless fronts": ([VOLATILE, VOLATILE], set()),
    "one of three is silent": ([SERVER, REPLICA, Signs()], {3}),
    "its status names no leader": ([SERVER, REPLICA, replace(TALKER, stance=Stance.DISSENTS)], {3}),
    "declared spare": ([SERVER, REPLICA, Signs(expects_writes=False)], set()),
    "slow copy": ([SERVER, TALKER], set()),
    "chain in memory": ([SERVER, Signs(peers=[3]), TALKER], set()),
    "compressed copy": ([SERVER, Signs(storage=Storage.OPAQUE)], set()),
    "encoded copy": ([replace(SERVER, storage=Storage.TEXT), Signs(storage=Storage.TEXT)], set()),
    "standbys on shared storage": ([VOLATILE, Signs(shares_files=True)], set()),
}


def run(*nodes, **facts):
    return run_with(Participation(nodes=dict(enumerate(nodes, 1)), **facts))


def run_with(seen):
    accounts = list(account_of_nodes(seen))
    made = finished(counts=[one for one in accounts if isinstance(one, Count)])
    omissions = tuple(one for one in accounts if isinstance(one, Omission))
    return replace(made, summary=structs.replace(made.summary, not_tested=omissions))


@pytest.mark.parametrize(("nodes", "outsiders"), CLUSTERS.values(), ids=CLUSTERS)
def test_only_the_nodes_that_never_joined_are_outsiders(nodes, outsiders):
    assert outsiders_in(run(*nodes).summary.not_tested) == outsiders


@pytest.mark.parametrize("others", [(SERVER, REPLICA), (VOLATILE, VOLATILE)])
def test_a_node_that_only_talks_must_be_a_declared_witness(others):
    refused = run(*others, TALKER)
    result = searched(refused).result()
    assert result.validity == "UNKNOWN" and "witnesses = [3]" in result.reason
    assert searched(refused, run(*others, REPLICA)).result().validity == "VALID"
    declared = run(*others, replace(TALKER, expects_writes=False))
    assert searched(declared).result().validity == "VALID"


@pytest.mark.parametrize("spare", [Signs(), Signs(stance=Stance.AGREES), Signs(stance=Stance.DISSENTS)])
def test_an_idle_spare_must_be_a_declared_witness(spare):
    result = searched(run(SERVER, REPLICA, spare)).result()
    assert result.validity == "UNKNOWN" and result.reason.startswith("node 3 never served")
    assert searched(run(SERVER, REPLICA, replace(spare, expects_writes=False))).result().validity == "VALID"


def test_a_witness_that_forwards_requests_makes_no_cluster_of_one_server():
    assert searched(run(SERVER, Signs(), replace(VOLATILE, expects_writes=False))).result().validity == "UNKNOWN"


def test_nodes_that_talk_only_at_their_start_do_not_excuse_each_other():
    trials = run(SERVER, RESTARTED_TALKER, Signs()), run(SERVER, Signs(), RESTARTED_TALKER)
    assert searched(*trials).result().reason.startswith("nodes 2 and 3 never served")


def test_one_trial_clears_a_node():
    trials = [run(SERVER, Signs()), run(SERVER, Signs(), is_traffic_known=False)]
    result = searched(*trials).result()
    assert result.validity == "UNKNOWN" and "whether node 2 has joined" in str(result.not_tested)
    cleared = searched(*trials, run(SERVER, REPLICA)).result()
    assert cleared.validity == "VALID" and "node 2" not in str(cleared.not_tested)


def test_an_unclear_trial_does_not_clear_a_node():
    restarted = Signs(storage=Storage.OPAQUE, was_restarted=True)
    unclear = [run(), run(SERVER, Signs(), is_cut_short=True)]
    assert searched(*unclear).result().validity == "VALID"
    result = searched(*unclear, run(SERVER, restarted), run(SERVER, RESTARTED_TALKER), run(SERVER, Signs())).result()
    assert result.validity == "UNKNOWN" and result.reason.startswith("node 2 never served a request, and did not")
