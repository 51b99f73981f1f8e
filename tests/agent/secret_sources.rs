//! Tests secrets that come from the environment.

use std::{fs, time::Duration};

use chronik_agent::config::FLAGS;

use crate::support::{
    cluster::{addrs, all_list_members},
    process::{AgentProcess, CliOutput, TestDir, agent_command, run},
    wait::poll_until,
};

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

fn command(dir: &TestDir, words: &str, variables: &[(&str, &str)]) -> CliOutput {
    let mut command = agent_command();
    command
        .current_dir(&dir.0)
        .args(words.split_whitespace())
        .envs(variables.iter().copied());
    command.output().unwrap().into()
}

fn check(dir: &TestDir, words: &str, variables: &[(&str, &str)]) -> CliOutput {
    command(
        dir,
        &format!("--check --bind 127.0.0.1:0 --http 127.0.0.1:0 --state-dir state {words}"),
        variables,
    )
}

#[track_caller]
pub(crate) fn assert_fails(ended: &CliOutput, cause: &str) {
    assert!(
        ended.code != 0 && ended.stderr.contains(cause),
        "{cause}: {ended:?}"
    );
}

#[test]
fn agent_and_exec_run_on_variables_alone_and_show_none() {
    let (dir, key) = (TestDir::new(), run(["keygen"]).stdout);
    let variables = [
        ("KEY", key.trim()),
        ("CHRONIK_AGENT_TOKEN", TOKEN),
        ("ADMIN", ADMIN_KEY),
    ];
    let assignments = variables.map(|(name, value)| format!("{name}={value}"));
    let wrapper = [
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
    let agent =
        AgentProcess::launch_wrapped(&wrapper.concat(), dir, &[&CHRONIK[..], &flags].concat());
    let at = format!(
        "{} --http-token-file env:CHRONIK_AGENT_TOKEN",
        agent.http_flag()
    );

    assert_eq!(agent.post("/v1/config/set", "{}").status(), 401);
    assert_eq!(
        command(&agent.dir, &format!("config reload {at}"), &variables).code,
        0
    );
    agent
        .dir
        .file("server", "echo \"$CHRONIK_ADMIN_API_KEY $ADMIN\" \"$@\"");
    let exec = format!("exec {at} --timeout 30s --attest data -- sh server");
    assert_fails(
        &command(&agent.dir, &exec, &[]),
        "env:CHRONIK_AGENT_TOKEN: the environment variable is not set",
    );
    assert_fails(
        &command(&agent.dir, &exec, &variables[..2]),
        "env:ADMIN: the environment variable is not set",
    );
    let started = command(&agent.dir, &exec, &variables);
    assert_eq!(
        started.stdout,
        format!("{ADMIN_KEY} {ADMIN_KEY} --config data/cluster.toml\n"),
        "{started:?}"
    );

    let bundle = command(
        &agent.dir,
        &format!("debug bundle --output - {at}"),
        &variables,
    )
    .stdout;
    assert!(
        bundle.contains("\"encrypt_key_file\": \"env:KEY\""),
        "{bundle}"
    );
    let shown = bundle + &agent.log() + &started.stderr;
    assert!(
        variables.iter().all(|(_, secret)| !shown.contains(secret)),
        "{shown}"
    );
    assert!(!shown.contains("unknown environment variable"), "{shown}");
}

#[test]
fn keys_in_a_variable_join_those_in_a_file_and_cannot_be_changed() {
    let ((addrs, seeds), dir) = (addrs(2), TestDir::new());
    let [key, new] = [(); 2].map(|()| run(["keygen"]).stdout);
    let start = |at: usize, name, source: &str| {
        let flags = [
            "--node-name",
            name,
            "--bind",
            &addrs[at],
            "--join",
            &seeds,
            "--encrypt-key-file",
            source,
        ];
        AgentProcess::launch_wrapped(&["env", &format!("KEY={key}")], TestDir::new(), &flags)
    };
    let agents = [
        start(0, "a", "env:KEY"),
        start(1, "b", &dir.private_file("key", &key)),
    ];
    poll_until(Duration::from_secs(30), || {
        all_list_members(&agents, &[("a", "alive"), ("b", "alive")])
    });
    let install = |at: usize| {
        command(
            &dir,
            &format!("keys install env:NEW {}", agents[at].http_flag()),
            &[("NEW", &new)],
        )
    };
    let cause = "--encrypt-key-file env:KEY: the agent cannot change an environment variable";

    assert_fails(&install(0), cause);
    assert_eq!(fs::read_to_string(dir.0.join("key")).unwrap(), key);
    let partly = install(1);
    assert!(
        partly.code == 1 && partly.stdout.contains(cause),
        "{partly:?}"
    );
    assert_eq!(fs::read_to_string(dir.0.join("key")).unwrap(), key + &new);
}

#[test]
fn every_file_flag_names_a_missing_variable_and_hides_a_misplaced_secret() {
    let (dir, key) = (TestDir::new(), run(["keygen"]).stdout);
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
            assert!(
                ended.code == 64 && ended.stderr.contains(&format!("--{flag} {cause}")),
                "{ended:?}"
            );
        }
    }
    assert_fails(
        &command(&dir, &format!("members --http-token-file {TOKEN}"), &[]),
        "***: looks like the secret",
    );
}

