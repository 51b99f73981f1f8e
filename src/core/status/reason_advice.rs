//! Chooses the fix for a reason to wait that applies to this agent.

use super::facts::Facts;
use crate::{
    bootstrap::{Attestation, DisplayList, Reason, Status, WaitCause},
    membership::{Membership, held_back::HeldBack},
    node::{NodeId, Role},
    quorum::Quorum,
    survivors::{self, Position},
};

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
    WaitCause::of(reason).map_or(!normal.contains(&reason.code()), |cause| cause.degrades)
}

impl<'a> ReasonContext<'a> {
    pub(super) fn of(facts: &Facts<'a>) -> Self {
        let Facts {
            me,
            membership,
            bootstrap,
            quorum,
            ..
        } = *facts;
        let has_readable_data = facts.server.as_ref().map(|server| server.has_readable_data);
        let (has_key, has_providers) = (facts.has_key(), facts.settings.has_providers);
        Self {
            me,
            membership,
            bootstrap,
            quorum,
            has_readable_data,
            has_key,
            has_providers,
        }
    }

    pub fn fix(&self, reason: &Reason) -> String {
        let has_driver = self.has_readable_data.is_some();
        let me = self
            .membership
            .members
            .get(&self.me)
            .map_or_else(|| self.me.to_string(), |me| me.name.to_string());
        let replace = format!("run `chronik-agent voters replace {me}` on another voter's host");
        // Maintenance mode or `--replace-failed never` can still prevent the repair; `status` and `exec` say so.
        match (reason, has_driver && self.has_key) {
            (Reason::RemovedVoter { .. } | Reason::ClusterGivenUp { .. }, _) if self.membership.members.get(&self.me).and_then(Position::of).is_some_and(Position::has_diverged) => DIVERGED_FIX.to_owned(),
            (Reason::ServerStateOld { .. } | Reason::ServerBehind { .. }, _) if self.affects_all_voters(reason) => {
                let step = if self.has_readable_data == Some(true) {
                    "run `chronik-agent voters recover` on the host with the newest data"
                } else {
                    "delete .chronik-server-starts in each data directory"
                };
                format!("no voter has those writes; to continue without them, {step}")
            }
            (Reason::ServerStateLost { .. } | Reason::ServerBehind { .. } | Reason::RemovedVoter { .. }, _) if has_driver && !self.quorum.has_quorum() => {
                "keep any data, and first restore the quorum as `chronik-agent status` advises".to_owned()
            }
            (Reason::ServerStateLost { .. }, true) => format!("unless `status` shows a planned repair, {replace}"),
            (Reason::ServerStateLost { .. }, false) if has_driver => replace,
            (Reason::ServerBehind { .. }, false) => format!("move its data directory aside, and {replace}"),
            (Reason::ServerBehind { .. } | Reason::RemovedVoter { .. }, true) => format!("unless `exec` does so itself, {}", reason.remedy()),
            (Reason::ClusterGivenUp { .. }, true) if self.bootstrap.replaced_data().is_some() => "keep that data; `exec` moves it aside once the recovered cluster works, or says why not".to_owned(),
            (Reason::ClaimUnconfirmed { .. }, _) if survivors::lost_successor(self.membership, self.bootstrap).is_some() => {
                "start one of them; if they are permanently gone, the last copy may be a backup or in .chronik-old-data: see \"A recovered cluster is lost again\" in runbook.md".to_owned()
            }
            (Reason::NobodyAdmits, _) if self.quorum.has_quorum() => "if this persists, check that the voters' agents have --server".to_owned(),
            (Reason::TooFewServers { have, need }, _) => self.enlist_running_agents(need.saturating_sub(*have)).unwrap_or_else(|| reason.remedy()),
            (Reason::Unanswered { missing, .. }, _) => {
                let name = |id| self.membership.members.get(id).map_or_else(|| id.to_string(), |it| it.name.to_string());
                let mut names: Vec<_> = missing.0.iter().map(name).collect();
                names.sort_unstable();
                format!("if this persists, check the status on {}; with --join-only or --cluster-id, an agent does not vote", DisplayList(names))
            }
            (Reason::NoSeeds, _) if self.has_providers => "make the provider list the other servers".to_owned(),
            (Reason::ServerHoldsData, _) if self.bootstrap.cluster.is_some() => {
                "send its cluster_id with PUT /v1/server; if it belongs to another cluster, move the data aside".to_owned()
            }
            (Reason::ServerDisagrees { .. }, _) if has_driver => {
                "if all servers were restored, run `chronik-agent bootstrap adopt`; otherwise move this data aside".to_owned()
            }
            _ => reason.remedy(),
        }
    }

    /// Returns how to make agents that already run count towards the bootstrap, which lacks `missing` servers.
    fn enlist_running_agents(&self, missing: usize) -> Option<String> {
        let me = self.membership.members.get(&self.me)?;
        let (expect, is_named) = (me.expect?, me.founding.named.is_some());
        let flag = if is_named {
            "the same --founders".to_owned()
        } else {
            format!("--bootstrap-expect {expect}")
        };
        let (mut unset, mut with_data, mut observers) = (Vec::new(), Vec::new(), Vec::new());
        for peer in self
            .membership
            .members
            .values()
            .filter(|it| it.id != self.me && it.status.is_active())
        {
            if peer.role == Role::Observer {
                observers.push(peer.name.as_str());
            } else if peer.expect != me.expect || peer.founding.named != me.founding.named {
                unset.push(peer.name.as_str());
            } else if peer.founding.attestation == Attestation::HoldsData {
                with_data.push(peer.name.as_str());
            }
        }
        let are_all_running = unset.len() + with_data.len() >= missing;
        let names = |mut names: Vec<&str>| {
            names.sort_unstable();
            (!names.is_empty()).then(|| DisplayList(names).to_string())
        };
        let mut steps =
            Vec::from_iter(names(unset).map(|it| format!("restart the agent with {flag} on {it}")));
        steps.extend(
            names(with_data)
                .map(|it| format!("check the status on {it}, where the server has data")),
        );
        if !are_all_running {
            let observers = names(observers).map(|it| format!("; --role observer excludes {it}"));
            if steps.is_empty() && observers.is_none() {
                return None;
            }
            steps.push(format!(
                "start the others, or check the network{}",
                observers.unwrap_or_default()
            ));
        }
        (!steps.is_empty()).then(|| steps.join("; then "))
    }

    /// Returns true if every other voter's server is held back for the same reason, so that none can replace this one.
    fn affects_all_voters(&self, reason: &Reason) -> bool {
        let is_held = |voter| {
            !self.quorum.stale
                && HeldBack::of_voter(voter, self.membership)
                    .is_some_and(|it| it.code == reason.code())
        };
        let cluster = self
            .bootstrap
            .cluster
            .as_ref()
            .filter(|cluster| cluster.has_voter(self.me));
        cluster.is_some_and(|it| {
            it.voters
                .iter()
                .all(|voter| voter.id == Some(self.me) || is_held(voter))
        })
    }
}
