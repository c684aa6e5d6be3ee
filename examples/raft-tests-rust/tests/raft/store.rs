//! The system under test. An item is a key, or a record if the system has no keys.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::{Deref, RangeInclusive};
use std::time::{Duration, Instant};
use std::{env, thread};

use seatrial::{Cluster, Error, Handle, Load, Node, Nodes, Partition, Result, Traits};

/// The time for which a test watches something that must not happen.
pub const WATCH: Duration = Duration::from_millis(1500);
const PATIENCE: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

/// What a test needs of the system.
#[derive(Clone, Copy)]
pub enum Need {
    Status,
    LinearizableKeys,
    Topics,
    Members,
    Transfers,
    PowerFailures,
    /// It loses nothing if this fault hits all nodes.
    Survival(&'static str),
}

impl Need {
    /// Returns what the system lacks, as the end of a sentence.
    fn unmet_by(self, traits: &Traits) -> Option<String> {
        let reason = match self {
            Need::Status if !traits.has_status => "has no status".into(),
            Need::LinearizableKeys if !traits.has_keys => "has no keys".into(),
            Need::LinearizableKeys if !is_linearizable(traits) => format!("promises only {} reads", traits.consistency),
            Need::Topics if !traits.has_topics => "has no Kafka endpoint".into(),
            Need::Members if !traits.changes_members => "cannot add and remove members".into(),
            Need::Transfers if !traits.transfers_leadership => "cannot transfer its leadership".into(),
            Need::PowerFailures if !traits.loses_power => "makes writes that are not tracked".into(),
            Need::Survival(fault) if !traits.survives_on_all_nodes.iter().any(|one| one == fault) => {
                format!("does not list {fault} in survives_on_all_nodes")
            }
            _ => return None,
        };
        Some(reason)
    }
}

fn is_linearizable(traits: &Traits) -> bool {
    traits.consistency == "linearizable"
}

/// The outcome of a test, which may have the error of any crate.
type Outcome = Result<(), Box<dyn std::error::Error>>;

/// Runs a test on a new store and checks the run, or skips the test if the system lacks something that it needs.
pub fn with_store(nodes: usize, needs: &[Need], test: impl FnOnce(&Store) -> Outcome) -> Result<()> {
    let system = env::var("SEATRIAL_SYSTEM").unwrap_or_else(|_| "../raft/raftkv.toml".into());
    let mut builder = Cluster::builder(system).nodes(nodes);
    for option in env::var("SEATRIAL_OPTIONS").unwrap_or_default().split_whitespace() {
        let (name, value) = option.split_once('=').expect("write SEATRIAL_OPTIONS as NAME=VALUE");
        builder = builder.option(name, value);
    }
    builder.run(|cluster| match needs.iter().find_map(|need| need.unmet_by(cluster.traits())) {
        Some(reason) => announce_skip(&reason),
        None => test(&Store::of(cluster)?),
    })
}

/// Cargo counts a skipped test as passed, and would hide the text of `eprintln!`.
fn announce_skip(reason: &str) -> Outcome {
    let test = thread::current().name().unwrap_or("a test").to_owned();
    io::stderr().write_all(format!("skipped {test}: the system {reason}\n").as_bytes())?;
    Ok(())
}

pub struct Store {
    handle: Handle,
    partition: Option<Partition>,
}

impl Deref for Store {
    type Target = Handle;

    fn deref(&self) -> &Handle {
        &self.handle
    }
}

impl Store {
    fn of(cluster: &Cluster) -> Result<Self> {
        let traits = cluster.traits();
        let handle = traits.key_group.as_ref().map_or_else(|| cluster.handle(), |group| cluster.in_group(group));
        let partition = if traits.has_keys { None } else { cluster.topic("items", 1)?.pop() };
        Ok(Self { handle, partition })
    }

    pub fn load(&self) -> Load {
        Load::of([if self.partition.is_some() { "log" } else { "set" }])
    }

