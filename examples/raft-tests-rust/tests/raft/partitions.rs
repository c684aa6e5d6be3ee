use std::thread;
use std::time::Duration;

use seatrial::{json, Load, Result};

use crate::{expect, expect_no_election_among, expect_no_write_via, start, write};

#[test]
fn the_majority_keeps_serving() -> Result<()> {
    let cluster = start(3)?;
    let minority = cluster.others(cluster.wait_for_leader()?)[0];
    let split = cluster.partition(minority)?;
    write(&cluster, 1..=3)?;
    expect_no_election_among(&cluster, minority)?;
    split.heal()?;
    cluster.wait_for_consensus()?;
    expect(&cluster, 1..=3)?;
    cluster.verify()
}

#[test]
fn a_leader_in_the_minority_commits_nothing() -> Result<()> {
    let cluster = start(3)?;
    let old = cluster.wait_for_leader()?;
    let split = cluster.partition(old)?;
    // If the leader changed just before the partition, `old` would redirect a client to the majority.
    cluster.wait_until("the old leader follows no node of the majority", |statuses| {
        statuses[&old].error.is_none() && statuses[&old].leader.is_none_or(|leader| leader == old)
    })?;
    expect_no_write_via(&cluster, old);
    cluster.wait_for_leader_other_than(old)?;
    write(&cluster, 1..=3)?;
    split.heal()?;
    expect(&cluster, 1..=3)?;
    cluster.verify()
}

#[test]
fn neither_half_of_a_symmetric_partition_serves() -> Result<()> {
    let cluster = start(4)?;
    write(&cluster, 1..=1)?;
    let nodes = cluster.nodes();
    let split = cluster.partition_groups([&nodes[..2], &nodes[2..]])?;
    expect_no_write_via(&cluster, nodes[0]);
    expect_no_write_via(&cluster, nodes[2]);
    expect_no_election_among(&cluster, &nodes)?;
    split.heal()?;
    write(&cluster, 2..=2)?;
    expect(&cluster, 1..=2)?;
    cluster.verify()
}

#[test]
fn cascading_partitions_end_the_service_only_with_the_majority() -> Result<()> {
    let cluster = start(3)?;
    let mut cut_off = Vec::new();
    for round in 1..=2 {
        let leader = cluster.wait_for_leader_other_than(&cut_off)?;
        write(&cluster, round..=round)?;
        cluster.partition(leader)?;
        cut_off.push(leader);
    }
    expect_no_write_via(&cluster, cluster.others(&cut_off)[0]);
    cluster.heal_all()?;
    write(&cluster, 3..=3)?;
    expect(&cluster, 1..=3)?;
    cluster.verify()
}

#[test]
fn a_flapping_partition_loses_no_write() -> Result<()> {
    let cluster = start(3)?;
    let traffic = cluster.traffic(Load::of(["set"]))?;
    traffic.progress(10)?;
    let flapping = cluster.inject("flapping", json!({"period_ms": 1200}), cluster.wait_for_leader()?)?;
    thread::sleep(Duration::from_secs(3));
    flapping.heal()?;
    traffic.progress(10)?;
    cluster.verify()
}
