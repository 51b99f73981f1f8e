//! Tests the documented owners and modes of secret files, with the agent and the server as different users.

use std::{
    fs,
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    process::Command,
};

use crate::{
    agent::secret_sources::{ADMIN_KEY, CHRONIK, TOKEN, assert_fails},
    support::process::{AgentProcess, CliOutput, TestDir, agent_command},
};

/// The agent and `chronik-agent exec`, which launches the server, run as different users. `exec` must read the agent's
/// API token and the server's admin key, which works only while its group may read those files.
#[test]
#[ignore = "needs root and other programs: tests/run --all"]
fn agent_and_server_share_files_as_different_users() {
    const AGENT: u32 = 65_532;
    const SERVER: u32 = 1001;
    const ROOT: u32 = 0;
    super::require_root();
    let dir = TestDir::new();
    let set_access = |name: &str, owner, group, mode| {
        std::os::unix::fs::chown(dir.0.join(name), Some(owner), Some(group)).unwrap();
        fs::set_permissions(dir.0.join(name), fs::Permissions::from_mode(mode)).unwrap();
    };

    // These users cannot enter root's directories.
    let program = dir.0.join("program");
    fs::copy(agent_command().get_program(), &program).unwrap();
    set_access(".", AGENT, SERVER, 0o775);

    // The agent owns the secrets, and the server's group may read them. The fake server prints its key.
    for (name, text) in [("secret", ADMIN_KEY), ("token", TOKEN)] {
        dir.file(name, text);
        set_access(name, AGENT, SERVER, 0o640);
    }
    dir.file("server", "echo \"$CHRONIK_ADMIN_API_KEY\" \"$@\"");
    set_access("server", ROOT, ROOT, 0o644);

    // `shift` drops the path of the original binary, and `DIR` stands for the test's directory.
    let run_as_agent = format!(
        "shift; exec setpriv --reuid={AGENT} --regid={AGENT} --clear-groups DIR/program \"$@\""
    );
    let flags = [
        "--server-secret-file",
        "DIR/secret",
        "--http-token-file",
        "DIR/token",
    ];
    let single_chronik_server_flags = CHRONIK;
    let agent = AgentProcess::launch_wrapped(
        &["sh", "-c", &run_as_agent, "sh"],
        dir,
        &[&single_chronik_server_flags[..], &flags].concat(),
    );
    let launch_server_as = |user: u32| -> CliOutput {
        let mut command = Command::new(&program);
        command.uid(user).gid(user);
        command.current_dir(&agent.dir.0).args([
            "exec",
            &agent.http_flag(),
            "--http-token-file=token",
        ]);
        command
            .args(["--timeout=30s", "--attest=data", "--", "sh", "server"])
            .output()
            .unwrap()
            .into()
    };

    // Both the server's user and root can launch the server with the key.
    for user in [SERVER, ROOT] {
        let started = launch_server_as(user);
        assert!(started.stdout.starts_with(ADMIN_KEY), "{user}: {started:?}");
    }

    // Without the group's permission the launch fails, and the error gives the remedy.
    for name in ["secret", "token"] {
        fs::set_permissions(agent.dir.0.join(name), fs::Permissions::from_mode(0o600)).unwrap();
        assert_fails(
            &launch_server_as(SERVER),
            "give it mode 0640, the agent's user as its owner and a group of the",
        );
    }
}
