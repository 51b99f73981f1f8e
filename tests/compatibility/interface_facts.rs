//! An interface as a set of one-line facts, and the rule by which it may change.

use std::collections::BTreeSet;

pub(super) type InterfaceFacts = BTreeSet<String>;

/// Separates a subject from a demand that it makes on clients, such as a required field or a possible null.
const REQUIREMENT_SEPARATOR: &str = " ! ";

pub(super) fn format_requirement(subject: &str, text: &str) -> String {
    format!("{subject}{REQUIREMENT_SEPARATOR}{text}")
}

pub(super) fn parse(text: &str) -> InterfaceFacts {
    text.lines().map(str::to_owned).collect()
}

pub(super) fn print(facts: &InterfaceFacts) -> String {
    facts.iter().map(|fact| format!("{fact}\n")).collect()
}

/// Returns the changes that break a client: a fact that is gone, or a new demand by a subject that was released.
pub(super) fn breaking_changes(released: &InterfaceFacts, current: &InterfaceFacts) -> Vec<String> {
    let removed = released
        .difference(current)
        .filter(|fact| !fact.contains(REQUIREMENT_SEPARATOR));
    let is_of_released = |fact: &&String| {
        fact.split_once(REQUIREMENT_SEPARATOR)
            .is_some_and(|(of, _)| released.contains(of))
    };
    let demanded = current.difference(released).filter(is_of_released);
    removed
        .map(|fact| format!("removed: {fact}"))
        .chain(demanded.map(|fact| format!("new: {fact}")))
        .collect()
}

/// An interface has one fact per line. `b ! requires x` is a demand that the subject `b` makes on clients.
#[test]
fn facts_may_only_be_added_and_requirements_only_dropped() {
    let released = parse("a\nb\nb ! requires x");

    // `b` drops its demand. `c` may make one, because no released client uses it.
    let compatible = parse("a\nb\nc\nc ! requires y");
    assert_eq!(breaking_changes(&released, &compatible), [""; 0]);

    let incompatible = parse("b\nb ! requires y");
    assert_eq!(
        breaking_changes(&released, &incompatible),
        ["removed: a", "new: b ! requires y"]
    );
}
