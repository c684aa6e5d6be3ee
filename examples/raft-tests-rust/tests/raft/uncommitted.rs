//! Entries that reached only their leader's log. Items from 100 on are such entries.

use std::ops::RangeInclusive;
use std::thread;
use std::time::Duration;

use seatrial::{Error, Node, Result};

use crate::store::{with_store, Need, Store, WATCH};

const BRIEFLY: Duration = Duration::from_millis(300);

/// Leaves items in the log of the leader alone, and returns that node. Afterwards all nodes are down.
fn strand(store: &Store, running: &[Node], items: RangeInclusive<u32>) -> Result<Node> {
    let leader = store.find_leader()?;
    store.kill(running.iter().filter(|&&node| node != leader))?;
    // They are sent at once, because the leader may soon step down.
    thread::scope(|scope| {
        for item in items {
            scope.spawn(move || store.expect_no_write(&store.via(leader).once().within(BRIEFLY), item));
        }
    });
    store.kill(leader)?;
    Ok(leader)
}

/// Commits item 1 without a former leader, whose log is longer. Returns that node, which is down.
fn outdate_a_long_log(store: &Store) -> Result<Node> {
    store.write(0..=0)?;
    store.settle()?;
    let old = strand(store, &store.nodes(), 100..=104)?;
    store.restart(store.others(old))?;
    store.write(1..=1)?;
    Ok(old)
}

/// Sends a write to a leader that lacks a majority, calls `meanwhile` once it has the entry, and returns the outcome.
fn write_during(store: &Store, leader: Node, item: u32, meanwhile: impl FnOnce() -> Result<()>) -> Result<Result<()>> {
    let before = store.statuses()?[&leader].last_index;
    thread::scope(|scope| {
        let write = scope.spawn(|| store.write_with(&store.via(leader).once().within(2 * WATCH), item));
        let appended = store.within(Duration::from_millis(500)).wait_until("the leader has the entry", |statuses| {
            statuses[&leader].last_index > before || !statuses[&leader].leads()
        });
        if !matches!(appended, Err(Error::Timeout(_))) {
            appended?; // Not every system reports its last index, so the wait may time out.
        }
        meanwhile()?;
        Ok(write.join().unwrap())
    })
}

#[test]
fn an_overwritten_entry_is_not_acknowledged() -> Result<()> {
    with_store(3, &[Need::Status], |store| {
        store.write(0..=0)?;
        // A wrong acknowledgement must come before the store's own timeout, so there are several tries.
        for round in 1..=3 {
            store.settle()?;
            let old = store.find_leader()?;
            let split = store.partition(old)?;
            store.find_leader_other_than(old)?;
            store.write(round..=round)?;

            // The old leader may still append a write, at an index that its successor has used for another entry. The
            // write may fail, or reach the new leader. If it is acknowledged, the check requires it to be there.
            let outcome = write_during(store, old, 100 + round, || split.heal())?;
            println!("the late write returned {outcome:?}");
        }
        Ok(())
    })
}

#[test]
fn a_late_response_does_not_commit_a_newer_entry() -> Result<()> {
    with_store(3, &[Need::Status], |store| {
        store.write(0..=0)?;
        store.settle()?;
        let leader = store.find_leader()?;
        let followers = store.others(leader);
        store.kill(followers[0])?;
        let responses = store.cut(followers[1], leader)?;
        thread::sleep(Duration::from_millis(200)); // The follower responds to some heartbeats.
        store.pause(followers[1])?;
        let outcome = write_during(store, leader, 100, || responses.heal())?;
        assert!(outcome.is_err(), "a write was acknowledged although no follower has received it");
        Ok(())
    })
}

#[test]
fn a_longer_but_older_log_wins_no_election() -> Result<()> {
    with_store(3, &[Need::Survival("kill")], |store| {
        let old = outdate_a_long_log(store)?;
        store.kill(store.find_leader()?)?;
        store.restart(old)?;
        store.expect(0..=1)?;
        Ok(())
    })
}

#[test]
fn a_returning_leader_loses_its_uncommitted_entries() -> Result<()> {
    with_store(3, &[Need::Survival("kill")], |store| {
        let old = outdate_a_long_log(store)?;

        // After another election, the first entries that the old leader gets come after some of its own.
        store.restart(store.find_leader()?)?;
        store.write(2..=2)?;
        store.restart(old)?;
        store.settle()?;
        store.expect(0..=2)?;
        Ok(()) // The final check also compares the replicas' digests.
    })
}

/// This is figure 8 of the Raft paper.
#[test]
fn an_entry_of_an_earlier_term_is_not_committed_by_counting() -> Result<()> {
    with_store(3, &[Need::Survival("kill")], |store| {
        store.write(0..=0)?;
        store.settle()?;
        let first = strand(store, &store.nodes(), 100..=100)?;
        store.restart(store.others(first))?;
        let second = strand(store, &store.others(first), 101..=101)?;
        store.restart(store.others(second))?;
        let was_visible = store.has(100)?;
        store.kill(first)?;
        store.restart(second)?;
        if was_visible {
            store.expect(100..=100)?;
        }
        Ok(())
    })
}
