//! Checks the version and the fixtures against the manual's table of releases.

use std::collections::BTreeSet;

use chronik_core::release::OLDEST_RELEASE;

use super::{directories, golden};

const PAGE: &str = include_str!("../../docs/how-to/upgrade.md");

#[test]
fn version_is_above_every_release() {
    let current = env!("CARGO_PKG_VERSION");

    for (released, _) in releases() {
        assert!(
            numbers(current) > numbers(released),
            "{released} is released, so raise the version {current} in Cargo.toml"
        );
    }
}

#[test]
fn agents_before_the_last_release_are_refused() {
    let (last, _) = releases().last().unwrap();

    assert_eq!(numbers(OLDEST_RELEASE)[..2], numbers(last)[..2]);
}

/// A release that is recorded but not listed would escape the test above.
#[test]
fn recorded_interface_is_that_of_the_last_release() {
    let (_, commit) = releases().last().unwrap();

    assert_eq!(
        directories(&golden("interface")),
        [golden("interface").join(commit)]
    );
}

#[test]
fn state_of_every_release_is_recorded() {
    let folder = golden("state/keyed-record-1");

    // Release 0.1.0 wrote another format.
    let listed = releases().skip(1).map(|(_, commit)| folder.join(commit));

    assert_eq!(BTreeSet::from_iter(directories(&folder)), listed.collect());
}

/// Returns the version and the commit of each release, oldest first.
fn releases() -> impl Iterator<Item = (&'static str, &'static str)> {
    let mut sections = PAGE.split("\n## ");
    let table = sections.find(|it| it.starts_with("Releases")).unwrap();

    let rows = table.lines().skip_while(|line| !line.starts_with("|---"));
    rows.filter_map(|row| {
        let mut cells = row.strip_prefix("| ")?.split(" | ");
        Some((cells.next()?, cells.next()?.trim_matches('`')))
    })
}

/// Returns the major, minor and patch numbers.
fn numbers(version: &str) -> Vec<u32> {
    let parts = version.split(['.', '-']).take(3);
    parts.map(|part| part.parse().unwrap()).collect()
}
