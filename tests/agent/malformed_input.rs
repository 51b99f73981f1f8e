//! Tests untidy files, flags and variables: each must give the same result as clean input, or a short error that names
//! the cause.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use chronik_agent::config::FLAGS;

use crate::support::process::{AgentProcess, CliOutput, TestDir, agent_command, run};

const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// `--check` in `dir`, which is also the home directory. The variables are defaults that flags override.
fn check(dir: &TestDir, words: &str) -> Command {
    let mut command = agent_command();
    command
        .current_dir(&dir.0)
        .env("HOME", &dir.0)
        .arg("--check")
        .args(words.split_whitespace());
    command.envs([
        ("CHRONIK_AGENT_BIND", "127.0.0.1:0"),
        ("CHRONIK_AGENT_HTTP", "127.0.0.1:0"),
        ("CHRONIK_AGENT_STATE_DIR", "state"),
    ]);
    command
}

fn run_to_completion(command: &mut Command) -> CliOutput {
    command.output().unwrap().into()
}

#[track_caller]
fn plan(command: &mut Command) -> String {
    let CliOutput {
        code,
        stdout: out,
        stderr: error,
    } = run_to_completion(command);
    assert_eq!((code, error.as_str()), (0, ""), "{command:?}");
    out
}

#[track_caller]
fn assert_rejected(command: &mut Command, cause: &str) {
    let CliOutput {
        code,
        stderr: error,
        ..
    } = run_to_completion(command);
    assert!(
        code == 64 && error.contains(cause) && error.len() < 8192,
        "{command:?}: {code} {error}"
    );
}

/// The same text as other editors and systems save it.
fn variants(text: &str) -> [Vec<u8>; 5] {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.into(),
        text.replace('\n', "\r").into(),
        format!("\n  {}\n", text.replace('\n', " \n\t")).into(),
        text.trim_end().into(),
    ]
}

#[test]
fn files_accept_common_encodings_and_line_endings() {
    let dir = TestDir::new();
    let key = format!("# current\n{}", run(["keygen"]).stdout);
    for (words, text) in [
        ("--config input", "cluster = 'blue'\n[tag]\nzone = 'a'\n"),
        ("--encrypt-key-file input", &key),
        ("--http-token-file input", &format!("{TOKEN}\n")),
        (
            "--server etcd --server-secret-file input",
            "root:password\n",
        ),
    ] {
        let path = dir.private_file("input", text);
        let expected = plan(&mut check(&dir, words));
        for variant in variants(text) {
            fs::write(&path, &variant).unwrap();
            assert_eq!(plan(&mut check(&dir, words)), expected, "{variant:?}");
        }
    }
}

#[test]
fn api_accepts_token_and_body_with_byte_order_mark() {
    let dir = TestDir::new();
    let agent = AgentProcess::start(&[
        "--http-token-file",
        &dir.private_file("token", &format!("\u{feff}{TOKEN}\r\n\r\n")),
    ]);
    let head = format!(
        "POST /v1/config/set HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nAuthorization: Bearer {TOKEN}\r\n"
    );
    assert_eq!(
        agent
            .send(&head, "\u{feff}{\"tags\": {\"zone\": \"a\"}}\r\n")
            .status(),
        200
    );
    dir.private_file("client", TOKEN);
    let mut client = agent_command();
    client
        .args([
            "tags",
            "set",
            "rack=7",
            &agent.http_flag(),
            "-http-token-file=~/client",
        ])
        .env("HOME", &dir.0);
    assert_eq!(run_to_completion(&mut client).code, 0);
    let tags = &agent.get("/v1/members").json()["members"][0]["tags"];
    assert_eq!(*tags, serde_json::json!({"rack": "7", "zone": "a"}));
}

