//! Tests configuration reloads: they apply atomically, and each change is logged in one line.

use std::{net::TcpListener, rc::Rc, time::Duration};

use serde_json::{Value, json};

use crate::support::{
    process::{AgentProcess, CliOutput, TestDir, run},
    wait::poll_until,
};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts an agent with the given configuration file contents.
fn start_with_config(file: &str) -> (AgentProcess, Rc<TestDir>) {
    let dir = Rc::new(TestDir::new());
    dir.file("agent.toml", file);
    (
        AgentProcess::launch(
            dir.clone(),
            &["--bind", "127.0.0.1:0", "--config", "DIR/agent.toml"],
        ),
        dir,
    )
}

/// Waits for a line of the log.
#[track_caller]
fn await_log_line(agent: &AgentProcess, text: &str) -> String {
    let find = || {
        let log = agent.log();
        log.lines()
            .find(|line| line.contains(text))
            .map(str::to_owned)
            .ok_or(log)
    };
    poll_until(TIMEOUT, find).0
}

/// Returns the agent's setting for the given flag.
fn setting(agent: &AgentProcess, flag: &str) -> Value {
    let shown = agent.get("/v1/config").json();
    let settings = shown["settings"].as_array().unwrap().clone();
    settings
        .into_iter()
        .find(|setting| setting["flag"] == flag)
        .unwrap()
}

/// A separate task updates the status, so the reload can respond first.
#[track_caller]
fn await_status(agent: &AgentProcess, is_expected: impl Fn(&str) -> bool) {
    poll_until(TIMEOUT, || {
        let body = agent.get("/v1/status").body;
        if is_expected(&body) {
            Ok(())
        } else {
            Err(body)
        }
    });
}

fn own_tags(agent: &AgentProcess) -> Value {
    agent.get("/v1/members").json()["members"][0]["tags"].clone()
}

fn change_tags(agent: &AgentProcess, args: &[&str]) -> CliOutput {
    run([&["tags"], args, &[&agent.http_flag()]].concat())
}

/// Accepted changes to `release` and `rack` outlive the crash. The refused `notes` does not, and `env` comes from the
/// file.
#[test]
fn persistent_tags_override_the_configuration_after_a_crash() {
    let (mut agent, dir) =
        start_with_config("persist-tags = true\n[tag]\nrelease = 'v1'\nrack = '7'\n");
    assert_eq!(change_tags(&agent, &["set", "release=v2"]).code, 0);
    assert_eq!(change_tags(&agent, &["unset", "rack"]).code, 0);
    let too_large = format!("notes={}", "x".repeat(17_000));
    assert_eq!(change_tags(&agent, &["set", &too_large]).code, 1);

    agent.kill();
    dir.file(
        "agent.toml",
        "persist-tags = true\n[tag]\nrelease = 'v3'\nrack = '7'\nenv = 'prod'\n",
    );
    agent.restart();

    assert_eq!(own_tags(&agent), json!({"env": "prod", "release": "v2"}));
}

/// Setting a tag back to its configured value removes the override.
#[test]
fn persistent_tag_follows_the_configuration_once_they_have_agreed() {
    let (mut agent, dir) = start_with_config("persist-tags = true\n[tag]\nrelease = 'v1'\n");
    assert_eq!(change_tags(&agent, &["set", "release=v2"]).code, 0);
    assert_eq!(change_tags(&agent, &["set", "release=v1"]).code, 0);

    agent.kill();
    dir.file("agent.toml", "persist-tags = true\n[tag]\nrelease = 'v3'\n");
    agent.restart();

    assert_eq!(own_tags(&agent), json!({"release": "v3"}));
}

