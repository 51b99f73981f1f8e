//! Tests `exec`: what it waits for, what it passes to the server, and which files it preserves.

use std::{fs, io::Read as _, os::unix::net::UnixDatagram, process::Stdio, time::Duration};

use serde_json::{Value, json};

use crate::{
    awaiting::within,
    founding_api::{LOOK, founded_unasked, places, seeds, start_alone},
    running::{Agent, Dir, Ended, program, run},
};

/// Timeout for one step, allowing for a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

#[test]
fn exec_becomes_the_command_with_everything_filled() {
    let agent = start_alone(&["--endpoint", "peer=:2380"]);
    let data = agent.dir.0.join("data").display().to_string();
    let child = program()
        .args(["exec", &agent.at(), "--attest", &data, "--template", "etcd", "--timeout", "30s", "--"])
        .args(["sh", "-c", "echo $$; echo $ORDINAL; for word; do echo $word; done", "sh", "{{ cluster_id }}"])
        .env("ORDINAL", "number {{ me.ordinal }}")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let pid = child.id();
    let output = child.wait_with_output().unwrap();
    let cluster = agent.get(LOOK).json()["cluster_id"].as_str().unwrap().to_owned();
    let expected = format!(
        "{pid}\nnumber 1\n{cluster}\n--name=box\n--initial-advertise-peer-urls=http://127.0.0.1:2380\n\
         --initial-cluster=box=http://127.0.0.1:2380\n--initial-cluster-token={cluster}\n--initial-cluster-state=new\n"
    );
    assert_eq!(String::from_utf8(output.stdout).unwrap(), expected);
    let server = agent.get("/v1/self").json()["server"].clone();
    assert_eq!((&server["has_state"], &server["up"]), (&json!(false), &Value::Null));
}

#[test]
fn exec_writes_the_file_of_a_template() {
    let agent = start_alone(&["--endpoint", "kafka=:9092,wal=:9291,raft=:5001"]);
    let file = agent.dir.0.join("chronik.toml").display().to_string();
    let data = format!("data_dir={}", agent.dir.0.join("data").display());
    let exec =
        ["exec", &agent.at(), "--template", "chronik", "--output", &file, "--set", &data, "--", "cat", &file];
    let Ended { code, out: text, error } = run(exec);
    assert_eq!((code, error.as_str()), (0, ""));
    for line in ["node_id = 1", "[advertise]", "raft = \"127.0.0.1:5001\"", "[[peers]]", "id = 1"] {
        assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
    }
}

#[test]
fn chronik_stays_on_its_default_data_directory() {
    let agent = start_alone(&["--endpoint", "kafka=:9092,wal=:9291,raft=:5001"]);
    let exec = |more: &[&str]| {
        let mut command = program();
        command.current_dir(&agent.dir.0).args([
            "exec",
            &agent.at(),
            "--timeout=30s",
            "--template=chronik",
            "--output=out",
        ]);
        let ended = Ended::from(
            command.args(more).args(["--", "sh", "-c", "grep ^data_dir out", "sh"]).output().unwrap(),
        );
        assert_eq!(ended.code, 0, "{ended:?}");
        ended
    };
    assert_eq!(exec(&[]).out, "data_dir = \"./data\"\n");
    agent.dir.file("data/log", "");
    // In the first release, --attest did not move the data.
    for dir in ["other", "."] {
        let kept = exec(&["--attest", dir]);
        assert!(
            kept.out == "data_dir = \"./data\"\n" && kept.error.contains("pass --attest ./data"),
            "{kept:?}"
        );
    }
    let copy =
        std::process::Command::new("cp").current_dir(&agent.dir.0).args(["-a", "data", "moved"]).status();
    assert!(copy.unwrap().success());
    assert_eq!(exec(&["--attest", "moved"]).out, "data_dir = \"moved\"\n");
}

/// Models a typo in the server's command line. By contrast, a server that wrote data and lost it must not bootstrap
/// again.
#[test]
fn a_server_that_failed_before_it_wrote_anything_is_started_again() {
    let (agents, _) = founded_unasked(&places(3));
    let exec = |agent: &Agent, command: &str| {
        let data = agent.dir.0.join("data").display().to_string();
        let script = command.replace("DATA", &data);
        run(["exec", &agent.at(), "--attest", &data, "--timeout", "5s", "--", "sh", "-c", &script])
    };
    for agent in &agents[..2] {
        assert_eq!(exec(agent, "touch DATA/log").code, 0);
    }
    assert_eq!(exec(&agents[2], "exit 64").code, 64);
    let again = exec(&agents[2], "touch DATA/log && echo written");
    assert_eq!((again.code, again.out.as_str()), (0, "written\n"), "{again:?}");
    fs::remove_file(agents[2].dir.0.join("data/log")).unwrap();
    let lost = exec(&agents[2], "echo blank");
    assert!(lost.code == 3 && lost.error.contains("its data may be lost"), "{lost:?}");
}

