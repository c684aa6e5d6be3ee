use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use std::{fmt, iter, thread};

use serde::{Deserialize, Serialize};
use serde_json::{json, Value};

use crate::members::Place;
use crate::{lock, Error, Handle, Result};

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
    /// Returns the members of the cluster, whether they run or not.
    pub fn nodes(&self) -> Vec<Node> {
        let removed = lock(&self.shared.member_changes).removed.clone();
        self.places().iter().map(|place| place.node).filter(|node| !removed.contains(node)).collect()
    }

    /// Returns all members except these.
    pub fn others(&self, except: impl Nodes) -> Vec<Node> {
        let except = except.into_nodes();
        self.nodes().into_iter().filter(|node| !except.contains(node)).collect()
    }

    /// Returns the `host:port` at which your own client reaches one of the ports in the system's file.
    pub fn address(&self, node: Node, port: &str) -> Result<&str> {
        let ports = self.place_of(node).map(|place| &place.ports);
        let address = ports.and_then(|ports| ports.get(port)).map(String::as_str);
        let missing =
            || format!("node {node} has no port {port}; its ports are {:?}", ports.cloned().unwrap_or_default());
        self.remember(address.ok_or_else(|| Error::NotSupported(missing())))
    }

    /// Returns the base URL of a node's HTTP endpoint.
    pub fn url(&self, node: Node) -> Result<&str> {
        let url = self.place_of(node).and_then(|place| place.http.as_deref());
        self.remember(
            url.ok_or_else(|| Error::NotSupported(format!("node {node} has no HTTP endpoint; use `address`"))),
        )
    }

    fn place_of(&self, node: Node) -> Option<&Place> {
        self.note_own_client();
        self.places().into_iter().find(|place| place.node == node)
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

    /// Like [`kill`](Self::kill), but the nodes also lose every write that they have not synced, however old.
    ///
    /// It fails, with the reason, if the nodes' writes are not tracked (see [`Traits`](crate::Traits)).
    pub fn power_failure(&self, nodes: impl Nodes) -> Result<()> {
        self.change("power-failure", nodes)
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
        let list: Vec<Status> = self.call("GET", &self.of_group("/status"), Value::Null)?;
        Ok(list.into_iter().map(|status| (status.node, status)).collect())
    }

    /// Returns the leader that a majority of the nodes confirms now, if there is one.
    pub fn leader(&self) -> Result<Option<Node>> {
        self.call("GET", &self.of_group("/leader"), Value::Null).map(|found: Found<_>| found.node)
    }

    /// Returns the path with a query that selects this handle's group.
    fn of_group(&self, path: &str) -> String {
        let Some(group) = &self.group else { return path.to_owned() };
        let escaped: Vec<String> = group.bytes().map(|byte| format!("%{byte:02X}")).collect();
        format!("{path}?group={}", escaped.concat())
    }

    fn wait_for(&self, mut condition: Value) -> Result<Node> {
        condition["group"] = json!(self.group);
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
        self.in_group(group).wait_for_leader()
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
                return self.remember(Err(Error::Timeout(message)));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}
