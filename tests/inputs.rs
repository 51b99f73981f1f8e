//! Tests untidy files, flags and variables: each must give the same result as clean input, or a short error that names
//! the cause.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use chronik_agent::config::FLAGS;

use crate::running::{Agent, Dir, Ended, program, run};

const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// `--check` in `dir`, which is also the home directory. The variables are defaults that flags override.
fn check(dir: &Dir, words: &str) -> Command {
    let mut command = program();
    command.current_dir(&dir.0).env("HOME", &dir.0).arg("--check").args(words.split_whitespace());
    command.envs([
        ("CHRONIK_AGENT_BIND", "127.0.0.1:0"),
        ("CHRONIK_AGENT_HTTP", "127.0.0.1:0"),
        ("CHRONIK_AGENT_STATE_DIR", "state"),
    ]);
    command
}

fn ended(command: &mut Command) -> Ended {
    command.output().unwrap().into()
}

#[track_caller]
fn plan(command: &mut Command) -> String {
    let Ended { code, out, error } = ended(command);
    assert_eq!((code, error.as_str()), (0, ""), "{command:?}");
    out
}

#[track_caller]
fn assert_rejected(command: &mut Command, cause: &str) {
    let Ended { code, error, .. } = ended(command);
    assert!(code == 64 && error.contains(cause) && error.len() < 8192, "{command:?}: {code} {error}");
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
fn every_file_may_have_any_common_encoding_and_line_ending() {
    let dir = Dir::new();
    let key = format!("# current\n{}", run(["keygen"]).out);
    for (words, text) in [
        ("--config input", "cluster = 'blue'\n[tag]\nzone = 'a'\n"),
        ("--encrypt-key-file input", &key),
        ("--http-token-file input", &format!("{TOKEN}\n")),
        ("--server etcd --server-secret-file input", "root:password\n"),
    ] {
        let path = dir.private("input", text);
        let expected = plan(&mut check(&dir, words));
        for variant in variants(text) {
            fs::write(&path, &variant).unwrap();
            assert_eq!(plan(&mut check(&dir, words)), expected, "{variant:?}");
        }
    }
}

#[test]
fn the_api_takes_a_token_and_a_body_with_a_byte_order_mark() {
    let dir = Dir::new();
    let agent =
        Agent::start(&["--http-token-file", &dir.private("token", &format!("\u{feff}{TOKEN}\r\n\r\n"))]);
    let head = format!(
        "POST /v1/config/set HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nAuthorization: Bearer {TOKEN}\r\n"
    );
    assert_eq!(agent.send(&head, "\u{feff}{\"tags\": {\"zone\": \"a\"}}\r\n").status(), 200);
    dir.private("client", TOKEN);
    let mut client = program();
    client.args(["tags", "set", "rack=7", &agent.at(), "-http-token-file=~/client"]).env("HOME", &dir.0);
    assert_eq!(ended(&mut client).code, 0);
    let tags = &agent.get("/v1/members").json()["members"][0]["tags"];
    assert_eq!(*tags, serde_json::json!({"rack": "7", "zone": "a"}));
}

#[test]
fn check_opens_every_file() {
    let dir = Dir::new();
    fs::create_dir(dir.0.join("mounted")).unwrap();
    fs::File::options().write(true).open(dir.private("huge", "")).unwrap().set_len(1 << 30).unwrap();
    let flags = FLAGS.iter().map(|flag| flag.name).filter(|name| name.ends_with("-file"));
    let flags =
        flags.filter(|name| cfg!(feature = "tls") || !name.starts_with("server-") || name.contains("secret"));
    for flag in flags.chain(["config"]) {
        for (file, cause) in [("absent", "No such file"), ("mounted", "a directory"), ("huge", "larger than")]
        {
            let words = match flag {
                "server-cert-file" | "server-key-file" => {
                    format!("--server-cert-file ~/{file} --server-key-file ~/{file}")
                }
                _ => format!("--{flag} ~/{file}"),
            };
            let Ended { code, error, .. } = ended(&mut check(&dir, &words));
            let named = format!("--{flag} {}/{file}", dir.0.display());
            let is_named = error.lines().any(|line| line.contains(&named) && line.contains(cause));
            assert!(code == 64 && is_named, "{words}: {error}");
        }
    }
    dir.file("public", "password");
    fs::set_permissions(dir.0.join("public"), fs::Permissions::from_mode(0o644)).unwrap();
    dir.private("password", "password");
    dir.file("members", "#!/bin/sh\n");
    for (words, cause) in [
        ("--config /dev/zero", "larger than the limit of 256 KiB"),
        ("--encrypt-key-file /dev/zero", "a device, not a file"),
        ("--server redis --server-secret-file public", "mode 0644"),
        ("--server etcd --server-secret-file password", "USER:PASSWORD"),
        ("--server hooks=~/", "members is not executable"),
        (&format!("--cluster {}", "a".repeat(50_000)), "is not a valid cluster name"),
        (&format!("--retry-join {}", "a".repeat(50_000)), "is not a valid host name"),
        (&format!("--tag a={}", "a".repeat(50_000)), "shorten the tags"),
    ] {
        assert_rejected(&mut check(&dir, words), cause);
    }
    if cfg!(feature = "file") {
        assert_rejected(check(&dir, "--retry-join").arg("provider=file path=~/absent"), "No such file");
    }
}

#[test]
fn other_spellings_of_flags_and_variables_give_the_same_plan() {
    let dir = Dir::new();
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
fn a_flag_of_consul_is_rejected_with_its_equivalent() {
    for (words, equivalent) in [
        ("health -http-addr=127.0.0.1:1", "'--http ADDR:PORT'"),
        ("keys list -token-file /t", "'--http-token-file FILE'"),
        ("-data-dir /d", "'--state-dir DIR'"),
    ] {
        assert_rejected(program().args(words.split(' ')), equivalent);
    }
}

#[test]
fn state_in_a_directory_literally_named_tilde_stays_in_use() {
    let dir = Dir::new();
    let state = || plan(&mut check(&dir, "--state-dir=~/state"));
    assert!(state().contains(&format!("state       {}/state\n", dir.0.display())));
    fs::create_dir_all(dir.0.join("~/state")).unwrap();
    assert!(state().contains("state       ~/state\n"));
}

#[test]
fn the_example_configuration_is_safe_to_append_to() {
    let dir = Dir::new();
    let example = include_str!("../deploy/chronik-agent.toml");
    dir.file("agent.toml", &format!("{example}encrypt-key-file = '{}'\n", dir.group_key()));
    let plan = plan(&mut check(&dir, "--config agent.toml"));
    assert!(plan.contains("encryption  keys ") && plan.contains("tags        zone=a\n"), "{plan}");
}

#[test]
fn check_fails_for_an_address_of_another_host() {
    let Ended { code, error, .. } = ended(&mut check(&Dir::new(), "--bind 192.0.2.1"));
    assert!(code == 1 && error.contains("this host has no such address"), "{error}");
}

#[test]
fn check_only_warns_about_what_may_be_intended() {
    let dir = Dir::new();
    for (words, variable, warning) in [
        ("--config /dev/null", "OTHER", "the file is empty"),
        ("", "CHRONIK_AGENT_BIN", "CHRONIK_AGENT_BIN (did you mean `CHRONIK_AGENT_BIND`?)"),
    ] {
        let Ended { code, error, .. } = ended(check(&dir, words).env(variable, "x"));
        assert!(
            code == 0 && error.starts_with("chronik-agent: warning: ") && error.contains(warning),
            "{error}"
        );
    }
}
