//! Tests real agents on full, read-only, slow and broken disks. They must keep running, report the problem and its fix,
//! acknowledge nothing that is not on disk, and recover automatically once the disk works again.
//!
//! Each fault affects one agent only, through its own mount namespace or tracer. Both need root.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::{SocketAddr, TcpStream},
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::Duration,
};

use chronik_core::bootstrap::NodeRecord;

use crate::{
    external::{require_commands, require_root},
    support::{
        cluster::{addrs, all_list_members, ever_logged_status, start},
        environment,
        process::{AgentProcess, TestDir, request},
        wait::{now, poll_until},
    },
};

const ALL_ALIVE: [(&str, &str); 3] = [("a", "alive"), ("b", "alive"), ("c", "alive")];
/// Recovery timeout: a failed write is retried every 5 s, and then the servers must reach agreement.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(20);

/// A command wrapper that creates a private mount namespace.
const MOUNT_NAMESPACE: [&str; 5] = ["unshare", "--mount", "sh", "-c", "exec \"$0\" \"$@\""];
/// A command wrapper that creates a mount namespace with a tiny file system for the state directory.
const SMALL_DISK: [&str; 5] = [
    "unshare",
    "--mount",
    "sh",
    "-c",
    "mkdir -p DIR/state && mount -t tmpfs -o size=64k,mode=0700 tmpfs DIR/state && exec \"$0\" \"$@\"",
];

fn require_disk_fault_tools() {
    require_root();
    require_commands(&[
        ("unshare", "util-linux"),
        ("nsenter", "util-linux"),
        ("strace", "strace"),
    ]);
}

/// The state directory in the agent's mount namespace.
fn state_dir(agent: &AgentProcess) -> PathBuf {
    let dir = agent.dir.0.join("state");
    PathBuf::from(format!("/proc/{}/root{}", agent.pid(), dir.display()))
}

/// Fills the disk with one file and returns its path; removing the file frees the space.
fn fill_disk(agent: &AgentProcess) -> PathBuf {
    let path = state_dir(agent).join("filler");
    let mut file = fs::File::create(&path).unwrap();
    let full = (0..10_000)
        .find_map(|_| file.write_all(&[7; 512]).err())
        .unwrap();
    assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
    path
}

/// Runs a script in the agent's mount namespace; `$0` is the state directory.
fn run_in_namespace(agent: &AgentProcess, script: &str) {
    let pid = agent.pid().to_string();
    let dir = agent.dir.0.join("state");
    let mut command = Command::new("nsenter");
    command
        .args(["--mount", "--target", &pid, "sh", "-c", script])
        .arg(dir);
    assert!(command.status().unwrap().success(), "{script}");
}

/// A tracer that makes the agent's `fsync` calls fail or stall until it is dropped.
struct FsyncFaultInjector(Child);

impl FsyncFaultInjector {
    fn new(agent: &AgentProcess, what: &str) -> Self {
        let mut command = Command::new("strace");
        command.args([
            "-f",
            "-o",
            "/dev/null",
            "-e",
            "trace=fsync",
            "-e",
            &format!("inject=fsync:{what}"),
        ]);
        let pid = agent.pid().to_string();
        let mut tracer = command
            .args(["-p", &pid])
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut stderr = BufReader::new(tracer.stderr.take().unwrap());
        let mut line = String::new();
        stderr.read_line(&mut line).unwrap();
        assert!(line.contains("attached"), "{line}");
        // A tracer whose output is not read would stop.
        std::thread::spawn(move || stderr.lines().for_each(drop));
        Self(tracer)
    }
}

impl Drop for FsyncFaultInjector {
    fn drop(&mut self) {
        let pid = self.0.id().to_string();
        Command::new("kill").args(["-s", "INT", &pid]).status().ok();
        self.0.wait().ok();
    }
}

fn get_decision(agent: &AgentProcess) -> serde_json::Value {
    agent.get("/v1/bootstrap").json()
}

/// The message of the fault that the agent reports.
fn reported_fault(agent: &AgentProcess) -> Result<String, String> {
    let response = get_decision(agent);
    let reasons = response["reasons"].as_array().unwrap();
    let fault = reasons.iter().find(|reason| reason["code"] == "fault");
    fault
        .map(|fault| fault["message"].as_str().unwrap().to_owned())
        .ok_or_else(|| response.to_string())
}

fn no_fault(agent: &AgentProcess) -> Result<(), String> {
    reported_fault(agent).map_or(Ok(()), Err)
}

