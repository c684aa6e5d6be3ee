//! Checks the clusters that were never dropped, such as one in a `static`, when the test's process exits.

use std::io::{self, Write};
use std::os::raw::c_int;
use std::sync::{Arc, Mutex, Once, Weak};

use crate::final_check::FinalCheck;
use crate::lock;

/// The exit status of a process whose tests have failed.
const TESTS_FAILED: c_int = 101;

static CHECKS: Mutex<Vec<Weak<FinalCheck>>> = Mutex::new(Vec::new());

extern "C" {
    fn atexit(function: extern "C" fn()) -> c_int;
    fn _exit(status: c_int) -> !;
}

/// Makes this check at the exit, unless it has been dropped by then.
pub(crate) fn register(check: &Arc<FinalCheck>) {
    static HANDLER: Once = Once::new();
    // SAFETY: The handler is a plain function, which lives as long as the process.
    HANDLER.call_once(|| assert_eq!(unsafe { atexit(check_remaining) }, 0, "cannot register an exit handler"));
    let mut checks = lock(&CHECKS);
    checks.retain(|earlier| earlier.strong_count() > 0);
    checks.push(Arc::downgrade(check));
}

/// It must use no thread-local variable, because those have already been destroyed.
extern "C" fn check_remaining() {
    let remaining: Vec<_> = lock(&CHECKS).iter().filter_map(Weak::upgrade).collect();
    let mut has_failed = false;
    for check in remaining {
        if let Err(error) = check.at_exit() {
            let (name, error) = (&check.name, error.message());
            let text = format!("seatrial: the cluster of {name} was never dropped, and failed its check: {error}\n");
            let _ = io::stderr().write_all(text.as_bytes()); // The exit status remains if the stream is closed.
            has_failed = true;
        }
    }
    if has_failed {
        // SAFETY: Unlike `exit`, this function may be called from an exit handler.
        unsafe { _exit(TESTS_FAILED) }
    }
}