#[test]
fn check_opens_every_file() {
    let dir = TestDir::new();
    fs::create_dir(dir.0.join("mounted")).unwrap();
    fs::File::options()
        .write(true)
        .open(dir.private_file("huge", ""))
        .unwrap()
        .set_len(1 << 30)
        .unwrap();
    let flags = FLAGS
        .iter()
        .map(|flag| flag.name)
        .filter(|name| name.ends_with("-file"));
    let flags = flags
        .filter(|name| {
            cfg!(feature = "tls") || !name.starts_with("server-") || name.contains("secret")
        })
        .filter(|name| cfg!(feature = "tls") || *name != "tls-ca-file")
        .filter(|name| cfg!(feature = "backup") || *name != "backup-key-file");
    for flag in flags.chain(["config"]) {
        for (file, cause) in [
            ("absent", "No such file"),
            ("mounted", "a directory"),
            ("huge", "larger than"),
        ] {
            let words = match flag {
                "server-cert-file" | "server-key-file" => {
                    format!("--server-cert-file ~/{file} --server-key-file ~/{file}")
                }
                "tls-ca-file" => format!("--server etcd --{flag} ~/{file}"),
                _ => format!("--{flag} ~/{file}"),
            };
            let CliOutput {
                code,
                stderr: error,
                ..
            } = run_to_completion(&mut check(&dir, &words));
            let named = format!("--{flag} {}/{file}", dir.0.display());
            let is_named = error
                .lines()
                .any(|line| line.contains(&named) && line.contains(cause));
            assert!(code == 64 && is_named, "{words}: {error}");
        }
    }
    dir.file("public", "password");
    fs::set_permissions(dir.0.join("public"), fs::Permissions::from_mode(0o644)).unwrap();
    dir.private_file("password", "password");
    dir.file("members", "#!/bin/sh\n");
    for (words, cause) in [
        ("--config /dev/zero", "larger than the limit of 256 KiB"),
        ("--encrypt-key-file /dev/zero", "a device, not a file"),
        ("--server redis --server-secret-file public", "mode 0644"),
        (
            "--server etcd --server-secret-file password",
            "USER:PASSWORD",
        ),
        ("--server hooks=~/", "members is not executable"),
        (
            &format!("--cluster {}", "a".repeat(50_000)),
            "is not a valid cluster name",
        ),
        (
            &format!("--retry-join {}", "a".repeat(50_000)),
            "is not a valid host name",
        ),
        (
            &format!("--tag a={}", "a".repeat(50_000)),
            "shorten the tags",
        ),
    ] {
        assert_rejected(&mut check(&dir, words), cause);
    }
    if cfg!(feature = "file") {
        assert_rejected(
            check(&dir, "--retry-join").arg("provider=file path=~/absent"),
            "No such file",
        );
    }
}

#[test]
fn alternative_flag_and_variable_spellings_give_same_plan() {
    let dir = TestDir::new();
    let clean = "--join 10.0.0.1,10.0.0.2 --join-only --profile wan --tag a=1 --tag b=2";
    let expected = plan(&mut check(&dir, clean));
    let one_dash = "-join=10.0.0.1,10.0.0.2, -join-only=YES -profile WAN -tag a=1 -tag=b=2";
    assert_eq!(plan(&mut check(&dir, one_dash)), expected);
    let variables = [
        ("CHRONIK_AGENT_JOIN", "\"10.0.0.1, 10.0.0.2\"\r"),
        ("CHRONIK_AGENT_JOIN_ONLY", "True"),
        ("CHRONIK_AGENT_PROFILE", "'wan'"),
        ("CHRONIK_AGENT_TAG", "\"a=1,b=2\""),
        ("CHRONIK_AGENT_STATE_DIR", "\"state\""),
    ];
    assert_eq!(plan(check(&dir, "").envs(variables)), expected);
}

