//! Chooses the fix for a reason to wait that applies to this agent.

use chronik_core::{
    bootstrap::{Attestation, DisplayList, Reason, Status},
    held_back::HeldBack,
    membership::{Membership, standing},
    node::{NodeId, Role},
    quorum::Quorum,
};

use super::facts::Facts;
use crate::survivors::{self, Position};

pub(super) const DIVERGED_FIX: &str = "keep that data, and see \"Split brain\" in runbook.md";

/// What [`Reason::remedy`] does not know.
#[derive(Debug)]
pub struct ReasonContext<'a> {
    pub me: NodeId,
    pub membership: &'a Membership,
    pub bootstrap: &'a Status,
    pub quorum: &'a Quorum,
    /// Whether `exec` reads the server's data; `None` without a driver.
    pub has_readable_data: Option<bool>,
    pub has_key: bool,
    pub has_providers: bool,
}

/// Returns false for a normal wait, and for one about a failed voter, which has its own problem.
pub(super) fn degrades(reason: &Reason) -> bool {
    let normal = [
        "enough_voters",
        "learning",
        "not_admitted",
        "saving",
        "server_unknown",
        "settling",
        "voter_down",
        "voter_to_replace",
    ];
    reason
        .wait_cause()
        .map_or(!normal.contains(&reason.code()), |cause| cause.degrades)
}

impl<'a> ReasonContext<'a> {
    pub(super) fn of(facts: &Facts<'a>) -> Self {
        Self {
            me: facts.me,
            membership: facts.membership,
            bootstrap: facts.bootstrap,
            quorum: facts.quorum,
            has_readable_data: facts.server.as_ref().map(|server| server.has_readable_data),
            has_key: facts.has_key(),
            has_providers: facts.settings.has_providers,
        }
    }

    /// Returns the fix for `reason` that suits this agent's situation, or else the reason's general remedy.
    pub fn fix(&self, reason: &Reason) -> String {
        self.fix_without_repair(reason)
            .or_else(|| self.fix_by_repair(reason))
            .or_else(|| self.fix_for_joining(reason))
            .unwrap_or_else(|| reason.remedy())
    }

    /// Returns the fix for a fault in the local data if replacing this server would be wrong or impossible: the data
    /// may have writes that the cluster lacks, every voter has the same fault, or there is no quorum.
    fn fix_without_repair(&self, reason: &Reason) -> Option<String> {
        let is_left_out = matches!(
            reason,
            Reason::RemovedVoter { .. } | Reason::ClusterGivenUp { .. }
        );
        if is_left_out && self.has_diverged() {
            return Some(DIVERGED_FIX.to_owned());
        }

        let is_outdated = matches!(
            reason,
            Reason::ServerStateOld { .. } | Reason::ServerBehind { .. }
        );
        if is_outdated && let Some(voter) = self.bootstrap.other_voter_with_local_data(self.me) {
            return Some(format!(
                "keep this copy while {voter} is a voter, and mount its latest volume instead; if \
                 that is lost, run `chronik-agent status` on another voter's host, which says how \
                 {voter} is replaced"
            ));
        }
        if is_outdated && self.affects_all_voters(reason) {
            // If `exec` cannot read the data, it detects a rollback by counting the server's starts in that file.
            let step = if self.has_readable_data == Some(true) {
                "run `chronik-agent voters recover` on the host with the newest data"
            } else {
                "delete .chronik-server-starts in each data directory"
            };
            return Some(format!(
                "no voter has those writes; to continue without them, {step}"
            ));
        }

        let needs_quorum = matches!(
            reason,
            Reason::ServerStateLost { .. }
                | Reason::ServerBehind { .. }
                | Reason::RemovedVoter { .. }
        );
        if needs_quorum && self.has_driver() && !self.quorum.has_quorum() {
            let fix = "keep any data, and first restore the quorum as `chronik-agent status` \
                       advises";
            return Some(fix.to_owned());
        }
        None
    }

