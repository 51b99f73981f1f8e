//! Adds what the succession knows to the roster.

use std::time::Instant;

use super::{
    Succession, announcement,
    evidence::{Departure, Host},
    notes::Notes,
    view::SuccessionView,
    voter_list::INDEX_LEAP,
};
use crate::{bootstrap::Cluster, membership::Membership, roster::Roster};

impl Succession {
    /// Adds the state of the agents' own list to `roster`.
    pub(crate) fn describe(&self, view: &SuccessionView<'_>, roster: &mut Roster, now: Instant) {
        let Some(seating) = self.seating(view) else {
            return;
        };
        let policy = seating.policy;
        let list = policy.list;

        roster.target_size = policy.target_size;
        roster.is_restarted = list.is_restarted();
        roster.generation = list.index / INDEX_LEAP;
        roster.lacks_majority = !policy.has_live_majority();
        roster.replace_after = self.intent.replace_after;
        roster.has_had_server = view.has_had_server;
        roster.data_problem = seating.data_problem(now);

        for voter in policy.holders() {
            if policy.is_full(&voter) {
                roster.full.insert(voter);
            }
            if policy.may_have_last_copy(&voter) {
                roster.last_copies.insert(voter);
            }
            if let Some(instance) = self
                .hosts
                .instance_of(&voter)
                .filter(|_instance| !policy.is_live(&voter))
            {
                roster.missing_instances.insert(voter, instance.to_owned());
            }
        }
        for member in view.membership.active() {
            let announced = announcement::list_of(member, view.cluster.id);
            if announced.is_some_and(|theirs| theirs.is_rival_of(list)) {
                roster.rivals.push(member.name.to_string());
            }
            if let Some(kind) = Notes::of(member).refusal {
                roster.refused_data.push((member.name.to_string(), kind));
            }
        }
    }
}

impl Roster {
    /// Adds what the live members announce about the missing voters of `cluster`.
    pub(crate) fn add_announcements(&mut self, cluster: &Cluster, membership: &Membership) {
        let mut missing = Vec::new();
        for id in cluster.voters.iter().filter_map(|voter| voter.id) {
            let member = membership.members.get(&id);
            if member.is_some_and(|member| member.status.is_active()) {
                continue;
            }
            missing.push(id);

            let stored = self.missing_instances.get(&id).map(|instance| Host {
                instance: instance.clone(),
                scope: None,
            });
            let host = member.and_then(Host::of).or(stored);
            if let Some(departure) = Departure::in_gossip(id, host.as_ref(), membership) {
                self.gone.insert(id, departure);
            }
        }
        if missing.is_empty() {
            return;
        }

        for member in membership.active_servers() {
            let notes = Notes::of(member);
            self.obstacle = self.obstacle.take().or(notes.obstacle);
            if !cluster.has_voter(member.id) {
                continue;
            }

            if notes.keeps_voters {
                self.refused_by.push(member.name.to_string());
            }
            for (id, departure) in notes.gone {
                if missing.contains(&id) {
                    self.gone.entry(id).or_insert(departure);
                }
            }
        }
    }
}
