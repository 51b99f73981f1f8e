//! Summarises the agents' own list for the roster.

use std::time::Instant;

use super::{
    Succession, announcement, list_state::ListState, notes::Notes, view::SuccessionView,
    voter_list::INDEX_LEAP,
};

impl Succession {
    /// Returns the state of the agents' own list.
    pub(crate) fn describe(&self, view: &SuccessionView<'_>, now: Instant) -> ListState {
        let mut state = ListState::default();
        let Some(seating) = self.seating(view) else {
            return state;
        };
        let policy = seating.policy;
        let list = policy.list;

        state.target_size = policy.target_size;
        state.is_restarted = list.is_restarted();
        state.generation = list.index / INDEX_LEAP;
        state.lacks_majority = !policy.has_live_majority();
        state.replace_after = self.intent.replace_after;
        state.has_had_server = view.has_had_server;
        state.data_problem = seating.data_problem(now);
        state.awaited_heirs = policy.awaited_heirs().collect();
        state.peers = seating.describe_seats().unwrap_or_default();
        state.copies = seating.copies();
        state.rechecked = self.rechecks.rechecked().clone();

        state.planned_stop = self.intent.planned_stop.map(|planned_stop| {
            (
                planned_stop,
                seating.check_stop(planned_stop, self.is_undecided()),
            )
        });

        for voter in policy.holders() {
            if policy.is_full(&voter) {
                state.full.insert(voter);
            }
            if policy.may_have_last_copy(&voter) {
                state.last_copies.insert(voter);
            }
        }
        for member in view.membership.active() {
            let announced = announcement::list_of(member, view.cluster.id);
            if announced.is_some_and(|theirs| theirs.is_rival_of(list)) {
                state.rivals.push(member.name.to_string());
            }
            if let Some(kind) = Notes::of(member).refusal {
                state.refused_data.push((member.name.to_string(), kind));
            }
        }
        state
    }
}
