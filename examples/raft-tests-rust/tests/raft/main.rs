//! Tests for any store on Raft that has keys or Kafka topics. They use examples/raft, unless `SEATRIAL_SYSTEM` names
//! another system:
//!
//! ```text
//! cargo test
//! SEATRIAL_SYSTEM=etcd cargo test
//! SEATRIAL_OPTIONS=mistake=ack-by-index cargo test
//! ```

mod durability;
mod elections;
mod members;
mod partitions;
mod random_failures;
mod records;
mod replication;
mod store;
mod uncommitted;
