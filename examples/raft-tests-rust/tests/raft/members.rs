use seatrial::Result;

use crate::store::{with_store, Need};

#[test]
fn a_new_member_replaces_a_follower() -> Result<()> {
    with_store(3, &[Need::Members], |store| {
        store.write(1..=3)?;
        let follower = store.others(store.find_leader()?)[0];
        let new = store.add_member()?;
        store.remove_member(follower)?;
        store.settle()?;

        // Now a majority needs the new member.
        store.kill(store.others(new)[0])?;
        store.write(4..=4)?;
        store.expect(1..=4)?;
        Ok(())
    })
}

#[test]
fn the_leader_hands_over_on_request() -> Result<()> {
    with_store(3, &[Need::Transfers], |store| {
        store.write(1..=3)?;
        store.transfer_leadership(store.others(store.find_leader()?)[0])?;
        store.write(4..=4)?;
        store.expect(1..=4)?;
        Ok(())
    })
}
