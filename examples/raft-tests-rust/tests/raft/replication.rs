use std::thread;
use std::time::Duration;

use seatrial::{Cluster, Error, Node, Result};

use crate::{expect, start, write};

/// Kills another node, so that a majority needs this one, and checks the keys up to `last`.
fn rely_on(cluster: &Cluster, node: Node, last: u32) -> Result<()> {
    cluster.wait_for_consensus()?;
    cluster.kill(cluster.others(node)[0])?;
    write(cluster, last + 1..=last + 1)?;
    expect(cluster, 1..=last + 1)
}

#[test]
fn all_nodes_apply_the_writes() -> Result<()> {
    let cluster = start(3)?;
    write(&cluster, 1..=10)?;
    cluster.wait_for_consensus()?;
    expect(&cluster, 1..=10)?;
    cluster.verify() // It also compares the replicas' digests.
}

#[test]
fn a_restarted_follower_catches_up() -> Result<()> {
    let cluster = start(3)?;
    let follower = cluster.others(cluster.wait_for_leader()?)[0];
    write(&cluster, 1..=3)?;
    cluster.kill(follower)?;
    write(&cluster, 4..=8)?;
    cluster.restart(follower)?;
    rely_on(&cluster, follower, 8)?;
    cluster.verify()
}

#[test]
fn a_lagging_follower_catches_up() -> Result<()> {
    let cluster = start(3)?;
    let follower = cluster.others(cluster.wait_for_leader()?)[0];
    let lag = cluster.latency(Duration::from_millis(100), follower)?;
    write(&cluster, 1..=4)?;
    lag.heal()?;
    cluster.pause(follower)?;
    write(&cluster, 5..=8)?;
    cluster.resume(follower)?;
    rely_on(&cluster, follower, 8)?;
    cluster.verify()
}

#[test]
fn an_overwritten_entry_is_not_acknowledged() -> Result<()> {
    let cluster = start(3)?;
    write(&cluster, 0..=0)?;
    // A wrong acknowledgement must come before the store's own timeout, so there are several tries.
    for round in 1..=3 {
        cluster.wait_for_consensus()?;
        let old = cluster.wait_for_leader()?;
        let split = cluster.partition(old)?;
        cluster.wait_for_leader_other_than(old)?;
        write(&cluster, round..=round)?;

        // The old leader may still append a write, at an index that its successor has used for another entry.
        let before = cluster.statuses()?[&old].last_index;
        let client = cluster.via(old).once().within(Duration::from_secs(3));
        let late = thread::spawn(move || client.put(&format!("late{round}"), "7"));
        let appended =
            cluster.within(Duration::from_millis(500)).wait_until("the old leader has the entry", |statuses| {
                statuses[&old].last_index > before || !statuses[&old].leads()
            });
        if !matches!(appended, Err(Error::Timeout(_))) {
            appended?; // Not every system reports its last index, so the wait may time out.
        }
        split.heal()?;

        // The write may fail, or reach the new leader. If it is acknowledged, the check requires it to be there.
        println!("the late write returned {:?}", late.join().unwrap());
    }
    cluster.verify()
}
