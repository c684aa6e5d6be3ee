//! Reports, when the test's process exits, the failed checks that no test could report.
//!
//! A cluster in a `static` is never dropped. The panic of a drop is lost if a thread, a task or the test catches it.

use std::fs;
use std::io::{self, Write};
use std::os::raw::c_int;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Once, Weak};

use crate::final_check::FinalCheck;
use crate::{lock, Error};

/// The exit status of a process whose tests have failed.
const TESTS_FAILED: c_int = 101;

static CHECKS: Mutex<Vec<Weak<FinalCheck>>> = Mutex::new(Vec::new());
static FAILED_DROPS: Mutex<Vec<FailedDrop>> = Mutex::new(Vec::new());
static KEPT_RUNS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

struct FailedDrop {
    name: String,
    message: String,
}

/// Makes this check at the exit, unless it has been dropped by then.
pub(crate) fn register(check: &Arc<FinalCheck>) {
    static HANDLER: Once = Once::new();
    HANDLER.call_once(|| assert!(install_handler(), "cannot register an exit handler"));
    let mut checks = lock(&CHECKS);
    checks.retain(|earlier| earlier.strong_count() > 0);
    checks.push(Arc::downgrade(check));
}

pub(crate) fn note_failed_drop(name: &str, error: &Error) {
    lock(&FAILED_DROPS).push(FailedDrop { name: name.to_owned(), message: error.message() });
}

/// Notes the files of a valid run whose test may have failed. If tests fail, the next run must not replace them.
pub(crate) fn note_kept_run(directory: Option<PathBuf>) {
    lock(&KEPT_RUNS).extend(directory);
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn install_handler() -> bool {
    extern "C" {
        fn on_exit(function: extern "C" fn(c_int, *mut ()), argument: *mut ()) -> c_int;
    }
    extern "C" fn handler(status: c_int, _: *mut ()) {
        report(status == 0);
    }
    // SAFETY: The handler lives as long as the process, and does not use its argument.
    unsafe { on_exit(handler, std::ptr::null_mut()) == 0 }
}

/// Other C libraries do not reveal the exit status, so the failure of a drop may be printed a second time.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn install_handler() -> bool {
    extern "C" {
        fn atexit(function: extern "C" fn()) -> c_int;
    }
    extern "C" fn handler() {
        report(true);
    }
    // SAFETY: The handler lives as long as the process.
    unsafe { atexit(handler) == 0 }
}

/// It must use no thread-local variable, because those have already been destroyed.
fn report(tests_have_passed: bool) {
    extern "C" {
        fn _exit(status: c_int) -> !;
    }
    let remaining: Vec<_> = lock(&CHECKS).iter().filter_map(Weak::upgrade).collect();
    let mut has_failed = false;
    for check in remaining {
        if let Err(error) = check.at_exit() {
            print(&check.name, "was never dropped, and failed its check", &error.message());
            has_failed = true;
        } else if tests_have_passed && check.has_reported_failure() && !*lock(&check.is_dropped) {
            let remedy = "give that test a cluster of its own";
            print(&check.name, "was not checked again after a test had accepted its failure", remedy);
            has_failed = true;
        }
    }
    if tests_have_passed {
        for failed in lock(&FAILED_DROPS).iter() {
            print(&failed.name, "failed its check in a drop, whose panic has failed no test", &failed.message);
            has_failed = true;
        }
    } else {
        for directory in lock(&KEPT_RUNS).iter() {
            let _ = fs::write(directory.join("tests-failed"), ""); // It fails only if the directory is gone.
        }
    }
    if has_failed {
        // SAFETY: Unlike `exit`, this function may be called from an exit handler.
        unsafe { _exit(TESTS_FAILED) }
    }
}

fn print(name: &str, what: &str, message: &str) {
    let text = format!("seatrial: the cluster of {name} {what}: {message}\n");
    let _ = io::stderr().write_all(text.as_bytes()); // The exit status remains if the stream is closed.
}
