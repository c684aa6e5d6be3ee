//! Run with `seatrial up --system store.toml -- cargo test`. With `--option optimistic_writes=true`, the last test fails.

mod seatrial;

use seatrial::Cluster;
use serde_json::json;

#[tokio::test]
async fn a_follower_catches_up_after_dropped_snapshots() {
    let cluster = Cluster::connect().await;
    let (leader, followers) = cluster.leader().await;
    let traffic = cluster.traffic("set").await;
    let snapshots = cluster.drop(followers[0], "in", "/snapshot").await;

    let down = cluster.inject("kill", followers[0], json!({})).await;
    cluster.progress(&traffic, 700).await; // The leader keeps 500 entries after a snapshot.
    cluster.inject("maintenance", leader, json!({"operation": "snapshot"})).await;
    cluster.progress(&traffic, 100).await;
    cluster.heal(&down).await;
    cluster.wait_for_messages(&snapshots, 1).await;

    cluster.heal_all().await;
    cluster.assert_valid(&traffic).await;
}

#[tokio::test]
async fn a_node_whose_votes_are_dropped_does_not_lead() {
    let cluster = Cluster::connect().await;
    let (leader, followers) = cluster.leader().await;
    let muted = cluster.drop(followers[0], "out", "/vote").await;
    let rival = cluster.drop(followers[1], "out", "/vote").await;

    cluster.inject("kill", leader, json!({})).await;
    cluster.wait_for_messages(&muted, 2).await; // It campaigns twice without a rival.
    cluster.wait_for_messages(&rival, 1).await;
    cluster.heal(&rival).await;
    assert_eq!(cluster.leader().await.0, followers[1]);

    cluster.heal_all().await;
    let traffic = cluster.traffic("set").await;
    cluster.progress(&traffic, 50).await;
    cluster.assert_valid(&traffic).await;
}

#[tokio::test]
async fn the_leader_fails_with_uncommitted_entries() {
    let cluster = Cluster::connect().await;
    let (leader, _) = cluster.leader().await;
    let traffic = cluster.traffic("set").await;
    cluster.progress(&traffic, 50).await;

    let appends = cluster.drop(leader, "out", "/append").await;
    cluster.wait_for_messages(&appends, 2).await;
    tokio::time::sleep(std::time::Duration::from_secs(1)).await; // Clients keep writing to the leader.
    cluster.inject("kill", leader, json!({})).await;
    cluster.leader().await;
    cluster.progress(&traffic, 50).await;

    cluster.heal_all().await;
    cluster.assert_valid(&traffic).await;
}
