//! Tests secrets that come from the environment.

use std::{fs, time::Duration};

use chronik_node::config::FLAGS;

use crate::support::{
    cluster::{addrs, all_list_members},
    process::{AgentProcess, CliOutput, TestDir, agent_command, run},
    wait::poll_until,
};

/// Exit code for an invalid command line or configuration.
const EXIT_USAGE: i32 = 64;
pub(crate) const TOKEN: &str = "0123456789abcdef0123456789abcdef";
/// `exec` must not take it for a template.
pub(crate) const ADMIN_KEY: &str = "admin{{key}}{%";
pub(crate) const CHRONIK: [&str; 8] = [
    "--bind",
    "127.0.0.1:0",
    "--bootstrap-expect",
    "1",
    "--server",
    "chronik=http://127.0.0.1:1",
    "--node-name",
    "box",
];

fn run_in(dir: &TestDir, words: &str, variables: &[(&str, &str)]) -> CliOutput {
    let mut command = agent_command();
    command
        .current_dir(&dir.0)
        .args(words.split_whitespace())
        .envs(variables.iter().copied());
    command.output().unwrap().into()
}

fn check(dir: &TestDir, words: &str, variables: &[(&str, &str)]) -> CliOutput {
    run_in(
        dir,
        &format!("--check --bind 127.0.0.1:0 --http 127.0.0.1:0 --state-dir state {words}"),
        variables,
    )
}

#[track_caller]
pub(crate) fn assert_fails(ended: &CliOutput, cause: &str) {
    assert_ne!(ended.code, 0, "{cause}: {ended:?}");
    assert!(ended.stderr.contains(cause), "{cause}: {ended:?}");
}

/// The gossip key, the API token and the server's admin key are all given as `env:NAME`.
#[test]
fn agent_and_exec_run_on_variables_alone_and_show_none() {
    let dir = TestDir::new();
    let key = run(["keygen"]).stdout;
    let gossip_key = ("KEY", key.trim());
    let api_token = ("CHRONIK_AGENT_TOKEN", TOKEN);
    let admin_key = ("ADMIN", ADMIN_KEY);
    let variables = [gossip_key, api_token, admin_key];

    // The three references come from a variable, the configuration file and a flag.
    let assignments = variables.map(|(name, value)| format!("{name}={value}"));
    let env_command = [
        &["env", "CHRONIK_AGENT_ENCRYPT_KEY_FILE='env:KEY'"][..],
        &assignments.each_ref().map(String::as_str),
    ];
    let config = dir.file(
        "config",
        "server-secret-file = 'env:ADMIN'\nlog-level = 'trace'",
    );
    let flags = [
        "--config",
        &config,
        "--http-token-file",
        "env:CHRONIK_AGENT_TOKEN",
    ];
    let chronik_server_flags = &CHRONIK[..];
    let agent = AgentProcess::launch_wrapped(
        &env_command.concat(),
        dir,
        &[chronik_server_flags, &flags].concat(),
    );
    let client_flags = format!(
        "{} --http-token-file env:CHRONIK_AGENT_TOKEN",
        agent.http_flag()
    );

    // The API requires the token.
    assert_eq!(agent.post("/v1/config/set", "{}").status(), 401);
    assert_eq!(
        run_in(
            &agent.dir,
            &format!("config reload {client_flags}"),
            &variables
        )
        .code,
        0
    );

    // `exec` needs the token and the admin key in its own environment, and passes the admin key to the server.
    agent.dir.file(
        "server",
        "echo \"passed=$CHRONIK_ADMIN_API_KEY inherited=$ADMIN\" \"$@\"",
    );
    let without_admin_key = &[gossip_key, api_token];
    let exec = format!("exec {client_flags} --timeout 30s --attest data -- sh server");
    assert_fails(
        &run_in(&agent.dir, &exec, &[]),
        "env:CHRONIK_AGENT_TOKEN: the environment variable is not set",
    );
    assert_fails(
        &run_in(&agent.dir, &exec, without_admin_key),
        "env:ADMIN: the environment variable is not set",
    );

    // For a Chronik server, `exec` also appends the path of the configuration that it has rendered.
    let started = run_in(&agent.dir, &exec, &variables);
    assert_eq!(
        started.stdout,
        format!("passed={ADMIN_KEY} inherited={ADMIN_KEY} --config data/cluster.toml\n"),
        "{started:?}"
    );

    // Diagnostics name the variables, but never show their values.
    let bundle = run_in(
        &agent.dir,
        &format!("debug bundle --output - {client_flags}"),
        &variables,
    )
    .stdout;
    assert!(
        bundle.contains("\"encrypt_key_file\": \"env:KEY\""),
        "{bundle}"
    );

    let shown = bundle + &agent.log() + &started.stderr;
    for (name, secret) in variables {
        assert!(!shown.contains(secret), "{name} is in {shown}");
    }
    // `CHRONIK_AGENT_TOKEN` has the prefix of a setting, but must not be reported as a misspelt one.
    assert!(!shown.contains("unknown environment variable"), "{shown}");
}

