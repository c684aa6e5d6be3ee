use seatrial::Result;

use crate::store::{start, Need};

#[test]
fn writes_survive_a_restart_of_all_nodes() -> Result<()> {
    let store = start!(3, Need::Survival("kill"));
    store.write(1..=5)?;
    store.kill(store.nodes())?;
    store.restart(store.nodes())?;
    store.expect(1..=5)?;
    store.verify()
}

#[test]
fn writes_survive_a_power_failure_of_all_nodes() -> Result<()> {
    let store = start!(3, Need::Survival("power-failure"), Need::PowerFailures);
    store.write(1..=5)?;
    store.power_failure(store.nodes())?;
    store.restart(store.nodes())?;
    store.expect(1..=5)?;
    store.verify()
}
