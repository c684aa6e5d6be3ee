//! The server of the directory `openraft`, for the API of openraft 0.9, which has no transfer of leadership.

mod files;
mod log;
mod machine;
mod network;

use std::collections::BTreeSet;
use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::serve::ListenerExt;
use axum::{Json, Router};
use clap::Parser;
use openraft::{Config, EmptyNode, SnapshotPolicy, StorageError};
use serde_json::{json, Value};

use log::Log;
use machine::{Command, Machine, Registers};

openraft::declare_raft_types!(pub Types: D = Command, R = bool, Node = EmptyNode, SnapshotData = Registers);
type Raft = openraft::Raft<Types>;
type Stored<T> = Result<T, StorageError<u64>>;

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
    /// The number of new log entries that causes a snapshot.
    #[arg(long, default_value_t = 1000)]
    snapshot_threshold: u64,
    /// The number of log entries to keep after a snapshot.
    #[arg(long, default_value_t = 500)]
    trailing_logs: u64,
    /// Whether the log stores the commit index. That is optional in openraft, and recommended for a state in memory.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set)]
    save_committed: bool,
    /// A deliberate bug: a leader serves reads without confirming that it still leads.
    #[arg(long, default_value_t = false, action = clap::ArgAction::Set)]
    unconfirmed_reads: bool,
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
    if !server.raft.metrics().borrow().state.is_leader() {
        return not_leader();
    }
    // Any later error leaves the outcome unknown, because another leader may still commit the entry.
    reply(server.raft.client_write(command).await.map(|response| response.data))
}

async fn read(State(server): State<Server>, Json(key): Json<String>) -> Reply<Option<String>> {
    if !server.raft.metrics().borrow().state.is_leader() {
        return not_leader();
    }
    let confirmed = match server.unconfirmed_reads {
        true => Ok(()),
        false => server.raft.ensure_linearizable().await.map(drop),
    };
    reply(confirmed.map(|()| server.machine.get(&key)))
}

async fn status(State(server): State<Server>) -> Json<Value> {
    let leader = server.raft.metrics().borrow().current_leader;
    let term = server.log.term();
    let registers = server.machine.registers.lock().unwrap();
    Json(json!({"leader": leader, "term": term, "applied": registers.meta.last_log_id, "digest": registers.digest()}))
}

async fn snapshot(State(server): State<Server>) -> Json<Value> {
    Json(json!(server.raft.trigger().snapshot().await))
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
    let log = Log::open(options.data.join("log"), options.save_committed)?;
    let machine = Machine::open(options.data.join("snapshot"))?;
    let raft = Raft::new(options.node, Arc::new(config.validate()?), peers, log.clone(), machine.clone()).await?;
    if !raft.is_initialized().await? {
        raft.initialize(members).await?;
    }
    let clients = Router::new()
        .route("/write", post(write))
        .route("/read", post(read))
        .route("/status", get(status))
        .route("/snapshot", post(snapshot))
        .with_state(Server { raft: raft.clone(), log, machine, unconfirmed_reads: options.unconfirmed_reads });
    // After an I/O error, openraft stops. The process then exits, so that it can be restarted.
    let waiting = raft.wait(None);
    tokio::select! {
        ended = serve(&options.http, clients) => Ok(ended?),
        ended = serve(&own_address, network::routes(raft.clone())) => Ok(ended?),
        _ = waiting.metrics(|metrics| metrics.running_state.is_err(), "a fatal error") => {
            Err(format!("openraft has stopped: {:?}", raft.metrics().borrow().running_state).into())
        }
    }
}
