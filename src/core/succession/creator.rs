//! Decides which host creates the server's cluster.
//!
//! The first seat holder whose server asks becomes the creator, by a ballot. Its server reports data before it creates
//! the cluster, so that host's own record keeps it from doing so twice. The role passes on only if every server that
//! could have joined is known to be empty. `model_check/creator` checks these rules.

use std::collections::BTreeMap;

use super::seats::Creation;
use crate::{bootstrap::ServerUse, node::NodeId};

/// What a node knows about one voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct VoterFacts {
    pub(super) server: ServerUse,
    pub(super) claims_data: bool,
    pub(super) is_live: bool,
    pub(super) is_terminated: bool,
}

/// Everything that the rules read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CreatorFacts {
    pub(super) me: NodeId,
    pub(super) creation: Creation,
    pub(super) voters: BTreeMap<NodeId, VoterFacts>,
    /// A live host, with or without a vote, whose server has reported data.
    pub(super) live_data_holder: Option<NodeId>,
    /// True if the server of any host, with or without a vote, has reported data.
    pub(super) is_data_reported: bool,
    /// True if the local server has reported data, even if it has lost that since.
    pub(super) has_had_own_data: bool,
    /// True if the local server's last report says that it has no data, and it has not been answered since.
    pub(super) is_own_server_empty: bool,
    /// True if the local server has asked, and has been waiting for the ballot ever since.
    pub(super) awaits_ballot: bool,
}

/// Who asks for the peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Asker {
    /// A server that may start on the answer without another request.
    Server,
    /// A launcher, which reports each start before it happens.
    Launcher,
    /// A program that starts no server, or whose server needs no creator. Nothing is recorded.
    Observer,
}

/// The local server's part in the creation of its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Create,
    Join,
    /// There is no creator, and this host asks the voters for the role.
    Apply,
    /// The server is empty, and stays so until this creator has reported data or has been succeeded.
    AwaitCreator(NodeId),
}

impl CreatorFacts {
    pub(super) fn verdict(&self, asker: Asker) -> Verdict {
        let Some(creator) = self.creation.creator else {
            return if self.may_appoint() {
                Verdict::Apply
            } else {
                Verdict::Join
            };
        };

        if creator == self.me {
            return self.verdict_for_creator(asker);
        }
        if self.may_appoint() {
            return Verdict::Apply;
        }

        // An answer would keep this host from taking over. Only a server that is known to be empty can wait for that.
        let may_take_over = asker == Asker::Launcher || self.is_terminated(creator);
        if may_take_over && self.is_own_server_empty && !self.may_have_data() {
            return Verdict::AwaitCreator(creator);
        }
        Verdict::Join
    }

    fn verdict_for_creator(&self, asker: Asker) -> Verdict {
        // Another server may report as soon as it has its answer, and so before the creator has fetched its own. Later,
        // such a report suggests that the creator has run without making one.
        let is_known_not_to_have_run =
            self.awaits_ballot || asker == Asker::Launcher || self.creation.is_forced;
        let may_have_run = self.is_data_reported && !is_known_not_to_have_run;

        if self.has_had_own_data || may_have_run {
            Verdict::Join
        } else {
            Verdict::Create
        }
    }

    /// Returns true if the voters may name a creator without an operator.
    pub(super) fn may_appoint(&self) -> bool {
        if self.may_have_data() {
            return false;
        }
        let Some(creator) = self.creation.creator else {
            return true;
        };

        let is_accounted_for = |voter: &VoterFacts| {
            voter.is_terminated || (voter.is_live && voter.server == ServerUse::Unused)
        };
        self.is_terminated(creator) && self.voters.values().all(is_accounted_for)
    }

    /// Returns the voters whose promises a ballot for a new creator needs, besides a majority. Gossip may be behind, so
    /// each must confirm for itself that its server has not joined the last creator.
    pub(super) fn witnesses(&self) -> impl Iterator<Item = NodeId> {
        let has_had_creator = self.creation.creator.is_some();
        let voters = self.voters.iter();
        voters
            .filter(move |(_, voter)| has_had_creator && !voter.is_terminated)
            .map(|(id, _)| *id)
    }

    /// Returns what the next list must remember, if it has only the voters for which `stays` is true.
    pub(super) fn next_creation(&self, stays: impl Fn(&NodeId) -> bool) -> Creation {
        let mut removed = self.voters.iter().filter(|(id, _)| !stays(id));
        let loses_sight_of_server =
            self.creation.creator.is_some() && removed.any(|(_, voter)| !voter.is_terminated);

        Creation {
            may_have_data: self.may_have_data() || loses_sight_of_server,
            ..self.creation
        }
    }

    /// Returns a host that still exists, and whose server has reported data.
    pub(super) fn data_holder(&self) -> Option<NodeId> {
        let mut voters = self.voters.iter();
        let voter = voters.find(|(_, voter)| voter.claims_data && !voter.is_terminated);
        voter.map(|(id, _)| *id).or(self.live_data_holder)
    }

    /// Returns the creator if it is a live voter.
    pub(super) fn live_creator(&self) -> Option<NodeId> {
        let creator = self.creation.creator?;
        self.voters.get(&creator)?.is_live.then_some(creator)
    }

    /// Returns true if no cluster is known to exist, and only an operator can have one created.
    pub(super) fn needs_operator(&self) -> bool {
        self.data_holder().is_none() && self.live_creator().is_none() && !self.may_appoint()
    }

    fn may_have_data(&self) -> bool {
        let mut voters = self.voters.values();
        self.creation.may_have_data
            || self.is_data_reported
            || voters.any(|voter| voter.server == ServerUse::Started)
    }

    /// The removal of a creator that is not terminated sets `may_have_data`, which the callers check too.
    fn is_terminated(&self, creator: NodeId) -> bool {
        self.voters
            .get(&creator)
            .is_none_or(|voter| voter.is_terminated)
    }
}
