"""The own code of a command is that whose source is in the project."""

import shutil
import subprocess

import pytest
from tests.engine.short_races import command_of, first_failure, has_failed, schedules

from seatrial.engine.blocks.functions import Program
from seatrial.engine.blocks.project import project_files, project_functions
from seatrial.engine.blocks.tables import find_blocks
from seatrial.engine.blocks.traits import Trait
from seatrial.engine.explanation import Explanation

DEPENDENCIES = [
    "/usr/include/c++/12/mutex",
    "/usr/local/cargo/registry/src/index.crates.io-1949cf8c/tokio-1.55.1/src/lib.rs",
    "/home/me/go/pkg/mod/golang.org/x/text@v0.3.7/cases/map.go",
    "golang.org/x/text@v0.3.7/cases/map.go",
    "_testmain.go",
    "{root}/build/_deps/googletest-src/googletest/src/gtest.cc",
    "{root}/build/../third_party/queue/queue.h",
    "{root}/vendor/github.com/pkg/errors/errors.go",
]


@pytest.mark.parametrize("root", ["/home/me/store", "/src/third_party/store", "/src/vendor/store"])
def test_installed_downloaded_and_vendored_files_are_not_the_projects(root):
    own = {f"{root}/src/store.cc", f"{root}/tests/vendors.cc"}
    assert project_files([*own, *(file.format(root=root) for file in DEPENDENCIES)]) == own


QUEUE = """#include <pthread.h>
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static volatile int items[64];
void push(void) { pthread_mutex_lock(&lock); %s pthread_mutex_unlock(&lock); }
""" % ("items[1] += items[2];" * 40)


@pytest.mark.skipif(not shutil.which("cc"), reason="needs a C compiler")
@pytest.mark.parametrize("flag", ["-gdwarf-4", "-gdwarf-5", "-g0"])
def test_a_vendored_library_is_a_dependency_and_a_call_into_its_lock_is_a_place(tmp_path, flag):
    vendor = tmp_path / "vendor"
    vendor.mkdir()
    (vendor / "queue.c").write_text(QUEUE)
    (tmp_path / "main.c").write_text("void push(void);\nint main(void) { push(); }\n")
    subprocess.run(["cc", flag, "-c", "queue.c"], cwd=vendor, check=True)
    subprocess.run(["cc", flag, "-pthread", "main.c", "vendor/queue.o"], cwd=tmp_path, check=True)
    program = Program((tmp_path / "a.out").read_bytes())

    def functions_with_places(of_command):
        blocks = find_blocks(program, of_command=of_command).items()
        return {program.function_at(at).name for at, traits in blocks if traits == Trait.OWN_CODE | Trait.NEAR_SYNC}

    assert functions_with_places(of_command=True) == ({"push"} if flag == "-g0" else {"main"})
    assert functions_with_places(of_command=False) == {"push"}


NOTIFY = """use std::sync::{Condvar, Mutex};
#[derive(Default)] pub struct Notify { round: Mutex<u32>, changed: Condvar }
impl Notify {
    pub fn notify(&self) { *self.round.lock().unwrap() += 1; self.changed.notify_all(); }
    pub fn subscribe(&self) -> u32 { *self.round.lock().unwrap() }
    pub fn wait(&self, seen: u32) { drop(self.changed.wait_while(self.round.lock().unwrap(), |round| *round == seen)); }
}
"""
LATCH = """use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
fn release(open: &AtomicBool, changed: &notify::Notify) { open.store(true, SeqCst); changed.notify(); }
fn pass(open: &AtomicBool, changed: &notify::Notify, is_fixed: bool) {
    let early = is_fixed.then(|| changed.subscribe());
    if !open.load(SeqCst) { changed.wait(early.unwrap_or_else(|| changed.subscribe())); }
}
fn main() {
    let is_fixed = std::env::args().any(|argument| argument == "fixed");
    let (open, changed) = Default::default();
    std::thread::scope(|scope| { scope.spawn(|| pass(&open, &changed, is_fixed)); release(&open, &changed); });
}
"""


@pytest.mark.full
@pytest.mark.external
@pytest.mark.skipif(not shutil.which("rustc"), reason="Rust is not installed")
def test_a_rust_program_is_held_in_its_own_crate_and_not_in_a_downloaded_one(engine, tmp_path):
    crate = tmp_path / "cargo/registry/src/index/notify-1.0.0"
    crate.mkdir(parents=True)
    (crate / "notify.rs").write_text(NOTIFY)
    (tmp_path / "latch.rs").write_text(LATCH)
    rustc = ["rustc", "--edition=2021", "-g"]
    subprocess.run([*rustc, "--crate-type=lib", crate / "notify.rs"], cwd=crate, check=True)
    subprocess.run([*rustc, f"--extern=notify={crate}/libnotify.rlib", "latch.rs"], cwd=tmp_path, check=True)
    names = [function.name for function in project_functions(Program((tmp_path / "latch").read_bytes()))]
    assert any("7release" in name for name in names) and not any("9subscribe" in name for name in names)
    _, outcome = first_failure(command_of(tmp_path / "latch", "racy"))
    assert any(held.frame and held.frame.function.startswith("latch::pass") for held in Explanation(outcome).holds)
    assert not any(has_failed(outcome) for _, outcome in schedules(command_of(tmp_path / "latch", "fixed"), 16))
