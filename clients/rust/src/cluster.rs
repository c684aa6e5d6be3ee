use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{env, fmt, thread};

use serde::Deserialize;
use serde_json::json;

use crate::handle::Ready;
use crate::process::Process;
use crate::{Error, Handle, Result};

/// The number of steps of a check, each of which has the time limit.
const VERIFY_STEPS: u32 = 10;

/// The settings of a cluster that is about to start.
#[derive(Clone, Debug)]
#[must_use]
pub struct Builder {
    values: BTreeMap<&'static str, String>,
    options: BTreeMap<String, String>,
    flags: Vec<String>,
    install: bool,
    timeout: Duration,
}

impl Builder {
    fn value(mut self, flag: &'static str, value: impl fmt::Display) -> Self {
        self.values.insert(flag, value.to_string());
        self
    }

    /// Sets the number of nodes. The default is 3.
    pub fn nodes(self, count: usize) -> Self {
        self.value("--nodes", count)
    }

    /// Sets an option of the system, such as a tunable of its file.
    pub fn option(mut self, name: &str, value: impl fmt::Display) -> Self {
        self.options.insert(name.to_owned(), value.to_string());
        self
    }

    /// Sets the seed of Seatrial's random choices. The default is 0.
    pub fn seed(self, seed: u32) -> Self {
        self.value("--seed", seed)
    }

    /// Selects where the nodes run: `local`, the default, or `netns` for a network namespace each.
    pub fn environment(self, name: &str) -> Self {
        self.value("--env", name)
    }

    /// Sets the directory for logs and reports. The default is `seatrial` in Cargo's target directory.
    pub fn out(self, directory: impl AsRef<Path>) -> Self {
        self.value("--out", directory.as_ref().display())
    }

    /// Sets the name of the directory with the test's logs. The default is the thread's name, which is the test's.
    pub fn name(self, name: &str) -> Self {
        self.value("--test", if name.is_empty() { "test" } else { name })
    }

    /// Omits the `install` command of the system's file.
    pub fn no_install(self) -> Self {
        Self { install: false, ..self }
    }

    /// Passes a further argument to `seatrial up`, such as `--system-version=3.5.21`.
    pub fn flag(mut self, argument: impl Into<String>) -> Self {
        self.flags.push(argument.into());
        self
    }

    /// Sets the time limit of the cluster's waits and requests, and of each step of its check. The default is 30 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Starts the cluster, and returns when its nodes are ready and, if they have a status, have elected a leader.
    pub fn start(self) -> Result<Cluster> {
        let mut arguments = vec!["--control=127.0.0.1:0".to_owned(), "--control-token=".to_owned()];
        arguments.extend(self.values.iter().map(|(flag, value)| format!("{flag}={value}")));
        arguments.extend(self.options.iter().map(|(name, value)| format!("--option={name}={value}")));
        arguments.extend(self.install.then(|| "--install".to_owned()));
        arguments.extend(self.flags);
        let (process, ready) = Process::start(&arguments)?;
        let ready: Arc<Ready> = Arc::new(serde_json::from_value(ready)?);
        announce_once(&ready.notices);
        let handle = Handle { ready, timeout: self.timeout, via: None, retries: true };
        Ok(Cluster { handle, process, last_verdict: Mutex::new(None) })
    }
}

/// Prints each notice once for all tests. It avoids `eprintln!`, whose text is hidden if the test passes.
fn announce_once(notices: &[String]) {
    static ANNOUNCED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut announced = ANNOUNCED.lock().unwrap_or_else(PoisonError::into_inner);
    for notice in notices {
        if announced.insert(notice.clone()) {
            let line = format!("seatrial: warning: {notice}\n");
            let _ = io::stderr().write_all(line.as_bytes()); // A closed stream must not fail the test.
        }
    }
}

fn default_out() -> PathBuf {
    let program = env::current_exe().unwrap_or_default();
    let is_target = |directory: &&Path| directory.join("CACHEDIR.TAG").exists();
    program.ancestors().find(is_target).map_or_else(|| "runs".into(), |target| target.join("seatrial"))
}

