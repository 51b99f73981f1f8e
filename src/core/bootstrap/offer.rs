//! Tracks operator overrides: initial configurations chosen by an operator instead of by Paxos. An override takes
//! effect only after each of its founders has checked its local server and accepted it. Founders publish their replies
//! in their reports.

use std::collections::BTreeMap;

use super::{
    certificate::Certificate,
    consent::Consent,
    founding::{ClusterId, Founding},
    knowledge::Knowledge,
    word::Spoken,
};
use crate::node::NodeId;

/// An operator override and its progress, as shown in the status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offer {
    /// The initial configuration that the operator proposed.
    pub founding: Founding,
    /// The founders that have not accepted the override, each with its reply, if any.
    pub missing: BTreeMap<NodeId, Option<Consent>>,
}

fn consent<'a>(knowledge: &'a Knowledge, founding: &Founding, id: NodeId) -> Option<&'a Consent> {
    knowledge.reports.get(&id).and_then(|report| report.consents.get(&founding.id()))
}

/// Returns true if the founder `id` has accepted this operator override.
pub(super) fn has_accepted(knowledge: &Knowledge, founding: &Founding, id: NodeId) -> bool {
    consent(knowledge, founding, id) == Some(&Consent::Accepted)
}

/// Returns true if an initial configuration can take effect: it was chosen by Paxos, or it is an override that all its
/// founders have accepted.
pub(super) fn is_complete(knowledge: &Knowledge, founding: &Founding) -> bool {
    founding.operator().is_none() || founding.ids().all(|id| has_accepted(knowledge, founding, id))
}

/// Returns all known operator overrides, whether or not their founders have accepted them.
pub(super) fn offers(knowledge: &Knowledge) -> impl Iterator<Item = Offer> {
    let all = knowledge.foundings.values().filter(|founding| founding.operator().is_some());
    all.map(|founding| {
        let missing = founding.ids().filter(|id| !has_accepted(knowledge, founding, *id));
        let missing = missing.map(|id| (id, consent(knowledge, founding, id).cloned())).collect();
        Offer { founding: founding.founding().clone(), missing }
    })
}

/// Returns the overrides that this node has accepted and that are still current. An override is not current if an
/// operator has given it up, or if it is replaced by another override that this node, or all of that override's
/// founders, accepted.
pub(super) fn accepted<'a>(knowledge: &'a Knowledge, me: NodeId, spoken: &Spoken) -> Vec<&'a Founding> {
    let is_ended = |founding: &Founding| {
        spoken.ended.contains(&founding.id()) && !spoken.disputed.contains(&founding.id())
    };
    let operators =
        || knowledge.foundings.values().map(Certificate::founding).filter(|founding| !is_ended(founding));
    let names = |other: &Founding, id: ClusterId| {
        other.operator().is_some_and(|operator| operator.overrides.contains(&id))
    };
    let is_named = |founding: &Founding| {
        operators().any(|other| {
            names(other, founding.id())
                && (has_accepted(knowledge, other, me) || is_complete(knowledge, other))
        })
    };
    operators().filter(|founding| has_accepted(knowledge, founding, me) && !is_named(founding)).collect()
}

/// Returns an override that this node has accepted but that is still waiting for other founders.
pub(super) fn pending<'a>(knowledge: &'a Knowledge, me: NodeId, spoken: &Spoken) -> Option<&'a Founding> {
    accepted(knowledge, me, spoken).into_iter().find(|founding| !is_complete(knowledge, founding))
}
