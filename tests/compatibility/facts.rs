//! An interface as a set of one-line facts, and the rule by which it may change.

use std::collections::BTreeSet;

pub(super) type Facts = BTreeSet<String>;

/// Separates a subject from a demand that it makes on clients, such as a required field or a possible null.
const DEMAND: &str = " ! ";

pub(super) fn demand(subject: &str, text: &str) -> String {
    format!("{subject}{DEMAND}{text}")
}

pub(super) fn parse(text: &str) -> Facts {
    text.lines().map(str::to_owned).collect()
}

pub(super) fn print(facts: &Facts) -> String {
    facts.iter().map(|fact| format!("{fact}\n")).collect()
}

/// Returns the changes that break a client: a fact that is gone, or a new demand by a subject that was released.
pub(super) fn breaks(released: &Facts, current: &Facts) -> Vec<String> {
    let removed = released.difference(current).filter(|fact| !fact.contains(DEMAND));
    let is_of_released =
        |fact: &&String| fact.split_once(DEMAND).is_some_and(|(of, _)| released.contains(of));
    let demanded = current.difference(released).filter(is_of_released);
    removed
        .map(|fact| format!("removed: {fact}"))
        .chain(demanded.map(|fact| format!("new: {fact}")))
        .collect()
}

#[test]
fn facts_may_only_be_added_and_demands_only_dropped() {
    let released = parse("a\nb\nb ! requires x");
    assert_eq!(breaks(&released, &parse("a\nb\nc\nc ! requires y")), [""; 0]);
    assert_eq!(breaks(&released, &parse("b\nb ! requires y")), ["removed: a", "new: b ! requires y"]);
}
