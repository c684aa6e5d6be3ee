use std::collections::{BTreeMap, HashMap};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::Deserialize;
use serde_json::{json, Value};

use crate::members::{MemberChanges, Place};
use crate::{lock, Error, Node, Result, Traits};

/// A response may take this much longer than its wait, because a node's start has a limit of its own.
const RESPONSE_MARGIN: Duration = Duration::from_secs(5 * 60);

/// The ready line of `seatrial up`.
#[derive(Debug, Deserialize)]
pub(crate) struct Ready {
    pub control: String,
    pub nodes: Vec<Place>,
    pub ports: BTreeMap<Node, BTreeMap<String, String>>,
    #[serde(default)]
    pub variables: BTreeMap<String, String>,
    #[serde(default)]
    pub notices: Vec<String>,
    pub traits: Traits,
}

/// The state that all handles of one cluster share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub ready: Ready,
    pub member_changes: Mutex<MemberChanges>,
    /// Whether a test has asked for an address, and so may have sent requests of its own.
    pub has_own_client: AtomicBool,
    /// The error of each thread whose last call has failed. Its test may be returning that error.
    last_errors: Mutex<HashMap<ThreadId, String>>,
}

/// The operations on a running cluster. A [`Cluster`](crate::Cluster) dereferences to its handle.
///
/// A handle is cheap to clone, can be sent to another thread, and does not keep the cluster alive. The methods
/// [`within`](Self::within), [`via`](Self::via) and [`once`](Self::once) return a handle with other settings:
///
/// ```no_run
/// # fn example(cluster: seatrial::Cluster, old: seatrial::Node) {
/// let outcome = cluster.via(old).within(std::time::Duration::from_secs(1)).put("x", "1");
/// assert!(matches!(outcome, Err(seatrial::Error::Unavailable { .. })));
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Handle {
    pub(crate) shared: Arc<Shared>,
    pub(crate) timeout: Duration,
    pub(crate) via: Option<Node>,
    pub(crate) retries: bool,
    pub(crate) group: Option<String>,
}

impl Handle {
    pub(crate) fn new(mut ready: Ready, timeout: Duration) -> Self {
        for place in &mut ready.nodes {
            place.ports = ready.ports.remove(&place.node).unwrap_or_default();
        }
        let shared = Arc::new(Shared {
            ready,
            member_changes: Mutex::default(),
            has_own_client: AtomicBool::default(),
            last_errors: Mutex::default(),
        });
        Self { shared, timeout, via: None, retries: true, group: None }
    }

    /// Returns what the system's file declares.
    pub fn traits(&self) -> &Traits {
        &self.shared.ready.traits
    }

    /// Returns a handle whose waits for a leader, statuses and transfers concern this Raft group.
    #[must_use]
    pub fn in_group(&self, group: &str) -> Self {
        Self { group: Some(group.to_owned()), ..self.clone() }
    }

    /// Returns a handle whose waits and requests have this time limit.
    #[must_use]
    pub fn within(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns the address of the control API, which also serves a live page of the cluster.
    pub fn control_url(&self) -> &str {
        &self.shared.ready.control
    }

    /// Returns the connection strings that the system declares, such as `DATABASE_URL`.
    pub fn variables(&self) -> &BTreeMap<String, String> {
        self.note_own_client();
        &self.shared.ready.variables
    }

    pub(crate) fn note_own_client(&self) {
        self.shared.has_own_client.store(true, Ordering::Relaxed);
    }

    /// Sends any request to the control API, and returns the response.
    pub fn request(&self, method: &str, path: &str, body: Value) -> Result<Value> {
        self.call(method, path, body)
    }

    /// Sends a request that has a time limit.
    pub(crate) fn wait<T: DeserializeOwned>(&self, path: &str, mut body: Value) -> Result<T> {
        body["timeout_s"] = json!(self.timeout.as_secs_f64());
        self.call("POST", path, body)
    }

    /// Sends a request of the test.
    pub(crate) fn call<T: DeserializeOwned>(&self, method: &str, path: &str, body: Value) -> Result<T> {
        self.remember(self.send(method, path, body))
    }

    /// Notes the outcome of this thread's latest call, and returns it.
    pub(crate) fn remember<T>(&self, outcome: Result<T>) -> Result<T> {
        let thread = thread::current().id();
        match &outcome {
            Ok(_) => lock(&self.shared.last_errors).remove(&thread),
            Err(error) => lock(&self.shared.last_errors).insert(thread, error.message()),
        };
        outcome
    }

    /// Returns the error of this thread's latest call, if that has failed.
    pub(crate) fn last_error(&self) -> Option<String> {
        lock(&self.shared.last_errors).get(&thread::current().id()).cloned()
    }

    pub(crate) fn send<T: DeserializeOwned>(&self, method: &str, path: &str, body: Value) -> Result<T> {
        let (status, response) = self.exchange(method, path, &body)?;
        if status < 300 {
            return Ok(serde_json::from_slice(&response)?);
        }
        let error: Value = serde_json::from_slice(&response).unwrap_or_default();
        let message = error["error"].as_str().map_or_else(|| String::from_utf8_lossy(&response).into(), str::to_owned);
        Err(match error["code"].as_str() {
            Some("timeout") => Error::Timeout(message),
            Some("unavailable") => Error::Unavailable { message, definite: error["definite"] == true },
            Some("refused") => Error::Refused(message),
            Some("not-supported") => Error::NotSupported(message),
            _ => Error::Rejected { status, message },
        })
    }

    /// Makes one exchange in HTTP/1.0, whose response ends with the connection. Returns its status and body.
    fn exchange(&self, method: &str, path: &str, body: &Value) -> io::Result<(u16, Vec<u8>)> {
        let host = self.control_url().trim_start_matches("http://");
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let request =
            format!("{method} {path} HTTP/1.0\r\nHost: {host}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let limit = self.timeout.saturating_add(RESPONSE_MARGIN);
        let mut stream = TcpStream::connect(host)?;
        stream.set_read_timeout(Some(limit))?;
        stream.set_write_timeout(Some(limit))?;
        let mut response = Vec::new();
        stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_end(&mut response)).map_err(|error| {
            io::Error::new(error.kind(), format!("{method} {path} got no response (the limit is {limit:?}): {error}"))
        })?;
        let status = response.get(9..12).and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
        match (status, response.windows(4).position(|bytes| bytes == b"\r\n\r\n")) {
            (Some(status), Some(end_of_head)) => Ok((status, response.split_off(end_of_head + 4))),
            _ => Err(io::Error::other(format!("{method} {path} got an incomplete response"))),
        }
    }
}
