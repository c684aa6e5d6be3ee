use std::thread;
use std::time::Duration;

use seatrial::{json, Error, Result};

use crate::store::{with_store, Need, WATCH};

#[test]
fn the_majority_keeps_serving() -> Result<()> {
    with_store(3, &[], |store| {
        let minority = store.others(store.find_leader()?)[0];
        let split = store.partition(minority)?;
        store.write(1..=3)?;
        store.expect_no_election_among(minority)?;
        split.heal()?;
        store.settle()?;
        store.expect(1..=3)?;
        Ok(())
    })
}

#[test]
fn a_leader_in_the_minority_commits_nothing() -> Result<()> {
    with_store(5, &[], |store| {
        let old = store.find_leader()?;
        let minority = [old, store.others(old)[0]];
        let split = store.partition(minority)?;
        if store.traits().has_status {
            // If the leader changed just before the partition, `old` would redirect a client to the majority.
            store.wait_until("the old leader follows no node of the majority", |statuses| {
                statuses[&old].error.is_none() && statuses[&old].leader.is_none_or(|leader| minority.contains(&leader))
            })?;
        }
        store.expect_no_write_via(old);
        store.find_leader_other_than(minority)?;
        store.write(1..=3)?;
        split.heal()?;
        store.expect(1..=3)?;
        Ok(())
    })
}

#[test]
fn a_deposed_leader_serves_no_stale_read() -> Result<()> {
    with_store(3, &[Need::LinearizableKeys], |store| {
        store.put("x", "0")?;
        // A lease that is too long still ends soon after the election, so there are several tries.
        for round in 1..=4 {
            store.settle()?;
            let old = store.find_leader()?;
            let split = store.partition(old)?;
            store.via(store.find_leader_other_than(old)?).put("x", &round.to_string())?;
            match store.via(old).once().within(WATCH / 5).get("x") {
                Err(Error::Unavailable { .. }) => {}
                value => assert_eq!(value?, Some(round.to_string()), "the deposed leader served a stale read"),
            }
            split.heal()?;
        }
        Ok(())
    })
}

#[test]
fn neither_half_of_a_symmetric_partition_serves() -> Result<()> {
    with_store(4, &[], |store| {
        store.write(1..=1)?;
        let nodes = store.nodes();
        let split = store.partition_groups([&nodes[..2], &nodes[2..]])?;
        store.expect_no_write_via(nodes[0]);
        store.expect_no_write_via(nodes[2]);
        store.expect_no_election_among(&nodes)?;
        split.heal()?;
        store.write(2..=2)?;
        store.expect(1..=2)?;
        Ok(())
    })
}

#[test]
fn cascading_partitions_end_the_service_only_with_the_majority() -> Result<()> {
    with_store(5, &[], |store| {
        let mut cut_off = Vec::new();
        for round in 1..=3 {
            let leader = store.find_leader_other_than(&cut_off)?;
            store.write(round..=round)?;
            store.partition(leader)?;
            cut_off.push(leader);
        }
        store.expect_no_write_via(store.others(&cut_off)[0]);
        store.heal_all()?;
        store.write(4..=4)?;
        store.expect(1..=4)?;
        Ok(())
    })
}

#[test]
fn a_flapping_partition_loses_no_write() -> Result<()> {
    with_store(3, &[], |store| {
        let traffic = store.traffic(store.load())?;
        traffic.progress(10)?;
        let flapping = store.inject("flapping", json!({"period_ms": 1200}), store.find_leader()?)?;
        thread::sleep(Duration::from_secs(3));
        flapping.heal()?;
        traffic.progress(10)?;
        Ok(())
    })
}
