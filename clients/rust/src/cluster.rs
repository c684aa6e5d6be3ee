use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{env, fmt, thread};

use crate::error::add_postscript;
use crate::final_check::FinalCheck;
use crate::process::Process;
use crate::{at_exit, lock, Error, Handle, Result, Validity};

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
    ///
    /// On another operating system than Linux, it returns [`Error::NotSupported`].
    pub fn start(self) -> Result<Cluster> {
        let mut arguments = vec!["--control=127.0.0.1:0".to_owned(), "--control-token=".to_owned()];
        arguments.extend(self.values.iter().map(|(flag, value)| format!("{flag}={value}")));
        arguments.extend(self.options.iter().map(|(name, value)| format!("--option={name}={value}")));
        arguments.extend(self.install.then(|| "--install".to_owned()));
        arguments.extend(self.flags);
        let (process, ready) = Process::start(&arguments)?;
        let handle = Handle::new(serde_json::from_value(ready)?, self.timeout);
        announce_once(&handle.shared.ready.notices);
        let check = Arc::new(FinalCheck::new(self.values["--test"].clone(), handle.clone()));
        at_exit::register(&check);
        Ok(Cluster { handle, process, check, is_checked: false })
    }

    /// Starts the cluster, runs a test on it, and checks it unless the test has failed.
    ///
    /// The test can use `?` on the errors of any crate, and its own error is always reported first. In contrast, a drop
    /// cannot see which error a test is returning, so its panic would replace an error from another crate.
    pub fn run<T>(self, test: impl FnOnce(&Cluster) -> Result<T, Box<dyn std::error::Error>>) -> Result<T> {
        let mut cluster = self.start()?;
        let outcome = match test(&cluster) {
            Ok(value) if cluster.check.has_reported_failure() => Ok(value),
            Ok(value) => cluster.verify().map(|()| value),
            Err(error) => Err(Error::Test(format!("{error:?}{}", cluster.after_failure("failed")))),
        };
        cluster.is_checked = true;
        outcome
    }
}

/// Prints each notice once for all tests. It avoids `eprintln!`, whose text is hidden if the test passes.
pub(crate) fn announce_once(notices: &[String]) {
    static ANNOUNCED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut announced = lock(&ANNOUNCED);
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

/// A running cluster. Its operations are those of [`Handle`].
///
/// Several tests can share one in a `static`. It is then checked when their process exits, which fails `cargo test`
/// unless the run is valid.
///
/// # Panics
///
/// Dropping it checks the run, and panics unless that is valid. It does not panic if the thread is already panicking,
/// or if the last call of [`verify`](Self::verify) has returned the failure. If the panic is caught, the process fails
/// when it exits.
pub struct Cluster {
    handle: Handle,
    process: Process,
    check: Arc<FinalCheck>,
    is_checked: bool,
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
        self.remember(self.check.verify())
    }

    /// Checks the records of a test that has failed, and returns the lines to print after its error.
    fn after_failure(&self, how: &str) -> String {
        if self.check.has_reported_failure() {
            return String::new();
        }
        match self.check.check(&format!("{} {how}", self.check.name), false) {
            Ok(verdict) => verdict.postscript(),
            Err(error) => format!("\nseatrial: the run could not be checked: {error}"),
        }
    }

    /// Makes the check of a drop. The test may be returning an error, so its logs are kept unless it has verified.
    fn check_at_drop(&self, last_error: Option<&str>) -> Result<()> {
        let may_have_failed = last_error.is_some() || self.check.last_validity().is_none();
        let verdict = self.check.check("", may_have_failed)?;
        at_exit::note_kept_run(verdict.run_directory.clone());
        match last_error {
            _ if verdict.validity != Validity::Valid => return verdict.into_result(),
            Some(message) => add_postscript(message.to_owned(), verdict.postscript()),
            None if may_have_failed => eprintln!("seatrial: the files of this test are kept:{}", verdict.postscript()),
            None => {}
        }
        Ok(())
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
        let mut is_dropped = lock(&self.check.is_dropped);
        *is_dropped = true;
        let last_error = self.last_error();
        let mut checked = Ok(());
        if !self.is_checked && !self.check.has_reported_failure() {
            if thread::panicking() {
                eprintln!("{}", self.after_failure("panicked").trim_start());
            } else {
                checked = self.check_at_drop(last_error.as_deref());
            }
        }
        if let Err(error) = &checked {
            at_exit::note_failed_drop(&self.check.name, error);
        }
        match (checked.and(self.process.stop()), last_error) {
            (Ok(()), _) => {}
            (Err(error), _) if thread::panicking() => eprintln!("seatrial: {error}"),
            // The panic replaces the error that the test may be returning.
            (Err(error), Some(own)) => panic!("the test's last call failed: {own}\nseatrial: after that, {error}"),
            (Err(error), None) => panic!("seatrial: {error}"),
        }
    }
}
