//! Tests `provider=file`: running agents discover an agent that is added to the file.

use std::{fs, time::Duration};

use crate::support::{
    cluster::{addrs, all_list_members, start},
    process::TestDir,
    wait::poll_until,
};

#[test]
fn replacing_seeds_file_discovers_new_member() {
    let (addrs, dir) = (addrs(2).0, TestDir::new());
    let path = dir.file("seeds", &addrs[0]);
    let spec = format!("provider=file path={path}");
    let a = start(
        "a",
        &addrs[0],
        &["--retry-join", &spec, "--bootstrap-expect", "2"],
    );
    // `b` has no seeds: only `a` can find it.
    let b = start("b", &addrs[1], &[]);
    assert_eq!(all_list_members([&a], &[("a", "alive")]), Ok(()));
    fs::rename(dir.file("next", &addrs.join("\n")), &path).unwrap();
    poll_until(Duration::from_secs(20), || {
        all_list_members([&a, &b], &[("a", "alive"), ("b", "alive")])
    });
}
