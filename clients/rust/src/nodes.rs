use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use std::{fmt, iter, thread};

use serde::{Deserialize, Serialize};
use serde_json::{json, Value};

use crate::{Error, Handle, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The number of a node. The first node is 1.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[serde(transparent)]
pub struct Node(pub u32);

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl IntoIterator for Node {
    type Item = Self;
    type IntoIter = iter::Once<Self>;

    fn into_iter(self) -> Self::IntoIter {
        iter::once(self)
    }
}

/// One [`Node`] or several, such as `leader`, `[a, b]` or `&followers[..2]`.
pub trait Nodes {
    /// Returns the nodes.
    fn into_nodes(self) -> Vec<Node>;
}

impl<T: IntoIterator<Item: Borrow<Node>>> Nodes for T {
    fn into_nodes(self) -> Vec<Node> {
        self.into_iter().map(|node| *node.borrow()).collect()
    }
}

/// The state that a node reports. A field is `None` if the system does not report it, or the node did not respond.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The node.
    pub node: Node,
    /// Its role, such as `leader` or `follower`.
    pub role: Option<String>,
    /// Its current term.
    pub term: Option<u64>,
    /// The node that it takes for the leader.
    pub leader: Option<Node>,
    /// The last index that it knows to be committed.
    pub commit_index: Option<u64>,
    /// The last index that it has applied.
    pub last_applied: Option<u64>,
    /// The last index of its log.
    pub last_index: Option<u64>,
    /// Why it did not respond.
    pub error: Option<String>,
}

impl Status {
    /// Returns whether the node claims to be the leader. It may be mistaken, if it is cut off.
    pub fn leads(&self) -> bool {
        self.role.as_deref() == Some("leader")
    }
}

/// The status of each node.
pub type Statuses = BTreeMap<Node, Status>;

#[derive(Deserialize)]
struct Found<T> {
    node: T,
}

/// Nodes and leaders.
impl Handle {
    /// Returns the nodes with which the cluster was started.
    pub fn nodes(&self) -> Vec<Node> {
        self.ready.ports.keys().copied().collect()
    }

    /// Returns all nodes except these.
    pub fn others(&self, except: impl Nodes) -> Vec<Node> {
        let except = except.into_nodes();
        self.nodes().into_iter().filter(|node| !except.contains(node)).collect()
    }

    /// Returns the `host:port` at which your own client reaches one of the ports in the system's file.
    pub fn address(&self, node: Node, port: &str) -> Result<&str> {
        let ports = &self.ready.ports;
        let address = ports.get(&node).and_then(|of_node| of_node.get(port)).map(String::as_str);
        address.ok_or_else(|| Error::NotSupported(format!("node {node} has no port {port}; the ports are {ports:?}")))
    }

    /// Returns the base URL of a node's HTTP endpoint.
    pub fn url(&self, node: Node) -> Result<&str> {
        let url = self.ready.nodes.iter().find(|one| one["node"] == node.0).and_then(|one| one["http"].as_str());
        url.ok_or_else(|| Error::NotSupported(format!("node {node} has no HTTP endpoint; use `address`")))
    }

    /// Returns the standard output and then the standard error of a node, across its restarts.
    pub fn log(&self, node: Node) -> Result<String> {
        Ok(serde_json::from_value(self.request("GET", &format!("/nodes/{node}/log"), Value::Null)?["log"].take())?)
    }

    fn change(&self, action: &str, nodes: impl Nodes) -> Result<()> {
        self.request("POST", &format!("/nodes/{action}"), json!({"nodes": nodes.into_nodes()})).map(drop)
    }

    /// Sends SIGKILL to these nodes at the same time. They stay down until they are restarted or the run is checked.
    pub fn kill(&self, nodes: impl Nodes) -> Result<()> {
        self.change("kill", nodes)
    }

    /// Stops these nodes with SIGTERM.
    pub fn terminate(&self, nodes: impl Nodes) -> Result<()> {
        self.change("terminate", nodes)
    }

    /// Starts these nodes and waits until they are ready. A node that is still up is terminated first.
    pub fn restart(&self, nodes: impl Nodes) -> Result<()> {
        self.change("restart", nodes)
    }

    /// Freezes these nodes with SIGSTOP.
    pub fn pause(&self, nodes: impl Nodes) -> Result<()> {
        self.change("pause", nodes)
    }

    /// Continues paused nodes.
    pub fn resume(&self, nodes: impl Nodes) -> Result<()> {
        self.change("resume", nodes)
    }

    /// Deletes the data of nodes that are down.
    pub fn wipe(&self, nodes: impl Nodes) -> Result<()> {
        self.change("wipe", nodes)
    }

    /// Declares that these nodes may exit by themselves. Any other such exit fails the test.
    pub fn expect_crash(&self, nodes: impl Nodes) -> Result<()> {
        self.change("expect-crash", nodes)
    }

    /// Queries all nodes.
    pub fn statuses(&self) -> Result<Statuses> {
        let list: Vec<Status> = self.send("GET", "/status", Value::Null)?;
        Ok(list.into_iter().map(|status| (status.node, status)).collect())
    }

    /// Returns the leader that a majority of the nodes confirms now, if there is one.
    pub fn leader(&self) -> Result<Option<Node>> {
        self.send("GET", "/leader", Value::Null).map(|found: Found<_>| found.node)
    }

    fn wait_for(&self, condition: Value) -> Result<Node> {
        self.wait("/leader", condition).map(|found: Found<_>| found.node)
    }

    /// Waits for a leader that a majority of the nodes confirms.
    pub fn wait_for_leader(&self) -> Result<Node> {
        self.wait_for(json!({}))
    }

    /// Waits until a node other than these leads.
    pub fn wait_for_leader_other_than(&self, nodes: impl Nodes) -> Result<Node> {
        self.wait_for(json!({"other_than": nodes.into_nodes()}))
    }

    /// Waits until one of these nodes leads.
    pub fn wait_for_leader_among(&self, nodes: impl Nodes) -> Result<Node> {
        self.wait_for(json!({"among": nodes.into_nodes()}))
    }

    /// Waits for the leader of a Raft group, in a system that has several.
    pub fn wait_for_leader_of(&self, group: &str) -> Result<Node> {
        self.wait_for(json!({"group": group}))
    }

    /// Waits until all nodes agree on the leader, the term and their positions in the log.
    pub fn wait_for_consensus(&self) -> Result<()> {
        self.wait::<Value>("/consensus", json!({})).map(drop)
    }

    /// Queries the nodes until their statuses meet a condition, and returns them. The description is for the error.
    pub fn wait_until(&self, description: &str, mut condition: impl FnMut(&Statuses) -> bool) -> Result<Statuses> {
        let began = Instant::now();
        loop {
            let statuses = self.statuses()?;
            if condition(&statuses) {
                return Ok(statuses);
            }
            if began.elapsed() >= self.timeout {
                let mut message = format!("waited {:?} in vain until {description}; last seen:", self.timeout);
                message.extend(statuses.values().map(|status| format!("\n  {status:?}")));
                return Err(Error::Timeout(message));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}
