use serde::Deserialize;
use serde_json::{json, Value};

use crate::{Handle, Node, Result};

/// A partition of a Kafka topic. Its records are part of the checked history, so produce to it only through this crate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    topic: String,
    number: u32,
}

/// A record of a [`Partition`].
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// Its position in the partition.
    pub offset: u64,
    /// Its value as text. Use [`bytes`](Self::bytes) for a value that may not be UTF-8.
    pub value: String,
    bytes: Option<Vec<u8>>,
}

impl Record {
    /// Returns the value as it is stored.
    pub fn bytes(&self) -> &[u8] {
        self.bytes.as_deref().unwrap_or(self.value.as_bytes())
    }
}

/// Kafka topics. The settings [`via`](Self::via) and [`within`](Self::within) apply to them too.
impl Handle {
    /// Creates a topic with a replica on every node, unless it exists, and returns its partitions.
    pub fn topic(&self, name: &str, partitions: u32) -> Result<Vec<Partition>> {
        self.wait::<Value>("/topics", json!({"topic": name, "partitions": partitions}))?;
        Ok((0..partitions).map(|number| Partition { topic: name.to_owned(), number }).collect())
    }

    /// Appends a record with `acks=all`, and returns its offset. Each value may be sent to its topic only once.
    ///
    /// The request is repeated as by an idempotent producer, except after [`once`](Self::once).
    pub fn produce(&self, partition: &Partition, value: &str) -> Result<u64> {
        let mut response = self.operate_on(partition, "produce", json!({"value": value}))?;
        Ok(serde_json::from_value(response["offset"].take())?)
    }

    /// Returns the committed records from an offset on. It reads from the leader, or from the replica of `via`.
    pub fn fetch(&self, partition: &Partition, offset: u64) -> Result<Vec<Record>> {
        let mut response = self.operate_on(partition, "fetch", json!({"offset": offset}))?;
        Ok(serde_json::from_value(response["records"].take())?)
    }

    /// Returns a partition's leader according to the metadata. After `via`, it asks that node, which may know none.
    pub fn partition_leader(&self, partition: &Partition) -> Result<Option<Node>> {
        let mut response = self.operate_on(partition, "leader", json!({}))?;
        Ok(serde_json::from_value(response["node"].take())?)
    }

    fn operate_on(&self, partition: &Partition, name: &str, mut body: Value) -> Result<Value> {
        body["topic"] = json!(partition.topic);
        body["partition"] = json!(partition.number);
        self.operate(&format!("/topics/{name}"), body)
    }
}
