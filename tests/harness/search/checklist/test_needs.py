from seatrial.harness.search.checklist import needs


def test_missing_evidence_names_its_nodes_and_then_any_advice():
    assert needs.SERVED.describe_absence("node 3").startswith("writes stalled without node 3; for a slow election")
    assert needs.SERVED.describe_absence("node 3").endswith("--option majority_serves=false")
    assert needs.FOLLOWER_AWAY.describe_absence("node 3") == needs.FOLLOWER_AWAY.missing