/// Returns the id of the cluster that all of these agents have decided to bootstrap or resume.
fn agreed_cluster_id(agents: &[&AgentProcess]) -> Result<String, String> {
    let mut ids = Vec::new();
    for agent in agents {
        let response = get_decision(agent);
        match (
            response["decision"].as_str().unwrap(),
            response["cluster_id"].as_str(),
        ) {
            ("bootstrap" | "resume", Some(id)) => ids.push(id.to_owned()),
            _ => return Err(response.to_string()),
        }
    }
    ids.dedup();
    assert_eq!(ids.len(), 1, "split brain");
    Ok(ids.remove(0))
}

/// Reports the cluster as established; returns the HTTP status and the error detail, if any.
fn report_established(at: SocketAddr, cluster: &str, index: u32) -> (u16, String) {
    let head = "PUT /v1/bootstrap/established HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n";
    let body = format!(
        r#"{{"cluster_id":"{cluster}","config_index":{index},"voters":[{{"ordinal":1}},{{"ordinal":2}},{{"ordinal":3}}]}}"#
    );
    let response = request(&mut TcpStream::connect(at).unwrap(), head, &body);
    if response.status() == 200 {
        (200, String::new())
    } else {
        response.problem()
    }
}

fn config_index(agent: &AgentProcess) -> u64 {
    get_decision(agent)["config_index"].as_u64().unwrap()
}

/// Starts `c` through `wrapper`; returns the addresses and the seeds of all three agents, too.
fn start_first_of_three(wrapper: &[&str]) -> (AgentProcess, Vec<String>, String) {
    let (addrs, seeds) = addrs(3);
    let flags = [
        "--node-name",
        "c",
        "--bind",
        &addrs[2],
        "--join",
        &seeds,
        "--bootstrap-expect",
        "3",
    ];
    (
        AgentProcess::launch_wrapped(wrapper, TestDir::new(), &flags),
        addrs,
        seeds,
    )
}

/// Starts `a` and `b`, with healthy disks.
fn start_other_two(addrs: &[String], seeds: &str) -> [AgentProcess; 2] {
    let flags = ["--join", seeds, "--bootstrap-expect", "3"];
    [start("a", &addrs[0], &flags), start("b", &addrs[1], &flags)]
}

#[test]
#[ignore = "needs root and strace: tests/run --all"]
fn full_disk_is_reported_and_blocks_voting_until_freed() {
    require_disk_fault_tools();
    // The first of three expected agents starts alone, and the disk of its state directory fills up.
    let (faulty, addrs, seeds) = start_first_of_three(&SMALL_DISK);
    let filler = fill_disk(&faulty);
    let read_state_file = || fs::read(state_dir(&faulty).join("node.json")).unwrap();
    let before = read_state_file();

    // When its peers arrive, the agent cannot store its vote. It reports that, and keeps running.
    let [a, b] = start_other_two(&addrs, &seeds);
    let (message, _) = poll_until(TIMEOUT, || reported_fault(&faulty));
    let path = faulty.dir.0.join("state/node.json");
    let expected = format!(
        "--state-dir {}: cannot write it: No space left on device (os error 28); free some disk space",
        path.display()
    );
    assert!(message.contains(&expected), "{message}");
    poll_until(TIMEOUT, || all_list_members([&a, &b, &faulty], &ALL_ALIVE));
    assert_eq!(faulty.get("/livez").status(), 200);
    assert!(
        faulty
            .get("/metrics")
            .body
            .contains("bootstrap_reason{code=\"fault\"} 1\n")
    );

    // Nobody bootstraps meanwhile.
    let server_report = faulty.put(
        "/v1/server",
        r#"{"server_id":"s3","has_state":false,"cluster_id":null}"#,
    );
    assert_eq!(server_report.status(), 200);
    assert_eq!(server_report.json()["decision"], "wait");
    assert_eq!(
        read_state_file(),
        before,
        "the old state file must stay intact"
    );
    for agent in [&a, &b] {
        assert_eq!(
            get_decision(agent)["decision"],
            "wait",
            "three are needed, and one cannot vote"
        );
    }

    // Freeing the space is enough to recover.
    fs::remove_file(filler).unwrap();
    let (cluster, took) = poll_until(RECOVERY_TIMEOUT, || agreed_cluster_id(&[&a, &b, &faulty]));
    eprintln!("bootstrapped {took:.2?} after disk space was freed");
    poll_until(TIMEOUT, || no_fault(&faulty));
    assert_ne!(read_state_file(), before);
    let recovered = "the state file was written: this agent can take part in bootstrap again";
    assert!(faulty.log().contains(recovered), "{}", faulty.log());
    assert_eq!(
        faulty.log().matches("ERROR").count(),
        1,
        "the error must be logged only once"
    );

    // After bootstrap, a report that is not on disk is not acknowledged.
    let filler = fill_disk(&faulty);
    let before = read_state_file();
    let reported_index = 1;
    let (status, detail) = report_established(faulty.http, &cluster, reported_index);
    assert_eq!(status, 503, "{detail}");
    assert!(detail.starts_with("not on disk yet: "), "{detail}");
    assert!(detail.contains("free some disk space"), "{detail}");
    assert_eq!(read_state_file(), before);
    assert_eq!(get_decision(&faulty)["established"], false);

    // The pending report is written once there is space.
    fs::remove_file(filler).unwrap();
    poll_until(RECOVERY_TIMEOUT, || {
        if config_index(&faulty) == u64::from(reported_index) {
            no_fault(&faulty)
        } else {
            Err("not written".to_owned())
        }
    });
    assert_eq!(get_decision(&faulty)["decision"], "resume");
}

