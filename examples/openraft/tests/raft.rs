//! Run with `cargo test`. With `SEATRIAL_OPTIONS=optimistic_writes=true` in the environment, the last test fails.

use std::time::Duration;

use seatrial::Direction::{Incoming, Outgoing};
use seatrial::{json, Cluster, Filter, Load, Result};

fn start() -> Result<Cluster> {
    // `cargo test` has already built the store.
    let mut builder = Cluster::builder("store.toml").no_install().timeout(Duration::from_secs(60));
    for option in std::env::var("SEATRIAL_OPTIONS").unwrap_or_default().split_whitespace() {
        let (name, value) = option.split_once('=').expect("write SEATRIAL_OPTIONS as NAME=VALUE");
        builder = builder.option(name, value);
    }
    builder.start()
}

fn load() -> Load {
    Load::of(["set"]).rate(200.0)
}

#[test]
fn a_follower_catches_up_after_dropped_snapshots() -> Result<()> {
    let cluster = start()?;
    let leader = cluster.wait_for_leader()?;
    let follower = cluster.others(leader)[0];
    let traffic = cluster.traffic(load())?;
    let snapshots = cluster.filter(Filter::drop().direction(Incoming).types(["/snapshot"]), follower)?;

    cluster.kill(follower)?;
    traffic.progress(700)?; // The leader keeps 500 entries after a snapshot.
    cluster.inject("maintenance", json!({"operation": "snapshot"}), leader)?;
    traffic.progress(100)?;
    // The leader purges entries only once an attempt to send them has ended, so that attempt must fail.
    cluster.filter(Filter::drop().direction(Incoming).types(["/append"]), follower)?;
    cluster.restart(follower)?;
    snapshots.wait_for_messages(1)?;
    cluster.verify()
}

#[test]
fn a_node_whose_votes_are_dropped_does_not_lead() -> Result<()> {
    let cluster = start()?;
    // A node that has not received the first entries does not know its peers, and never campaigns.
    cluster.wait_until("all nodes have applied entries", |all| all.values().all(|one| one.last_applied > Some(0)))?;
    let leader = cluster.wait_for_leader()?;
    let followers = cluster.others(leader);
    let votes = Filter::drop().direction(Outgoing).types(["/vote"]);
    let muted = cluster.filter(votes.clone(), followers[0])?;
    let rival = cluster.filter(votes, followers[1])?;

    cluster.kill(leader)?;
    muted.wait_for_messages(2)?; // It campaigns twice without a rival.
    rival.wait_for_messages(1)?;
    rival.heal()?;
    assert_eq!(cluster.wait_for_leader()?, followers[1]);
    cluster.verify()
}

#[test]
fn the_leader_fails_with_uncommitted_entries() -> Result<()> {
    let cluster = start()?;
    let leader = cluster.wait_for_leader()?;
    let traffic = cluster.traffic(load())?;
    traffic.progress(50)?;

    let appends = cluster.filter(Filter::drop().direction(Outgoing).types(["/append"]), leader)?;
    appends.wait_for_messages(2)?;
    std::thread::sleep(Duration::from_secs(1)); // Clients keep writing to the leader.
    cluster.kill(leader)?;
    cluster.wait_for_leader()?;
    traffic.progress(50)?;
    cluster.verify()
}
