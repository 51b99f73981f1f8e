//! Tests `provider=file`: running agents discover an agent that is added to the file.

use std::{fs, time::Duration};

use crate::{
    awaiting::within,
    cluster::{addrs, all_say, start},
    running::Dir,
};

#[test]
fn a_file_that_is_replaced_brings_a_member() {
    let (addrs, dir) = (addrs(2).0, Dir::new());
    let path = dir.file("seeds", &addrs[0]);
    let spec = format!("provider=file path={path}");
    let a = start("a", &addrs[0], &["--retry-join", &spec, "--bootstrap-expect", "2"]);
    // `b` has no seeds: only `a` can find it.
    let b = start("b", &addrs[1], &[]);
    assert_eq!(all_say([&a], &[("a", "alive")]), Ok(()));
    fs::rename(dir.file("next", &addrs.join("\n")), &path).unwrap();
    within(Duration::from_secs(20), || all_say([&a, &b], &[("a", "alive"), ("b", "alive")]));
}
