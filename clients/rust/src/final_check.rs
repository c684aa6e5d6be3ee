//! The check at the end of a test, and its verdict.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::Mutex;

use serde::Deserialize;
use serde_json::json;

use crate::cluster::announce_once;
use crate::{lock, Error, Handle, Result};

/// The number of steps of a check, each of which has the time limit.
const VERIFY_STEPS: u32 = 10;

/// The checks of one cluster.
pub(crate) struct FinalCheck {
    pub name: String,
    /// A drop holds this lock until it has finished, so that an exit at the same time waits for its outcome.
    pub is_dropped: Mutex<bool>,
    handle: Handle,
    last_validity: Mutex<Option<Validity>>,
    printed_warnings: Mutex<BTreeSet<String>>,
}

impl FinalCheck {
    pub(crate) fn new(name: String, handle: Handle) -> Self {
        Self {
            name,
            is_dropped: Mutex::default(),
            handle,
            last_validity: Mutex::default(),
            printed_warnings: Mutex::default(),
        }
    }

    /// Returns the outcome of the last call of `verify`, if there was one.
    pub(crate) fn last_validity(&self) -> Option<Validity> {
        *lock(&self.last_validity)
    }

    /// Returns whether the test has already received a failed verdict.
    pub(crate) fn has_reported_failure(&self) -> bool {
        self.last_validity().is_some_and(|validity| validity != Validity::Valid)
    }

    pub(crate) fn verify(&self) -> Result<()> {
        let verdict = self.check("", false)?;
        *lock(&self.last_validity) = Some(verdict.validity);
        verdict.into_result()
    }

    pub(crate) fn at_exit(&self) -> Result<()> {
        let is_dropped = lock(&self.is_dropped);
        if *is_dropped || self.has_reported_failure() {
            return Ok(());
        }
        let verdict = self.request("", false)?;
        announce_once(&self.new_warnings(&verdict)); // No test is left whose output could hold them.
        verdict.into_result()
    }

    /// Checks the run and prints the new warnings. With a `failure` of the test, only the records are checked.
    pub(crate) fn check(&self, failure: &str, keep: bool) -> Result<Verdict> {
        let verdict = self.request(failure, keep)?;
        for warning in self.new_warnings(&verdict) {
            eprintln!("seatrial: warning: {warning}");
        }
        Ok(verdict)
    }

    /// Returns the warnings that have not been printed yet, and notes them as printed.
    fn new_warnings(&self, verdict: &Verdict) -> Vec<String> {
        let mut printed = lock(&self.printed_warnings);
        verdict.warnings.iter().filter(|warning| printed.insert(warning.to_string())).cloned().collect()
    }

    fn request(&self, failure: &str, keep: bool) -> Result<Verdict> {
        let timeout = self.handle.timeout;
        let body = json!({
            "failure": failure,
            "blames_system": false,
            "keep": keep,
            "own_client": self.handle.shared.has_own_client.load(Ordering::Relaxed),
            "shows_notices": true,
            "timeout_s": timeout.as_secs_f64(),
        });
        let verdict: Verdict =
            self.handle.within(timeout.saturating_mul(VERIFY_STEPS)).send("POST", "/verify", body)?;
        announce_once(&verdict.notices);
        Ok(verdict)
    }
}

/// The outcome of a check.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "UPPERCASE")]
pub enum Validity {
    /// Every check was made, and has passed.
    Valid,
    /// A check has found a violation.
    Invalid,
    /// A check could not be made.
    Unknown,
}

/// The result of checking a run.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct Verdict {
    /// The outcome.
    pub validity: Validity,
    /// The checks that did not pass.
    pub summary: String,
    /// Remarks that do not affect the outcome, such as a fault that met no traffic.
    pub warnings: Vec<String>,
    /// The directory with the nodes' logs and the history.
    pub run_directory: Option<PathBuf>,
    /// The HTML report.
    pub report: Option<PathBuf>,
    /// The summary without the test's own failure.
    #[serde(default)]
    findings: String,
    #[serde(default)]
    notices: Vec<String>,
}

impl Verdict {
    pub(crate) fn into_result(self) -> Result<()> {
        match self.validity {
            Validity::Valid => Ok(()),
            _ => Err(Error::NotValid(Box::new(self))),
        }
    }

    /// Returns the lines that follow a test's own error: what else was found, and where the logs are.
    pub(crate) fn postscript(&self) -> String {
        let heading = "seatrial: the records of the cluster also show this:";
        let findings = if self.findings.is_empty() { String::new() } else { format!("\n{heading}\n{}", self.findings) };
        findings + &self.paths()
    }

    fn paths(&self) -> String {
        let logs = self.run_directory.iter().map(|path| format!("\nlogs: {}", path.join("nodes").display()));
        let report = self.report.iter().map(|path| format!("\nreport: {}", path.display()));
        logs.chain(report).collect()
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the run is {}", format!("{:?}", self.validity).to_uppercase())?;
        self.summary.lines().try_for_each(|line| write!(f, "\n{line}"))?;
        f.write_str(&self.paths())
    }
}