#[test]
fn existing_file_named_like_a_variable_stays_a_file() {
    let dir = TestDir::new();
    dir.private_file("env:KEY", &run(["keygen"]).stdout);
    let [file, named] = ["./env:KEY", "env:KEY"]
        .map(|it| check(&dir, &format!("--encrypt-key-file {it}"), &[("KEY", "x")]));
    assert_eq!(
        (named.code, named.stdout),
        (0, file.stdout.replace("./env:", "env:"))
    );
}

#[cfg(all(feature = "tls", feature = "backup"))]
#[test]
fn certificates_and_backup_keys_come_from_variables() {
    let dir = TestDir::new();
    let read = |name| fs::read_to_string(dir.0.join(name)).unwrap();
    assert_eq!(command(&dir, "secrets create all", &[]).code, 0);
    let all = read("all");
    assert_eq!(
        command(&dir, "tls issue app --ca-file env:ALL", &[("ALL", &all)]).code,
        0
    );
    let [ca, cert, key] = ["ca.crt", "app.crt", "app.key"].map(read);
    let variables = [("ALL", &*all), ("CA", &ca), ("CERT", &cert), ("KEY", &key)];
    let own = "--server etcd=https://127.0.0.1:1 --server-ca-file env:CA --server-cert-file env:CERT --server-key-file";
    for words in [
        &format!("{own} env:KEY"),
        "--server etcd --tls-ca-file env:ALL --backup-key-file env:ALL",
    ] {
        let ended = check(&dir, words, &variables);
        assert_eq!(ended.code, 0, "{ended:?}");
    }
    assert_fails(
        &check(&dir, &format!("{own} env:ALL"), &variables),
        "env:ALL: it is not a valid key for env:CERT",
    );
    assert_eq!(
        command(&dir, "secrets create second --ca-file env:ALL", &variables).code,
        0
    );
    for words in [
        "tls init --ca-file",
        "tls rotate --ca-file",
        "tls retire --ca-file",
        "secrets create",
    ] {
        let ended = command(&dir, &format!("{words} env:ALL"), &variables);
        assert_fails(&ended, "cannot write to the environment variable ALL");
    }
    let setup = command(
        &dir,
        "setup --dry-run --secrets env:ALL --server-secret-file env:CA",
        &variables,
    );
    assert_fails(
        &setup,
        "--server-secret-file: the units do not get setup's environment",
    );
    let flags = ["--bind", "127.0.0.1:0", "--backup-key-file", "env:ALL"];
    let agent = AgentProcess::launch_wrapped(&["env", &format!("ALL={all}")], dir, &flags);
    assert_eq!(
        agent.get("/v1/info").json()["config"]["backup_key_file"],
        "env:ALL"
    );
}