/// Models ZooKeeper: one file is in the data directory, and the server writes membership updates to the other.
#[test]
fn exec_fills_several_files_and_leaves_them_alone_once_the_server_has_data() {
    let agent = start_alone(&[]);
    let path = |name: &str| agent.dir.0.join(name).display().to_string();
    let number = agent.dir.file("number.j2", "{{ me.ordinal }}");
    let list = agent.dir.file("list.j2", "{% for one in founders %}{{ one.name }} {% endfor %}");
    fs::create_dir(path("data")).unwrap();
    let exec = |more: &[&str], script: &str| {
        let data = path("data");
        let (myid, config) = (path("data/myid"), path("server.cfg"));
        let ours = ["exec", &agent.at(), "--timeout", "30s", "--attest", &data, "--template", &number];
        let files =
            ["--output", &myid, "--template", &list, "--output", &config, "--env", "ID={{ me.ordinal }}"];
        let command = [
            "--",
            "sh",
            "-c",
            script,
            "sh",
            "{% if decision == 'join' %}--join{% endif %}",
            "{{ decision }}",
        ];
        run([&ours[..], &files, more, &command].concat())
    };
    let shown = format!("echo $# $1 $ID; cat {} {}", path("data/myid"), path("server.cfg"));
    let written = "1 bootstrap 1\n1box ";
    assert_eq!(exec(&[], &shown), Ended::succeeded(written));
    assert_eq!(agent.get("/v1/self").json()["server"]["has_state"], false, "a file of ours is no data");
    assert_eq!(exec(&[], &shown).out, written, "a start that left no data is told anew");

    let newer = format!("touch {}; printf newer >{}", path("data/log"), path("server.cfg"));
    assert_eq!(exec(&[], &newer).code, 0);
    let kept = exec(&[], &shown);
    assert!(kept.out.ends_with("\n1newer"), "{kept:?}");
    let expected =
        format!("{} is kept, since the server holds data: --rewrite overwrites it\n", path("server.cfg"));
    assert_eq!(kept.error, expected);
    assert!(exec(&["--rewrite"], &shown).out.ends_with("\n1box "));
}

#[test]
fn exec_says_what_it_cannot_do() {
    let agent = start_alone(&[]);
    let data = agent.dir.0.join("data").display().to_string();
    let exec =
        |more: &[&str]| run([&["exec", &agent.at(), "--timeout", "30s", "--attest", &data], more].concat());
    let Ended { code, error, .. } = run(["exec", &agent.at(), "--template", "etcd", "--", "etcd"]);
    assert!(code == 64 && error.contains("name it with --attest DIR"), "{error}");
    let Ended { code, error, .. } = exec(&["--", "echo", "{{ leader }}"]);
    assert!(code == 1 && error.contains("argument 1, line 1: `leader` is not defined"), "{error}");
    let Ended { code, error, .. } = exec(&["--template", "etcd", "--", "echo"]);
    let expected = "chronik-agent: the etcd template, line ";
    let remedy = "box has no endpoint `etcd-peer` or `peer`: start its agent with --endpoint etcd-peer=[HOST]:PORT, and then";
    assert!(code == 1 && error.starts_with(expected) && error.contains(remedy), "{error}");
    let again =
        format!("bootstrap override --founders {}`\n", agent.get("/v1/self").json()["id"].as_str().unwrap());
    assert!(error.ends_with(&again), "a bootstrap keeps the endpoints that it was agreed with: {error}");
    let Ended { code, error, .. } = exec(&["--", "/nonexistent/server"]);
    assert!(code == 1 && error.contains("cannot start \"/nonexistent/server\""), "{error}");
    assert_eq!(exec(&["--template", "chronik", "--", "echo"]).code, 64);
    assert_eq!(exec(&["--output", "/x", "--", "echo"]).code, 64);
    let waits = Agent::start(&["--join-only"]);
    let Ended { code, error, .. } =
        run(["exec", &waits.at(), "--timeout", "300ms", "--attest", &data, "--", "echo"]);
    assert!(code == 3 && error.contains("timed out after 300ms: no cluster is known"), "{error}");
    let absent = ["exec", "--http", "127.0.0.1:1", "--attest", &data, "--timeout", "300ms", "--", "echo"];
    let Ended { code, error, .. } = run(absent);
    assert!(code == 3 && error.contains("timed out after 300ms: cannot reach the agent"), "{error}");
}