#[test]
fn consul_flag_is_rejected_with_equivalent() {
    for (words, equivalent) in [
        ("health -http-addr=127.0.0.1:1", "'--http ADDR:PORT'"),
        ("keys list -token-file /t", "'--http-token-file FILE'"),
        ("-data-dir /d", "'--state-dir DIR'"),
        ("agent -dev", "'chronik-agent demo'"),
        ("agent -server -bootstrap-expect 3", "'--server etcd'"),
        ("agent -ui", "always serves a status page"),
        ("force-leave a", "'forget NODE'"),
        ("operator raft list-peers", "'voters'"),
        ("members -detailed", "'members --format wide'"),
    ] {
        assert_rejected(agent_command().args(words.split(' ')), equivalent);
    }
}

#[test]
fn state_in_a_directory_literally_named_tilde_stays_in_use() {
    let dir = TestDir::new();
    let state = || plan(&mut check(&dir, "--state-dir=~/state"));
    assert!(state().contains(&format!("state       {}/state\n", dir.0.display())));
    fs::create_dir_all(dir.0.join("~/state")).unwrap();
    assert!(state().contains("state       ~/state\n"));
}

#[test]
fn example_config_is_safe_to_append_to() {
    let dir = TestDir::new();
    let example = include_str!("../../deploy/chronik-agent.toml").replace("# tag =", "tag =");
    dir.file(
        "agent.toml",
        &format!("{example}encrypt-key-file = '{}'\n", dir.gossip_key_file()),
    );
    let plan = plan(&mut check(&dir, "--config agent.toml"));
    assert!(
        plan.contains("encryption  keys ") && plan.contains("tags        zone=eu-west-1a\n"),
        "{plan}"
    );
}

#[test]
fn check_fails_for_non_local_bind_address() {
    let CliOutput {
        code,
        stderr: error,
        ..
    } = run_to_completion(&mut check(&TestDir::new(), "--bind 192.0.2.1"));
    assert!(
        code == 1 && error.contains("this host has no such address"),
        "{error}"
    );
}

#[test]
fn check_only_warns_about_possibly_intended_settings() {
    let dir = TestDir::new();
    for (words, variable, warning) in [
        ("--config /dev/null", "OTHER", "the file is empty"),
        (
            "",
            "CHRONIK_AGENT_BIN",
            "CHRONIK_AGENT_BIN (did you mean `CHRONIK_AGENT_BIND`?)",
        ),
    ] {
        let CliOutput {
            code,
            stderr: error,
            ..
        } = run_to_completion(check(&dir, words).env(variable, "x"));
        assert!(
            code == 0 && error.starts_with("chronik-agent: warning: ") && error.contains(warning),
            "{error}"
        );
    }
}

/// Returns commands that give one setting as a flag, as a variable and in a file.
fn from_each_source(dir: &TestDir, flag: &str, value: &str) -> [Command; 3] {
    let variable = format!("CHRONIK_AGENT_{}", flag.replace('-', "_").to_uppercase());
    dir.file("agent.toml", &format!("{flag} = '{value}'\n"));
    let mut commands =
        [&format!("--{flag}={value}"), "", "--config agent.toml"].map(|words| check(dir, words));
    for command in &mut commands {
        command.arg("--skip-store").env_remove(&variable);
    }
    commands[1].env(variable, value);
    commands
}