/// Two agents have the same gossip key, one in a variable and one in a file. `keys install` asks an agent to add a new
/// key to its own source, and then to those of its peers.
#[test]
fn gossip_key_from_a_variable_works_but_cannot_be_rotated() {
    const KEY_IN_VARIABLE: usize = 0;
    const KEY_IN_FILE: usize = 1;
    let (addrs, seeds) = addrs(2);
    let dir = TestDir::new();
    let [key, new_key] = [(); 2].map(|()| run(["keygen"]).stdout);
    let start = |host: usize, name, source: &str| {
        let flags = [
            "--node-name",
            name,
            "--bind",
            &addrs[host],
            "--join",
            &seeds,
            "--encrypt-key-file",
            source,
        ];
        AgentProcess::launch_wrapped(&["env", &format!("KEY={key}")], TestDir::new(), &flags)
    };
    let agents = [
        start(KEY_IN_VARIABLE, "a", "env:KEY"),
        start(KEY_IN_FILE, "b", &dir.private_file("key", &key)),
    ];
    poll_until(Duration::from_secs(30), || {
        all_list_members(&agents, &[("a", "alive"), ("b", "alive")])
    });
    let install_through = |host: usize| {
        run_in(
            &dir,
            &format!("keys install env:NEW {}", agents[host].http_flag()),
            &[("NEW", &new_key)],
        )
    };
    let cause = "--encrypt-key-file env:KEY: the agent cannot change an environment variable";

    // The agent whose key is in a variable refuses, and does not pass the new key on.
    assert_fails(&install_through(KEY_IN_VARIABLE), cause);
    assert_eq!(fs::read_to_string(dir.0.join("key")).unwrap(), key);

    // The other agent updates its own file, and reports its peer's refusal.
    let partly = install_through(KEY_IN_FILE);
    assert_eq!(partly.code, 1, "{partly:?}");
    assert!(partly.stdout.contains(cause), "{partly:?}");
    assert_eq!(
        fs::read_to_string(dir.0.join("key")).unwrap(),
        key + &new_key
    );
}

#[test]
fn every_file_flag_names_a_missing_variable_and_hides_a_misplaced_secret() {
    let dir = TestDir::new();
    let key = run(["keygen"]).stdout;

    for flag in FLAGS
        .iter()
        .map(|flag| flag.name)
        .filter(|name| name.ends_with("-file"))
    {
        for (value, cause) in [
            (
                "env:UNSET",
                "\"env:UNSET\" cannot be read: the environment variable is not set",
            ),
            (
                "env:BLANK",
                "\"env:BLANK\" cannot be read: the environment variable is empty",
            ),
            (
                "env:",
                "\"env:\" cannot be read: that is not the name of an environment variable",
            ),
            (
                &format!("env:{key}"),
                "\"env:***\" does not name an environment variable",
            ),
            (
                &format!("env:{TOKEN}"),
                "\"env:***\" does not name an environment variable",
            ),
            (&key, "\"***\" looks like the secret itself"),
        ] {
            let ended = check(&dir, &format!("--{flag} {value}"), &[("BLANK", " \n")]);

            assert_eq!(ended.code, EXIT_USAGE, "--{flag} {value}: {ended:?}");
            assert!(
                ended.stderr.contains(&format!("--{flag} {cause}")),
                "--{flag} {value}: {ended:?}"
            );
        }
    }

    // Client commands hide a misplaced secret too.
    assert_fails(
        &run_in(&dir, &format!("members --http-token-file {TOKEN}"), &[]),
        "***: looks like the secret",
    );
}

#[test]
fn existing_file_named_like_a_variable_stays_a_file() {
    let dir = TestDir::new();
    dir.private_file("env:KEY", &run(["keygen"]).stdout);
    let variables = [("KEY", "x")];

    let explicit_path = check(&dir, "--encrypt-key-file ./env:KEY", &variables);
    let ambiguous = check(&dir, "--encrypt-key-file env:KEY", &variables);

    // The variable holds no valid key, so success means that the file was read.
    assert_eq!(ambiguous.code, 0);
    assert_eq!(
        ambiguous.stdout,
        explicit_path.stdout.replace("./env:", "env:")
    );
}