/// Peers choose their own names, so a name with special characters must be quoted or rejected.
#[test]
fn exec_lets_no_name_add_anything_to_a_configuration() {
    let name = "b\", admin: \"yes";
    let flags = ["--bind", "127.0.0.1:0", "--node-name", name, "--bootstrap-expect", "1"];
    let agent = Agent::launch(Dir::new(), &flags);
    let data = agent.dir.0.join("data").display().to_string();
    let exec =
        |word: &str| run(["exec", &agent.at(), "--timeout", "30s", "--attest", &data, "--", "echo", word]);
    let refused = exec("{name: \"{{ founders[0].name }}\"}");
    assert!(refused.code == 1 && refused.error.contains("append `| tojson`"), "{refused:?}");
    let quoted = exec("{\"name\": {{ founders[0].name | tojson }}}");
    let read: Value = serde_json::from_str(&quoted.out).unwrap_or_else(|error| panic!("{error}: {quoted:?}"));
    assert_eq!(read, json!({"name": name}));
}

/// The agent is killed and later stopped gracefully, while `exec` and `wait` wait for a second server. `exec` reports
/// the reason to systemd and extends the start timeout.
#[test]
fn exec_and_wait_wait_on_while_their_agent_starts_again() {
    let places = places(2);
    let seeds = seeds(&places);
    let flags = ["--bootstrap-expect", "2", "--join", &seeds];
    let mut first = places[0].start(&flags);
    let data = first.dir.0.join("data").display().to_string();
    let notify = first.dir.0.join("notify");
    let socket = UnixDatagram::bind(&notify).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let spawn = |args: &[&str]| {
        let mut command = program();
        command.args(args).env("NOTIFY_SOCKET", &notify).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().unwrap()
    };
    let at = first.at();
    let exec = spawn(&["exec", &at, "--attest", &data, "--", "echo", "{{ decision }}"]);
    let hear = |wanted: &str| {
        let mut buffer = [0; 1024];
        let (said, _) = within(PATIENCE, || {
            let length = socket.recv(&mut buffer).unwrap();
            let said = String::from_utf8_lossy(&buffer[..length]).into_owned();
            if said.contains(wanted) { Ok(said) } else { Err(said) }
        });
        said
    };
    let said = hear("1 of 2 servers");
    assert!(said.starts_with("EXTEND_TIMEOUT_USEC=30000000\nSTATUS=waiting since 20"), "{said}");
    let wait = spawn(&["wait", &at, "--for", "bootstrap"]);
    first.kill();
    hear("cannot reach the agent");
    first.restart();
    hear("1 of 2 servers");
    first.signal("TERM");
    assert_eq!(first.wait_for_end(), 0);
    hear("cannot reach the agent");
    first.restart();
    let _second = places[1].start(&flags);

    let exec = Ended::from(exec.wait_with_output().unwrap());
    assert_eq!((exec.code, exec.out.as_str()), (0, "bootstrap\n"), "{}", exec.error);
    assert!(exec.error.starts_with("waiting since 20"), "{}", exec.error);
    assert!(hear("STATUS=started: bootstrap").starts_with("EXTEND_TIMEOUT_USEC=90000000\n"));
    let wait = Ended::from(wait.wait_with_output().unwrap());
    assert!(wait.code == 0 && wait.out.contains("\"decision\":\"bootstrap\""), "{wait:?}");
}

/// PID 1 in a container ignores signals that it does not handle, so `podman stop` would take ten seconds.
#[test]
fn exec_ends_at_once_when_it_is_stopped_as_the_first_process() {
    let mut waits = std::process::Command::new("unshare")
        .args(["--user", "--map-root-user", "--pid", "--fork", "--kill-child"])
        .arg(program().get_program())
        .args(["exec", "--http", "127.0.0.1:1", "--attest", "/nonexistent", "--", "true"])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = [0; 13];
    waits.stderr.as_mut().unwrap().read_exact(&mut line).unwrap();
    assert_eq!(&line, b"waiting since");
    let children = format!("/proc/{0}/task/{0}/children", waits.id());
    let first = fs::read_to_string(children).unwrap();
    assert!(std::process::Command::new("kill").arg(first.trim()).status().unwrap().success());
    assert_eq!(waits.wait().unwrap().code(), Some(143));
}