#[test]
#[cfg(all(feature = "dns", feature = "backup"))]
fn addresses_and_paths_take_ordinary_spellings_from_every_source() {
    let dir = TestDir::new();
    let home = dir.0.display();
    let local = "localhost:8601 LOCALHOST:8601 http://127.0.0.1:8601/ TCP://localhost:8601 \"127.0.0.1:8601\"";
    for (flags, values, expected) in [
        (
            "bind advertise join http metrics dns",
            local,
            "127.0.0.1:8601",
        ),
        ("bind metrics dns", ":8601 *:8601", "0.0.0.0:8601"),
        ("http metrics dns", "8601", "127.0.0.1:8601"),
        ("dns", "localhost 127.0.0.1", "127.0.0.1:8600"),
        ("http", "~/api unix:~/api", &format!("unix:{home}/api")),
        (
            "server",
            "etcd=localhost:1 etcd=:1 etcd=HTTP://127.0.0.1:1",
            "at http://127.0.0.1:1",
        ),
        ("endpoint", "client=http://db:1/", "client=db:1"),
        (
            "backup",
            "~/a/b $HOME/a/b ./a/b a/b",
            &format!("{home}/a/b,"),
        ),
        ("backup", "S3://b/P \"s3://b/P\"", "s3://b/P,"),
    ] {
        for (flag, value) in flags
            .split(' ')
            .flat_map(|flag| values.split(' ').map(move |it| (flag, it)))
        {
            for mut command in from_each_source(&dir, flag, value) {
                // The plan is printed even if a port is in use.
                let ended = run_to_completion(&mut command);
                assert!(ended.stdout.contains(expected), "{command:?}: {ended:?}");
            }
        }
    }
    for (words, cause) in [
        ("--backup s3:/b", "is not a store"),
        ("--backup none", "is not a store"),
        ("--backup $DIR/b", "is not expanded"),
        ("--http :7947", "--http-token-file"),
        ("--http https://localhost", "is neither"),
        ("--bind :8601 --dns 8601", "use the same port"),
        ("--http 8601 --metrics :8601", "use the same port"),
    ] {
        assert_rejected(&mut check(&dir, words), cause);
    }
}

#[test]
#[cfg(feature = "backup")]
fn backup_is_refused_for_a_server_without_snapshots() {
    let dir = TestDir::new();
    fs::create_dir(dir.0.join("store")).unwrap();
    for server in [
        "chronik",
        "nats",
        "redis",
        "zookeeper",
        "api --endpoint peer=1",
    ] {
        let words = format!("--server {server} --backup ./store");
        assert_rejected(&mut check(&dir, &words), "cannot back up");
        let accepted = plan(&mut check(&dir, &format!("{words} --backup-record-only")));
        assert!(
            accepted.contains("no backups are taken") && !accepted.contains("every 5m"),
            "{accepted}"
        );
    }
    assert_rejected(
        &mut check(&dir, "--server etcd --backup ./store --backup-record-only"),
        "this one can",
    );
    let mut start = agent_command();
    start
        .current_dir(&dir.0)
        .args(["--server=chronik", "--backup=./store", "--state-dir=state"]);
    assert_rejected(
        start.args(["--bind=127.0.0.1:0", "--http=127.0.0.1:0"]),
        "cannot back up",
    );
}

#[test]
fn doubtful_settings_are_accepted_with_a_warning() {
    let dir = TestDir::new();
    for (flag, value, warning) in [
        ("backup-interval", "1m", "add --backup URL"),
        ("backup-interval", "5M", "is read as 5m:"),
        ("backup-retention", "3M", "is read as 3months:"),
        ("backup-retention", "3m", "`m` means minutes"),
        ("server", "api", "add --endpoint"),
    ] {
        for mut command in from_each_source(&dir, flag, value) {
            let ended = run_to_completion(&mut command);
            assert!(
                ended.code == 0 && ended.stderr.contains(warning),
                "{command:?}: {ended:?}"
            );
        }
    }
}

#[test]
fn provider_spec_needs_no_quotes() {
    let dir = TestDir::new();
    for flag in ["--retry-join ", "-retry-join="] {
        let words = format!("{flag}provider=static addrs=127.0.0.2 --tag a=b");
        assert!(plan(&mut check(&dir, &words)).ends_with("provider=static addrs=127.0.0.2\n"));
    }
    let found = run([
        "discover",
        "provider=static",
        "addrs=127.0.0.2, \"127.0.0.3\"",
    ]);
    assert_eq!(
        (found.code, found.stdout),
        (0, run(["discover", "127.0.0.2,127.0.0.3"]).stdout)
    );
    let stray = run(["--check", "--retry-join", "host-1", "api_token=hush"]);
    assert!(
        stray.code == 64
            && stray.stderr.contains("quote a value")
            && !stray.stderr.contains("hush")
    );
}
