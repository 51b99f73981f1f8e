//! Passes events to the handlers. To an agent that is cut off, all others seem to fail, so failures wait until its view
//! is complete, and are passed on only if they still hold.

use std::collections::VecDeque;

use chronik_core::membership::{MemberStatus, Membership};

use super::{handler::Handler, queue::MAX_QUEUED};
use crate::notice::{self, Event, EventKind, Subject};

#[derive(Debug, Default)]
pub(crate) struct Dispatcher {
    handlers: Vec<Handler>,
    withheld: VecDeque<Event>,
}

impl Dispatcher {
    pub(in crate::agent) fn new(handlers: Vec<Handler>) -> Self {
        Self {
            handlers,
            withheld: VecDeque::new(),
        }
    }

    /// Handles the new events of a snapshot with this `membership`. Call it for every snapshot.
    pub(crate) fn dispatch(
        &mut self,
        events: Vec<Event>,
        membership: &Membership,
        is_complete: bool,
    ) {
        if is_complete {
            for event in std::mem::take(&mut self.withheld) {
                if let Some(event) = confirmed_part(event, membership) {
                    self.offer(&event);
                }
            }
        }

        for event in events {
            let reports_absence = [notice::FAILED.kind, notice::REMOVED.kind].contains(&event.kind);
            if is_complete || !reports_absence {
                self.offer(&event);
                continue;
            }

            if self.withheld.len() == MAX_QUEUED {
                self.withheld.pop_front();
            }
            self.withheld.push_back(event);
        }
    }

    fn offer(&self, event: &Event) {
        for handler in &self.handlers {
            handler.offer(event);
        }
    }
}

/// Restricts a failure or a removal to the members that have neither returned nor turned out to have left.
fn confirmed_part(mut event: Event, membership: &Membership) -> Option<Event> {
    let is_refuted = |subject: &Subject| {
        let member = subject.id.and_then(|id| membership.members.get(&id));
        member.is_some_and(|member| member.status != MemberStatus::Failed)
    };
    event.subjects.retain(|subject| !is_refuted(subject));
    if event.subjects.is_empty() {
        return None;
    }

    let template = if event.kind == EventKind::MemberRemoved {
        &notice::REMOVED
    } else {
        &notice::FAILED
    };
    Some(Event {
        number: event.number,
        members: event.members,
        ..Event::new(template, (event.at, event.since), event.subjects, None, &[])
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{config::event_hook::AnyEventHook, http::fixture};

    /// To an agent that is cut off, all members seem to fail. Its view is then incomplete, and it withholds such
    /// events.
    #[tokio::test]
    async fn failures_wait_for_a_complete_view_and_leave_out_the_members_that_are_back() {
        let hook_for_all_events = AnyEventHook::parse("*=cat").unwrap();
        let handlers = Handler::all(&[hook_for_all_events]);
        let mut dispatcher = Dispatcher::new(handlers.clone());

        // Of the three members, only node-2 is still failed.
        let snapshot = fixture::snapshot(0);
        let members = &snapshot.membership.members;
        let status_of_node = |number| members[&fixture::id(number)].status;
        assert_eq!(status_of_node(1), MemberStatus::Alive);
        assert_eq!(status_of_node(2), MemberStatus::Failed);
        assert_eq!(status_of_node(3), MemberStatus::Suspect);

        let everyone = members.values().map(Subject::of).collect();
        let times = (snapshot.taken, snapshot.taken);
        let everyone_failed = Event::new(&notice::FAILED, times, everyone, None, &[]);

        let is_view_complete = false;
        dispatcher.dispatch(
            vec![everyone_failed],
            &snapshot.membership,
            is_view_complete,
        );
        assert!(
            handlers[0].queue.borrow().is_empty(),
            "the event is withheld"
        );

        // No new event arrives, so the handler receives the withheld one, reduced to the member that is still failed.
        let is_view_complete = true;
        dispatcher.dispatch(vec![], &snapshot.membership, is_view_complete);
        let delivered = handlers[0].next_batch().await;
        assert_eq!(delivered[0].sentence, "node-2 failed");
    }
}
