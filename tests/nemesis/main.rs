//! The nemesis test: runs real agents and etcd servers in network namespaces under a random program of faults, lets
//! them settle, and checks the recorded history. README.md explains how to read the output.
//!
//! Each program runs in its own process and namespaces, so nothing outlives it.

#[path = "../support"]
mod support {
    pub(crate) mod environment;
    pub(crate) mod wait;
}
mod attacker;
mod background_threads;
mod disks;
mod expected_state;
mod fault_schedule;
mod history;
mod host;
mod http;
mod invariants;
mod lifecycle;
mod network;
mod obedient_operator;
mod operators;
mod outages;
mod repair_times;
mod run;
mod settle;
mod unattended;
mod unattended_scenario;
mod writes;

use std::{
    fs,
    ops::Range,
    path::Path,
    process::{Command, Output, Stdio},
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::Duration,
};

use fault_schedule::FaultSchedule;
use lifecycle::LifecycleScenario;
use support::wait::now;
use unattended_scenario::UnattendedScenario;

/// Seeds of the programs in every test run. Each has found a bug: a wrong report that outlived its retraction, a server
/// killed between its start and its first write, and an agent that reported its graceful shutdown as a bug.
const SHORT_SEEDS: [u64; 3] = [4, 21, 200];
/// Seeds of the nightly programs.
const NIGHTLY_SEEDS: Range<u64> = 0..200;
/// Seeds of the lifecycle scenarios in every test run, and of the nightly ones.
const SHORT_LIFECYCLE_SEEDS: [u64; 1] = [1];
const NIGHTLY_LIFECYCLE_SEEDS: Range<u64> = 0..100;
/// Seeds of the nightly unattended scenarios.
const NIGHTLY_UNATTENDED_SEEDS: Range<u64> = 0..200;
/// Seeds of the nightly outage scenarios.
const NIGHTLY_OUTAGE_SEEDS: Range<u64> = 0..42;
/// Timeout for one program, including settling and checks.
const SCHEDULE_TIMEOUT: Duration = Duration::from_secs(180);
/// Timeout for one lifecycle scenario.
const LIFECYCLE_TIMEOUT: Duration = Duration::from_secs(420);
/// Timeout for one unattended scenario, which may wait ten minutes for a repair.
const UNATTENDED_TIMEOUT: Duration = Duration::from_secs(1_500);
/// The environment variable that passes the seed to a program's process.
const SEED_VAR: &str = "NEMESIS_WORLD";
/// The environment variable that passes the working directory to a program's process. Disks mounted there vanish with
/// the process, after which the directory can be removed.
const WORK_DIR_VAR: &str = "NEMESIS_PLACE";

#[test]
#[ignore = "needs etcd and namespaces: tests/run --all"]
fn short_fault_schedules_pass() {
    run_all(
        "short_fault_schedules_pass",
        (run_schedule, SCHEDULE_TIMEOUT),
        SHORT_SEEDS.to_vec(),
    );
}

#[test]
#[ignore = "three hours: tests/run --nightly nemesis"]
fn nightly_fault_schedules_pass() {
    let seeds = support::environment::range("NEMESIS_SEEDS", NIGHTLY_SEEDS).collect();
    run_all(
        "nightly_fault_schedules_pass",
        (run_schedule, SCHEDULE_TIMEOUT),
        seeds,
    );
}

#[test]
#[ignore = "needs etcd and namespaces: tests/run --all"]
fn short_lifecycle_scenario_passes() {
    run_all(
        "short_lifecycle_scenario_passes",
        (run_lifecycle, LIFECYCLE_TIMEOUT),
        SHORT_LIFECYCLE_SEEDS.to_vec(),
    );
}

#[test]
#[ignore = "two hours: tests/run --nightly lives"]
fn nightly_lifecycle_scenarios_pass() {
    let seeds = support::environment::range("NEMESIS_SEEDS", NIGHTLY_LIFECYCLE_SEEDS).collect();
    run_all(
        "nightly_lifecycle_scenarios_pass",
        (run_lifecycle, LIFECYCLE_TIMEOUT),
        seeds,
    );
}

#[test]
#[ignore = "two hours: tests/run --nightly unattended"]
fn nightly_unattended_scenarios_pass() {
    let mut seeds: Vec<_> =
        support::environment::range("NEMESIS_SEEDS", NIGHTLY_UNATTENDED_SEEDS).collect();
    // The slow scenarios mostly wait, so they start first.
    seeds.sort_by_key(|seed| !UnattendedScenario::is_slow(*seed));
    run_all(
        "nightly_unattended_scenarios_pass",
        (run_unattended, UNATTENDED_TIMEOUT),
        seeds,
    );
}

#[test]
#[ignore = "an hour, as root: tests/run --nightly outages"]
fn nightly_outage_scenarios_pass() {
    let seeds = support::environment::range("NEMESIS_SEEDS", NIGHTLY_OUTAGE_SEEDS).collect();
    run_all(
        "nightly_outage_scenarios_pass",
        (outages::run_scenario, UNATTENDED_TIMEOUT),
        seeds,
    );
}

/// A function that runs one seed in its own directory, and its timeout.
type SeedRunner = (fn(u64, &Path), Duration);

fn run_schedule(seed: u64, place: &Path) {
    run::run(&FaultSchedule::from_seed(seed), place);
}

