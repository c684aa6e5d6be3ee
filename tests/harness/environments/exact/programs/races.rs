// A lock that is released too early: races gap buggy|sound. It prints "broken" or "passed".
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

fn main() {
    let is_buggy = env::args().any(|each| each == "buggy");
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
    println!("{}", if *COUNT.lock().unwrap() == 800 { "passed" } else { "broken" });
}
