// A client program for the built-in server's key-value API.
//   cargo build
//   seatrial run --workload kv --client 'exec:target/debug/client {http_address}'
use serde_json::{json, Value};

fn handle(address: &str, request: &Value) -> Value {
    let text = |value: &Value| value.as_str().map_or(value.to_string(), String::from);
    let (kind, url) = (text(&request["type"]), format!("http://{address}/api/v1/kv/{}", text(&request["key"])));
    let call = match kind.as_str() {
        "init" => return json!({"type": "init_ok"}),
        "read" => minreq::get(url),
        "write" => minreq::put(url).with_body(text(&request["value"])),
        _ => return json!({"type": "error", "code": 10}), // not supported
    };
    match call.send() {
        Ok(response) if response.status_code == 200 => {
            json!({"type": format!("{kind}_ok"), "value": String::from_utf8_lossy(response.as_bytes())})
        }
        Ok(response) if response.status_code == 404 => json!({"type": "error", "code": 20}), // no such key
        // Code 13 means that the outcome is unknown.
        Ok(response) => json!({"type": "error", "code": 13, "text": format!("HTTP {}", response.status_code)}),
        Err(error) => json!({"type": "error", "code": 13, "text": error.to_string()}),
    }
}

fn main() {
    for line in std::io::stdin().lines().map_while(Result::ok) {
        std::thread::spawn(move || {
            let message: Value = serde_json::from_str(&line).unwrap();
            let mut reply = handle(&std::env::args().nth(1).unwrap(), &message["body"]);
            reply["in_reply_to"] = message["body"]["msg_id"].clone();
            println!("{}", json!({"src": message["dest"], "dest": message["src"], "body": reply}));
        });
    }
}
