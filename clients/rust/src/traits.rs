use serde::Deserialize;

/// What a system has and promises, so that a suite for several systems can skip what does not apply.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct Traits {
    /// Whether the nodes report their leader.
    pub has_status: bool,
    /// Whether it has a key-value client or an HTTP endpoint.
    pub has_keys: bool,
    /// Whether it has a Kafka endpoint.
    pub has_topics: bool,
    /// Whether members can be added and removed.
    pub changes_members: bool,
    /// Whether the leader can be asked to hand over.
    pub transfers_leadership: bool,
    /// Whether the nodes' writes are tracked, which `power_failure` requires. Those through io_uring are not.
    pub loses_power: bool,
    /// The Raft group that holds the keys, if it is not the default one.
    pub key_group: Option<String>,
    /// The level of its reads, such as `linearizable` or `eventual`.
    pub consistency: String,
    /// The faults that lose no data even if they hit all nodes: `kill` and `power-failure`.
    pub survives_on_all_nodes: Vec<String>,
}
