//! Tests `exec`: what it waits for, what it passes to the server, and which files it preserves.

use std::{fs, os::unix::net::UnixDatagram, process::Stdio, time::Duration};

use serde_json::{Value, json};

use crate::{
    api::bootstrap::{
        PEEK_DECISION_PATH, agent_slots, bootstrap_without_polling, seeds, start_alone,
    },
    support::{
        process::{AgentProcess, CliOutput, TestDir, agent_command, run},
        wait::poll_until,
    },
};

const EXIT_TIMED_OUT: i32 = 3;
const EXIT_USAGE: i32 = 64;

/// Timeout for one step, allowing for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// `exec` becomes the command, so the process id stays. It expands placeholders in arguments and variables, and
/// appends the flags of the etcd template.
#[test]
fn exec_runs_command_with_placeholders_expanded() {
    let agent = start_alone(&["--endpoint", "peer=:2380"]);
    let data = agent.dir.0.join("data").display().to_string();

    let print_pid_variable_and_arguments = "echo $$; echo $ORDINAL; for arg; do echo $arg; done";
    let child = agent_command()
        .args([
            "exec",
            &agent.http_flag(),
            "--attest",
            &data,
            "--template",
            "etcd",
            "--timeout",
            "30s",
            "--",
        ])
        .args([
            "sh",
            "-c",
            print_pid_variable_and_arguments,
            "sh",
            "{{ cluster_id }}",
        ])
        .env("ORDINAL", "number {{ me.ordinal }}")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let pid = child.id();
    let output = child.wait_with_output().unwrap();

    let cluster = agent.get(PEEK_DECISION_PATH).json()["cluster_id"]
        .as_str()
        .unwrap()
        .to_owned();
    let etcd_flags = format!(
        "--name=box\n--initial-advertise-peer-urls=http://127.0.0.1:2380\n\
         --initial-cluster=box=http://127.0.0.1:2380\n--initial-cluster-token={cluster}\n--initial-cluster-state=new\n"
    );
    let expected = format!("{pid}\nnumber 1\n{cluster}\n{etcd_flags}");
    assert_eq!(String::from_utf8(output.stdout).unwrap(), expected);

    // `exec` reported an empty directory, and sent no heartbeat.
    let server = agent.get("/v1/self").json()["server"].clone();
    assert_eq!(server["has_state"], json!(false));
    assert_eq!(server["up"], Value::Null);
}

/// `exec` renders the built-in `chronik` template before it starts the server, here `cat`. The only founder gets the
/// number 1, and is its own only peer.
#[test]
fn exec_writes_template_file() {
    let agent = start_alone(&["--endpoint", "kafka=:9092,wal=:9291,raft=:5001"]);
    let rendered_config = agent.dir.0.join("chronik.toml").display().to_string();
    let data_dir_setting = format!("data_dir={}", agent.dir.0.join("data").display());

    let exec = [
        "exec",
        &agent.http_flag(),
        "--template",
        "chronik",
        "--output",
        &rendered_config,
        "--set",
        &data_dir_setting,
        "--",
        "cat",
        &rendered_config,
    ];
    let printed = run(exec);

    assert_eq!(printed.code, 0);
    assert_eq!(printed.stderr, "");
    for line in [
        "node_id = 1",
        "[advertise]",
        "raft = \"127.0.0.1:5001\"",
        "[[peers]]",
        "id = 1",
    ] {
        assert!(
            printed.stdout.lines().any(|found| found == line),
            "{line} is not in\n{printed:?}"
        );
    }
}

