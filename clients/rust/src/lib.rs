//! Gives each test a cluster of its own, injects faults into it, and checks it when the test ends.
//!
//! ```no_run
//! use seatrial::Cluster;
//!
//! fn failover() -> seatrial::Result<()> {
//!     Cluster::builder("store.toml").nodes(3).run(|cluster| {
//!         let old = cluster.wait_for_leader()?;
//!         cluster.put("x", "1")?;
//!         let split = cluster.partition(old)?;
//!         cluster.wait_for_leader_other_than(old)?;
//!         split.heal()?;
//!         assert_eq!(cluster.via(old).get("x")?.as_deref(), Some("1"));
//!         Ok(())
//!     })
//! }
//! ```
//!
//! The crate runs the program `seatrial`, which must be on the `PATH` or be named by the variable `SEATRIAL_BIN`. The
//! command `seatrial docs go-and-rust` prints the guide.
//!
//! # The end of a test
//!
//! [`Builder::run`] ends with [`Cluster::verify`], which heals all faults, reads the keys back and checks the run. A
//! crashed node, a lost write, a fault that could not work or a check that could not be made is an error. Dropping a
//! cluster makes the same check, panics if it fails, and stops the nodes. A cluster that is never dropped, such as one
//! that several tests share in a `static`, is checked when the process exits. The cluster also stops if the process is
//! killed.
//!
//! # Asynchronous tests
//!
//! All calls block, and none needs a runtime, so they also work in a `#[tokio::test]`. If other tasks must run
//! meanwhile, move a [`Handle`] to another thread:
//!
//! ```no_run
//! # async fn example(cluster: seatrial::Cluster) -> Result<(), Box<dyn std::error::Error>> {
//! let handle = cluster.handle();
//! let leader = tokio::task::spawn_blocking(move || handle.wait_for_leader()).await??;
//! # Ok(()) }
//! ```

#![deny(unsafe_code)]
#![warn(missing_docs)]

#[allow(unsafe_code)]
mod at_exit;
mod cluster;
mod error;
mod faults;
mod final_check;
mod handle;
mod keys;
mod members;
mod nodes;
#[cfg_attr(not(target_os = "linux"), path = "process_elsewhere.rs")]
mod process;
mod topics;
mod traffic;
mod traits;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use cluster::{Builder, Cluster};
pub use error::{Error, Result};
pub use faults::{Direction, Fault, Filter};
pub use final_check::{Validity, Verdict};
pub use handle::Handle;
pub use nodes::{Node, Nodes, Status, Statuses};
/// The settings of [`Handle::inject`] and the bodies of [`Handle::request`] are JSON.
pub use serde_json::{json, Value};
pub use topics::{Partition, Record};
pub use traffic::{Load, Performance, Traffic};
pub use traits::Traits;

/// Locks a mutex even if another test has panicked while it held it.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