#[test]
fn sighup_applies_reloadable_settings_and_lists_those_needing_restart() {
    let (other, _) = start_with_config("node-name = 'other'");
    let (agent, dir) = start_with_config("node-name = 'box'\nprofile = 'lan'\n[tag]\nzone = 'a'\n");
    let other_addr = other.get("/v1/self").json()["addr"]
        .as_str()
        .unwrap()
        .to_owned();

    let new_config = format!(
        "node-name = 'box'\nprofile = 'wan'\njoin = '{other_addr}'\n[tag]\nzone = 'b'\n[endpoint]\nraft = ':5001'\n"
    );
    dir.file("agent.toml", &new_config);
    agent.signal("HUP");

    assert!(await_log_line(&agent, "--tag is zone=b, and was zone=a").contains(" INFO "));
    let needs_restart = await_log_line(
        &agent,
        "--profile stays lan until a restart, and is wan then: run `systemctl restart",
    );
    assert!(needs_restart.contains(" WARN "), "{needs_restart}");

    // The new seed is contacted immediately, and the other agent sees the updated metadata.
    poll_until(TIMEOUT, || {
        let members = other.get("/v1/members").json();
        let seen = members["members"]
            .as_array()
            .unwrap()
            .iter()
            .find(|member| member["name"] == "box");
        let is_updated = seen.is_some_and(|seen| {
            seen["tags"] == json!({"zone": "b"}) && seen["endpoints"]["raft"] == "127.0.0.1:5001"
        });
        if is_updated {
            Ok(())
        } else {
            Err(members.to_string())
        }
    });

    assert_eq!(setting(&agent, "profile")["after_restart"], json!(["wan"]));
    assert_eq!(setting(&agent, "profile")["values"], json!(["lan"]));

    let tag = setting(&agent, "tag");
    assert!(
        tag["origin"].as_str().unwrap().ends_with("/agent.toml"),
        "{tag}"
    );

    // The new `join` setting has become the only provider.
    assert_eq!(
        agent.get("/v1/discovery").json()["providers"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
}

#[test]
fn settings_name_their_origin_after_a_reload() {
    let dir = TestDir::new();
    let config = dir.file("agent.toml", "[tag]\nzone = 'a'\n");
    let agent = AgentProcess::launch_wrapped(
        &["env", "CHRONIK_AGENT_LOG_LEVEL=info"],
        dir,
        &["--bind", "127.0.0.1:0", "--config", &config],
    );

    agent.dir.file("agent.toml", "[tag]\nzone = 'b'\n");
    assert_eq!(run(["config", "reload", &agent.http_flag()]).code, 0);

    assert_eq!(setting(&agent, "tag")["origin"], config);
    assert_eq!(setting(&agent, "bind")["origin"], "the command line");
    assert_eq!(
        setting(&agent, "log-level")["origin"],
        "CHRONIK_AGENT_LOG_LEVEL"
    );
    assert_eq!(setting(&agent, "role")["origin"], "default");
}

/// Each invalid file also holds a valid change of `zone`, which must not be applied either.
#[test]
fn invalid_config_file_changes_nothing() {
    let (agent, dir) = start_with_config("[tag]\nzone = 'a'\n");

    for (invalid_config, cause) in [
        (
            "tagg = 'x'\n[tag]\nzone = 'b'\n",
            "unknown key `tagg`: did you mean `tag`?",
        ),
        (
            "http-token-file = '/nowhere'\n[tag]\nzone = 'b'\n",
            "--http-token-file /nowhere: cannot be read",
        ),
        (
            "bootstrap-expect = 1\njoin = '10.0.0.1'\n[tag]\nzone = 'b'\n",
            "--bootstrap-expect 1 bootstraps",
        ),
    ] {
        dir.file("agent.toml", invalid_config);
        let reload = run(["config", "reload", &agent.http_flag()]);

        assert_eq!(reload.code, 1, "{cause}: {reload:?}");
        assert_eq!(reload.stdout, "", "{cause}: {reload:?}");
        assert!(reload.stderr.contains(cause), "{cause}: {reload:?}");
        await_log_line(
            &agent,
            "cannot apply the new configuration; keeping the current one: ",
        );
        await_status(&agent, |status| status.contains("config_rejected"));
        assert_eq!(own_tags(&agent), json!({"zone": "a"}), "{cause}");
    }

    // A valid file is applied, and clears the note in the status.
    dir.file("agent.toml", "[tag]\nzone = 'b'\n");
    let output = run(["config", "reload", &agent.http_flag()]);

    assert_eq!(
        output,
        CliOutput::succeeded("--tag is zone=b, and was zone=a\n")
    );
    assert_eq!(own_tags(&agent), json!({"zone": "b"}));
    await_status(&agent, |status| !status.contains("config_rejected"));
    assert_eq!(
        run(["config", "reload", &agent.http_flag()]),
        CliOutput::succeeded("nothing has changed\n")
    );
}

#[test]
fn file_that_would_fail_the_next_start_is_reported_without_a_reload() {
    let (agent, dir) = start_with_config("");
    let report = ["next_start_fails", "unknown key `auto-recovery`"];

    dir.file("agent.toml", "auto-recovery = true\n");

    poll_until(TIMEOUT, || {
        let status = agent.get("/v1/status").body;
        let is_reported = report.iter().all(|text| status.contains(*text));
        if is_reported { Ok(()) } else { Err(status) }
    });

    dir.file("agent.toml", "");

    poll_until(TIMEOUT, || {
        let status = agent.get("/v1/status").body;
        let is_cleared = report.iter().all(|text| !status.contains(*text));
        if is_cleared { Ok(()) } else { Err(status) }
    });
}

/// A running agent's configuration is edited to name a directory as a secret's file. Its status warns without a reload.
#[test]
fn secret_that_is_no_regular_file_would_fail_the_next_start() {
    let agents = ["http-token-file", "encrypt-key-file"].map(|key| {
        let (agent, dir) = start_with_config("");
        dir.file("agent.toml", &format!("{key} = '/usr'\n"));
        agent
    });

    for agent in agents {
        poll_until(TIMEOUT, || {
            let body = agent.get("/v1/status").body;
            if body.contains("next_start_fails") && body.contains("/usr") {
                Ok(())
            } else {
                Err(body)
            }
        });
    }
}

#[test]
fn runtime_tags_override_config_file() {
    let (agent, dir) = start_with_config("profile = 'lan'\n[tag]\nzone = 'a'\nrack = '7'\n");
    // The file is edited but not reloaded. The commands below must not pick up its `wan` or `zone = 'c'`.
    dir.file(
        "agent.toml",
        "profile = 'wan'\n[tag]\nzone = 'c'\nrack = '7'\n",
    );

    let output = run(["tags", "set", "draining=true", "zone=b", &agent.http_flag()]);
    let expected = "--tag is draining=true, rack=7, zone=b, and was rack=7, zone=a\n";
    assert_eq!(
        output,
        CliOutput::succeeded(expected),
        "the changed file is not read"
    );

    assert_eq!(run(["tags", "unset", "rack", &agent.http_flag()]).code, 0);
    assert_eq!(own_tags(&agent), json!({"draining": "true", "zone": "b"}));
    let origin_of_runtime_changes = "said to the running agent";
    assert_eq!(setting(&agent, "tag")["origin"], origin_of_runtime_changes);
}

#[test]
fn log_level_can_be_changed_at_runtime_and_restored() {
    let dir = TestDir::new();
    let config = dir.file("agent.toml", "");
    let agent = AgentProcess::launch_wrapped(
        &["env", "CHRONIK_AGENT_LOG_LEVEL=info"],
        dir,
        &["--bind", "127.0.0.1:0", "--config", &config],
    );
    assert_eq!(
        setting(&agent, "log-level")["origin"],
        "CHRONIK_AGENT_LOG_LEVEL"
    );
    // The command must also work while the file has a change that has not been reloaded.
    agent.dir.file("agent.toml", "profile = 'wan'\n");
    let set_level = |level: &str| run(["config", "set", "--log-level", level, &agent.http_flag()]);

    assert_eq!(set_level("info,chronik_agent::http=trace").code, 0);
    // The agent prints the most specific directive first.
    await_log_line(
        &agent,
        "--log-level is chronik_agent::http=trace,info, and was ",
    );

    let wrong = set_level("loud");
    assert_eq!(wrong.code, 1, "{}", wrong.stderr);
    assert!(
        wrong
            .stderr
            .contains("--log-level \"loud\" has an invalid level `loud`"),
        "{}",
        wrong.stderr
    );

    // `configured` returns to the level that the agent started with, which came from a variable.
    assert_eq!(set_level("configured").code, 0);
    let shown = run(["config", "show", &agent.http_flag()]).stdout;
    let mut rows = shown.lines().filter(|row| row.starts_with("log-level "));
    assert!(
        rows.any(|row| row.ends_with("CHRONIK_AGENT_LOG_LEVEL")),
        "{shown}"
    );
}

#[test]
fn new_token_applies_after_reload() {
    const OLD_TOKEN: &str = "0123456789abcdef";
    const NEW_TOKEN: &str = "fedcba9876543210";
    // A join without addresses is a bad request, which the agent says only once it has accepted the token.
    const TOKEN_ACCEPTED: u16 = 400;
    const TOKEN_REFUSED: u16 = 401;

    let dir = Rc::new(TestDir::new());
    let write_token = |token: &str| dir.private_file("token", &format!("{token}\n"));
    let file = write_token(OLD_TOKEN);
    let flags = ["--bind", "127.0.0.1:0", "--http-token-file", &file];
    let agent = AgentProcess::launch(dir.clone(), &flags);
    let join = |token: &str| {
        let head = format!(
            "POST /v1/join HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nAuthorization: Bearer {token}\r\n"
        );
        agent.send(&head, r#"{"addrs":[]}"#).status()
    };
    assert_eq!(join(OLD_TOKEN), TOKEN_ACCEPTED);
    assert_eq!(join(NEW_TOKEN), TOKEN_REFUSED);

    write_token(NEW_TOKEN);
    agent.signal("HUP");

    poll_until(TIMEOUT, || match join(NEW_TOKEN) {
        TOKEN_ACCEPTED => Ok(()),
        status => Err(status.to_string()),
    });
    assert_eq!(join(OLD_TOKEN), TOKEN_REFUSED);
}

#[test]
fn local_address_decides_a_check_and_is_not_announced() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let open = listener.local_addr().unwrap().port();
    let (agent, _dir) = start_with_config(&format!(
        "endpoint = ['inner=:1', 'outer=:{open}']
         endpoint-check = ['inner=tcp address=127.0.0.1:{open}', 'outer=tcp address=127.0.0.1:1']"
    ));

    let expected = json!({"inner": "passing", "outer": "failing"});
    poll_until(TIMEOUT, || {
        let found = agent.get("/v1/members").json()["members"][0]["checks"].clone();
        (found == expected).then_some(()).ok_or(found.to_string())
    });

    assert_eq!(own_tags(&agent)["chronik.check_specs"], Value::Null);
}

/// Only `open` accepts connections, and it never responds.
#[test]
fn checks_reload_with_their_endpoints() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let open = listener.local_addr().unwrap().port();
    let (agent, dir) = start_with_config(&format!(
        "endpoint = ['web=:{open}', 'old=:1', 'moved=:{open}']
         endpoint-check = ['web=tcp', 'old=tcp', 'moved=tcp']"
    ));
    let checks = || agent.get("/v1/members").json()["members"][0]["checks"].clone();
    let await_checks = |expected: Value| {
        poll_until(TIMEOUT, || match checks() {
            found if found == expected => Ok(()),
            found => Err(found.to_string()),
        });
    };
    let reload = |file: String| {
        dir.file("agent.toml", &file);
        assert_eq!(run(["config", "reload", &agent.http_flag()]).code, 0);
    };
    await_checks(json!({"web": "passing", "old": "failing", "moved": "passing"}));

    reload(format!(
        "endpoint = ['web=:1', 'new=:{open}', 'moved=:1']
         endpoint-check = ['web=tcp port={open}', 'new=http:/up?key=x timeout=30s', 'moved=tcp']"
    ));

    let at_once = checks();
    assert_eq!(
        [&at_once["web"], &at_once["new"], &at_once["moved"]],
        ["passing", "failing", "failing"]
    );
    let expected = json!({"web": "passing", "new": "failing", "moved": "failing"});
    await_checks(expected.clone());
    assert_eq!(
        own_tags(&agent)["chronik.check_specs"],
        format!("new=http,timeout=30000 web=tcp,port={open}")
    );
    assert!(
        !run(["members", &agent.http_flag()])
            .stdout
            .contains("check_specs")
    );
    assert_eq!(change_tags(&agent, &["set", "release=v2"]).code, 0);
    assert_eq!(checks(), expected);

    reload(format!(
        "endpoint = ['new=:{open}']\nendpoint-check = ['new=tcp']"
    ));

    await_checks(json!({"new": "passing"}));
    assert_eq!(own_tags(&agent)["chronik.check_specs"], Value::Null);
}

#[test]
fn consul_and_serf_keys_are_refused_with_a_tip() {
    let (agent, dir) = start_with_config("node-name = 'box'");
    for (file, tip) in [
        ("server = false", "observer"),
        ("event_handlers = ['x']", "did you mean `on`?"),
    ] {
        dir.file("agent.toml", file);

        let refused = run(["config", "reload", &agent.http_flag()]);

        assert!(refused.stderr.contains(tip), "{refused:?}");
    }
}

#[test]
fn endpoint_with_a_wildcard_address_gets_a_warning() {
    let (agent, _dir) = start_with_config("endpoint = ['web=0.0.0.0:8080']");

    await_log_line(&agent, "write web=:8080");
}
