use seatrial::Result;

use crate::store::{with_store, Need};

#[test]
fn writes_survive_a_restart_of_all_nodes() -> Result<()> {
    with_store(3, &[Need::Survival("kill")], |store| {
        store.write(1..=5)?;
        store.kill(store.nodes())?;
        store.restart(store.nodes())?;
        store.expect(1..=5)?;
        Ok(())
    })
}

#[test]
fn writes_survive_a_power_failure_of_all_nodes() -> Result<()> {
    with_store(3, &[Need::Survival("power-failure"), Need::PowerFailures], |store| {
        store.write(1..=5)?;
        store.power_failure(store.nodes())?;
        store.restart(store.nodes())?;
        store.expect(1..=5)?;
        Ok(())
    })
}
