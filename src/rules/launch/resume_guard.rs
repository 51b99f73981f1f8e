//! Keeps a removed server from starting on its old data, if it would rejoin by itself and then erase that data.
//!
//! The bootstrap decision covers a removal that the agent knows of. This covers a host that has been cut off since
//! before the removal, and an old volume that returns after the host has joined as a new member.

use std::path::Path;

use chronik_core::{bootstrap::Status, membership::Membership, node::NodeId, quorum::Quorum};

use super::obstacle::{Obstacle, ObstacleKind};

/// What the agent knows when a launcher is about to start such a server on existing data.
#[derive(Debug, Clone, Copy)]
pub struct Resume {
    /// True if an empty server has since been started in place of the one that wrote the data.
    pub is_superseded: bool,
    /// The number of voters that have an agent, according to the local list.
    pub voters: usize,
    /// The number of those agents that are in contact, including the local one.
    pub in_contact: usize,
}

impl Resume {
    /// Collects what the agent `me` knows about the start of its server. Returns `None` unless the bootstrap decision
    /// lets the server start in an established cluster.
    ///
    /// `needs_contact` is true if the start requires contact with a majority of the voters' agents. It is false for a
    /// kind of server that can be recovered alone, and so must be able to start alone.
    pub fn of(
        (membership, status, quorum): (&Membership, &Status, &Quorum),
        me: NodeId,
        is_superseded: bool,
        needs_contact: bool,
    ) -> Option<Self> {
        let group = status.decision.group().filter(|group| group.established)?;

        // If no contact is needed, no voters are counted, because `refusal` skips the majority check for zero voters.
        let agents: Vec<_> = if needs_contact {
            group.voters.iter().filter_map(|voter| voter.id).collect()
        } else {
            Vec::new()
        };

        // A stale view does not show who is reachable now, so only the local agent counts then.
        let is_in_contact = |id: NodeId| {
            let is_active = membership
                .members
                .get(&id)
                .is_some_and(|agent| agent.status.is_active());
            id == me || (is_active && !quorum.stale)
        };
        Some(Self {
            is_superseded,
            voters: agents.len(),
            in_contact: agents.iter().filter(|id| is_in_contact(**id)).count(),
        })
    }

    /// Counts only the local agent. After a pause or an outage, the others answer before their state has arrived.
    pub fn before_catch_up(self) -> Self {
        Self {
            in_contact: self.in_contact.min(1),
            ..self
        }
    }

    /// Returns the reason why the server must not start. `file` holds the volume record.
    pub fn refusal(self, server_id: &str, file: &Path) -> Option<Obstacle> {
        if self.is_superseded {
            return Some(ObstacleKind::Refused.because(format!(
                "the data directory belongs to the server {server_id}, which has been replaced and \
                 would erase it: move it aside or unmount it, or delete the agent's {} to start on \
                 it anyway",
                file.display()
            )));
        }

        // Any removal was made by a majority, so every other majority includes an agent that knows of it. Zero voters
        // means that there is no agent to ask, or that no contact is required.
        let reaches_majority = self.in_contact > self.voters / 2;
        if self.voters == 0 || reaches_majority {
            return None;
        }
        Some(ObstacleKind::Delayed.because(
            "cannot tell whether this server has been removed, in which case it would erase its \
             data: start the agents of a majority of the voters, and check the network",
        ))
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
                informed.count_ones() > voters / 2
                    && decision_is_resume
                    && mutate(resume).refusal("", Path::new("")).is_none()
            })
        })
    }

    #[test]
    fn contact_does_not_count_before_the_agent_has_caught_up() {
        let resume = Resume {
            is_superseded: false,
            voters: 3,
            in_contact: 3,
        };

        assert!(resume.refusal("", Path::new("")).is_none());
        assert!(
            resume
                .before_catch_up()
                .refusal("", Path::new(""))
                .is_some()
        );
    }

    #[test]
    fn removed_server_never_starts_on_its_old_data() {
        assert!(!removed_server_starts(|it| it));
        assert!(removed_server_starts(|it| Resume {
            is_superseded: false,
            ..it
        }));
        assert!(removed_server_starts(|it| Resume {
            in_contact: it.in_contact + 1,
            ..it
        }));
    }
}
