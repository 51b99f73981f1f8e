//! Decides whether state that has woken up in another place was moved or copied.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How long peers may list the original as alive before that can no longer be a delay of their failure detection.
pub(crate) const DETECTION_LIMIT: Duration = Duration::from_secs(60);

/// What runs at the recorded address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occupant {
    /// An agent with this node's id.
    Original,
    /// Something that may be the original's server, or its agent under another gossip key.
    Unidentified,
    /// Another node, which has taken over the address.
    Other,
    Nobody,
}

/// Where the rest of the recorded cluster runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClusterSighting {
    Nowhere,
    /// Where this agent is configured to look for it.
    AtSeeds,
    /// Where this agent's seeds or gossip key do not lead, as in a staging environment.
    OutsideSeeds,
    /// It runs, but a seed provider has not answered.
    SeedsUnknown,
}

/// The result of one search for the original.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Evidence {
    pub(crate) occupant: Occupant,
    pub(crate) cluster: ClusterSighting,
    /// True if peers know a later start of this node elsewhere.
    pub(crate) has_run_since: bool,
    /// The time for which peers have listed this node as alive elsewhere, if they do.
    pub(crate) listed_alive_for: Option<Duration>,
    /// True in another namespace or StatefulSet.
    pub(crate) is_other_workload: bool,
}

/// What all searches have shown. It is stored, because an original that falls silent may only be rebooting.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Findings {
    pub(crate) saw_original: bool,
    pub(crate) address_in_use: bool,
    pub(crate) cluster_elsewhere: bool,
}

/// The conclusion. Every value but `Moved` keeps the server from starting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Moved,
    Copied,
    OtherWorkload,
    AddressInUse,
    ClusterElsewhere,
    ListedAlive,
    SeedsUnknown,
}

/// Adds `evidence` to the earlier findings. A finding is withdrawn only by evidence against it, never by silence.
pub(crate) fn judge(earlier: Findings, evidence: Evidence) -> (Findings, Verdict) {
    let Evidence {
        occupant,
        cluster,
        has_run_since,
        listed_alive_for,
        is_other_workload,
    } = evidence;
    let findings = Findings {
        saw_original: earlier.saw_original
            || occupant == Occupant::Original
            || has_run_since
            || listed_alive_for.is_some_and(|time| time >= DETECTION_LIMIT),
        address_in_use: occupant == Occupant::Unidentified
            || earlier.address_in_use && occupant != Occupant::Other,
        cluster_elsewhere: cluster == ClusterSighting::OutsideSeeds
            || earlier.cluster_elsewhere && cluster != ClusterSighting::AtSeeds,
    };
    let obstacles = [
        (findings.saw_original, Verdict::Copied),
        // The data names its peers by the original's Service, which can come back at any time.
        (is_other_workload, Verdict::OtherWorkload),
        (findings.address_in_use, Verdict::AddressInUse),
        (findings.cluster_elsewhere, Verdict::ClusterElsewhere),
        (listed_alive_for.is_some(), Verdict::ListedAlive),
        (
            cluster == ClusterSighting::SeedsUnknown,
            Verdict::SeedsUnknown,
        ),
    ];
    (
        findings,
        obstacles
            .into_iter()
            .find(|(applies, _)| *applies)
            .map_or(Verdict::Moved, |(_, it)| it),
    )
}
