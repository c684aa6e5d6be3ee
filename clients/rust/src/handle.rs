use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::Deserialize;
use serde_json::{json, Value};

use crate::{Error, Node, Result};

/// A response may take this much longer than its wait, because a node's start has a limit of its own.
const RESPONSE_MARGIN: Duration = Duration::from_secs(5 * 60);

/// The ready line of `seatrial up`.
#[derive(Debug, Deserialize)]
pub(crate) struct Ready {
    pub control: String,
    pub nodes: Vec<Value>,
    pub ports: BTreeMap<Node, BTreeMap<String, String>>,
    #[serde(default)]
    pub variables: BTreeMap<String, String>,
    #[serde(default)]
    pub notices: Vec<String>,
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
    pub(crate) ready: Arc<Ready>,
    pub(crate) timeout: Duration,
    pub(crate) via: Option<Node>,
    pub(crate) retries: bool,
}

impl Handle {
    /// Returns a handle whose waits and requests have this time limit.
    #[must_use]
    pub fn within(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns the address of the control API, which also serves a live page of the cluster.
    pub fn control_url(&self) -> &str {
        &self.ready.control
    }

    /// Returns the connection strings that the system declares, such as `DATABASE_URL`.
    pub fn variables(&self) -> &BTreeMap<String, String> {
        &self.ready.variables
    }

    /// Sends any request to the control API, and returns the response.
    pub fn request(&self, method: &str, path: &str, body: Value) -> Result<Value> {
        self.send(method, path, body)
    }

    /// Sends a request that has a time limit.
    pub(crate) fn wait<T: DeserializeOwned>(&self, path: &str, mut body: Value) -> Result<T> {
        body["timeout_s"] = json!(self.timeout.as_secs_f64());
        self.send("POST", path, body)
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
        let host = self.ready.control.trim_start_matches("http://");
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
