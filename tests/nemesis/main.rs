//! The nemesis test: runs real agents and etcd servers in network namespaces under a random program of faults, lets
//! them settle, and checks the recorded history. CONTRIBUTING.md explains how to read the output.
//!
//! Each program runs in its own process and namespaces, so nothing outlives it.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test that cannot go on should stop where it stands, and say why"
)]

#[path = "../awaiting.rs"]
mod awaiting;
mod checks;
mod deserved;
mod disks;
#[path = "../environment.rs"]
mod environment;
mod history;
mod http;
mod lives;
mod network;
mod node;
mod operators;
mod program;
mod quiet;
mod run;
mod stranger;
mod threads;
mod writes;

use std::{
    fs,
    ops::Range,
    path::Path,
    process::{Command, Output, Stdio},
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::Duration,
};

use awaiting::now;
use lives::Life;
use program::Program;

/// Seeds of the programs in every test run. Each has found a bug: a wrong report that outlived its retraction, a server
/// killed between its start and its first write, and an agent that reported its graceful shutdown as a bug.
const SHORT: [u64; 3] = [4, 21, 200];
/// Seeds of the nightly programs.
const NIGHT: Range<u64> = 0..200;
/// Seeds of the lifecycle scenarios in every test run, and of the nightly ones.
const SHORT_LIVES: [u64; 1] = [1];
const LIVES: Range<u64> = 0..100;
/// Timeout for one program, including settling and checks.
const PATIENCE: Duration = Duration::from_secs(180);
/// Timeout for one lifecycle scenario.
const PATIENCE_WITH_A_LIFE: Duration = Duration::from_secs(420);
/// The environment variable that passes the seed to a program's process.
const WORLD: &str = "NEMESIS_WORLD";
/// The environment variable that passes the working directory to a program's process. Disks mounted there vanish with
/// the process, after which the directory can be removed.
const PLACE: &str = "NEMESIS_PLACE";

#[test]
fn a_few_programs_end_as_they_should() {
    run_all("a_few_programs_end_as_they_should", (run_program, PATIENCE), SHORT.to_vec());
}

#[test]
#[ignore = "three hours: tests/nightly nemesis"]
fn programs_end_as_they_should() {
    let seeds = environment::range("NEMESIS_SEEDS", NIGHT).collect();
    run_all("programs_end_as_they_should", (run_program, PATIENCE), seeds);
}

#[test]
fn a_life_ends_as_it_should() {
    run_all("a_life_ends_as_it_should", (live, PATIENCE_WITH_A_LIFE), SHORT_LIVES.to_vec());
}

#[test]
#[ignore = "two hours: tests/nightly lives"]
fn lives_end_as_they_should() {
    let seeds = environment::range("NEMESIS_SEEDS", LIVES).collect();
    run_all("lives_end_as_they_should", (live, PATIENCE_WITH_A_LIFE), seeds);
}

/// A function that runs one seed in its own directory, and its timeout.
type Work = (fn(u64, &Path), Duration);

fn run_program(seed: u64, place: &Path) {
    run::run(&Program::of(seed), place);
}

fn live(seed: u64, place: &Path) {
    lives::live(&Life::of(seed), place);
}

/// Runs these seeds in child processes, `NEMESIS_JOBS` at a time. In a child process, runs that child's seed.
fn run_all(test: &str, (run, patience): Work, seeds: Vec<u64>) {
    if let Some(seed) = environment::text(WORLD) {
        let place = environment::text(PLACE).unwrap();
        return run(seed.parse().unwrap(), place.as_ref());
    }
    need_parts();
    if let Some(lack) = lack() {
        println!("NOT TESTED: no namespaces are to be had here: {lack}");
        return;
    }
    let (next, founded, writes, begin) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0), now());
    let jobs = environment::number("NEMESIS_JOBS", 1);
    let failed: Vec<u64> = thread::scope(|scope| {
        let work = || {
            let mut failed = Vec::new();
            while let Some(seed) = seeds.get(usize::try_from(next.fetch_add(1, Ordering::Relaxed)).unwrap()) {
                let (is_well, said) = run_one(test, patience, *seed);
                failed.extend((!is_well).then_some(*seed));
                founded.fetch_add(u64::from(said.contains(": one founding, ")), Ordering::Relaxed);
                writes.fetch_add(writes_in(&said), Ordering::Relaxed);
            }
            failed
        };
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    let (founded, writes) = (founded.into_inner(), writes.into_inner());
    println!(
        "{} programs, {founded} founded, {} with findings, {writes} writes, {:.0?}",
        seeds.len(),
        failed.len(),
        begin.elapsed()
    );
    assert!(failed.is_empty(), "programs of these seeds have findings: {failed:?}");
}

/// Runs one program in its own process and namespaces, and prints its output; returns whether it passed, and the
/// output.
fn run_one(test: &str, patience: Duration, seed: u64) -> (bool, String) {
    let mut command = world(patience);
    command.arg(std::env::current_exe().unwrap());
    command.args([test, "--exact", "--include-ignored", "--nocapture"]).env(WORLD, seed.to_string());
    let place = std::env::temp_dir().join(format!("nemesis-{}-{seed}", std::process::id()));
    fs::create_dir_all(&place).unwrap();
    command.env(PLACE, &place);
    let Output { status, stdout, stderr } = command.stdin(Stdio::null()).output().unwrap();
    fs::remove_dir_all(&place).ok();
    let said = String::from_utf8_lossy(&stdout).trim().to_owned();
    println!("{said}");
    if !status.success() {
        println!("{}\nagain: {}", String::from_utf8_lossy(&stderr).trim(), again(test, seed));
    }
    (status.success(), said)
}

/// Parses the number of acknowledged writes from a program's output.
fn writes_in(said: &str) -> u64 {
    let words: Vec<&str> = said.split_whitespace().collect();
    let number = words.windows(2).find(|pair| pair[1] == "writes,").map(|pair| pair[0].parse());
    number.and_then(Result::ok).unwrap_or(0)
}

fn again(test: &str, seed: u64) -> String {
    let all = if test.contains("life") || test.contains("lives") { "lives_end" } else { "programs_end" };
    format!(
        "NEMESIS_SEEDS={seed}..{} cargo test --no-default-features --test nemesis -- {all} --ignored --nocapture",
        seed + 1
    )
}

/// Builds a command that runs another one as root in new namespaces, and is killed when this thread ends.
fn world(patience: Duration) -> Command {
    let mut command = Command::new("timeout");
    command.args(["-s", "KILL", &patience.as_secs().to_string(), "unshare", "-nm"]);
    if !rustix::process::geteuid().is_root() {
        command.arg("-Ur");
    }
    command.args(["setpriv", "--pdeathsig", "KILL"]);
    command
}

/// Asserts that the required programs are installed.
fn need_parts() {
    let needed = ["etcd", "ip", "nft", "unshare", "nsenter", "setpriv", "timeout"];
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_there = |command: &&str| std::env::split_paths(&path).any(|place| place.join(command).exists());
    let missing: Vec<_> = needed.iter().filter(|command| !is_there(command)).collect();
    let packages = "etcd-server, iproute2, nftables and util-linux on Debian";
    assert!(missing.is_empty(), "missing here: {missing:?} ({packages}); tests/run as root installs them");
}

/// Returns the reason why this process cannot create namespaces, if any.
fn lack() -> Option<String> {
    let made = world(PATIENCE).args(["mount", "-t", "tmpfs", "none", "/mnt"]).output().unwrap();
    (!made.status.success()).then(|| String::from_utf8_lossy(&made.stderr).trim().to_owned())
}
