//! A node that passes the failpoint "tick" every 10 ms, and serves PUT and DELETE on /fail/NAME as TiKV does.
use std::io::{BufRead, BufReader, Read, Write};
use std::{env, net::TcpListener, net::TcpStream, thread, time::Duration};

struct Logger;

impl log::Log for Logger {
    fn enabled(&self, _: &log::Metadata) -> bool {
        true
    }
    fn log(&self, record: &log::Record) {
        eprintln!("{}", record.args());
    }
    fn flush(&self) {}
}

fn serve(mut stream: &TcpStream) -> Option<()> {
    let mut reader = BufReader::new(stream);
    let head: Vec<_> = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    let mut body = String::new();
    reader.take(length.unwrap_or(0)).read_to_string(&mut body).ok()?;
    let (method, name) = head.first()?.strip_suffix(" HTTP/1.1")?.split_once(" /fail/")?;
    match method {
        "PUT" => fail::cfg(name, &body).ok()?,
        _ => fail::remove(name),
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").ok()
}

fn tick() -> Result<(), String> {
    fail::fail_point!("tick", |value: Option<String>| Err(value.unwrap_or_default()));
    Ok(())
}

fn main() {
    log::set_logger(&Logger).unwrap();
    log::set_max_level(log::LevelFilter::Info);
    let _scenario = fail::FailScenario::setup();
    let listener = TcpListener::bind(env::args().nth(1).unwrap()).unwrap();
    thread::spawn(move || listener.incoming().flatten().for_each(|stream| _ = serve(&stream)));
    loop {
        thread::sleep(Duration::from_millis(10));
        if let Err(error) = tick() {
            eprintln!("error: {error}");
        }
    }
}
