use serde::Deserialize;
use serde_json::{json, Value};

use crate::{Handle, Result};

/// A description of background traffic. The default is the system's default workload at 50 requests per second.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Load(Value);

impl Load {
    /// Selects workloads of `seatrial list workloads`, such as `kv` or `set`.
    pub fn of(workloads: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self(json!({"workloads": workloads.into_iter().map(Into::into).collect::<Vec<String>>()}))
    }

    /// Sets the number of requests per second.
    pub fn rate(mut self, per_second: f64) -> Self {
        self.0["rate"] = json!(per_second);
        self
    }

    /// Sets the level to check, as `seatrial run --consistency` does.
    pub fn consistency(mut self, level: &str) -> Self {
        self.0["consistency"] = json!(level);
        self
    }
}

/// A running background load. It uses keys of its own, and runs until it is stopped or the run is checked.
#[derive(Clone, Debug)]
pub struct Traffic {
    handle: Handle,
    path: String,
}

/// The throughput and latency of a load, as its clients saw them.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct Performance {
    /// The number of operations that succeeded.
    pub acknowledged: u64,
    /// The number of operations that failed or have an unknown outcome.
    pub not_acknowledged: u64,
    /// The acknowledged operations per second.
    pub per_second: f64,
    /// Their median latency.
    pub latency_ms_median: Option<f64>,
    /// The 99th percentile of their latency.
    pub latency_ms_p99: Option<f64>,
    /// The longest time without an acknowledgement, in seconds.
    pub longest_gap_s: f64,
}

impl Traffic {
    /// Waits until this many further operations have been acknowledged.
    pub fn progress(&self, operations: u64) -> Result<()> {
        self.handle.wait::<Value>(&format!("{}/progress", self.path), json!({"more": operations})).map(drop)
    }

    /// Ends the load.
    pub fn stop(&self) -> Result<()> {
        self.handle.request("DELETE", &self.path, Value::Null).map(drop)
    }

    /// Returns the figures of the load so far.
    pub fn performance(&self) -> Result<Performance> {
        self.handle.call("GET", &format!("{}/performance", self.path), Value::Null)
    }
}

/// Background traffic.
impl Handle {
    /// Starts a background load.
    pub fn traffic(&self, load: Load) -> Result<Traffic> {
        let path = format!("/traffic/{}", self.request("POST", "/traffic", load.0)?["id"]);
        Ok(Traffic { handle: self.clone(), path })
    }
}
