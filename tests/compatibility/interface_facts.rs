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

/// An interface is a list of what it offers, one fact per line. After ` ! ` comes a demand on the clients.
#[test]
fn facts_may_only_be_added_and_requirements_only_dropped() {
    let released = parse("leave\njoin\njoin ! requires addr");

    // `join` drops its demand. The new `forget` may make one, because no released client uses it.
    let compatible = parse("leave\njoin\nforget\nforget ! requires token");
    assert_eq!(
        breaking_changes(&released, &compatible),
        Vec::<String>::new()
    );

    let incompatible = parse("join\njoin ! requires token");
    assert_eq!(
        breaking_changes(&released, &incompatible),
        ["removed: leave", "new: join ! requires token"]
    );
}
