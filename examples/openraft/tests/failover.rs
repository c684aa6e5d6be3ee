//! Run with `seatrial up --system store.toml -- cargo test`.

use serde_json::{json, Value};

async fn call(method: &str, url: String, body: Value) -> Value {
    let request = reqwest::Client::new().request(method.parse().unwrap(), url).json(&body);
    request.send().await.unwrap().json().await.unwrap()
}

async fn control(method: &str, path: &str, body: Value) -> Value {
    let answer = call(method, std::env::var("SEATRIAL_CONTROL").unwrap() + path, body).await;
    assert!(answer["error"].is_null(), "{answer}");
    answer
}

/// Waits until a node other than `former` leads, and returns its entry of `/nodes`.
async fn leader_other_than(former: &Value) -> Value {
    for _ in 0..300 {
        let nodes = control("GET", "/nodes", json!(null)).await;
        let mut leaders = nodes.as_array().unwrap().iter().filter(|node| node["leads"] != json!([]));
        if let Some(leader) = leaders.find(|node| node["node"] != former["node"]) {
            return leader.clone();
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    panic!("no leader was elected");
}

/// Reads a key from whichever node serves it.
async fn read(key: u32) -> Value {
    for _ in 0..300 {
        for node in control("GET", "/nodes", json!(null)).await.as_array().unwrap() {
            let answer = call("POST", format!("{}/read", node["http"].as_str().unwrap()), json!(key.to_string())).await;
            if let Some(value) = answer.get("Ok") {
                return value.clone();
            }
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    panic!("no node served a read");
}

#[tokio::test]
async fn writes_survive_the_return_of_an_isolated_leader() {
    let old = leader_other_than(&json!(null)).await;
    control("POST", "/faults", json!({"fault": "isolate", "target": old["node"]})).await;
    let url = leader_other_than(&old).await["http"].as_str().unwrap().to_owned() + "/write";
    let set = r#"{"Set": {"key": "{n}", "value": "{n}"}}"#;
    let headers = json!({"content-type": "application/json"});
    control("POST", "/records", json!({"url": url, "value": set, "headers": headers, "count": 20})).await;
    control("POST", "/drain", json!({})).await;
    control("DELETE", "/faults", json!(null)).await;
    let mut stored = Vec::new();
    for n in 1..=20 {
        stored.push(read(n).await);
    }
    stored.retain(|value| !value.is_null());
    let verdict = control("POST", "/verdict", json!({"results": stored})).await;
    assert_eq!(verdict["validity"], "VALID", "{verdict}");
}