fn run_lifecycle(seed: u64, place: &Path) {
    lifecycle::run_scenario(&LifecycleScenario::from_seed(seed), place);
}

fn run_unattended(seed: u64, place: &Path) {
    unattended::run_scenario(&UnattendedScenario::from_seed(seed), place);
}

/// Runs these seeds in child processes, `NEMESIS_JOBS` at a time. In a child process, runs that child's seed.
fn run_all(test: &str, (run, timeout): SeedRunner, seeds: Vec<u64>) {
    if let Some(seed) = support::environment::text(SEED_VAR) {
        let place = support::environment::text(WORK_DIR_VAR).unwrap();
        return run(seed.parse().unwrap(), place.as_ref());
    }
    require_programs();
    assert_eq!(
        namespace_error(),
        None,
        "cannot create namespaces; run this test as root"
    );
    let (next, begin) = (AtomicUsize::new(0), now());
    let jobs = support::environment::number("NEMESIS_JOBS", 1);
    let results: Vec<(u64, (bool, String))> = thread::scope(|scope| {
        let work = || -> Vec<_> {
            let claimed = std::iter::from_fn(|| seeds.get(next.fetch_add(1, Ordering::Relaxed)));
            claimed
                .map(|seed| (*seed, run_one(test, timeout, *seed)))
                .collect()
        };
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap())
            .collect()
    });
    let failed: Vec<u64> = results
        .iter()
        .filter(|(_, (passed, _))| !passed)
        .map(|(seed, _)| *seed)
        .collect();
    let outputs = || results.iter().map(|(_, (_, output))| output.as_str());
    let founded = outputs()
        .filter(|output| output.contains(": one bootstrap, "))
        .count();
    let writes: u64 = outputs().map(writes_in).sum();
    print!("{}", repair_times::summary(outputs()));
    println!(
        "{} programs, {founded} bootstrapped, {} with findings, {writes} writes, {:.0?}",
        seeds.len(),
        failed.len(),
        begin.elapsed()
    );
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}

/// Runs one program in its own process and namespaces, and prints its output; returns whether it passed, and the
/// output.
fn run_one(test: &str, timeout: Duration, seed: u64) -> (bool, String) {
    let mut command = namespaced_command(timeout);
    command.arg(std::env::current_exe().unwrap());
    command
        .args([test, "--exact", "--include-ignored", "--nocapture"])
        .env(SEED_VAR, seed.to_string());
    let place = std::env::temp_dir().join(format!("nemesis-{}-{seed}", std::process::id()));
    fs::create_dir_all(&place).unwrap();
    command.env(WORK_DIR_VAR, &place);
    let Output {
        status,
        stdout,
        stderr,
    } = command.stdin(Stdio::null()).output().unwrap();
    fs::remove_dir_all(&place).ok();
    let message = String::from_utf8_lossy(&stdout).trim().to_owned();
    println!("{message}");
    if !status.success() {
        println!(
            "{}\nto repeat: {}",
            String::from_utf8_lossy(&stderr).trim(),
            rerun_command(test, seed)
        );
    }
    (status.success(), message)
}

/// Parses the number of acknowledged writes from a program's output.
fn writes_in(message: &str) -> u64 {
    let words: Vec<&str> = message.split_whitespace().collect();
    let number = words
        .windows(2)
        .find(|pair| pair[1] == "writes,")
        .map(|pair| pair[0].parse());
    number.and_then(Result::ok).unwrap_or(0)
}

fn rerun_command(test: &str, seed: u64) -> String {
    let all = format!("nightly_{}", test.split('_').nth(1).unwrap());
    format!(
        "NEMESIS_SEEDS={seed}..{} cargo test --no-default-features --test nemesis -- {all} --ignored --nocapture",
        seed + 1
    )
}

/// Builds a command that runs another one as root in new namespaces, and is killed when this thread ends.
fn namespaced_command(timeout: Duration) -> Command {
    let mut command = Command::new("timeout");
    command.args([
        "-s",
        "KILL",
        &timeout.as_secs().to_string(),
        "unshare",
        "-nm",
    ]);
    if !rustix::process::geteuid().is_root() {
        command.arg("-Ur");
    }
    command.args(["setpriv", "--pdeathsig", "KILL"]);
    command
}

/// Asserts that the required programs are installed.
fn require_programs() {
    let needed = [
        "etcd", "ip", "nft", "unshare", "nsenter", "setpriv", "strace", "timeout",
    ];
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_there =
        |command: &&str| std::env::split_paths(&path).any(|place| place.join(command).exists());
    let missing: Vec<_> = needed.iter().filter(|command| !is_there(command)).collect();
    let packages = "etcd-server, iproute2, nftables, strace and util-linux on Debian";
    assert!(
        missing.is_empty(),
        "not installed: {missing:?} ({packages}); use tests/run --all"
    );
}

/// Returns the reason why this process cannot create namespaces, if any.
fn namespace_error() -> Option<String> {
    let made = namespaced_command(SCHEDULE_TIMEOUT)
        .args(["mount", "-t", "tmpfs", "none", "/mnt"])
        .output()
        .unwrap();
    (!made.status.success()).then(|| String::from_utf8_lossy(&made.stderr).trim().to_owned())
}
