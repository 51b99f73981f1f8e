//! Tests untidy files, flags and variables: each must give the same result as clean input, or a short error that names
//! the cause.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use chronik_node::config::FLAGS;

use crate::support::process::{AgentProcess, CliOutput, TestDir, agent_command, run};

/// Exit code for an invalid command line or configuration.
const EXIT_USAGE: i32 = 64;
const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// `--check` in `dir`, which is also the home directory. The variables are defaults that flags override.
fn check_command(dir: &TestDir, args: &str) -> Command {
    let mut command = agent_command();
    command
        .current_dir(&dir.0)
        .env("HOME", &dir.0)
        .arg("--check")
        .args(args.split_whitespace());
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

/// Asserts that `--check` succeeds without a warning, and returns the plan that it prints.
#[track_caller]
fn accepted_plan(command: &mut Command) -> String {
    let output = run_to_completion(command);
    assert_eq!(output.code, 0, "{command:?}: {output:?}");
    assert_eq!(output.stderr, "", "{command:?}");
    output.stdout
}

#[track_caller]
fn assert_usage_error(command: &mut Command, cause: &str) {
    let output = run_to_completion(command);
    assert_eq!(output.code, EXIT_USAGE, "{command:?}: {output:?}");
    assert!(output.stderr.contains(cause), "{command:?}: {output:?}");
    assert!(output.stderr.len() < 8192, "{command:?}: {output:?}");
}

/// `--check` prints the same plan however an editor has saved the file.
#[test]
fn files_accept_common_encodings_and_line_endings() {
    let dir = TestDir::new();
    let key = format!("# current\n{}", run(["keygen"]).stdout);

    for (args, text) in [
        ("--config input", "cluster = 'blue'\n[tag]\nzone = 'a'\n"),
        ("--encrypt-key-file input", &key),
        ("--http-token-file input", &format!("{TOKEN}\n")),
        (
            "--server etcd --server-secret-file input",
            "root:password\n",
        ),
    ] {
        let path = dir.private_file("input", text);
        let expected = accepted_plan(&mut check_command(&dir, args));

        let bom_and_crlf = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16: Vec<u8> = bom_and_crlf
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        let cr_only = text.replace('\n', "\r");
        let padded = format!("\n  {}\n", text.replace('\n', " \n\t"));
        let no_final_newline = text.trim_end();

        for variant in [
            utf16.as_slice(),
            bom_and_crlf.as_bytes(),
            cr_only.as_bytes(),
            padded.as_bytes(),
            no_final_newline.as_bytes(),
        ] {
            fs::write(&path, variant).unwrap();
            assert_eq!(
                accepted_plan(&mut check_command(&dir, args)),
                expected,
                "{args}: {variant:?}"
            );
        }
    }
}

#[test]
fn api_accepts_token_and_body_with_byte_order_mark() {
    const BYTE_ORDER_MARK: char = '\u{feff}';
    let dir = TestDir::new();
    let agent = AgentProcess::start(&[
        "--http-token-file",
        &dir.private_file("token", &format!("{BYTE_ORDER_MARK}{TOKEN}\r\n\r\n")),
    ]);

    let head = format!(
        "POST /v1/config/set HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nAuthorization: Bearer {TOKEN}\r\n"
    );
    let body = r#"{"tags": {"zone": "a"}}"#;
    let response = agent.send(&head, &format!("{BYTE_ORDER_MARK}{body}\r\n"));
    assert_eq!(response.status(), 200);

    // A client whose file holds the same token without the mark is accepted too. A flag may have a single dash.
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

/// Every flag that takes a file is given a missing file, a directory and a 1 GiB file. `~` is the test's directory.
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

    let is_in_this_build = |flag: &str| {
        let is_server_tls_file = flag.starts_with("server-") && flag != "server-secret-file";
        let needs_tls = is_server_tls_file || flag == "tls-ca-file";
        let needs_backup = flag == "backup-key-file";
        (!needs_tls || cfg!(feature = "tls")) && (!needs_backup || cfg!(feature = "backup"))
    };
    let file_flags = FLAGS
        .iter()
        .map(|flag| flag.name)
        .filter(|name| name.ends_with("-file") && is_in_this_build(name));

    for flag in file_flags.chain(["config"]) {
        for (file, cause) in [
            ("absent", "No such file"),
            ("mounted", "a directory"),
            ("huge", "larger than"),
        ] {
            // Some flags are valid only together with another.
            let args = match flag {
                "server-cert-file" | "server-key-file" => {
                    format!("--server-cert-file ~/{file} --server-key-file ~/{file}")
                }
                "tls-ca-file" => format!("--server etcd --{flag} ~/{file}"),
                _ => format!("--{flag} ~/{file}"),
            };

            let output = run_to_completion(&mut check_command(&dir, &args));

            let named = format!("--{flag} {}/{file}", dir.0.display());
            let is_named = output
                .stderr
                .lines()
                .any(|line| line.contains(&named) && line.contains(cause));
            assert_eq!(output.code, EXIT_USAGE, "{args}: {output:?}");
            assert!(is_named, "{args}: {output:?}");
        }
    }
}

/// `--check` runs with the test's directory as both its working directory and `~`.
#[test]
fn check_rejects_unusable_files() {
    let dir = TestDir::new();
    dir.file("public", "password");
    fs::set_permissions(dir.0.join("public"), fs::Permissions::from_mode(0o644)).unwrap();
    dir.private_file("password-without-user", "password");
    // A hook without permission to execute.
    dir.file("members", "#!/bin/sh\n");

    for (args, cause) in [
        ("--config /dev/zero", "larger than the limit of 256 KiB"),
        ("--encrypt-key-file /dev/zero", "a device, not a file"),
        ("--server redis --server-secret-file public", "mode 0644"),
        (
            "--server etcd --server-secret-file password-without-user",
            "USER:PASSWORD",
        ),
        ("--server hooks=~/", "members is not executable"),
    ] {
        assert_usage_error(&mut check_command(&dir, args), cause);
    }

    if cfg!(feature = "file") {
        assert_usage_error(
            check_command(&dir, "--retry-join").arg("provider=file path=~/absent"),
            "No such file",
        );
    }
}

#[test]
fn check_rejects_oversized_values() {
    let dir = TestDir::new();
    let oversized = "a".repeat(50_000);

    for (args, cause) in [
        (
            format!("--cluster {oversized}"),
            "is not a valid cluster name",
        ),
        (
            format!("--retry-join {oversized}"),
            "is not a valid host name",
        ),
        (format!("--tag a={oversized}"), "shorten the tags"),
    ] {
        assert_usage_error(&mut check_command(&dir, &args), cause);
    }
}

/// The plan is the summary of the effective settings that `--check` prints.
#[test]
fn alternative_flag_and_variable_spellings_give_same_plan() {
    let dir = TestDir::new();
    let clean =
        "--join 10.0.0.1,10.0.0.2 --join-only --profile wan --tag a=1 --tag b=2 --state-dir state";
    let expected = accepted_plan(&mut check_command(&dir, clean));

    let one_dash =
        "-join=10.0.0.1,10.0.0.2, -join-only=YES -profile WAN -tag a=1 -tag=b=2 -state-dir state";
    assert_eq!(accepted_plan(&mut check_command(&dir, one_dash)), expected);

    // Quotes, spaces and a carriage return are ignored.
    let variables = [
        ("CHRONIK_AGENT_JOIN", "\"10.0.0.1, 10.0.0.2\"\r"),
        ("CHRONIK_AGENT_JOIN_ONLY", "True"),
        ("CHRONIK_AGENT_PROFILE", "'wan'"),
        ("CHRONIK_AGENT_TAG", "\"a=1,b=2\""),
        ("CHRONIK_AGENT_STATE_DIR", "\"state\""),
    ];
    assert_eq!(
        accepted_plan(check_command(&dir, "").envs(variables)),
        expected
    );
}

#[test]
fn consul_flag_is_rejected_with_equivalent() {
    for (consul_args, equivalent) in [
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
        assert_usage_error(agent_command().args(consul_args.split(' ')), equivalent);
    }
}

/// `~` expands to the home directory, here the test's, unless that would abandon an existing state directory.
#[test]
fn state_in_a_directory_literally_named_tilde_stays_in_use() {
    let dir = TestDir::new();
    let current_plan = || accepted_plan(&mut check_command(&dir, "--state-dir=~/state"));
    assert!(current_plan().contains(&format!("state       {}/state\n", dir.0.display())));

    fs::create_dir_all(dir.0.join("~/state")).unwrap();

    assert!(current_plan().contains("state       ~/state\n"));
}

/// If the example ended in a TOML table such as `[tag]`, an appended setting would become part of that table.
#[test]
fn example_config_is_safe_to_append_to() {
    let dir = TestDir::new();
    // Enable the example's commented-out tag, `zone=eu-west-1a`, and append a setting at the end.
    let example = include_str!("../../deploy/chronik-agent.toml").replace("# tag =", "tag =");
    dir.file(
        "agent.toml",
        &format!("{example}encrypt-key-file = '{}'\n", dir.gossip_key_file()),
    );

    let plan = accepted_plan(&mut check_command(&dir, "--config agent.toml"));

    // The appended line has turned encryption on, and has not become a second tag.
    assert!(plan.contains("encryption  keys "), "{plan}");
    assert!(plan.contains("tags        zone=eu-west-1a\n"), "{plan}");
}

#[test]
fn check_fails_for_non_local_bind_address() {
    let output = run_to_completion(&mut check_command(&TestDir::new(), "--bind 192.0.2.1"));

    assert_eq!(output.code, 1, "{output:?}");
    assert!(
        output.stderr.contains("this host has no such address"),
        "{output:?}"
    );
}

/// An empty configuration file may be deliberate, as may an unknown variable that resembles no safety-critical setting.
#[test]
fn check_only_warns_about_possibly_intended_settings() {
    let dir = TestDir::new();

    let with_empty_file = run_to_completion(&mut check_command(&dir, "--config /dev/null"));
    let with_unknown_variable =
        run_to_completion(check_command(&dir, "").env("CHRONIK_AGENT_BIN", "x"));

    for (output, warning) in [
        (with_empty_file, "the file is empty"),
        (
            with_unknown_variable,
            "CHRONIK_AGENT_BIN (did you mean `CHRONIK_AGENT_BIND`?)",
        ),
    ] {
        assert_eq!(output.code, 0, "{warning}: {output:?}");
        assert!(
            output.stderr.starts_with("chronik-agent: warning: "),
            "{warning}: {output:?}"
        );
        assert!(output.stderr.contains(warning), "{warning}: {output:?}");
    }
}

/// Returns commands that give one setting as a flag, as a variable and in a file.
fn check_commands_with_flag_variable_and_file(
    dir: &TestDir,
    flag: &str,
    value: &str,
) -> [Command; 3] {
    let variable = format!("CHRONIK_AGENT_{}", flag.replace('-', "_").to_uppercase());
    dir.file("agent.toml", &format!("{flag} = '{value}'\n"));
    let mut commands = [&format!("--{flag}={value}"), "", "--config agent.toml"]
        .map(|args| check_command(dir, args));
    for command in &mut commands {
        command.arg("--skip-store").env_remove(&variable);
    }
    commands[1].env(variable, value);
    commands
}

/// Each spelling is given on the command line, in a variable and in a file. The plan that `--check` prints must show
/// the canonical form. The test's directory is both the home and the working directory.
#[test]
#[cfg(all(feature = "dns", feature = "backup"))]
fn addresses_and_paths_take_ordinary_spellings_from_every_source() {
    let dir = TestDir::new();
    let home = dir.0.display();
    let assert_read_as = |flag: &str, spellings: &[&str], canonical: &str| {
        for spelling in spellings {
            for mut command in check_commands_with_flag_variable_and_file(&dir, flag, spelling) {
                // The plan is printed even if a port is in use.
                let ended = run_to_completion(&mut command);
                assert!(ended.stdout.contains(canonical), "{command:?}: {ended:?}");
            }
        }
    };

    let loopback = [
        "localhost:8601",
        "LOCALHOST:8601",
        "http://127.0.0.1:8601/",
        "TCP://localhost:8601",
        "\"127.0.0.1:8601\"",
    ];
    for flag in ["bind", "advertise", "join", "http", "metrics", "dns"] {
        assert_read_as(flag, &loopback, "127.0.0.1:8601");
    }
    for flag in ["bind", "metrics", "dns"] {
        assert_read_as(flag, &[":8601", "*:8601"], "0.0.0.0:8601");
    }
    for flag in ["http", "metrics", "dns"] {
        assert_read_as(flag, &["8601"], "127.0.0.1:8601");
    }

    let with_default_dns_port = "127.0.0.1:8600";
    assert_read_as("dns", &["localhost", "127.0.0.1"], with_default_dns_port);
    assert_read_as(
        "http",
        &["~/api", "unix:~/api"],
        &format!("unix:{home}/api"),
    );
    assert_read_as(
        "server",
        &["etcd=localhost:1", "etcd=:1", "etcd=HTTP://127.0.0.1:1"],
        "at http://127.0.0.1:1",
    );
    assert_read_as("endpoint", &["client=http://db:1/"], "client=db:1");

    // In the plan, a comma ends the store's address.
    assert_read_as(
        "backup",
        &["~/a/b", "$HOME/a/b", "./a/b", "a/b"],
        &format!("{home}/a/b,"),
    );
    assert_read_as("backup", &["S3://b/P", "\"s3://b/P\""], "s3://b/P,");
}

#[test]
#[cfg(all(feature = "dns", feature = "backup"))]
fn invalid_stores_and_listen_addresses_are_rejected() {
    let dir = TestDir::new();

    for (args, cause) in [
        ("--backup s3:/b", "is not a store"),
        ("--backup none", "is not a store"),
        ("--backup $DIR/b", "is not expanded"),
        // An empty host means every interface, where the API needs a token.
        ("--http :7947", "--http-token-file"),
        (
            "--http https://localhost",
            "is neither ADDR:PORT nor unix:PATH",
        ),
        ("--bind :8601 --dns 8601", "use the same port"),
        ("--http 8601 --metrics :8601", "use the same port"),
    ] {
        assert_usage_error(&mut check_command(&dir, args), cause);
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
        let args = format!("--server {server} --backup ./store");
        assert_usage_error(&mut check_command(&dir, &args), "cannot back up");

        let accepted = accepted_plan(&mut check_command(
            &dir,
            &format!("{args} --backup-record-only"),
        ));
        assert!(
            accepted.contains("no backups are taken"),
            "{server}: {accepted}"
        );
        assert!(!accepted.contains("every 5m"), "{server}: {accepted}");
    }

    // etcd has snapshots, so it may not settle for `--backup-record-only`.
    assert_usage_error(
        &mut check_command(&dir, "--server etcd --backup ./store --backup-record-only"),
        "this one can",
    );

    // A real start is refused just as `--check` is.
    let mut start = agent_command();
    start
        .current_dir(&dir.0)
        .args(["--server=chronik", "--backup=./store", "--state-dir=state"]);
    assert_usage_error(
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
        for mut command in check_commands_with_flag_variable_and_file(&dir, flag, value) {
            let ended = run_to_completion(&mut command);

            assert_eq!(ended.code, 0, "{command:?}: {ended:?}");
            assert!(ended.stderr.contains(warning), "{command:?}: {ended:?}");
        }
    }
}

/// Without quotes, the shell splits a provider's specification into several arguments.
#[test]
fn provider_spec_needs_no_quotes() {
    let dir = TestDir::new();

    for flag in ["--retry-join ", "-retry-join="] {
        // The specification ends at the next flag, here `--tag`. The seeds are the plan's last line.
        let args = format!("{flag}provider=static addrs=127.0.0.2 --tag a=b");
        let printed = accepted_plan(&mut check_command(&dir, &args));
        assert!(
            printed.ends_with("provider=static addrs=127.0.0.2\n"),
            "{args}: {printed}"
        );
    }
}

#[test]
fn discover_takes_a_provider_spec_in_several_arguments() {
    let found = run([
        "discover",
        "provider=static",
        "addrs=127.0.0.2, \"127.0.0.3\"",
    ]);
    assert_eq!(found.code, 0);
    assert_eq!(
        found.stdout,
        run(["discover", "127.0.0.2,127.0.0.3"]).stdout
    );
}

/// The stray `key=value` may be a secret.
#[test]
fn key_value_argument_without_a_provider_is_refused_and_not_echoed() {
    let stray = run(["--check", "--retry-join", "host-1", "api_token=hush"]);
    assert_eq!(stray.code, EXIT_USAGE);
    assert!(stray.stderr.contains("quote a value"));
    assert!(!stray.stderr.contains("hush"));
}
