use std::cell::RefCell;
use std::{fmt, io};

use crate::Verdict;

/// The result of a call to a cluster.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why a call has failed.
#[non_exhaustive]
pub enum Error {
    /// The program `seatrial` is missing or too old. The message says how to install it.
    Install(String),
    /// The cluster did not start or stop.
    Process(String),
    /// A wait has reached its time limit. The message has the last state of each node.
    Timeout(String),
    /// A request for a key did not succeed in time.
    Unavailable {
        /// The last error of the request.
        message: String,
        /// Whether a write is known to have had no effect. Otherwise it may still take effect.
        definite: bool,
    },
    /// The system has rejected a request for good.
    Refused(String),
    /// The system or the host lacks a feature.
    NotSupported(String),
    /// The control API has rejected the call for another reason, such as an unknown node.
    Rejected {
        /// The HTTP status.
        status: u16,
        /// What is wrong.
        message: String,
    },
    /// The run is INVALID or UNKNOWN.
    NotValid(Box<Verdict>),
    /// The test of [`Builder::run`](crate::Builder::run) has returned this error.
    Test(String),
    /// The control API could not be reached, or its response could not be read.
    Io(io::Error),
}

thread_local! {
    /// The message of the error that a test may be returning, and the lines that its dropped cluster adds to that.
    static POSTSCRIPT: RefCell<(String, String)> = RefCell::default();
}

/// Lets the error with this message end with further lines. A test prints its error only after all drops.
pub(crate) fn add_postscript(message: String, lines: String) {
    let _ = POSTSCRIPT.try_with(|postscript| postscript.replace((message, lines)));
    // It fails if the thread is ending.
}

impl Error {
    pub(crate) fn message(&self) -> String {
        match self {
            Self::Install(message)
            | Self::Process(message)
            | Self::Timeout(message)
            | Self::Unavailable { message, .. }
            | Self::Refused(message)
            | Self::Test(message)
            | Self::NotSupported(message)
            | Self::Rejected { message, .. } => message.clone(),
            Self::NotValid(verdict) => verdict.to_string(),
            Self::Io(error) => format!("a request to `seatrial up` failed: {error}"),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = self.message();
        let (described, lines) = POSTSCRIPT.try_with(|postscript| postscript.borrow().clone()).unwrap_or_default();
        write!(f, "{message}{}", if described == message { &lines } else { "" })
    }
}

/// A failed test prints this form, so it keeps the message's lines.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Error {}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self::Io(error.into())
    }
}
