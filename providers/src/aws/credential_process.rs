//! Runs a profile's `credential_process`, a command that prints credentials. On timeout, the command and all its child
//! processes are killed.

use std::{process::Stdio, time::Duration};

use aws_sdk_ec2::{
    config::Credentials,
    primitives::{DateTime, DateTimeFormat},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    time::timeout,
};

use crate::process_group::ShellProcessGroup;

/// Timeout for the command. It leaves enough of a 15 s poll for the EC2 calls.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(8);

/// Maximum number of bytes read from the command's output. Credentials take a few thousand at most.
const MAX_OUTPUT: u64 = 64 * 1024;

/// Runs the command and parses the credentials that it prints.
///
/// # Errors
/// Returns a message that is meant to follow the command's name. It never includes the command's output, which may be
/// secret.
pub(crate) async fn run(command: &str) -> Result<Credentials, String> {
    run_with_timeout(command, PROCESS_TIMEOUT).await
}

async fn run_with_timeout(command: &str, limit: Duration) -> Result<Credentials, String> {
    // Dropping the group kills its processes.
    let mut group = ShellProcessGroup::start(command, Stdio::null())
        .map_err(|e| format!("cannot be started: {e}"))?;

    match timeout(limit, wait_for_credentials(&mut group)).await {
        Ok(result) => result,
        Err(_) => Err(format!(
            "printed no credentials within {limit:?} and was killed"
        )),
    }
}

/// Reads the command's output, and parses it once the command has exited successfully.
async fn wait_for_credentials(group: &mut ShellProcessGroup) -> Result<Credentials, String> {
    let shell = &mut group.0;
    let output = read(shell.stdout.take())
        .await
        .map_err(|e| format!("cannot be read: {e}"))?;

    let status = shell
        .wait()
        .await
        .map_err(|e| format!("cannot be waited for: {e}"))?;
    if !status.success() {
        return Err(format!(
            "failed ({status}); run it by hand to see why (its output is not logged because it may \
             contain secrets)"
        ));
    }

    parse(&output)
}

async fn read(output: Option<impl AsyncRead + Unpin>) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(output) = output {
        output.take(MAX_OUTPUT).read_to_end(&mut bytes).await?;
    }
    Ok(bytes)
}

/// Parses `{"Version": 1, "AccessKeyId": …, "SecretAccessKey": …, "SessionToken": …, "Expiration": …}`.
fn parse(output: &[u8]) -> Result<Credentials, String> {
    let json: serde_json::Value = serde_json::from_slice(output).map_err(|e| {
        format!(
            "printed invalid JSON: line {}, column {}",
            e.line(),
            e.column()
        )
    })?;
    if json["Version"] != 1 {
        return Err("printed no `\"Version\": 1`".to_owned());
    }

    let optional = |key: &str| json[key].as_str().filter(|text| !text.is_empty());
    let required = |key: &str| optional(key).ok_or_else(|| format!("printed no `{key}`"));
    let expiry = match optional("Expiration") {
        Some(text) => Some(parse_time(text).ok_or("printed an invalid `Expiration` time")?),
        None => None,
    };

    Ok(Credentials::new(
        required("AccessKeyId")?,
        required("SecretAccessKey")?,
        optional("SessionToken").map(str::to_owned),
        expiry,
        "credential_process",
    ))
}

/// Parses an RFC 3339 time.
fn parse_time(text: &str) -> Option<std::time::SystemTime> {
    let time = DateTime::from_str(text, DateTimeFormat::DateTimeWithOffset).ok()?;
    time.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG_TIMEOUT: Duration = Duration::from_secs(30);

    async fn error(command: &str) -> String {
        run_with_timeout(command, LONG_TIMEOUT).await.unwrap_err()
    }

    #[tokio::test]
    async fn parses_printed_credentials() {
        let printed = r#"{"Version":1,"AccessKeyId":"a","SecretAccessKey":"b","SessionToken":"c","Expiration":"2030-01-02T03:04:05Z"}"#;
        let credentials = run_with_timeout(&format!("echo '{printed}'"), LONG_TIMEOUT)
            .await
            .unwrap();
        assert_eq!(
            (credentials.access_key_id(), credentials.secret_access_key()),
            ("a", "b")
        );
        assert_eq!(credentials.session_token(), Some("c"));
        let expiry = credentials
            .expiry()
            .unwrap()
            .duration_since(std::time::UNIX_EPOCH)
            .unwrap();
        assert_eq!(expiry.as_secs(), 1_893_553_445);
    }

    #[tokio::test]
    async fn errors_name_the_cause_without_leaking_secrets() {
        let secret = "wJalrXUtnFEMI";
        for (command, message) in [
            (format!("echo {secret} >&2; exit 3"), "failed (exit status: 3)"),
            (format!("echo {secret}"), "printed invalid JSON: line 1, column 1"),
            ("echo '{}'".to_owned(), "printed no `\"Version\": 1`"),
            (
                format!("echo '{{\"Version\":1,\"SecretAccessKey\":\"{secret}\"}}'"),
                "printed no `AccessKeyId`",
            ),
            (
                "echo '{\"Version\":1,\"AccessKeyId\":\"a\",\"SecretAccessKey\":\"b\",\"Expiration\":\"x\"}'"
                    .to_owned(),
                "printed an invalid `Expiration` time",
            ),
            ("yes".to_owned(), "failed ("),
        ] {
            let error = error(&command).await;
            assert!(error.starts_with(message) && !error.contains(secret), "{command}: {error}");
        }
    }

    /// Counts the processes whose command line contains `mark`.
    fn count_processes(mark: &str) -> usize {
        let entries = std::fs::read_dir("/proc").unwrap().map_while(Result::ok);
        let lines = entries.filter_map(|entry| std::fs::read(entry.path().join("cmdline")).ok());
        lines
            .filter(|line| String::from_utf8_lossy(line).contains(mark))
            .count()
    }

    /// Waits until no process has `mark` in its command line. A killed process disappears only when its parent reaps
    /// it.
    async fn wait_for_processes_to_exit(mark: &str) {
        let gone = async {
            while count_processes(mark) > 0 {
                tokio::task::yield_now().await;
            }
        };
        timeout(LONG_TIMEOUT, gone)
            .await
            .unwrap_or_else(|_| panic!("{} are left", count_processes(mark)));
    }

    #[tokio::test]
    async fn timeout_kills_command_and_its_children() {
        let mark = format!("86{}", std::process::id());
        let command = format!("sleep {mark} & sleep {mark}; true");
        let error = run_with_timeout(&command, Duration::from_millis(200))
            .await
            .unwrap_err();
        assert_eq!(error, "printed no credentials within 200ms and was killed");
        wait_for_processes_to_exit(&mark).await;
    }

    #[tokio::test]
    async fn cancellation_kills_command_and_its_children() {
        let mark = format!("87{}", std::process::id());
        let command = format!("sleep {mark} & sleep {mark}; true");
        let run = run_with_timeout(&command, LONG_TIMEOUT);
        assert!(timeout(Duration::from_millis(200), run).await.is_err());
        wait_for_processes_to_exit(&mark).await;
    }
}
