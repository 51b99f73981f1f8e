//! Tests `provider=file` with files that editors, programs and Kubernetes replace between polls.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use chronik_providers::{Discover, DiscoverError, FailureKind, Spec};

use crate::example_process::{ONE_POLL, discover};

/// Creates an empty directory private to this test.
fn temp_folder(name: &str) -> PathBuf {
    let path =
        Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("file-{name}-{}", std::process::id()));
    fs::create_dir_all(&path).unwrap();
    path
}

fn provider(path: &Path, keys: &str) -> Box<dyn Discover> {
    let spec = format!("provider=file path=\"{}\" {keys}", path.display());
    Spec::parse(&spec).unwrap().connect(7946).unwrap()
}

async fn poll_addrs(provider: &dyn Discover) -> Vec<String> {
    provider
        .discover()
        .await
        .unwrap()
        .addrs
        .iter()
        .map(ToString::to_string)
        .collect()
}

async fn poll_error(provider: &dyn Discover) -> DiscoverError {
    provider.discover().await.unwrap_err()
}

#[tokio::test]
async fn rereads_replaced_file() {
    let folder = temp_folder("replaced");
    let path = folder.join("seeds");
    let next = folder.join("next");
    let provider = provider(&path, "");

    // The file does not exist yet.
    let error = poll_error(provider.as_ref()).await;
    let missing = format!(
        "file: {} cannot be read: No such file or directory (os error 2)",
        path.display()
    );
    assert_eq!(error.to_string(), missing);
    assert_eq!(error.kind, FailureKind::Unavailable);

    fs::write(&path, "10.0.0.1 # the first\n").unwrap();
    assert_eq!(poll_addrs(provider.as_ref()).await, ["10.0.0.1:7946"]);

    fs::write(&next, "10.0.0.1\n10.0.0.2:1\n").unwrap();
    fs::rename(&next, &path).unwrap();
    assert_eq!(
        poll_addrs(provider.as_ref()).await,
        ["10.0.0.1:7946", "10.0.0.2:1"]
    );

    // An editor truncates a file before writing it, so an empty file is an error instead of an empty list.
    fs::write(&path, "").unwrap();
    let empty = format!("file: {} lists no address", path.display());
    assert_eq!(poll_error(provider.as_ref()).await.to_string(), empty);

    fs::write(&path, "[]").unwrap();
    assert_eq!(
        poll_addrs(provider.as_ref()).await,
        Vec::<String>::new(),
        "a list that is empty on purpose"
    );
}

/// Simulates a ConfigMap update: the kubelet swaps a directory symlink, which replaces the file atomically.
#[tokio::test]
async fn follows_config_map_symlink_swap() {
    let folder = temp_folder("config-map");
    for (version, addr) in [("v1", "10.0.0.1"), ("v2", "10.0.0.2")] {
        fs::create_dir_all(folder.join(version)).unwrap();
        fs::write(
            folder.join(version).join("seeds.json"),
            format!("[{{\"targets\": [\"{addr}:9100\"]}}]"),
        )
        .unwrap();
    }
    let point_symlink = |name: &str, target: &str| {
        let _ = fs::remove_file(folder.join("new"));
        std::os::unix::fs::symlink(target, folder.join("new")).unwrap();
        fs::rename(folder.join("new"), folder.join(name)).unwrap();
    };

    point_symlink("..data", "v1");
    point_symlink("seeds.json", "..data/seeds.json");
    // The spec's port replaces the one in the file.
    let provider = provider(&folder.join("seeds.json"), "port=7946");
    assert_eq!(poll_addrs(provider.as_ref()).await, ["10.0.0.1:7946"]);

    point_symlink("..data", "v2");
    assert_eq!(poll_addrs(provider.as_ref()).await, ["10.0.0.2:7946"]);
}

#[tokio::test]
async fn reports_unreadable_or_invalid_file() {
    let temp = tempfile::tempdir().unwrap();
    let folder = temp.path().to_owned();
    let device = PathBuf::from("/dev/null");

    let pipe = folder.join("pipe");
    let mkfifo = Command::new("mkfifo").arg(&pipe).status().unwrap();
    assert!(mkfifo.success());

    let oversized = folder.join("oversized");
    fs::write(&oversized, "x".repeat(4 * 1024 * 1024 + 1)).unwrap();

    let binary = folder.join("binary");
    fs::write(&binary, b"\x7fELF\xff").unwrap();

    for (path, cause) in [
        (folder, "it is a directory, not a file"),
        (device, "it is a device, not a file"),
        (pipe, "it is a pipe, not a file"),
        (oversized, "it is larger than the limit of 4 MiB"),
        (binary, "line 1 is not valid UTF-8; save it as UTF-8"),
    ] {
        let error = provider(&path, "").discover().await.unwrap_err();

        assert_eq!(
            error.message,
            format!("{} cannot be read: {cause}", path.display())
        );
    }
}

#[tokio::test]
async fn invalid_entry_is_only_a_warning_if_another_is_valid() {
    let path = temp_folder("invalid-entry").join("seeds");
    fs::write(&path, "10.0.0.1\n10.0.0.2:http\n").unwrap();

    let seeds = provider(&path, "").discover().await.unwrap();

    let warning = "line 2: `10.0.0.2:http` has a bad port: a port is a number from 1 to 65535";
    assert_eq!(seeds.addrs, ["10.0.0.1:7946".parse().unwrap()]);
    assert_eq!(seeds.warnings, [warning]);
}

#[test]
fn discover_example_prints_addresses_from_file() {
    let path = temp_folder("shown").join("seeds");
    fs::write(&path, "10.0.0.1\n").unwrap();

    let output = discover(
        &format!("provider=file path={}", path.display()),
        ONE_POLL,
        &[],
    );

    assert_eq!(output.code, 0);
    assert_eq!(output.addrs, ["10.0.0.1:7946"]);
}

#[test]
fn check_reports_invalid_entries_without_a_poll() {
    let path = temp_folder("check").join("seeds");
    let spec = Spec::parse(&format!("provider=file path=\"{}\"", path.display())).unwrap();
    let bad_port = "line 2: `b:0` has a bad port: a port is a number from 1 to 65535";

    for (document, expected) in [
        ("a\n", vec![]),
        ("a\nb:0\n", vec![bad_port]),
        ("", vec!["lists no address"]),
    ] {
        fs::write(&path, document).unwrap();

        assert_eq!(spec.check_files().unwrap(), expected, "{document}");
    }
}
