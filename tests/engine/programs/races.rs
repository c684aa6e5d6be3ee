// A lock that is released too early: races gap buggy|endless|sound.
// It prints "broken" or "passed". An endless race is buggy, and goes on until the bug shows.
use std::{env, sync::Mutex, thread, time::Duration};

static COUNT: Mutex<u64> = Mutex::new(0);

fn add(is_buggy: bool) {
    if is_buggy {
        let seen = *COUNT.lock().unwrap();
        *COUNT.lock().unwrap() = seen + 1; // the gap
    } else {
        *COUNT.lock().unwrap() += 1;
    }
}

fn race(is_buggy: bool) -> bool {
    *COUNT.lock().unwrap() = 0;
    thread::scope(|scope| {
        for step in [7919, 6007] {
            scope.spawn(move || {
                for round in 0..400 {
                    thread::sleep(Duration::from_micros(round * step % 20000));
                    add(is_buggy);
                }
            });
        }
    });
    *COUNT.lock().unwrap() == 800
}

fn main() {
    let mode = env::args().nth(2).unwrap();
    let mut passed = race(mode != "sound");
    while passed && mode == "endless" {
        passed = race(true);
    }
    println!("{}", if passed { "passed" } else { "broken" });
}