/// A reset gives a member of an established cluster a new node id. On a full disk, it must fail and change nothing.
#[test]
#[ignore = "needs root and strace: tests/run --all"]
fn reset_takes_effect_only_if_it_is_written() {
    require_disk_fault_tools();
    let (faulty, addrs, seeds) = start_first_of_three(&SMALL_DISK);
    let [a, b] = start_other_two(&addrs, &seeds);
    let (cluster, _) = poll_until(TIMEOUT, || agreed_cluster_id(&[&a, &b, &faulty]));
    let first_index = 1;
    let (status, detail) = report_established(faulty.http, &cluster, first_index);
    assert_eq!(status, 200, "{detail}");

    let id = || {
        faulty.get("/v1/self").json()["id"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let reset = || faulty.post("/v1/bootstrap/reset", r#"{"i_will_lose_data":true}"#);

    let filler = fill_disk(&faulty);
    let old_id = id();
    let (status, detail) = reset().problem();
    assert_eq!(status, 503, "{detail}");
    assert!(
        detail.starts_with("not on disk yet: the node was not reset: "),
        "{detail}"
    );
    assert!(detail.contains("free some disk space"), "{detail}");

    fs::remove_file(filler).unwrap();
    assert_eq!(id(), old_id);
    assert_eq!(
        get_decision(&faulty)["decision"],
        "resume",
        "the agent must still belong to its cluster"
    );

    // With free space, the reset succeeds, and the new id is on disk when it returns.
    let done = reset();
    assert_eq!(done.status(), 200);
    let new_id = done.json()["new_id"].as_str().unwrap().to_owned();
    assert_ne!(new_id, old_id);
    let record = fs::read_to_string(state_dir(&faulty).join("node.json")).unwrap();
    let (_checksum_line, json) = record.split_once('\n').unwrap();
    let record: NodeRecord = serde_json::from_str(json).unwrap();
    assert_eq!(record.bootstrap.node_id().to_string(), new_id);
}

/// Each step reports the voter list with the next config index, from 1 to 5. The agent must store a report before it
/// acknowledges it. If it cannot, it refuses the report with 503 and the given cause, and keeps trying to write it.
#[test]
#[ignore = "needs root and strace: tests/run --all"]
fn read_only_broken_or_slow_disk_loses_no_acknowledged_write() {
    const INDEX_WHILE_HEALTHY: u32 = 1;
    const INDEX_WHILE_READ_ONLY: u32 = 2;
    const INDEX_BEFORE_CRASH: u32 = 3;
    const INDEX_WHILE_BROKEN: u32 = 4;
    const INDEX_WHILE_SLOW: u32 = 5;

    require_disk_fault_tools();
    let (mut faulty, addrs, seeds) = start_first_of_three(&MOUNT_NAMESPACE);
    let [a, b] = start_other_two(&addrs, &seeds);
    let (cluster, _) = poll_until(TIMEOUT, || agreed_cluster_id(&[&a, &b, &faulty]));
    let id = faulty.get("/v1/self").json()["id"].clone();
    assert_eq!(
        report_established(faulty.http, &cluster, INDEX_WHILE_HEALTHY),
        (200, String::new())
    );

    // The disk is read-only, as the kernel makes it after an error.
    // In these scripts, `$0` is the state directory.
    run_in_namespace(
        &faulty,
        "mount --bind \"$0\" \"$0\" && mount -o remount,bind,ro \"$0\"",
    );
    assert_report_refused(
        &faulty,
        &cluster,
        INDEX_WHILE_READ_ONLY,
        "Read-only file system (os error 30); find out why the file system is mounted read-only",
    );
    assert_eq!(
        get_decision(&faulty)["decision"],
        "resume",
        "the server must still resume"
    );

    run_in_namespace(&faulty, "umount \"$0\"");
    poll_until(RECOVERY_TIMEOUT, || no_fault(&faulty));
    assert_eq!(
        config_index(&faulty),
        u64::from(INDEX_WHILE_READ_ONLY),
        "the pending report must be written after recovery"
    );

    // The disk is broken, and the agent crashes before it recovers.
    let broken = FsyncFaultInjector::new(&faulty, "error=EIO");
    assert_report_refused(
        &faulty,
        &cluster,
        INDEX_BEFORE_CRASH,
        "Input/output error (os error 5); check the disk",
    );
    poll_until(TIMEOUT, || all_list_members([&a, &b, &faulty], &ALL_ALIVE));

    faulty.kill();
    drop(broken);
    faulty.restart();
    assert_eq!(faulty.get("/v1/self").json()["id"], id);
    assert!(
        config_index(&faulty) >= u64::from(INDEX_WHILE_READ_ONLY),
        "an acknowledged report is lost"
    );
    assert_eq!(agreed_cluster_id(&[&faulty]), Ok(cluster.clone()));

    // The disk breaks again, and recovers while the agent runs.
    let broken = FsyncFaultInjector::new(&faulty, "error=EIO");
    assert_report_refused(&faulty, &cluster, INDEX_WHILE_BROKEN, "Input/output error");
    drop(broken);
    poll_until(RECOVERY_TIMEOUT, || no_fault(&faulty));
    assert_eq!(config_index(&faulty), u64::from(INDEX_WHILE_BROKEN));

    // The disk is slow: the file and its directory are synced, 2 s each, and only the caller waits for that.
    let slow = FsyncFaultInjector::new(&faulty, "delay_exit=2s");
    let at = faulty.http;
    let cluster = cluster.as_str();
    let (response, took) = std::thread::scope(|scope| {
        let begin = now();
        let report = scope.spawn(move || {
            (
                report_established(at, cluster, INDEX_WHILE_SLOW),
                begin.elapsed(),
            )
        });
        let mut worst = Duration::ZERO;
        while !report.is_finished() {
            let begin = now();
            all_list_members([&a, &b, &faulty], &ALL_ALIVE).unwrap();
            worst = worst.max(begin.elapsed());
        }
        eprintln!("time to query all three agents while the disk was slow: {worst:.2?} at worst");
        assert!(
            worst < Duration::from_secs(2),
            "a query took as long as a sync: {worst:?}"
        );
        report.join().unwrap()
    });
    assert_eq!(response, (200, String::new()));
    assert!(
        took >= Duration::from_secs(4),
        "the disk was not slow: {took:?}"
    );

    drop(slow);
    assert_eq!(config_index(&faulty), u64::from(INDEX_WHILE_SLOW));
    for agent in [&a, &b, &faulty] {
        assert_eq!(no_fault(agent), Ok(()), "{}", agent.http);
        poll_until(TIMEOUT, || all_list_members([agent], &ALL_ALIVE));
    }
}

/// Asserts that a report is not acknowledged, and that the agent reports the fault and its fix while staying live.
fn assert_report_refused(agent: &AgentProcess, cluster: &str, index: u32, why: &str) {
    let (status, detail) = report_established(agent.http, cluster, index);
    assert_eq!(status, 503, "{detail}");
    assert!(detail.contains(why), "{detail}");
    assert!(reported_fault(agent).unwrap().contains(why));
    assert_eq!(agent.get("/livez").status(), 200);
}

#[test]
#[ignore = "needs root and strace: tests/run --all"]
fn cluster_bootstraps_on_slow_disk_without_failures() {
    require_disk_fault_tools();
    let no_wrapper = [];
    let (faulty, addrs, seeds) = start_first_of_three(&no_wrapper);
    let sync_ms = environment::number("DISK_SYNC_MS", 1_000);
    let _slow = FsyncFaultInjector::new(&faulty, &format!("delay_exit={sync_ms}ms"));

    let [a, b] = start_other_two(&addrs, &seeds);
    let (_, took) = poll_until(Duration::from_secs(240), || {
        agreed_cluster_id(&[&a, &b, &faulty])
    });
    eprintln!("bootstrapped in {took:.2?} while each sync of one disk takes {sync_ms} ms");

    // The agent stores at least a promise and a vote, and each write syncs the file and its directory.
    assert!(
        took > Duration::from_millis(4 * sync_ms),
        "the disk was not slow"
    );

    // The slow disk must not stall the gossip of its agent, which is named "c".
    for agent in [&a, &b] {
        assert!(!ever_logged_status(agent, "c", "failed"), "{}", agent.log());
    }
}
