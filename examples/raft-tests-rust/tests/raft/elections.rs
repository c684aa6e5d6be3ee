use seatrial::Result;

use crate::{expect, expect_no_election_among, expect_no_write_via, start, write};

#[test]
fn the_first_election_gives_all_nodes_one_leader() -> Result<()> {
    let cluster = start(3)?;
    cluster.wait_until("exactly one node leads, and all are in its term", |statuses| {
        let leaders: Vec<_> = statuses.values().filter(|status| status.leads()).collect();
        leaders.len() == 1 && statuses.values().all(|status| status.term == leaders[0].term)
    })?;
    cluster.verify()
}

#[test]
fn a_crashed_leader_is_replaced() -> Result<()> {
    let cluster = start(3)?;
    let old = cluster.wait_for_leader()?;
    let old_term = cluster.statuses()?[&old].term;
    cluster.kill(old)?;
    cluster.wait_until("another node leads in a later term", |statuses| {
        statuses.values().any(|status| status.leads() && (old_term.is_none() || status.term > old_term))
    })?;
    write(&cluster, 1..=1)?;
    cluster.verify()
}

#[test]
fn an_isolated_leader_is_replaced_and_steps_down() -> Result<()> {
    let cluster = start(3)?;
    let old = cluster.wait_for_leader()?;
    let split = cluster.partition(old)?;
    cluster.wait_for_leader_other_than(old)?;
    write(&cluster, 1..=1)?;
    split.heal()?;
    cluster.wait_for_consensus()?;
    expect(&cluster, 1..=1)?;
    cluster.verify()
}

#[test]
fn no_leader_is_elected_without_a_majority() -> Result<()> {
    let cluster = start(3)?;
    let survivor = cluster.others(cluster.wait_for_leader()?)[0];
    let down = cluster.others(survivor);
    cluster.kill(&down)?;
    expect_no_election_among(&cluster, survivor)?;
    expect_no_write_via(&cluster, survivor);
    cluster.restart(down[0])?;
    write(&cluster, 1..=1)?;
    cluster.verify()
}

#[test]
fn writes_survive_rapid_changes_of_leader() -> Result<()> {
    let cluster = start(3)?;
    for round in 1..=4 {
        write(&cluster, round..=round)?;
        let old = cluster.wait_for_leader()?;
        cluster.kill(old)?;
        cluster.wait_for_leader_other_than(old)?;
        cluster.restart(old)?;
    }
    expect(&cluster, 1..=4)?;
    cluster.verify()
}

#[test]
fn five_nodes_survive_two_simultaneous_failures() -> Result<()> {
    let cluster = start(5)?;
    write(&cluster, 1..=3)?;
    let leader = cluster.wait_for_leader()?;
    let down = [leader, cluster.others(leader)[0]];
    cluster.kill(down)?;
    cluster.wait_for_leader_other_than(down)?;
    write(&cluster, 4..=5)?;
    expect(&cluster, 1..=5)?;
    cluster.verify()
}
