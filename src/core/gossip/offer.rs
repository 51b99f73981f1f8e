//! Offers this node's record to a few members over TCP, for a client that waits until it would outlive this agent.

use std::{collections::BTreeSet, time::Instant};

use rand::seq::IteratorRandom as _;

use super::{
    Gossip, Stamp,
    inter_component_action::{Action, DialPurpose, OutboundRequest},
    leave::HANDOVER_RECIPIENTS,
    sync::difference::SyncDifference,
};

impl Gossip {
    /// Sends the present record to a few members, which pass it on. [`Event::RecordAccepted`](super::Event::RecordAccepted)
    /// follows for each that takes it. Returns the record's stamp, or `None` if there is no other member.
    pub fn offer_record(&mut self, now: Instant) -> Option<Stamp> {
        let me = self.me().id;
        let stamp = self.parts.members.record(&me)?.stamp();
        let members = self.parts.members.ring_after(me);
        let recipients = members.sample(self.parts.timers.rng(), HANDOVER_RECIPIENTS);
        if recipients.is_empty() {
            return None;
        }

        let difference = SyncDifference {
            lacking: BTreeSet::from([me]),
            ..SyncDifference::wanting(Vec::new())
        };
        let dials = recipients.iter().map(|to| Action::Dial {
            to: to.addr(),
            request: OutboundRequest::Entries(self.entries_request(&difference, now), Some(to.id)),
            purpose: DialPurpose::Offer(stamp),
        });
        self.run_actions(Vec::from_iter(dials), now);
        Some(stamp)
    }
}
