//! Describes whether the cluster keeps its quorum if it loses a whole datacenter or zone.

use std::collections::BTreeMap;

use chronik_core::{machine::zone_of, membership::datacenter, node::NodeId, quorum::Quorum};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::snapshot::Snapshot;

/// A datacenter or a zone that has voters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailureDomain {
    /// The datacenter; null for a zone whose agents announce none.
    pub(crate) datacenter: Option<String>,
    /// The zone; null if the entry describes the whole datacenter.
    pub(crate) zone: Option<String>,
    /// Number of voters there.
    pub voters: usize,
    /// Number of those voters that are alive.
    pub voters_alive: usize,
    /// True if the voters that are alive elsewhere are enough for a quorum.
    pub survives_loss: bool,
}

impl FailureDomain {
    /// Returns a name such as `datacenter east` or `zone a in east`.
    pub fn label(&self) -> String {
        match (&self.datacenter, &self.zone) {
            (Some(datacenter), Some(zone)) => format!("zone {zone} in {datacenter}"),
            (None, Some(zone)) => format!("zone {zone}"),
            (datacenter, None) => {
                format!("datacenter {}", datacenter.as_deref().unwrap_or_default())
            }
        }
    }
}

/// Returns each datacenter that has voters, followed by its zones.
pub(crate) fn of(snapshot: &Snapshot) -> Vec<FailureDomain> {
    let quorum = &snapshot.quorum;
    let is_alive = |id: NodeId| quorum.missing.iter().all(|missing| missing.id != Some(id));
    let tolerated = quorum.voters_alive.checked_sub(quorum.required);
    with_liveness(snapshot, is_alive, tolerated)
}

/// Like [`of`], for a caller that knows better than gossip which voters are alive, and how many of them can fail.
pub(crate) fn with_liveness(
    snapshot: &Snapshot,
    is_alive: impl Fn(NodeId) -> bool,
    tolerated: Option<usize>,
) -> Vec<FailureDomain> {
    let membership = &snapshot.membership;
    let voter_ids = Quorum::known_voters(membership, &snapshot.founding);

    let voters = voter_ids.into_iter().filter_map(|id| {
        let tags = &membership.members.get(&id)?.tags;
        let datacenter = datacenter::of(tags).map(str::to_owned);
        Some((datacenter, zone_of(tags), is_alive(id)))
    });
    count(voters, tolerated)
}

/// Counts voters, each given with its datacenter, its zone and whether it is alive. `tolerated` is the number of further
/// failures that the cluster survives, or `None` without a quorum.
fn count(
    voters: impl Iterator<Item = (Option<String>, Option<String>, bool)>,
    tolerated: Option<usize>,
) -> Vec<FailureDomain> {
    // `None` sorts first, so a whole datacenter precedes its zones.
    let mut counts: BTreeMap<_, VoterCount> = BTreeMap::new();
    for (datacenter, zone, is_alive) in voters {
        if datacenter.is_some() {
            counts
                .entry((datacenter.clone(), None))
                .or_default()
                .record(is_alive);
        }
        if zone.is_some() {
            counts
                .entry((datacenter, zone))
                .or_default()
                .record(is_alive);
        }
    }

    let mut domains = Vec::new();
    for ((datacenter, zone), count) in counts {
        domains.push(FailureDomain {
            datacenter,
            zone,
            voters: count.total,
            voters_alive: count.alive,
            survives_loss: tolerated.is_some_and(|tolerated| count.alive <= tolerated),
        });
    }
    domains
}

/// The voters in one datacenter or zone.
#[derive(Default)]
struct VoterCount {
    total: usize,
    alive: usize,
}

impl VoterCount {
    fn record(&mut self, is_alive: bool) {
        self.total += 1;
        if is_alive {
            self.alive += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALIVE: bool = true;
    const DOWN: bool = false;

    fn survives_loss_by_domain(
        voters: &[(&str, &str, bool)],
        tolerated: Option<usize>,
    ) -> Vec<(String, bool)> {
        let named = |name: &str| (!name.is_empty()).then(|| name.to_owned());
        let voters = voters
            .iter()
            .map(|(datacenter, zone, is_alive)| (named(datacenter), named(zone), *is_alive));
        count(voters, tolerated)
            .iter()
            .map(|domain| (domain.label(), domain.survives_loss))
            .collect()
    }

    #[test]
    fn zones_with_the_same_name_in_two_datacenters_are_separate() {
        let voters = [
            ("east", "a", ALIVE),
            ("east", "b", ALIVE),
            ("west", "a", ALIVE),
        ];
        let tolerated_failures = Some(1);

        // Each domain, and whether the quorum survives its loss.
        let expected = [
            ("datacenter east", false),
            ("zone a in east", true),
            ("zone b in east", true),
            ("datacenter west", true),
            ("zone a in west", true),
        ];
        assert_eq!(
            survives_loss_by_domain(&voters, tolerated_failures),
            expected.map(|(name, survives)| (name.to_owned(), survives))
        );
    }

    #[test]
    fn voters_that_are_already_down_use_up_the_tolerance() {
        let no_datacenter = "";
        let no_zone = "";
        let voters = [
            (no_datacenter, "a", ALIVE),
            (no_datacenter, "b", DOWN),
            (no_datacenter, no_zone, ALIVE),
        ];

        // Two of three voters are alive, which is a bare quorum, so no further one may fail.
        let tolerated_failures = Some(0);

        // The quorum does not survive the loss of zone a. It survives that of zone b, whose voter is already down.
        assert_eq!(
            survives_loss_by_domain(&voters, tolerated_failures),
            [("zone a".to_owned(), false), ("zone b".to_owned(), true)]
        );

        // Without a quorum, no loss is survivable.
        let quorum_already_lost = None;
        assert_eq!(
            survives_loss_by_domain(&voters, quorum_already_lost),
            [("zone a".to_owned(), false), ("zone b".to_owned(), false)]
        );
    }
}
