use serde_json::{json, Value};

use crate::{Handle, Node, Result};

/// Keys.
impl Handle {
    /// Returns a handle that sends its requests for keys to this node, which may redirect or forward them.
    ///
    /// By default, a write goes to the leader if that is known, and otherwise the running nodes are tried in turn.
    #[must_use]
    pub fn via(&self, node: Node) -> Self {
        Self { via: Some(node), ..self.clone() }
    }

    /// Returns a handle that makes a single attempt at each request for a key.
    ///
    /// By default, a request is repeated until it succeeds or reaches its time limit.
    #[must_use]
    pub fn once(&self) -> Self {
        Self { retries: false, ..self.clone() }
    }

    /// Writes a key through the client that the system's file describes. It repeats the write until that is
    /// acknowledged. An attempt with an unknown outcome stays in the history, and may still take effect later.
    ///
    /// From its first `put` or `delete`, all operations on a key must be linearizable, and the key is read again when
    /// the run is checked. If you also change the key with your own client, call [`unchecked`](Self::unchecked).
    pub fn put(&self, key: &str, value: &str) -> Result<()> {
        self.operate("/kv/put", json!({"key": key, "value": value})).map(drop)
    }

    /// Reads a key, and returns `None` if it does not exist.
    pub fn get(&self, key: &str) -> Result<Option<String>> {
        Ok(serde_json::from_value(self.operate("/kv/get", json!({"key": key}))?["value"].take())?)
    }

    /// Deletes a key.
    pub fn delete(&self, key: &str) -> Result<()> {
        self.operate("/kv/delete", json!({"key": key})).map(drop)
    }

    /// Excludes keys from the checks, because the test also changes them with its own client. In the pattern, `*`
    /// stands for any text.
    pub fn unchecked(&self, pattern: &str) -> Result<()> {
        self.request("POST", "/kv/unchecked", json!({"keys": [pattern]})).map(drop)
    }

    pub(crate) fn operate(&self, path: &str, mut body: Value) -> Result<Value> {
        body["via"] = json!(self.via);
        body["retries"] = json!(self.retries);
        self.wait(path, body)
    }
}