    /// Returns the fix for a fault in the local data that is corrected by replacing this server, or by moving its data aside.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no repair corrects the other reasons"
    )]
    fn fix_by_repair(&self, reason: &Reason) -> Option<String> {
        let me = self.name_of(self.me);
        // Only the planner knows whether the command needs consent to a loss of data.
        let replace = format!(
            "run `chronik-agent status` on another voter's host, which says how {me} is replaced"
        );

        // With a driver and a gossip key, the agents normally do the repair themselves. Maintenance mode or
        // `--replace-failed never` can still prevent it; `status` and `exec` say so.
        let is_automatic = self.has_driver() && self.has_key;
        let fix = match reason {
            Reason::ServerStateLost { .. } if self.has_driver() => replace,
            Reason::ServerBehind { .. } | Reason::RemovedVoter { .. } if is_automatic => {
                format!("unless `exec` does so itself, {}", reason.remedy())
            }
            Reason::ServerBehind { .. } => format!("move its data directory aside, and {replace}"),
            // `replaced_data` is set if a recovery has replaced the cluster, but not if an operator has abandoned it.
            Reason::ClusterGivenUp { .. }
                if is_automatic && self.bootstrap.replaced_data().is_some() =>
            {
                "keep that data; `exec` moves it aside once the recovered cluster works, or says \
                 why not"
                    .to_owned()
            }
            // Such a server cannot tell its agent that the data is out of the way.
            Reason::ClusterGivenUp { .. }
                if !self.has_driver() && self.bootstrap.server.is_none() =>
            {
                format!(
                    "{}; if it only polls, also stop this agent and move its --state-dir aside",
                    reason.remedy()
                )
            }
            _ => return None,
        };
        Some(fix)
    }

    /// Returns the fix for a server that cannot bootstrap or join, if this agent knows more than the reason's remedy.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other reasons have a remedy that always applies"
    )]
    fn fix_for_joining(&self, reason: &Reason) -> Option<String> {
        let fix = match reason {
            Reason::TooFewServers { have, need } => {
                return self.enlist_running_agents(need.saturating_sub(*have));
            }
            Reason::Unanswered { missing, .. } => {
                return Some(self.check_silent_acceptors(&missing.0));
            }
            // A recovery has created the known cluster, and none of its voters has a live agent.
            Reason::ClaimUnconfirmed { .. }
                if survivors::lost_successor(self.membership, self.bootstrap).is_some() =>
            {
                "start one of them; if they are permanently gone, the last copy may be a backup \
                 or in .chronik-old-data: see \"A recovered cluster is lost again\" in runbook.md"
            }
            // The leader's agent, which adds new members, is silent, and a lost quorum does not explain that.
            Reason::NobodyAdmits if self.quorum.has_quorum() => {
                "if this persists, check that the voters' agents have --server"
            }
            Reason::NoSeeds if self.has_providers => "make the provider list the other hosts",
            // Some servers know a member only by its name or address, so its data is not recognised elsewhere.
            Reason::ServerHoldsData
                if self.has_driver()
                    && !self.quorum.missing.is_empty()
                    && self.bootstrap.cluster.is_some() =>
            {
                "keep this data while a voter is missing; if it is that voter's, give this host \
                 the voter's name and address, or replace the voter with an empty host"
            }
            // The local server has data, but has not said which cluster that belongs to.
            Reason::ServerHoldsData if self.bootstrap.cluster.is_some() => {
                "send its cluster_id with PUT /v1/server; if it belongs to another cluster, move \
                 the data aside"
            }
            // The local server belongs to another cluster than the one that this agent knows.
            Reason::ServerDisagrees { .. } if self.has_driver() => {
                "if all servers were restored, run `chronik-agent bootstrap adopt`; otherwise \
                 move this data aside"
            }
            _ => return None,
        };
        Some(fix.to_owned())
    }

    /// Returns the advice about the agents that have not answered this node's ballot.
    fn check_silent_acceptors(&self, missing: &[NodeId]) -> String {
        let mut names: Vec<String> = missing.iter().map(|id| self.name_of(*id)).collect();
        names.sort_unstable();
        format!(
            "if this persists, check the status on {}; with --join-only or --cluster-id, an agent \
             does not vote",
            DisplayList(names)
        )
    }

    fn has_driver(&self) -> bool {
        self.has_readable_data.is_some()
    }

    /// Returns true if the local data may have writes that a recovered cluster lacks.
    fn has_diverged(&self) -> bool {
        let me = self.membership.members.get(&self.me);
        me.and_then(Position::of)
            .is_some_and(Position::has_diverged)
    }

    fn name_of(&self, id: NodeId) -> String {
        match self.membership.members.get(&id) {
            Some(member) => member.name.to_string(),
            None => id.to_string(),
        }
    }

    /// Returns how to make agents that already run count towards the bootstrap, which lacks `missing` servers. Returns
    /// `None` if there is nothing to say about such agents, so that the general remedy applies.
    fn enlist_running_agents(&self, missing: usize) -> Option<String> {
        let me = self.membership.members.get(&self.me)?;
        // An agent without --bootstrap-expect has no settings that the others could be told to match.
        let expect = me.expect?;
        let flag = if me.bootstrap.named.is_some() {
            "the same --founders".to_owned()
        } else {
            format!("--bootstrap-expect {expect}")
        };

        let mut observers = Vec::new();
        let mut with_other_settings = Vec::new();
        let mut with_data = Vec::new();
        for peer in self.membership.members.values() {
            // An ignored member only looks like an observer, and has a problem of its own.
            let is_ignored = standing::is_ignored(peer);
            if peer.id == self.me || !peer.status.is_active() || is_ignored {
                continue;
            }
            if peer.role == Role::Observer {
                observers.push(peer.name.as_str());
            } else if peer.expect != me.expect || peer.bootstrap.named != me.bootstrap.named {
                with_other_settings.push(peer.name.as_str());
            } else if peer.bootstrap.attestation == Attestation::HoldsData {
                with_data.push(peer.name.as_str());
            }
        }
        let are_enough_running = with_other_settings.len() + with_data.len() >= missing;

        let mut steps = Vec::new();
        if let Some(names) = sorted_names(with_other_settings) {
            steps.push(format!("restart the agent with {flag} on {names}"));
        }
        if let Some(names) = sorted_names(with_data) {
            steps.push(format!(
                "check the status on {names}, where the server has data"
            ));
        }

        if !are_enough_running {
            let start_others = "start the others, or check the network";
            if let Some(names) = sorted_names(observers) {
                steps.push(format!("{start_others}; --role observer excludes {names}"));
            } else if !steps.is_empty() {
                steps.push(start_others.to_owned());
            }
        }

        if steps.is_empty() {
            return None;
        }
        Some(steps.join("; then "))
    }

    /// Returns true if this agent is a voter, and every other voter's server is held back for the same reason, so that
    /// none can replace this one. That is always so for a sole voter. The others' reports do not count while this
    /// agent's view may be out of date (`quorum.stale`).
    fn affects_all_voters(&self, reason: &Reason) -> bool {
        let Some(cluster) = &self.bootstrap.cluster else {
            return false;
        };
        if !cluster.has_voter(self.me) {
            return false;
        }

        let mut others = cluster
            .voters
            .iter()
            .filter(|voter| voter.id != Some(self.me));
        others.all(|voter| {
            let held = HeldBack::of_voter(voter, self.membership);
            !self.quorum.stale && held.is_some_and(|held| held.code == reason.code())
        })
    }
}

/// Formats `names` in sorted order, or returns `None` if there are none.
fn sorted_names(mut names: Vec<&str>) -> Option<String> {
    if names.is_empty() {
        return None;
    }
    names.sort_unstable();
    Some(DisplayList(names).to_string())
}