/// `--attest DIR` names the server's data directory, and normally becomes `data_dir` in the rendered configuration.
/// While the data is only in the default `./data`, `exec` warns and keeps that directory instead.
#[test]
fn chronik_template_keeps_default_data_directory() {
    let agent = start_alone(&["--endpoint", "kafka=:9092,wal=:9291,raft=:5001"]);
    let print_rendered_data_dir = |more: &[&str]| {
        let mut command = agent_command();
        command.current_dir(&agent.dir.0).args([
            "exec",
            &agent.http_flag(),
            "--timeout=30s",
            "--template=chronik",
            "--output=rendered.toml",
        ]);
        let ended = CliOutput::from(
            command
                .args(more)
                .args(["--", "sh", "-c", "grep ^data_dir rendered.toml", "sh"])
                .output()
                .unwrap(),
        );
        assert_eq!(ended.code, 0, "{ended:?}");
        ended
    };

    assert_eq!(
        print_rendered_data_dir(&[]).stdout,
        "data_dir = \"./data\"\n"
    );

    // The server writes to `./data`. Rendering another `data_dir` now would start it without that data.
    agent.dir.file("data/log", "");
    for dir in ["other", "."] {
        let kept = print_rendered_data_dir(&["--attest", dir]);
        assert_eq!(kept.stdout, "data_dir = \"./data\"\n", "{dir}: {kept:?}");
        assert!(
            kept.stderr.contains("pass --attest ./data"),
            "{dir}: {kept:?}"
        );
    }

    // Once the named directory holds the data, it becomes the `data_dir`.
    let copy = std::process::Command::new("cp")
        .current_dir(&agent.dir.0)
        .args(["-a", "data", "moved"])
        .status();
    assert!(copy.unwrap().success());

    assert_eq!(
        print_rendered_data_dir(&["--attest", "moved"]).stdout,
        "data_dir = \"moved\"\n"
    );
}

/// Models a typo in the server's command line. By contrast, a server that wrote data and lost it must not bootstrap
/// again.
#[test]
fn server_that_failed_before_writing_data_is_restarted() {
    const MISTYPED: usize = 2;

    let (agents, _) = bootstrap_without_polling(&agent_slots(3));
    let exec = |agent: &AgentProcess, command: &str| {
        let data = agent.dir.0.join("data").display().to_string();
        let script = command.replace("DATA", &data);
        run([
            "exec",
            &agent.http_flag(),
            "--attest",
            &data,
            "--timeout",
            "5s",
            "--",
            "sh",
            "-c",
            &script,
        ])
    };

    for agent in &agents[..2] {
        assert_eq!(exec(agent, "touch DATA/log").code, 0, "{}", agent.http);
    }

    // The first start fails before it writes anything, so the second may proceed.
    assert_eq!(exec(&agents[MISTYPED], "exit 64").code, 64);
    let again = exec(&agents[MISTYPED], "touch DATA/log && echo written");
    assert_eq!(again.code, 0, "{again:?}");
    assert_eq!(again.stdout, "written\n", "{again:?}");

    // Now the server loses data that it wrote, so `exec` waits until its timeout.
    fs::remove_file(agents[MISTYPED].dir.0.join("data/log")).unwrap();
    let lost = exec(&agents[MISTYPED], "echo blank");
    assert_eq!(lost.code, EXIT_TIMED_OUT, "{lost:?}");
    assert!(
        lost.stderr.contains("may have lost data of cluster"),
        "{lost:?}"
    );
}

