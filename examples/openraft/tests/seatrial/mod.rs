//! A client for the control API of `seatrial up`. Copy this file into your own tests.

use serde_json::{json, Value};
use tokio::sync::{Mutex, MutexGuard};

/// The tests share one cluster, so they take turns.
static TURN: Mutex<()> = Mutex::const_new(());

pub struct Cluster {
    _turn: MutexGuard<'static, ()>,
}

impl Cluster {
    /// Ends the faults and workloads of earlier tests, and waits until the nodes agree.
    pub async fn connect() -> Self {
        let cluster = Self { _turn: TURN.lock().await };
        cluster.heal_all().await;
        cluster.send("DELETE", "/traffic", json!({})).await;
        cluster.send("POST", "/consensus", json!({})).await;
        cluster
    }

    pub async fn send(&self, method: &str, path: &str, body: Value) -> Value {
        let control = std::env::var("SEATRIAL_CONTROL").expect("run the tests with `seatrial up -- cargo test`");
        let client = reqwest::Client::builder().no_proxy().build().unwrap();
        let response = client.request(method.parse().unwrap(), control + path).json(&body).send().await.unwrap();
        assert!(response.status().is_success(), "{method} {path}: {}", response.text().await.unwrap());
        response.json().await.unwrap()
    }

    /// Waits until a running node leads, and returns it and the other nodes.
    pub async fn leader(&self) -> (u64, Vec<u64>) {
        let found = self.send("POST", "/leader", json!({})).await;
        serde_json::from_value(json!([found["node"], found["followers"]])).unwrap()
    }

    /// Starts a fault, and returns its path.
    pub async fn inject(&self, fault: &str, node: u64, settings: Value) -> String {
        let begun = self.send("POST", "/faults", json!({"fault": fault, "target": node, "settings": settings})).await;
        format!("/faults/{}", begun["id"])
    }

    /// Drops the messages of one type that a node sends ("out") or receives ("in").
    pub async fn drop(&self, node: u64, direction: &str, message_type: &str) -> String {
        self.inject("messages", node, json!({"rule": "drop", "direction": direction, "types": [message_type]})).await
    }

    pub async fn wait_for_messages(&self, filter: &str, count: u64) {
        self.send("POST", &format!("{filter}/wait"), json!({"count": count})).await;
    }

    pub async fn heal(&self, fault: &str) {
        self.send("DELETE", fault, json!({})).await;
    }

    pub async fn heal_all(&self) {
        self.heal("/faults").await;
    }

    /// Starts a workload, and returns its path.
    pub async fn traffic(&self, workload: &str) -> String {
        let begun = self.send("POST", "/traffic", json!({"workloads": [workload], "rate": 200})).await;
        format!("/traffic/{}", begun["id"])
    }

    pub async fn progress(&self, traffic: &str, operations: u64) {
        self.send("POST", &format!("{traffic}/progress"), json!({"more": operations, "timeout_s": 60})).await;
    }

    pub async fn assert_valid(&self, traffic: &str) {
        let verdict = self.send("POST", &format!("{traffic}/verdict"), json!({})).await;
        for warning in verdict["warnings"].as_array().unwrap() {
            println!("{warning}");
        }
        let summary = verdict["summary"].as_str().unwrap();
        assert!(verdict["validity"] == "VALID", "{summary}\nreport: {}", verdict["report"]);
    }
}
