//! Passes events to the handlers, except for the failures that `core/view/member_events` holds back.

use std::{collections::BTreeMap, sync::Arc};

use chronik_core::view::{
    View,
    member_events::{HandlerGate, MemberChange},
};

use super::handler::Handler;
use crate::{
    notice::{self, Event, Subject},
    snapshot::Snapshot,
};

#[derive(Debug, Default)]
pub(crate) struct Dispatcher {
    handlers: Vec<Handler>,
    gate: HandlerGate<Arc<Event>>,
}

impl Dispatcher {
    pub(crate) fn new(handlers: Vec<Handler>) -> Self {
        Self {
            handlers,
            gate: HandlerGate::default(),
        }
    }

    /// Handles the new events of a snapshot. Call it for every snapshot.
    pub(crate) fn dispatch(&mut self, events: Vec<Arc<Event>>, snapshot: &Snapshot) {
        if self.handlers.is_empty() {
            return;
        }

        let mut released = BTreeMap::new();
        for (_, member, event) in self.gate.release(&snapshot.membership, &snapshot.view) {
            let (_, subjects) = released.entry(event.number).or_insert((event, Vec::new()));
            subjects.push(Subject::of(&member));
        }
        for (event, subjects) in released.into_values() {
            self.offer_part(&event, subjects);
        }

        for event in events {
            let subjects = self.admitted_subjects(&event, &snapshot.view);
            self.offer_part(&event, subjects);
        }
    }

    fn admitted_subjects(&mut self, event: &Arc<Event>, view: &View) -> Vec<Subject> {
        let mut subjects = event.subjects.clone();
        if let Some(change) = event.member_change() {
            subjects.retain(|subject| {
                event
                    .member(subject)
                    .is_none_or(|member| self.gate.admit(change, member, event.clone(), view))
            });
        }
        subjects
    }

    /// Offers the part of `event` that is about these `subjects`. Only a failure or a removal is ever divided.
    fn offer_part(&self, event: &Event, subjects: Vec<Subject>) {
        if subjects.len() == event.subjects.len() {
            return self.offer(event);
        }
        if subjects.is_empty() {
            return;
        }

        let template = if event.member_change() == Some(MemberChange::Removed) {
            &notice::REMOVED
        } else {
            &notice::FAILED
        };
        self.offer(&Event {
            number: event.number,
            members: event.members.clone(),
            ..Event::new(template, (event.at, event.since), subjects, None, &[])
        });
    }

    fn offer(&self, event: &Event) {
        for handler in &self.handlers {
            handler.offer(event);
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_core::{
        membership::MemberStatus,
        view::{Completeness, UsableMember, UsableServer},
    };

    use super::*;
    use crate::{config::event_hook::EventHook, http::fixture};

    #[tokio::test]
    async fn agent_that_is_cut_off_withholds_a_failure_only_while_the_service_works() {
        let handlers = Handler::all(&[str::parse::<EventHook>("*=cat").unwrap()]);
        let mut dispatcher = Dispatcher::new(handlers.clone());

        let mut public = fixture::snapshot(0);
        let members = &mut Arc::make_mut(&mut public.membership).members;
        members.get_mut(&fixture::id(3)).unwrap().status = MemberStatus::Failed;
        let [serving, dead] = [2, 3].map(|number| members[&fixture::id(number)].clone());

        let subjects = vec![Subject::of(&serving), Subject::of(&dead)];
        let mut both_failed = Event::new(
            &notice::FAILED,
            (public.taken, public.taken),
            subjects,
            None,
            &[],
        );
        both_failed.attach_members(&public.membership, &public.membership);

        let listed = UsableMember {
            role: serving.role,
            is_draining: false,
            has_lost_agent: false,
            server: UsableServer::of(&serving, None).into(),
        };
        let cut_off = |members| Arc::new(View::new(Completeness::CutOff, members));
        let mut snapshot = public;

        snapshot.view = cut_off(vec![listed]);
        dispatcher.dispatch(vec![both_failed.into()], &snapshot);
        assert_eq!(handlers[0].next_batch().await[0].sentence, "node-3 failed");

        snapshot.view = cut_off(Vec::new());
        dispatcher.dispatch(Vec::new(), &snapshot);
        assert_eq!(handlers[0].next_batch().await[0].sentence, "node-2 failed");
    }
}
