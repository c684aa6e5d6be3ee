//! Stands in for `process` on other systems than Linux, so that a project's other tests still compile and run there.

use serde_json::Value;

use crate::{Error, Result};

/// It has no values, because no cluster can start.
pub(crate) enum Process {}

impl Process {
    pub(crate) fn start(_arguments: &[String]) -> Result<(Self, Value)> {
        let system = std::env::consts::OS;
        Err(Error::NotSupported(format!(
            "a cluster requires Linux, and this is {system}; run this test in a container"
        )))
    }

    pub(crate) fn stop(&self) -> Result<()> {
        match *self {}
    }
}
