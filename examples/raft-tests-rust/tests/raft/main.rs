//! Tests for any key-value store on Raft. They use examples/raft, unless `SEATRIAL_SYSTEM` names another system:
//!
//! ```text
//! cargo test
//! SEATRIAL_SYSTEM=etcd cargo test
//! SEATRIAL_OPTIONS=mistake=ack-by-index cargo test
//! ```

mod elections;
mod partitions;
mod random_failures;
mod replication;

use std::env;
use std::ops::RangeInclusive;
use std::time::Duration;

use seatrial::{Cluster, Error, Node, Nodes, Result};

/// The time for which a test watches something that must not happen.
const WATCH: Duration = Duration::from_millis(1500);

fn start(nodes: usize) -> Result<Cluster> {
    let system = env::var("SEATRIAL_SYSTEM").unwrap_or_else(|_| "../raft/raftkv.toml".into());
    let mut builder = Cluster::builder(system).nodes(nodes);
    for option in env::var("SEATRIAL_OPTIONS").unwrap_or_default().split_whitespace() {
        let (name, value) = option.split_once('=').expect("write SEATRIAL_OPTIONS as NAME=VALUE");
        builder = builder.option(name, value);
    }
    builder.start()
}

/// Gives these keys their own numbers as values.
fn write(cluster: &Cluster, mut keys: RangeInclusive<u32>) -> Result<()> {
    keys.try_for_each(|n| cluster.put(&format!("key{n}"), &n.to_string()))
}

fn expect(cluster: &Cluster, keys: RangeInclusive<u32>) -> Result<()> {
    for n in keys {
        assert_eq!(cluster.get(&format!("key{n}"))?, Some(n.to_string()), "key{n}");
    }
    Ok(())
}

fn expect_no_write_via(cluster: &Cluster, node: Node) {
    let outcome = cluster.via(node).within(WATCH).put("without-majority", "1");
    assert!(matches!(outcome, Err(Error::Unavailable { .. })), "a write via node {node} returned {outcome:?}");
}

/// Watches nodes that lack a majority. One of them may still claim an earlier term, but none may win a new one.
fn expect_no_election_among(cluster: &Cluster, nodes: impl Nodes) -> Result<()> {
    let (nodes, before) = (nodes.into_nodes(), cluster.statuses()?);
    let elected = cluster.within(WATCH).wait_until("a node is elected", |now| {
        nodes.iter().any(|node| now[node].leads() && now[node].term > before[node].term && before[node].term.is_some())
    });
    match elected {
        Err(Error::Timeout(_)) => Ok(()),
        other => panic!("a leader was elected without a majority: {:#?}", other?),
    }
}