/// `exec` renders two files, as for ZooKeeper: `myid` in the data directory, and `server.cfg`, which the server later
/// edits itself. Once the server has data, only `--rewrite` overwrites those edits.
#[test]
fn exec_renders_files_only_until_server_has_data() {
    let agent = start_alone(&[]);
    let path = |name: &str| agent.dir.0.join(name).display().to_string();
    let id_template = agent.dir.file("number.j2", "{{ me.ordinal }}");
    let config_template = agent.dir.file(
        "list.j2",
        "{% for one in founders %}{{ one.name }} {% endfor %}",
    );
    fs::create_dir(path("data")).unwrap();

    let exec_server = |extra_flags: &[&str], script: &str| {
        let data = path("data");
        let myid = path("data/myid");
        let config = path("server.cfg");
        let exec_flags = [
            "exec",
            &agent.http_flag(),
            "--timeout",
            "30s",
            "--attest",
            &data,
        ];
        let files = [
            "--template",
            &id_template,
            "--output",
            &myid,
            "--template",
            &config_template,
            "--output",
            &config,
            "--env",
            "ID={{ me.ordinal }}",
        ];
        let command = [
            "--",
            "sh",
            "-c",
            script,
            "sh",
            "{% if decision == 'join' %}--join{% endif %}",
            "{{ decision }}",
        ];
        run([&exec_flags[..], &files, extra_flags, &command].concat())
    };
    let read = |name: &str| fs::read_to_string(path(name)).unwrap();
    let print_inputs = "echo argc=$# decision=$1 id=$ID";

    // The `--join` argument renders as empty and is dropped. The only founder is `box`, with ordinal 1.
    let first_start = exec_server(&[], print_inputs);

    assert_eq!(
        first_start,
        CliOutput::succeeded("argc=1 decision=bootstrap id=1\n")
    );
    assert_eq!(read("data/myid"), "1");
    assert_eq!(read("server.cfg"), "box ");
    assert_eq!(
        agent.get("/v1/self").json()["server"]["has_state"],
        false,
        "rendered files must not count as data"
    );

    // Without data, the server bootstraps again.
    assert_eq!(exec_server(&[], print_inputs).stdout, first_start.stdout);
    assert_eq!(read("data/myid"), "1");
    assert_eq!(read("server.cfg"), "box ");

    // The server writes data and changes its configuration, which the next start keeps.
    let write_data_and_config = format!(
        "touch {}; printf newer >{}",
        path("data/log"),
        path("server.cfg")
    );
    assert_eq!(exec_server(&[], &write_data_and_config).code, 0);
    let kept = exec_server(&[], print_inputs);

    assert_eq!(kept.code, 0, "{kept:?}");
    assert_eq!(read("data/myid"), "1");
    assert_eq!(read("server.cfg"), "newer");
    let expected = format!(
        "{} was not overwritten because the server holds data: pass --rewrite to overwrite it\n",
        path("server.cfg")
    );
    assert_eq!(kept.stderr, expected);

    let rewritten = exec_server(&["--rewrite"], print_inputs);

    assert_eq!(rewritten.code, 0, "{rewritten:?}");
    assert_eq!(read("data/myid"), "1");
    assert_eq!(read("server.cfg"), "box ");
}

/// The agent, `box`, has bootstrapped alone and advertises no endpoint.
#[test]
fn exec_explains_invalid_flags_templates_and_programs() {
    let agent = start_alone(&[]);
    let data = agent.dir.0.join("data").display().to_string();
    let exec = |more: &[&str]| {
        run([
            &[
                "exec",
                &agent.http_flag(),
                "--timeout",
                "30s",
                "--attest",
                &data,
            ],
            more,
        ]
        .concat())
    };

    let no_data_dir = run([
        "exec",
        &agent.http_flag(),
        "--template",
        "etcd",
        "--",
        "etcd",
    ]);
    assert_eq!(no_data_dir.code, EXIT_USAGE, "{no_data_dir:?}");
    assert!(
        no_data_dir.stderr.contains("name it with --attest DIR"),
        "{no_data_dir:?}"
    );

    let undefined_name = exec(&["--", "echo", "{{ leader }}"]);
    assert_eq!(undefined_name.code, 1, "{undefined_name:?}");
    assert!(
        undefined_name
            .stderr
            .contains("argument 1, line 1: `leader` is not defined"),
        "{undefined_name:?}"
    );

    let no_endpoint = exec(&["--template", "etcd", "--", "echo"]);
    let expected = "chronik-agent: the etcd template, line ";
    let remedy = "box has no endpoint `etcd-peer` or `peer`: start its agent with --endpoint etcd-peer=[HOST]:PORT, and then";
    assert_eq!(no_endpoint.code, 1, "{no_endpoint:?}");
    assert!(no_endpoint.stderr.starts_with(expected), "{no_endpoint:?}");
    assert!(no_endpoint.stderr.contains(remedy), "{no_endpoint:?}");
    let override_command = format!(
        "bootstrap override --founders {}`\n",
        agent.get("/v1/self").json()["id"].as_str().unwrap()
    );
    assert!(
        no_endpoint.stderr.ends_with(&override_command),
        "changing a founder's endpoints needs an override: {no_endpoint:?}"
    );

    let no_program = exec(&["--", "/nonexistent/server"]);
    assert_eq!(no_program.code, 1, "{no_program:?}");
    assert!(
        no_program
            .stderr
            .contains("cannot start \"/nonexistent/server\""),
        "{no_program:?}"
    );

    // A file template needs `--output`, and `--output` needs a template.
    assert_eq!(
        exec(&["--template", "chronik", "--", "echo"]).code,
        EXIT_USAGE
    );
    assert_eq!(exec(&["--output", "/x", "--", "echo"]).code, EXIT_USAGE);
}

