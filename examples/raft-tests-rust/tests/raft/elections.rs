use seatrial::Result;

use crate::store::{with_store, Need};

#[test]
fn the_first_election_gives_all_nodes_one_leader() -> Result<()> {
    with_store(3, &[Need::Status], |store| {
        store.wait_until("exactly one node leads, and all are in its term", |statuses| {
            let leaders: Vec<_> = statuses.values().filter(|status| status.leads()).collect();
            leaders.len() == 1 && statuses.values().all(|status| status.term == leaders[0].term)
        })?;
        Ok(())
    })
}

#[test]
fn a_crashed_leader_is_replaced() -> Result<()> {
    with_store(3, &[Need::Status], |store| {
        let old = store.find_leader()?;
        let old_term = store.statuses()?[&old].term;
        store.kill(old)?;
        store.wait_until("another node leads in a later term", |statuses| {
            statuses.values().any(|status| status.leads() && (old_term.is_none() || status.term > old_term))
        })?;
        store.write(1..=1)?;
        Ok(())
    })
}

#[test]
fn an_isolated_leader_is_replaced_and_steps_down() -> Result<()> {
    with_store(3, &[], |store| {
        let old = store.find_leader()?;
        let split = store.partition(old)?;
        store.find_leader_other_than(old)?;
        store.write(1..=1)?;
        split.heal()?;
        store.settle()?;
        store.expect(1..=1)?;
        Ok(())
    })
}

#[test]
fn no_leader_is_elected_without_a_majority() -> Result<()> {
    with_store(3, &[], |store| {
        let survivor = store.others(store.find_leader()?)[0];
        let down = store.others(survivor);
        store.kill(&down)?;
        store.expect_no_election_among(survivor)?;
        store.expect_no_write_via(survivor);
        store.restart(down[0])?;
        store.write(1..=1)?;
        Ok(())
    })
}

#[test]
fn writes_survive_rapid_changes_of_leader() -> Result<()> {
    with_store(3, &[], |store| {
        for round in 1..=4 {
            store.write(round..=round)?;
            let old = store.find_leader()?;
            store.kill(old)?;
            store.find_leader_other_than(old)?;
            store.restart(old)?;
        }
        store.expect(1..=4)?;
        Ok(())
    })
}

#[test]
fn five_nodes_survive_two_simultaneous_failures() -> Result<()> {
    with_store(5, &[], |store| {
        store.write(1..=3)?;
        let leader = store.find_leader()?;
        let down = [leader, store.others(leader)[0]];
        store.kill(down)?;
        store.find_leader_other_than(down)?;
        store.write(4..=5)?;
        store.expect(1..=5)?;
        Ok(())
    })
}
