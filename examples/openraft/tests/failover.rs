//! Run with `cargo test`.

use seatrial::{Cluster, Result};

#[test]
fn writes_survive_the_return_of_an_isolated_leader() -> Result<()> {
    let cluster = Cluster::start("store.toml")?;
    let old = cluster.wait_for_leader()?;
    let split = cluster.partition(old)?;
    cluster.via(cluster.wait_for_leader_other_than(old)?).put("x", "1")?;
    split.heal()?;
    assert_eq!(cluster.get("x")?.as_deref(), Some("1"));
    cluster.verify()
}
