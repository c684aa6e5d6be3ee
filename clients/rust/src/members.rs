use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{json, Value};

use crate::{lock, Handle, Node, Result};

/// The addresses of a node.
#[derive(Debug, Deserialize)]
pub(crate) struct Place {
    pub node: Node,
    pub http: Option<String>,
    #[serde(default)]
    pub ports: BTreeMap<String, String>,
}

/// The changes of the membership since the start.
#[derive(Debug, Default)]
pub(crate) struct MemberChanges {
    /// These few bytes are never freed, so that a handle can lend out the addresses of all nodes alike.
    pub added: Vec<&'static Place>,
    pub removed: Vec<Node>,
}

/// Members.
impl Handle {
    /// Starts a new node, adds it to the cluster and returns it.
    ///
    /// The system's file must describe the operations `add_member` and `remove_member`.
    pub fn add_member(&self) -> Result<Node> {
        let place: &Place = Box::leak(self.wait("/members", json!({}))?);
        lock(&self.shared.member_changes).added.push(place);
        Ok(place.node)
    }

    /// Removes a node from the cluster.
    pub fn remove_member(&self, node: Node) -> Result<()> {
        self.request("DELETE", &format!("/members/{node}"), json!({"timeout_s": self.timeout.as_secs_f64()}))?;
        lock(&self.shared.member_changes).removed.push(node);
        Ok(())
    }

    /// Asks the leader to hand over to a node, and waits until that node leads.
    ///
    /// The system's file must describe the operation `transfer_leadership`.
    pub fn transfer_leadership(&self, to: Node) -> Result<()> {
        self.wait::<Value>("/transfer", json!({"node": to, "group": self.group})).map(drop)
    }

    /// Returns the places of all nodes, including those that were removed.
    pub(crate) fn places(&self) -> Vec<&Place> {
        let added = lock(&self.shared.member_changes).added.clone();
        let mut places: Vec<&Place> = self.shared.ready.nodes.iter().collect();
        places.extend(added);
        places
    }
}
