//! Registers on openraft. Only the leader serves clients. A response is `{"Ok": …}` or `{"Err": …}`.
//!
//!     POST /write   {"Set": {"key": "a", "value": "1"}}
//!     POST /read    "a"

mod files;
mod log;
mod machine;
mod network;

use std::collections::BTreeSet;
use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::serve::ListenerExt;
use axum::{Json, Router};
use clap::Parser;
use openraft::async_runtime::WatchReceiver;
use openraft::{ChangeMembers, Config, EmptyNode, ReadPolicy, SnapshotPolicy};
use serde_json::{json, Value};

use log::Log;
use machine::{Command, Machine};

openraft::declare_raft_types!(pub Types: D = Command, R = bool, Node = EmptyNode);
type Raft = openraft::Raft<Types, Machine>;

#[derive(Parser)]
struct Options {
    /// The id of this node.
    #[arg(long)]
    node: u64,
    /// The directory of the log and the snapshot.
    #[arg(long)]
    data: PathBuf,
    /// The listen address for clients.
    #[arg(long)]
    http: String,
    /// The address of each node, as in 1=127.0.0.1:7001,2=127.0.0.1:7002. This node listens on its own.
    #[arg(long, required = true, value_delimiter = ',', value_parser = parse_peer)]
    peers: Vec<(u64, String)>,
    /// Whether an empty node waits to be added to a running cluster, instead of forming one.
    #[arg(long, default_value_t = false, action = clap::ArgAction::Set)]
    join: bool,
    /// The number of new log entries that causes a snapshot.
    #[arg(long, default_value_t = 1000)]
    snapshot_threshold: u64,
    /// The number of log entries to keep after a snapshot.
    #[arg(long, default_value_t = 500)]
    trailing_logs: u64,
    /// A deliberate bug: a leader serves reads without confirming that it still leads.
    #[arg(long, default_value_t = false, action = clap::ArgAction::Set)]
    unconfirmed_reads: bool,
    /// A deliberate bug: a leader acknowledges a write that is not committed after 200 ms.
    #[arg(long, default_value_t = false, action = clap::ArgAction::Set)]
    optimistic_writes: bool,
}

fn parse_peer(text: &str) -> Result<(u64, String), Box<dyn Error + Send + Sync>> {
    let (node, address) = text.split_once('=').ok_or("expected NODE=ADDRESS")?;
    Ok((node.parse()?, address.to_owned()))
}

#[derive(Clone)]
struct Server {
    raft: Raft,
    log: Log,
    machine: Machine,
    unconfirmed_reads: bool,
    optimistic_writes: bool,
}

type Reply<T> = (StatusCode, Json<Result<T, String>>);

fn reply<T>(result: Result<T, impl ToString>) -> Reply<T> {
    let status = if result.is_ok() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(result.map_err(|error| error.to_string())))
}

fn not_leader<T>() -> Reply<T> {
    (StatusCode::MISDIRECTED_REQUEST, Json(Err("NotLeader".to_owned())))
}

async fn write(State(server): State<Server>, Json(command): Json<Command>) -> Reply<bool> {
    if !server.raft.is_leader() {
        return not_leader();
    }
    // Any later error leaves the outcome unknown, because another leader may still commit the entry.
    let writing = async { server.raft.client_write(command).await.map(|response| response.data) };
    if server.optimistic_writes {
        return reply(tokio::time::timeout(Duration::from_millis(200), writing).await.unwrap_or(Ok(true)));
    }
    reply(writing.await)
}

async fn read(State(server): State<Server>, Json(key): Json<String>) -> Reply<Option<String>> {
    if !server.raft.is_leader() {
        return not_leader();
    }
    let confirmed = match server.unconfirmed_reads {
        true => Ok(()),
        false => server.raft.ensure_linearizable(ReadPolicy::ReadIndex).await.map(drop),
    };
    reply(confirmed.map(|()| server.machine.get(&key)))
}

async fn status(State(server): State<Server>) -> Json<Value> {
    let leader = server.raft.metrics().borrow_watched().current_leader;
    let term = server.log.term();
    let registers = server.machine.registers.lock().unwrap();
    Json(json!({"leader": leader, "term": term, "applied": registers.meta.last_log_id, "digest": registers.digest()}))
}

async fn snapshot(State(server): State<Server>) -> Json<Value> {
    Json(json!(server.raft.trigger().snapshot().await))
}

async fn transfer(State(server): State<Server>, Path(successor): Path<u64>) -> Json<Value> {
    Json(json!(server.raft.trigger().transfer_leader(successor).await))
}

async fn remove(State(server): State<Server>, Path(node): Path<u64>) -> Reply<()> {
    reply(server.raft.change_membership(ChangeMembers::RemoveVoters([node].into()), false).await.map(drop))
}

/// Adds a node as a learner, and makes it a voter once it has caught up.
async fn add(State(server): State<Server>, Path(node): Path<u64>) -> Reply<()> {
    if let Err(error) = server.raft.add_learner(node, EmptyNode::default(), true).await {
        return reply(Err(error));
    }
    reply(server.raft.change_membership(ChangeMembers::AddVoterIds([node].into()), false).await.map(drop))
}

async fn serve(address: &str, routes: Router) -> std::io::Result<()> {
    let listener = tokio::net::TcpListener::bind(address).await?;
    axum::serve(listener.tap_io(|stream| drop(stream.set_nodelay(true))), routes).await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let options = Options::parse();
    tracing_subscriber::fmt().with_max_level(tracing_subscriber::filter::LevelFilter::WARN).init();
    let config = Config {
        heartbeat_interval: 100,
        election_timeout_min: 400,
        election_timeout_max: 800,
        install_snapshot_timeout: 2000,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_threshold),
        max_in_snapshot_log_to_keep: options.trailing_logs,
        ..Config::default()
    };
    let peers = network::Peers(options.peers.into_iter().collect());
    let members: BTreeSet<u64> = peers.0.keys().copied().collect();
    let own_address = peers.0.get(&options.node).ok_or("--peers must include this node")?.clone();
    let log = Log::open(options.data.join("log"))?;
    let machine = Machine::open(options.data.join("snapshot"))?;
    let raft = Raft::new(options.node, Arc::new(config.validate()?), peers, log.clone(), machine.clone()).await?;
    if !options.join && !raft.is_initialized().await? {
        raft.initialize(members).await?;
    }
    let Options { unconfirmed_reads, optimistic_writes, .. } = options;
    let clients = Router::new()
        .route("/write", post(write))
        .route("/read", post(read))
        .route("/status", get(status))
        .route("/snapshot", post(snapshot))
        .route("/transfer/{successor}", post(transfer))
        .route("/remove/{node}", post(remove))
        .route("/add/{node}", post(add))
        .with_state(Server { raft: raft.clone(), log, machine, unconfirmed_reads, optimistic_writes });
    // After an I/O error, openraft stops. The process then exits, so that it can be restarted.
    let waiting = raft.wait(None);
    tokio::select! {
        ended = serve(&options.http, clients) => Ok(ended?),
        ended = serve(&own_address, network::routes(raft.clone())) => Ok(ended?),
        _ = waiting.metrics(|metrics| metrics.running_state.is_err(), "a fatal error") => {
            Err(format!("openraft has stopped: {:?}", raft.metrics().borrow_watched().running_state).into())
        }
    }
}