#[test]
fn exec_timeout_says_what_it_was_waiting_for() {
    let dir = TestDir::new();
    let data = dir.0.join("data").display().to_string();

    // A lone agent that may only join never has a cluster.
    let join_only = AgentProcess::start(&["--join-only"]);
    let no_cluster = run([
        "exec",
        &join_only.http_flag(),
        "--timeout",
        "300ms",
        "--attest",
        &data,
        "--",
        "echo",
    ]);
    assert_eq!(no_cluster.code, EXIT_TIMED_OUT, "{no_cluster:?}");
    assert!(
        no_cluster
            .stderr
            .contains("timed out after 300ms: no cluster is known"),
        "{no_cluster:?}"
    );

    // Nothing listens at port 1.
    let absent = [
        "exec",
        "--http",
        "127.0.0.1:1",
        "--attest",
        &data,
        "--timeout",
        "300ms",
        "--",
        "echo",
    ];
    let no_agent = run(absent);
    assert_eq!(no_agent.code, EXIT_TIMED_OUT, "{no_agent:?}");
    assert!(
        no_agent
            .stderr
            .contains("timed out after 300ms: cannot reach the agent"),
        "{no_agent:?}"
    );
}

/// Peers choose their own names, so a name with special characters must be quoted or rejected.
#[test]
fn node_name_cannot_inject_into_rendered_config() {
    let name = "b\", admin: \"yes";
    let flags = [
        "--bind",
        "127.0.0.1:0",
        "--node-name",
        name,
        "--bootstrap-expect",
        "1",
    ];
    let agent = AgentProcess::launch(TestDir::new(), &flags);
    let data = agent.dir.0.join("data").display().to_string();
    let exec = |template: &str| {
        run([
            "exec",
            &agent.http_flag(),
            "--timeout",
            "30s",
            "--attest",
            &data,
            "--",
            "echo",
            template,
        ])
    };

    let refused = exec("{name: \"{{ founders[0].name }}\"}");
    assert_eq!(refused.code, 1, "{refused:?}");
    assert!(refused.stderr.contains("append `| tojson`"), "{refused:?}");

    let quoted = exec("{\"name\": {{ founders[0].name | tojson }}}");
    let read: Value =
        serde_json::from_str(&quoted.stdout).unwrap_or_else(|error| panic!("{error}: {quoted:?}"));
    assert_eq!(read, json!({"name": name}));
}

