//! Tests `provider=file` with files that editors, programs and Kubernetes replace between polls.

use std::{
    fs,
    path::{Path, PathBuf},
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
    for (version, addr) in [("1", "10.0.0.1"), ("2", "10.0.0.2")] {
        fs::create_dir_all(folder.join(version)).unwrap();
        fs::write(
            folder.join(version).join("seeds.json"),
            format!("[{{\"targets\": [\"{addr}:9100\"]}}]"),
        )
        .unwrap();
    }
    let link = |to: &str, name: &str| {
        let _ = fs::remove_file(folder.join("new"));
        std::os::unix::fs::symlink(to, folder.join("new")).unwrap();
        fs::rename(folder.join("new"), folder.join(name)).unwrap();
    };

    link("1", "..data");
    link("..data/seeds.json", "seeds.json");
    let provider = provider(&folder.join("seeds.json"), "port=7946");
    assert_eq!(poll_addrs(provider.as_ref()).await, ["10.0.0.1:7946"]);

    link("2", "..data");
    assert_eq!(poll_addrs(provider.as_ref()).await, ["10.0.0.2:7946"]);
}

#[tokio::test]
async fn reports_unreadable_or_invalid_file() {
    let folder = temp_folder("told");
    let path = folder.join("seeds");
    let assert_fails = async |path: &Path, fault: &str| {
        let error = poll_error(provider(path, "").as_ref()).await;
        assert_eq!(error.message, format!("{} {fault}", path.display()));
    };

    assert_fails(&folder, "cannot be read: it is a directory, not a file").await;

    // Reading a pipe without a writer would block a thread forever, and a device may never reach end of file.
    assert_fails(
        Path::new("/dev/null"),
        "cannot be read: it is a device, not a file",
    )
    .await;

    fs::write(&path, "x".repeat((4 << 20) + 1)).unwrap();
    assert_fails(
        &path,
        "cannot be read: it is larger than the limit of 4 MiB",
    )
    .await;

    fs::write(&path, b"\x7fELF\xff").unwrap();
    assert_fails(
        &path,
        "cannot be read: line 1 is not valid UTF-8; save it as UTF-8",
    )
    .await;

    // One invalid entry beside a valid one is only a warning.
    fs::write(&path, "10.0.0.1\n10.0.0.2:http\n").unwrap();
    let seeds = provider(&path, "").discover().await.unwrap();
    let warning = "line 2: `10.0.0.2:http` has a bad port: a port is a number from 1 to 65535";
    assert_eq!(seeds.addrs.len(), 1);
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