    /// Waits for the node that leads the items.
    pub fn find_leader(&self) -> Result<Node> {
        self.find_leader_other_than(Vec::<Node>::new())
    }

    pub fn find_leader_other_than(&self, nodes: impl Nodes) -> Result<Node> {
        match &self.partition {
            Some(partition) => self.find_leader_of(partition, nodes),
            None => self.wait_for_leader_other_than(nodes),
        }
    }

    /// Waits until a node that is not excluded says that it leads the partition.
    pub fn find_leader_of(&self, partition: &Partition, excluded: impl Nodes) -> Result<Node> {
        let (candidates, began) = (self.others(excluded), Instant::now());
        let mut named = BTreeMap::new();
        while began.elapsed() < PATIENCE {
            for &node in &candidates {
                match self.via(node).within(WATCH).partition_leader(partition) {
                    Ok(leader) if leader == Some(node) => return Ok(node),
                    Ok(leader) => named.insert(node, leader),
                    Err(Error::Unavailable { .. }) => named.remove(&node),
                    Err(error) => return Err(error),
                };
            }
            thread::sleep(POLL);
        }
        Err(Error::Timeout(format!(
            "none of {candidates:?} led {partition:?} within {PATIENCE:?}; they last named these leaders: {named:?}"
        )))
    }

    /// Waits until all nodes agree, if the system shows that.
    pub fn settle(&self) -> Result<()> {
        if self.traits().has_status {
            self.wait_for_consensus()?;
        }
        Ok(())
    }

    /// Writes an item through a handle, such as one from `via`. A key gets the item's number as its value.
    pub fn write_with(&self, handle: &Handle, item: u32) -> Result<()> {
        match &self.partition {
            Some(partition) => handle.produce(partition, &format!("item{item}")).map(drop),
            None => handle.put(&format!("key{item}"), &item.to_string()),
        }
    }

    pub fn write(&self, mut items: RangeInclusive<u32>) -> Result<()> {
        items.try_for_each(|item| self.write_with(self, item))
    }

    pub fn has(&self, item: u32) -> Result<bool> {
        Ok(match &self.partition {
            Some(partition) => self.fetch(partition, 0)?.iter().any(|record| record.value == format!("item{item}")),
            None => self.get(&format!("key{item}"))? == Some(item.to_string()),
        })
    }

    /// Asserts that the items exist. If a read may be stale, they get time to appear.
    pub fn expect(&self, items: RangeInclusive<u32>) -> Result<()> {
        let may_be_stale = self.partition.is_some() || !is_linearizable(self.traits());
        let began = Instant::now();
        for item in items {
            while !self.has(item)? {
                assert!(may_be_stale && began.elapsed() < PATIENCE, "item {item} is missing");
                thread::sleep(POLL);
            }
        }
        Ok(())
    }

    /// Asserts that a node without a majority does not acknowledge an item. It may still append it to its log.
    pub fn expect_no_write(&self, handle: &Handle, item: u32) {
        let outcome = self.write_with(handle, item);
        assert!(matches!(outcome, Err(Error::Unavailable { .. })), "a write without a majority returned {outcome:?}");
    }

    pub fn expect_no_write_via(&self, node: Node) {
        self.expect_no_write(&self.via(node).within(WATCH), 1000 + node.0);
    }

    /// Watches nodes that lack a majority. One of them may still claim an earlier term, but none may win a new one.
    pub fn expect_no_election_among(&self, nodes: impl Nodes) -> Result<()> {
        if !self.traits().has_status {
            return Ok(());
        }
        let (nodes, before) = (nodes.into_nodes(), self.statuses()?);
        let elected = self.within(WATCH).wait_until("a node is elected", |now| {
            let is_new_term = |node| before[node].term.is_some() && now[node].term > before[node].term;
            nodes.iter().any(|node| now[node].leads() && is_new_term(node))
        });
        match elected {
            Err(Error::Timeout(_)) => Ok(()),
            other => panic!("a leader was elected without a majority: {:#?}", other?),
        }
    }
}
