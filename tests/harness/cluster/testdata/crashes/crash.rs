// Ends with one of two bugs, in one of several ways. Usage: crash SHAPE vote|index
use std::{env, sync::Mutex, thread};

fn vote(message: &str) { panic!("{}", message) }
fn index(message: &str) { None::<u8>.expect(message); }

static STATE: Mutex<()> = Mutex::new(());
struct Log;
impl Drop for Log {
    fn drop(&mut self) { panic!("cannot close") }
}

fn main() {
    let words: Vec<String> = env::args().collect();
    let bug = if words[2] == "vote" { vote } else { index };
    let message = "the log has a gap";
    match words[1].as_str() {
        "lines" => bug(&(message.to_owned() + &"\nan entry has an error\n\n  and more".repeat(4))),
        "joined" => thread::spawn(move || bug(message)).join().unwrap(),
        "poisoned" => {
            thread::spawn(move || { let _guard = STATE.lock(); bug(message) }).join().ok();
            drop(STATE.lock().unwrap())
        }
        "repeated" => { let _log = Log; bug(message) }
        "unrelated" => { thread::spawn(|| drop(Log)).join().ok(); bug(message) }
        _ => bug(message),
    }
}
