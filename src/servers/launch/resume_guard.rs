//! Keeps a removed server from starting on its old data, if it would rejoin by itself and then erase that data.
//!
//! The bootstrap decision covers a removal that the agent knows of. This covers a host that has been cut off since
//! before the removal, and an old volume that returns after the host has joined as a new member.

/// What the agent knows when a launcher is about to start such a server on existing data.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Resume {
    /// True if an empty server has since been started in place of the one that wrote the data.
    pub(crate) is_superseded: bool,
    /// The number of voters that have an agent, according to the local list.
    pub(crate) voters: usize,
    /// The number of those agents that are in contact, including the local one.
    pub(crate) in_contact: usize,
}

/// The reason why the server must not start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    Superseded,
    NoContact,
}

impl Resume {
    pub(crate) fn refusal(self) -> Option<Refusal> {
        if self.is_superseded {
            return Some(Refusal::Superseded);
        }
        // A majority has made any removal, so every other majority includes an agent that knows of it.
        (self.voters > 0 && self.in_contact <= self.voters / 2).then_some(Refusal::NoContact)
    }
}

#[cfg(test)]
mod model_check {
    use super::*;

    /// Returns true if removed voter 0 can start, for some majority that removed it and some agents in contact.
    fn removed_server_starts(mutate: fn(Resume) -> Resume) -> bool {
        (2..=7_u32).any(|voters| {
            let sets = || 0..1_u32 << voters;
            let mut cases = sets().flat_map(|informed| {
                sets().flat_map(move |it| [(informed, it | 1, false), (informed, it | 1, true)])
            });
            cases.any(|(informed, reached, has_rejoined)| {
                let decision_is_resume = has_rejoined || informed & reached == 0;
                let resume = Resume {
                    is_superseded: has_rejoined,
                    voters: voters as usize,
                    in_contact: reached.count_ones() as usize,
                };
                informed.count_ones() > voters / 2 && decision_is_resume && mutate(resume).refusal().is_none()
            })
        })
    }

    #[test]
    fn removed_server_never_starts_on_its_old_data() {
        assert!(!removed_server_starts(|it| it));
        assert!(removed_server_starts(|it| Resume { is_superseded: false, ..it }));
        assert!(removed_server_starts(|it| Resume { in_contact: it.in_contact + 1, ..it }));
    }
}
