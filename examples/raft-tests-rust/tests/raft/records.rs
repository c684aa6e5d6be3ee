use seatrial::{Node, Result};

use crate::store::{with_store, Need};

#[test]
fn records_keep_their_offsets_after_a_failover() -> Result<()> {
    with_store(3, &[Need::Topics], |store| {
        let orders = store.topic("orders", 1)?.remove(0);
        let first = store.produce(&orders, "first")?;
        let old = store.find_leader_of(&orders, Vec::<Node>::new())?;
        store.kill(old)?;
        let second = store.produce(&orders, "second")?;
        store.restart(old)?;
        let records = store.fetch(&orders, 0)?;
        let found: Vec<_> = records.iter().map(|record| (record.offset, record.value.as_str())).collect();
        assert_eq!(found, [(first, "first"), (second, "second")]);
        Ok(())
    })
}
