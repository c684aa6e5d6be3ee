//! The calls between nodes, as JSON over HTTP.

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, State};
use axum::{routing::post, Json, Router};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::raft::{TransferLeaderRequest, TransferLeaderResponse};
use openraft::type_config::alias::{LogIdOf, SnapshotOf, VoteOf};
use openraft::{AnyError, EmptyNode, RaftNetworkFactory, RaftNetworkV2};
use serde::{de::DeserializeOwned, Deserialize, Serialize};

use crate::machine::Registers;
use crate::{Raft, Types};

const TIMEOUT: Duration = Duration::from_secs(2);

type Reply<T> = Result<T, RPCError<Types>>;

/// The reason for which a node rejects entries. openraft's own type cannot be serialized.
#[derive(Serialize, Deserialize)]
enum Rejection {
    Conflict(LogIdOf<Types>),
    HigherVote(VoteOf<Types>),
}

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
    async fn call<T: DeserializeOwned>(&self, path: &str, request: impl Serialize) -> Reply<T> {
        let sending = self.http.post(format!("http://{}/{path}", self.address)).json(&request).send();
        let result: Result<T, serde_json::Value> =
            sending.await.map_err(unreachable)?.json().await.map_err(unreachable)?;
        result.map_err(unreachable)
    }
}

fn unreachable(error: impl ToString) -> RPCError<Types> {
    Unreachable::new(&AnyError::error(error)).into()
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = Registers;

    async fn append_entries(&mut self, rpc: AppendEntriesRequest<Types>, _: RPCOption) -> Reply<AppendResult<Types>> {
        let result: Result<_, Rejection> = self.call("append", rpc).await?;
        Ok(result.map_err(|rejection| match rejection {
            Rejection::Conflict(log_id) => AppendError::Conflict { log_id, hint: None },
            Rejection::HigherVote(vote) => AppendError::HigherVote(vote),
        }))
    }

    async fn vote(&mut self, rpc: VoteRequest<Types>, _: RPCOption) -> Reply<VoteResponse<Types>> {
        self.call("vote", rpc).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Registers>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Ok(self.call("snapshot", (vote, snapshot.snapshot)).await?)
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Reply<TransferLeaderResponse<Types>> {
        self.call("transfer", rpc).await
    }
}

pub fn routes(raft: Raft) -> Router {
    let append = |State(raft): State<Raft>, Json(rpc)| async move {
        let rejection = |error| match error {
            AppendError::Conflict { log_id, .. } => Rejection::Conflict(log_id),
            AppendError::HigherVote(vote) => Rejection::HigherVote(vote),
        };
        Json(raft.append_entries(rpc).await.map(|result| result.map_err(rejection)))
    };
    let vote = |State(raft): State<Raft>, Json(rpc)| async move { Json(raft.vote(rpc).await) };
    let transfer = |State(raft): State<Raft>, Json(rpc)| async move { Json(raft.handle_transfer_leader(rpc).await) };
    let snapshot = |State(raft): State<Raft>, Json((vote, registers)): Json<(_, Registers)>| async move {
        eprintln!("receiving a snapshot");
        Json(raft.install_full_snapshot(vote, registers.into_snapshot()).await)
    };
    Router::new()
        .route("/append", post(append))
        .route("/vote", post(vote))
        .route("/transfer", post(transfer))
        .route("/snapshot", post(snapshot))
        .layer(DefaultBodyLimit::disable())
        .with_state(raft)
}
