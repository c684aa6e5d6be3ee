use std::panic::{catch_unwind, AssertUnwindSafe};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{env, fs, net::TcpStream};

use seatrial::{Builder, Cluster, Direction, Error, Filter, Load, Node, Result, Validity};

const RAFT: &str = "../../examples/raft/raftkv.toml";

/// Returns one node, and the empty directory for its reports.
fn one_node(name: &str) -> (Builder, PathBuf) {
    let out = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name);
    let _ = fs::remove_dir_all(&out);
    (Cluster::builder(RAFT).nodes(1).out(&out), out)
}

fn lose_a_write(cluster: &Cluster) -> Result<()> {
    cluster.put("x", "1")?;
    cluster.kill(Node(1))?;
    cluster.wipe(Node(1))
}

#[tokio::test]
async fn it_works_inside_tokio() -> Result<()> {
    let (builder, out) = one_node("tokio");
    let cluster = builder.option("batch", 4).start()?;
    let handle = cluster.handle();
    tokio::task::spawn_blocking(move || handle.put("x", "1")).await.unwrap()?;
    assert_eq!((cluster.get("x")?, cluster.get("y")?), (Some("1".into()), None));
    assert_eq!(cluster.url(Node(1))?, format!("http://{}", cluster.address(Node(1), "http")?));
    assert!(cluster.log(Node(1))?.contains("leader of term"));
    assert!(matches!(cluster.delete("x"), Err(Error::NotSupported(_))));
    assert!(matches!(cluster.kill(Node(9)), Err(Error::Rejected { status: 400, .. })));
    let wait = cluster.within(Duration::from_millis(100)).wait_for_leader_other_than(Node(1));
    assert!(matches!(wait, Err(Error::Timeout(seen)) if seen.contains("node 1: running")));
    cluster.verify()?;
    drop(cluster);
    assert!(!out.exists());
    Ok(())
}

#[test]
fn verify_returns_a_lost_write_and_the_drop_stays_quiet() -> Result<()> {
    let cluster = one_node("verify").0.start()?;
    lose_a_write(&cluster)?;
    let Err(Error::NotValid(verdict)) = cluster.verify() else { panic!("the write was not missed") };
    assert!(verdict.validity == Validity::Invalid && verdict.report.unwrap().is_file());
    Ok(())
}

#[test]
fn a_panic_stops_the_cluster_and_keeps_its_logs() -> Result<()> {
    let (builder, out) = one_node("panic");
    let cluster = builder.start()?;
    let address = cluster.address(Node(1), "http")?.to_owned();
    catch_unwind(AssertUnwindSafe(move || panic!("{:?}", { cluster }))).unwrap_err();
    assert!(TcpStream::connect(address).is_err());
    assert!(fs::read_dir(out)?.next().unwrap()?.path().join("nodes/1/stderr.log").is_file());
    Ok(())
}

#[test]
fn a_test_that_returns_early_keeps_its_logs() -> Result<()> {
    let (builder, out) = one_node("early");
    drop(builder.name("early").start()?);
    assert!(out.join("last-early/report.html").is_file());
    Ok(())
}

#[test]
fn the_error_of_a_test_comes_first_and_gets_no_verdict() {
    let returned = || -> Result<()> { one_node("own").0.start()?.kill(Node(9)) };
    let message = format!("{:?}", returned().unwrap_err());
    assert!(message.starts_with("there is no node 9") && message.contains("\nreport: "), "{message}");

    let foreign = one_node("foreign").0.run(|cluster| {
        lose_a_write(cluster)?;
        Ok("x".parse::<u32>()?)
    });
    let message = foreign.unwrap_err().to_string();
    assert!(message.starts_with("ParseIntError") && !message.contains("VALID"), "{message}");
}

#[test]
#[ignore = "the next test runs it in a process of its own"]
fn leak_a_cluster() -> Result<()> {
    let cluster = one_node("leak").0.start()?;
    let ending = env::var("LOSE").unwrap_or_default();
    if ending.is_empty() {
        cluster.inject("disk-full", seatrial::json!({}), Node(1))?.heal()?;
    } else {
        lose_a_write(&cluster)?;
    }
    match ending.as_str() {
        "in a thread" => drop(std::thread::spawn(move || drop(cluster)).join()),
        "in a task" => {
            let runtime = tokio::runtime::Builder::new_current_thread().build()?;
            drop(runtime.block_on(runtime.spawn(async move { drop(cluster) })));
        }
        "in a pending task" => {
            let runtime = tokio::runtime::Builder::new_current_thread().build()?;
            runtime.spawn(async move { drop(cluster) });
        }
        "caught" => {
            let test = AssertUnwindSafe(move || { cluster }.kill(Node(9)));
            let message = catch_unwind(test).unwrap_err().downcast::<String>().unwrap();
            // The panic repeats the error that it replaces.
            assert!(message.find("there is no node 9").unwrap() < message.find("INVALID").unwrap(), "{message}");
        }
        _ => std::mem::forget(cluster),
    }
    Ok(())
}

#[test]
fn a_failure_that_no_test_has_seen_fails_the_process_at_its_exit() -> Result<()> {
    let mut child = Command::new(env::current_exe()?);
    let passed = child.args(["--ignored", "leak_a_cluster"]).output()?;
    assert!(passed.status.success());
    assert!(String::from_utf8_lossy(&passed.stderr).contains("had no effect"));
    for ending in ["forgotten", "in a thread", "in a task", "in a pending task", "caught"] {
        let failed = child.env("LOSE", ending).output()?;
        assert_eq!(failed.status.code(), Some(101), "{ending}");
        assert!(String::from_utf8_lossy(&failed.stderr).contains("linearizability: INVALID"));
    }
    Ok(())
}

#[test]
fn a_bad_option_is_an_error() {
    let started = Cluster::builder(RAFT).option("mistaek", "none").start();
    assert!(matches!(started, Err(Error::Process(message)) if message.contains("mistake")));
}

#[test]
fn filters_and_traffic() -> Result<()> {
    let cluster = Cluster::start("builtin")?;
    let traffic = cluster.traffic(Load::of(["set"]).rate(20.0))?;
    let follower = cluster.others(cluster.wait_for_leader()?)[0];
    let filter = cluster.filter(Filter::drop().direction(Direction::Incoming), follower)?;
    filter.wait_for_messages(2)?;
    traffic.progress(5)?;
    assert!(filter.matched()? >= 2 && traffic.performance()?.acknowledged >= 5);
    cluster.verify()
}
