//! Orders the updates of members' addresses. A server may refuse an address while it lists another member there.

use std::collections::BTreeMap;

/// Whether a member's new address can be registered, in the order in which to try.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Availability {
    Free,
    /// The members have exchanged their addresses. The driver must break the cycle.
    InCycle,
    /// Another member must first move or be removed.
    Taken,
}

/// Classifies `address`. `moves` has each member's listed address, and its new one if it has moved.
pub(super) fn availability(address: &str, moves: &BTreeMap<&str, Option<String>>) -> Availability {
    if !moves.contains_key(address) {
        return Availability::Free;
    }

    let mut current = address;
    for _ in 0..moves.len() {
        let Some(Some(next)) = moves.get(current) else {
            break;
        };
        if next == address {
            return Availability::InCycle;
        }
        current = next;
    }
    Availability::Taken
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moves<'a>(pairs: &[(&'a str, &str)]) -> BTreeMap<&'a str, Option<String>> {
        pairs
            .iter()
            .map(|(old, new)| (*old, (old != new).then(|| (*new).to_owned())))
            .collect()
    }

    #[test]
    fn cycle_becomes_a_chain_once_one_member_has_a_temporary_address() {
        let cycle = moves(&[("a", "b"), ("b", "c"), ("c", "a")]);
        let chain = moves(&[("temporary", "b"), ("b", "c"), ("c", "a")]);

        assert_eq!(availability("b", &cycle), Availability::InCycle);
        assert_eq!(availability("b", &chain), Availability::Taken);
        assert_eq!(availability("c", &chain), Availability::Taken);
        assert_eq!(availability("a", &chain), Availability::Free);
    }

    #[test]
    fn address_of_a_member_that_stays_is_taken() {
        assert_eq!(
            availability("b", &moves(&[("a", "b"), ("b", "b")])),
            Availability::Taken
        );
    }
}
