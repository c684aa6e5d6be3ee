//! The calls between nodes, as JSON over HTTP.

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, State};
use axum::{routing::post, Json, Router};
use openraft::error::{Fatal, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{AnyError, EmptyNode, RaftNetwork, RaftNetworkFactory, Snapshot, Vote};
use serde::{de::DeserializeOwned, Serialize};

use crate::machine::Registers;
use crate::{Raft, Types};

const TIMEOUT: Duration = Duration::from_secs(2);

type Reply<T> = Result<T, RPCError<u64, EmptyNode, RaftError<u64>>>;

/// The address at which this node reaches each node.
pub struct Peers(pub BTreeMap<u64, String>);

impl RaftNetworkFactory<Types> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> Peer {
        let http = reqwest::Client::builder().no_proxy().timeout(TIMEOUT).build().expect("the settings are valid");
        Peer { address: self.0[&target].clone(), http }
    }
}

pub struct Peer {
    address: String,
    http: reqwest::Client,
}

impl Peer {
    async fn call<T: DeserializeOwned>(&self, path: &str, request: impl Serialize) -> Result<T, Unreachable> {
        let sending = self.http.post(format!("http://{}/{path}", self.address)).json(&request).send();
        let result: Result<T, serde_json::Value> =
            sending.await.map_err(unreachable)?.json().await.map_err(unreachable)?;
        result.map_err(unreachable)
    }
}

fn unreachable(error: impl ToString) -> Unreachable {
    Unreachable::new(&AnyError::error(error))
}

impl RaftNetwork<Types> for Peer {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Reply<AppendEntriesResponse<u64>> {
        Ok(self.call("append", rpc).await?)
    }

    async fn vote(&mut self, rpc: VoteRequest<u64>, _: RPCOption) -> Reply<VoteResponse<u64>> {
        Ok(self.call("vote", rpc).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<u64>,
        snapshot: Snapshot<Types>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<Types, Fatal<u64>>> {
        Ok(self.call("snapshot", (vote, snapshot.snapshot)).await?)
    }
}

pub fn routes(raft: Raft) -> Router {
    let append = |State(raft): State<Raft>, Json(rpc)| async move { Json(raft.append_entries(rpc).await) };
    let vote = |State(raft): State<Raft>, Json(rpc)| async move { Json(raft.vote(rpc).await) };
    let snapshot = |State(raft): State<Raft>, Json((vote, registers)): Json<(_, Registers)>| async move {
        eprintln!("receiving a snapshot");
        Json(raft.install_full_snapshot(vote, registers.into_snapshot()).await)
    };
    Router::new()
        .route("/append", post(append))
        .route("/vote", post(vote))
        .route("/snapshot", post(snapshot))
        .layer(DefaultBodyLimit::disable())
        .with_state(raft)
}
