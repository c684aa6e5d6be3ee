use std::time::Duration;

use seatrial::{Node, Result};

use crate::store::{with_store, Store};

/// Kills another node, so that a majority needs this one, and checks the keys up to `last`.
fn rely_on(store: &Store, node: Node, last: u32) -> Result<()> {
    store.settle()?;
    store.kill(store.others(node)[0])?;
    store.write(last + 1..=last + 1)?;
    store.expect(1..=last + 1)
}

#[test]
fn all_nodes_apply_the_writes() -> Result<()> {
    with_store(3, &[], |store| {
        store.write(1..=10)?;
        store.settle()?;
        store.expect(1..=10)?;
        Ok(()) // The final check also compares the replicas' digests.
    })
}

#[test]
fn a_restarted_follower_catches_up() -> Result<()> {
    with_store(3, &[], |store| {
        let follower = store.others(store.find_leader()?)[0];
        store.write(1..=3)?;
        store.kill(follower)?;
        store.write(4..=8)?;
        store.restart(follower)?;
        rely_on(store, follower, 8)?;
        Ok(())
    })
}

#[test]
fn a_lagging_follower_catches_up() -> Result<()> {
    with_store(3, &[], |store| {
        let follower = store.others(store.find_leader()?)[0];
        let lag = store.latency(Duration::from_millis(100), follower)?;
        store.write(1..=4)?;
        lag.heal()?;
        store.pause(follower)?;
        store.write(5..=8)?;
        store.resume(follower)?;
        rely_on(store, follower, 8)?;
        Ok(())
    })
}
