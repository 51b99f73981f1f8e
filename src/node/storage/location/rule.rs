//! Decides whether state that is started in another place was moved or copied.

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
    /// True if the original is known to have run after the copy was made.
    pub(crate) saw_original: bool,
    /// True if something that may be the original's agent or server was found at the recorded address.
    pub(crate) address_in_use: bool,
    /// True if the recorded cluster was found where this agent's seeds or gossip key do not lead.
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

/// Adds `evidence` to the earlier findings, and returns the new findings with the verdict for the strongest sign of a
/// copy. Without any such sign, the verdict is `Moved`. A finding is withdrawn only by evidence against it, never by
/// silence.
pub(crate) fn judge(earlier: Findings, evidence: Evidence) -> (Findings, Verdict) {
    let findings = update_findings(earlier, evidence);

    let verdict = if findings.saw_original {
        Verdict::Copied
    } else if evidence.is_other_workload {
        // In another namespace or StatefulSet, the state never counts as moved by itself. The server's data names its
        // peers by the original's Service, which can come back at any time.
        Verdict::OtherWorkload
    } else if findings.address_in_use {
        Verdict::AddressInUse
    } else if findings.cluster_elsewhere {
        Verdict::ClusterElsewhere
    } else if evidence.listed_alive_for.is_some() {
        // The peers may not have noticed yet that the original has stopped. After `DETECTION_LIMIT`, this becomes
        // `Copied`.
        Verdict::ListedAlive
    } else if evidence.cluster == ClusterSighting::SeedsUnknown {
        Verdict::SeedsUnknown
    } else {
        Verdict::Moved
    };
    (findings, verdict)
}

/// What decides, besides the verdict, whether displaced state becomes a new node without an operator.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Renewal {
    /// True if a server's data may have come along with the state.
    pub(crate) may_have_data: bool,
    /// True if a new node with this agent's seeds, key and cluster name would join the recorded cluster.
    pub(crate) would_join: bool,
    /// True if the state is on another machine or disk, and its cluster has given the node's vote to another.
    pub(crate) is_replaced: bool,
}

/// Returns true if the agent gives up the stored identity, and joins the recorded cluster as a new node.
///
/// The host then gets what it would have got with an empty state directory, except that it cannot bootstrap. A moved
/// voter keeps its identity, because the quorum may need it.
pub(crate) fn renews(verdict: Verdict, evidence: Evidence, renewal: Renewal) -> bool {
    let is_same_deployment = renewal.would_join && !evidence.is_other_workload;
    let has_no_vote = verdict == Verdict::Copied || renewal.is_replaced;

    is_same_deployment && has_no_vote && !renewal.may_have_data
}

/// Sets each finding that `evidence` proves, clears each that it disproves, and keeps the others.
fn update_findings(earlier: Findings, evidence: Evidence) -> Findings {
    // Nothing disproves that the original has run since the copy was made.
    let is_listed_too_long = evidence
        .listed_alive_for
        .is_some_and(|time| time >= DETECTION_LIMIT);
    let saw_original = earlier.saw_original
        || evidence.occupant == Occupant::Original
        || evidence.has_run_since
        || is_listed_too_long;

    let address_in_use = match evidence.occupant {
        Occupant::Unidentified => true,
        Occupant::Other => false,
        Occupant::Original | Occupant::Nobody => earlier.address_in_use,
    };
    let cluster_elsewhere = match evidence.cluster {
        ClusterSighting::OutsideSeeds => true,
        ClusterSighting::AtSeeds => false,
        ClusterSighting::Nowhere | ClusterSighting::SeedsUnknown => earlier.cluster_elsewhere,
    };

    Findings {
        saw_original,
        address_in_use,
        cluster_elsewhere,
    }
}