/// The cluster of one test. Its operations are those of [`Handle`].
///
/// # Panics
///
/// Dropping it checks the run, and panics unless that is valid. It does not panic if the thread is already panicking,
/// or if the last call of [`verify`](Self::verify) has returned the failure.
pub struct Cluster {
    handle: Handle,
    process: Process,
    last_verdict: Mutex<Option<Validity>>,
}

impl Cluster {
    /// Starts three nodes. `system` is the path of a system file, or a name from `seatrial list systems`.
    pub fn start(system: impl AsRef<Path>) -> Result<Self> {
        Self::builder(system).start()
    }

    /// Returns the default settings for a cluster of this system.
    pub fn builder(system: impl AsRef<Path>) -> Builder {
        let timeout = Duration::from_secs(30);
        Builder { values: BTreeMap::new(), options: BTreeMap::new(), flags: Vec::new(), install: true, timeout }
            .value("--system", system.as_ref().display())
            .name(thread::current().name().unwrap_or(""))
            .out(default_out())
    }

    /// Returns a handle for another thread or task.
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Heals all faults, stops all traffic and checks the run so far.
    ///
    /// Unless the run is valid, the nodes' logs and a report are kept, and the error is [`Error::NotValid`].
    pub fn verify(&self) -> Result<()> {
        let verdict = self.check("", false)?;
        *self.last_verdict.lock().unwrap_or_else(PoisonError::into_inner) = Some(verdict.validity);
        verdict.into_result()
    }

    fn check(&self, failure: &str, keep: bool) -> Result<Verdict> {
        let body = json!({"failure": failure, "keep": keep, "timeout_s": self.timeout.as_secs_f64()});
        let verdict: Verdict = self.within(self.timeout.saturating_mul(VERIFY_STEPS)).send("POST", "/verify", body)?;
        verdict.warnings.iter().for_each(|warning| eprintln!("seatrial: warning: {warning}"));
        Ok(verdict)
    }

    fn finish(&mut self) -> Result<()> {
        let last = *self.last_verdict.get_mut().unwrap_or_else(PoisonError::into_inner);
        if last.is_some_and(|validity| validity != Validity::Valid) {
            return Ok(());
        }
        // Without a call of `verify`, the test may be returning an error, so its logs are kept in any case.
        let verdict = self.check(if thread::panicking() { "the test panicked" } else { "" }, last.is_none())?;
        if verdict.validity == Validity::Valid && last.is_none() {
            eprintln!("seatrial: {verdict}");
        }
        verdict.into_result()
    }
}

impl Deref for Cluster {
    type Target = Handle;

    fn deref(&self) -> &Handle {
        &self.handle
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Cluster").field(&self.control_url()).finish()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let checked = self.finish();
        match checked.and(self.process.stop()) {
            Err(error) if thread::panicking() => eprintln!("seatrial: {error}"),
            Err(error) => panic!("seatrial: {error}"),
            Ok(()) => {}
        }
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
    /// Remarks that do not affect the outcome, such as a fault that had no effect.
    pub warnings: Vec<String>,
    /// The directory with the nodes' logs and the history.
    pub run_directory: Option<PathBuf>,
    /// The HTML report.
    pub report: Option<PathBuf>,
}

impl Verdict {
    fn into_result(self) -> Result<()> {
        match self.validity {
            Validity::Valid => Ok(()),
            _ => Err(Error::NotValid(Box::new(self))),
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the run is {}", format!("{:?}", self.validity).to_uppercase())?;
        self.summary.lines().try_for_each(|line| write!(f, "\n{line}"))?;
        self.run_directory.iter().try_for_each(|path| write!(f, "\nlogs: {}", path.join("nodes").display()))?;
        self.report.iter().try_for_each(|path| write!(f, "\nreport: {}", path.display()))
    }
}
