//! Starts `seatrial up`. All tests share one `seatrial up --on-demand`, which forks a process for each cluster.

use std::collections::BTreeMap;
use std::env;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::process::{Child, Command};
use std::sync::mpsc::{channel, Receiver, RecvTimeoutError};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{json, Value};

use crate::{lock, Error, Result};

/// The oldest version of the control API that has all routes of this crate.
const API_VERSION: u64 = 2;
const HELLO_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// It exceeds the limits that `seatrial up` puts on a build and on a start.
const START_TIMEOUT: Duration = Duration::from_secs(35 * 60);
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const INSTALL_HINT: &str =
    "install the Seatrial that this copy came from, or a later one, with `pip install .` in its \
                            checkout, or with `pip install` and its wheel; then put `seatrial` on the PATH, or set \
                            SEATRIAL_BIN to its path";

/// A `seatrial up` whose standard streams are one socket. It ends when this side of the socket is closed.
pub(crate) struct Process {
    socket: UnixStream,
    lines: Mutex<Receiver<String>>,
}

impl Process {
    fn new(socket: UnixStream) -> Result<Self> {
        let (sender, lines) = channel();
        let reader = socket.try_clone()?;
        thread::spawn(move || lines_of(reader).try_for_each(|line| sender.send(line)));
        Ok(Self { socket, lines: Mutex::new(lines) })
    }

    /// Starts a cluster, and returns its process and its ready line.
    pub(crate) fn start(arguments: &[String]) -> Result<(Self, Value)> {
        let text = |word: std::ffi::OsString| word.into_string().ok();
        let environment: BTreeMap<_, _> =
            env::vars_os().filter_map(|(name, value)| Some((text(name)?, text(value)?))).collect();
        let directory = serde_json::to_value(env::current_dir()?)?;
        let request = json!({"arguments": arguments, "directory": directory, "environment": environment});
        let process = Self::new(UnixStream::connect_addr(&launcher_address()?)?)?;
        (&process.socket).write_all(format!("{request}\n").as_bytes())?;
        let ready = process.ready(START_TIMEOUT).map_err(Error::Process)?;
        Ok((process, ready))
    }

    /// Waits for the ready line. The error includes everything else that was printed.
    fn ready(&self, timeout: Duration) -> Result<Value, String> {
        let (deadline, mut printed) = (Instant::now() + timeout, String::new());
        loop {
            let line = self.next_line(deadline).map_err(|error| match error {
                RecvTimeoutError::Timeout => format!("`seatrial up` was not ready within {timeout:?}:{printed}"),
                RecvTimeoutError::Disconnected => format!("`seatrial up` has ended:{printed}"),
            })?;
            let object: Value = serde_json::from_str(&line).unwrap_or_default();
            if let Some(api) = object["api"].as_u64() {
                if api < API_VERSION {
                    return Err(format!("its control API has version {api}, and this crate requires {API_VERSION}"));
                }
                printed.lines().skip(1).for_each(|line| eprintln!("{line}"));
                return Ok(object);
            }
            match object["message"].as_str().filter(|_| object["fix"].is_string()) {
                Some(message) if printed.is_empty() => return Err(message.to_owned()),
                Some(_) => return Err(printed.trim().to_owned()), // It includes the message.
                None => printed = format!("{printed}\n{line}"),
            }
        }
    }

    fn next_line(&self, deadline: Instant) -> Result<String, RecvTimeoutError> {
        let lines = lock(&self.lines);
        lines.recv_timeout(deadline.saturating_duration_since(Instant::now()))
    }

    /// Prints the remaining output, and returns when the cluster's processes and temporary files are gone.
    pub(crate) fn stop(&self) -> Result<()> {
        let _ = self.socket.shutdown(Shutdown::Write); // It fails only if the process has already ended.
        let deadline = Instant::now() + STOP_TIMEOUT;
        loop {
            match self.next_line(deadline) {
                Ok(line) => eprintln!("{line}"),
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
                Err(RecvTimeoutError::Timeout) => {
                    return Err(Error::Process(format!("`seatrial up` did not stop within {STOP_TIMEOUT:?}")));
                }
            }
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.socket.shutdown(Shutdown::Both); // The reading thread still has a descriptor.
    }
}

fn lines_of(stream: impl Read) -> impl Iterator<Item = String> {
    let lines = BufReader::new(stream).split(b'\n').map_while(|line| line.ok());
    lines.map(|line| String::from_utf8_lossy(&line).into_owned())
}

struct Launcher {
    child: Child,
    name: String,
    _process: Process,
}

fn launcher_address() -> Result<SocketAddr> {
    static LAUNCHER: Mutex<Option<Launcher>> = Mutex::new(None);
    let mut shared = lock(&LAUNCHER);
    let running = shared.take().and_then(|mut one| matches!(one.child.try_wait(), Ok(None)).then_some(one));
    let launcher = shared.insert(running.map_or_else(start_launcher, Ok)?);
    Ok(SocketAddr::from_abstract_name(&launcher.name)?)
}

fn start_launcher() -> Result<Launcher> {
    let program = env::var_os("SEATRIAL_BIN").filter(|name| !name.is_empty()).unwrap_or_else(|| "seatrial".into());
    let (ours, theirs) = UnixStream::pair()?;
    let theirs = OwnedFd::from(theirs);
    let mut child = Command::new(&program)
        .args(["up", "--on-demand"])
        .stdin(theirs.try_clone()?)
        .stdout(theirs.try_clone()?)
        .stderr(theirs)
        .spawn()
        .map_err(|error| Error::Install(format!("cannot run {program:?}: {error}\n{INSTALL_HINT}")))?;
    let process = Process::new(ours)?;
    match process.ready(HELLO_TIMEOUT) {
        Ok(hello) => Ok(Launcher { child, name: hello["socket"].as_str().unwrap_or("").into(), _process: process }),
        Err(error) => {
            let _ = child.kill().and_then(|()| child.wait());
            Err(Error::Install(format!("{program:?} is too old or cannot run: {error}\n{INSTALL_HINT}")))
        }
    }
}
