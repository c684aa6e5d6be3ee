use std::time::Duration;

use serde::Serialize;
use serde_json::{json, Value};

use crate::{Error, Handle, Node, Nodes, Result};

/// An injected fault. It lasts until it is healed or the run is checked, even if this value is dropped.
#[derive(Clone, Debug)]
pub struct Fault {
    handle: Handle,
    path: String,
}

impl Fault {
    /// Ends the fault. It does nothing if the fault has already ended.
    pub fn heal(&self) -> Result<()> {
        match self.handle.request("DELETE", &self.path, Value::Null) {
            Err(Error::Rejected { status: 404, .. }) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Returns the number of messages that a filter has matched.
    pub fn matched(&self) -> Result<u64> {
        Ok(self.handle.request("GET", &self.path, Value::Null)?["matched"].as_u64().unwrap_or(0))
    }

    /// Waits until a filter has matched this many messages since it began.
    pub fn wait_for_messages(&self, count: u64) -> Result<()> {
        self.handle.wait::<Value>(&format!("{}/wait", self.path), json!({"count": count})).map(drop)
    }
}

/// The messages of a node to which a [`Filter`] applies.
#[derive(Clone, Copy, Debug, Serialize, PartialEq, Eq)]
pub enum Direction {
    /// Those that it receives.
    #[serde(rename = "in")]
    Incoming,
    /// Those that it sends.
    #[serde(rename = "out")]
    Outgoing,
}

/// A rule for single messages between nodes. The system's file must describe its messages.
///
/// ```no_run
/// # fn example(cluster: seatrial::Cluster, leader: seatrial::Node) -> seatrial::Result<()> {
/// use seatrial::{Direction, Filter};
///
/// let appends = cluster.filter(Filter::drop().direction(Direction::Outgoing).types(["/append"]), leader)?;
/// appends.wait_for_messages(2)?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Filter(Value);

impl Filter {
    fn with(mut self, setting: &str, value: impl Serialize) -> Self {
        self.0[setting] = json!(value);
        self
    }

    fn rule(name: &str) -> Self {
        Self(json!({"rule": name}))
    }

    /// Drops the messages.
    pub fn drop() -> Self {
        Self::rule("drop")
    }

    /// Holds the messages, and delivers them when the filter is healed.
    pub fn hold() -> Self {
        Self::rule("hold")
    }

    /// Delays each message by this time.
    pub fn delay(delay: Duration) -> Self {
        Self::rule("delay").with("delay_ms", delay.as_secs_f64() * 1000.0)
    }

    /// Delays each message by a random time up to this one.
    pub fn reorder(longest: Duration) -> Self {
        Self::rule("reorder").with("delay_ms", longest.as_secs_f64() * 1000.0)
    }

    /// Delivers the messages twice.
    pub fn duplicate() -> Self {
        Self::rule("duplicate")
    }

    /// Only counts the messages.
    pub fn count() -> Self {
        Self::rule("count")
    }

    /// Selects one direction. The default is both.
    pub fn direction(self, direction: Direction) -> Self {
        self.with("direction", direction)
    }

    /// Selects messages by their type, such as a URL path or a gRPC method. The default is all.
    pub fn types(self, types: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.with("types", types.into_iter().map(Into::into).collect::<Vec<String>>())
    }

    /// Selects the nodes at the other end. The default is all.
    pub fn peers(self, nodes: impl Nodes) -> Self {
        self.with("peers", nodes.into_nodes())
    }

    /// Lets this many matching messages pass first, on each link.
    pub fn after(self, count: u64) -> Self {
        self.with("after", count)
    }

    /// Acts on at most this many messages, on each link.
    pub fn limit(self, count: u64) -> Self {
        self.with("limit", count)
    }

    /// Acts on each message with this probability.
    pub fn probability(self, probability: f64) -> Self {
        self.with("probability", probability)
    }
}

/// Faults.
impl Handle {
    fn begin(&self, body: Value) -> Result<Fault> {
        let path = format!("/faults/{}", self.request("POST", "/faults", body)?["id"]);
        Ok(Fault { handle: self.clone(), path })
    }

    /// Starts any fault of `seatrial list faults` on these nodes. `seatrial docs NAME` lists its settings.
    ///
    /// ```no_run
    /// # fn example(cluster: seatrial::Cluster, leader: seatrial::Node) -> seatrial::Result<()> {
    /// cluster.inject("slow-disk", seatrial::json!({"delay_ms": 200}), leader)?;
    /// # Ok(()) }
    /// ```
    pub fn inject(&self, fault: &str, settings: Value, nodes: impl Nodes) -> Result<Fault> {
        let settings = if settings.is_null() { json!({}) } else { settings };
        self.begin(json!({"fault": fault, "settings": settings, "target": nodes.into_nodes()}))
    }

    /// Cuts these nodes off from all others. They still reach each other, and clients reach all nodes.
    pub fn partition(&self, nodes: impl Nodes) -> Result<Fault> {
        self.partition_groups([nodes])
    }

    /// Cuts all links between the groups. The remaining nodes form one more group.
    pub fn partition_groups(&self, groups: impl IntoIterator<Item = impl Nodes>) -> Result<Fault> {
        let groups: Vec<_> = groups.into_iter().map(Nodes::into_nodes).collect();
        self.begin(json!({"fault": "partition", "groups": groups}))
    }

    /// Stops the traffic from one node to another. The opposite direction still works.
    pub fn cut(&self, from: Node, to: Node) -> Result<Fault> {
        self.begin(json!({"fault": "cut", "links": [[from, to]]}))
    }

    /// Delays the traffic between these nodes and the others, in each direction.
    pub fn latency(&self, delay: Duration, nodes: impl Nodes) -> Result<Fault> {
        let latency_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        self.inject("latency", json!({"latency_ms": latency_ms, "jitter_ms": 0}), nodes)
    }

    /// Applies a filter to the messages of these nodes.
    pub fn filter(&self, filter: Filter, nodes: impl Nodes) -> Result<Fault> {
        self.inject("messages", filter.0, nodes)
    }

    /// Heals every [`Fault`]. It does not undo [`kill`](Self::kill) or [`pause`](Self::pause).
    pub fn heal_all(&self) -> Result<()> {
        self.request("DELETE", "/faults", Value::Null).map(drop)
    }
}