/// JSON's quotes do not stop a shell, so a script gets the name through a variable, as the refusal says.
#[test]
fn node_name_stays_text_in_a_shell_script() {
    let name = "db$(touch DIR/marker)";
    let flags = [
        "--bind=127.0.0.1:0",
        "--node-name",
        name,
        "--bootstrap-expect=1",
    ];
    let agent = AgentProcess::launch(TestDir::new(), &flags);
    let dir = agent.dir.0.display().to_string();
    let exec = |words: &[&str]| {
        let attest = format!("--attest={dir}/data");
        run([
            &["exec", &agent.http_flag(), "--timeout=30s", &attest],
            words,
        ]
        .concat())
    };

    let script = "echo {{ founders[0].name | tojson }}";
    let template = agent.dir.file("template", script);
    let file = format!("{dir}/start.sh");
    for words in [
        ["--", "sh", "-c", script].as_slice(),
        &["--", "env", "sh", "-ec", "--", script],
        &[
            "--template",
            &template,
            "--output",
            &file,
            "--",
            "sh",
            &file,
        ],
    ] {
        let refused = exec(words);
        assert_eq!(refused.code, 1, "{refused:?}");
        assert!(
            refused.stderr.contains("--env NAME='{{ … | safe }}'"),
            "{refused:?}"
        );
    }

    let variable = "--env=NAME={{ founders[0].name | safe }}";
    let printed = exec(&[variable, "--", "sh", "-c", r#"echo "$NAME""#]);
    assert_eq!(
        printed.stdout.trim(),
        name.replace("DIR", &dir),
        "{printed:?}"
    );
    assert!(!agent.dir.0.join("marker").exists());
}

/// The agent is killed and later stopped gracefully, while `exec` and `wait` wait for a second server. `exec` reports
/// the reason to systemd and extends the start timeout.
#[test]
fn exec_and_wait_survive_agent_restart() {
    const EXTEND_BY_30_S: &str = "EXTEND_TIMEOUT_USEC=30000000\n";
    const EXTEND_BY_90_S: &str = "EXTEND_TIMEOUT_USEC=90000000\n";
    // A timestamp follows, of which only the century is fixed.
    const WAITING_SINCE: &str = "waiting since 20";

    let slots = agent_slots(2);
    let seeds = seeds(&slots);
    let flags = ["--bootstrap-expect", "2", "--join", &seeds];
    let mut first = slots[0].start(&flags);
    let data = first.dir.0.join("data").display().to_string();
    let notify = first.dir.0.join("notify");
    let socket = UnixDatagram::bind(&notify).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let spawn = |args: &[&str]| {
        let mut command = agent_command();
        command
            .args(args)
            .env("NOTIFY_SOCKET", &notify)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command.spawn().unwrap()
    };

    let at = first.http_flag();
    let exec = spawn(&[
        "exec",
        &at,
        "--attest",
        &data,
        "--",
        "echo",
        "{{ decision }}",
    ]);
    let await_notification = |wanted: &str| {
        let mut buffer = [0; 1024];
        let (message, _) = poll_until(TIMEOUT, || {
            let length = socket.recv(&mut buffer).unwrap();
            let message = String::from_utf8_lossy(&buffer[..length]).into_owned();
            if message.contains(wanted) {
                Ok(message)
            } else {
                Err(message)
            }
        });
        message
    };

    let message = await_notification("1 of 2 hosts");
    assert!(
        message.starts_with(&format!("{EXTEND_BY_30_S}STATUS={WAITING_SINCE}")),
        "{message}"
    );
    let wait = spawn(&["wait", &at, "--for", "bootstrap"]);

    first.kill();
    await_notification("cannot reach the agent");
    first.restart();
    await_notification("1 of 2 hosts");

    first.signal("TERM");
    assert_eq!(first.wait_for_exit(), 0);
    await_notification("cannot reach the agent");
    first.restart();

    // The second server completes the bootstrap, which ends both commands.
    let _second = slots[1].start(&flags);

    let exec = CliOutput::from(exec.wait_with_output().unwrap());
    assert_eq!(exec.code, 0, "{}", exec.stderr);
    assert_eq!(exec.stdout, "bootstrap\n", "{}", exec.stderr);
    assert!(exec.stderr.starts_with(WAITING_SINCE), "{}", exec.stderr);

    // However long the wait was, the server gets systemd's default start timeout.
    let started = await_notification("STATUS=started: bootstrap");
    assert!(started.starts_with(EXTEND_BY_90_S), "{started}");

    let wait = CliOutput::from(wait.wait_with_output().unwrap());
    assert_eq!(wait.code, 0, "{wait:?}");
    assert!(
        wait.stdout.contains("\"decision\":\"bootstrap\""),
        "{wait:?}"
    );
}