#[cfg(all(feature = "tls", feature = "backup"))]
#[test]
fn server_certificates_come_from_variables() {
    let dir = TestDir::new();
    let bundle = create_bundle_with_ca_and_backup_key(&dir);
    let issued = run_in(
        &dir,
        "tls issue app --ca-file env:BUNDLE",
        &[("BUNDLE", &bundle)],
    );
    assert_eq!(issued.code, 0, "{issued:?}");

    let issued_files = ["ca.crt", "app.crt", "app.key"];
    let [ca, cert, key] = issued_files.map(|name| fs::read_to_string(dir.0.join(name)).unwrap());
    let variables = [
        ("BUNDLE", &*bundle),
        ("CA", &ca),
        ("CERT", &cert),
        ("KEY", &key),
    ];
    let flags =
        "--server etcd=https://127.0.0.1:1 --server-ca-file env:CA --server-cert-file env:CERT";

    let with_own_key = check(
        &dir,
        &format!("{flags} --server-key-file env:KEY"),
        &variables,
    );
    let with_key_of_ca = check(
        &dir,
        &format!("{flags} --server-key-file env:BUNDLE"),
        &variables,
    );

    assert_eq!(with_own_key.code, 0, "{with_own_key:?}");
    assert_fails(
        &with_key_of_ca,
        "env:BUNDLE: it is not a valid key for env:CERT",
    );
}

#[cfg(all(feature = "tls", feature = "backup"))]
#[test]
fn certificate_authority_and_backup_key_come_from_a_variable() {
    let dir = TestDir::new();
    let bundle = create_bundle_with_ca_and_backup_key(&dir);

    let checked = check(
        &dir,
        "--server etcd --tls-ca-file env:BUNDLE --backup-key-file env:BUNDLE",
        &[("BUNDLE", &bundle)],
    );
    assert_eq!(checked.code, 0, "{checked:?}");

    // A running agent shows the variable's name in place of a path.
    let flags = ["--bind", "127.0.0.1:0", "--backup-key-file", "env:BUNDLE"];
    let agent = AgentProcess::launch_wrapped(&["env", &format!("BUNDLE={bundle}")], dir, &flags);
    assert_eq!(
        agent.get("/v1/info").json()["config"]["backup_key_file"],
        "env:BUNDLE"
    );
}

#[cfg(all(feature = "tls", feature = "backup"))]
#[test]
fn commands_read_a_variable_but_cannot_write_to_one() {
    let dir = TestDir::new();
    let bundle = create_bundle_with_ca_and_backup_key(&dir);
    let variables = [("BUNDLE", bundle.as_str())];

    let read = run_in(
        &dir,
        "secrets create second --ca-file env:BUNDLE",
        &variables,
    );
    assert_eq!(read.code, 0, "{read:?}");

    for writing_command in [
        "tls init --ca-file env:BUNDLE",
        "tls rotate --ca-file env:BUNDLE",
        "tls retire --ca-file env:BUNDLE",
        "secrets create env:BUNDLE",
    ] {
        let refused = run_in(&dir, writing_command, &variables);
        assert_fails(&refused, "cannot write to the environment variable BUNDLE");
    }
}

/// `setup` reads `--secrets` itself, but passes `--server-secret-file` on to the systemd units that it writes.
#[cfg(all(feature = "tls", feature = "backup"))]
#[test]
fn setup_refuses_a_variable_that_its_units_would_have_to_read() {
    let dir = TestDir::new();
    let bundle = create_bundle_with_ca_and_backup_key(&dir);

    let setup = run_in(
        &dir,
        "setup --dry-run --secrets env:BUNDLE --server-secret-file env:LOGIN",
        &[("BUNDLE", &bundle), ("LOGIN", "root:password")],
    );

    assert_fails(
        &setup,
        "--server-secret-file: the units do not get setup's environment",
    );
}

/// Runs `secrets create`, and returns the text of the file that it writes.
#[cfg(all(feature = "tls", feature = "backup"))]
fn create_bundle_with_ca_and_backup_key(dir: &TestDir) -> String {
    assert_eq!(run_in(dir, "secrets create bundle", &[]).code, 0);
    fs::read_to_string(dir.0.join("bundle")).unwrap()
}
