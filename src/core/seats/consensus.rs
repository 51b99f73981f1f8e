//! Agrees on each next voter list, by one instance of single-decree Paxos among the voters of the current one.
//!
//! As in Raft's single-server changes, consecutive lists differ in at most one voter, so their majorities overlap. A voter
//! takes part only in the instance of the list that it has adopted. A majority of each list has therefore adopted it
//! before the next list exists, and can tell any node that still counts an earlier one.
//!
//! A list whose majority is permanently gone is closed and renewed instead, with the consent of every host that exists.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::{
    seat_list::Seats,
    voter_list::{INDEX_LEAP, VoterList, Voters},
};
use crate::node::NodeId;

/// Number of hosts that a roll call waits for at a time, so that a large group does not overflow the queue of dials.
const ROLL_CALL_WINDOW: usize = 32;

/// A proposal number. The nonce is random, so a proposer needs no stored state to avoid reusing one.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
pub(super) struct Ballot {
    #[n(0)]
    pub(super) round: u64,
    #[n(1)]
    pub(super) nonce: u64,
}

/// The voters that a ballot proposes for the next list.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
pub(super) struct Vote {
    #[n(0)]
    pub(super) ballot: Ballot,
    #[n(1)]
    pub(super) voters: Voters,
    /// `None` if the vote comes from a stored record without seats.
    #[n(2)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) seats: Option<Seats>,
}

/// A message about the list that follows `list`, which is the sender's.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub(super) struct Message {
    #[n(0)]
    pub(super) list: VoterList,
    #[n(1)]
    pub(super) body: Body,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub(super) enum Body {
    /// Asks for a promise. A voter gives it only if it agrees with the change.
    #[n(0)]
    Prepare(#[n(0)] Vote),
    /// The promise, with the vote that the sender has accepted before.
    #[n(1)]
    Promise(#[n(0)] Ballot, #[n(1)] Option<Vote>),
    #[n(2)]
    Accept(#[n(0)] Vote),
    #[n(3)]
    Accepted(#[n(0)] Ballot),
    /// The sender has already promised this ballot, which is at least as high.
    #[n(4)]
    Outbid(#[n(0)] Ballot),
    /// Only tells the recipient the list.
    #[n(5)]
    Learn,
    /// Asks a host, whether it is a voter or not, to let the sender renew this closed list.
    #[n(6)]
    RollCall(#[n(0)] Ballot),
    #[n(7)]
    Present(#[n(0)] Ballot),
}

impl Body {
    /// Returns true if the recipient relies on the sender's state. A proposer needs none, and a chosen list is already
    /// stored in the votes for it.
    pub(super) fn needs_stored_state(&self) -> bool {
        !matches!(self, Self::Prepare(_) | Self::Accept(_) | Self::Learn)
    }
}

/// What a node must have stored before it sends a vote.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct DurableState {
    pub(super) list: VoterList,
    /// True if this node is in any list that it has adopted. Others may count it, so it must announce its list.
    pub(super) was_voter: bool,
    pub(super) promised: Option<Ballot>,
    pub(super) accepted: Option<Vote>,
    /// The last known seats, which may be those of an earlier list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) seats: Option<Seats>,
}

impl DurableState {
    pub(super) fn initial(me: NodeId, founders: Voters) -> Self {
        let was_voter = founders.contains(&me);
        Self {
            list: VoterList {
                index: 0,
                voters: founders,
            },
            was_voter,
            promised: None,
            accepted: None,
            seats: None,
        }
    }
}

/// This node's ballot in progress.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Proposal {
    Preparing {
        proposed: Vote,
        promises: BTreeMap<NodeId, Option<Vote>>,
    },
    Accepting {
        vote: Vote,
        accepted_by: Voters,
    },
    Calling {
        ballot: Ballot,
        electorate: Voters,
        present: Voters,
    },
}

/// The messages to send once the state is stored. A recipient may be this node.
pub(super) type Outgoing = Vec<(NodeId, Message)>;

/// One node's acceptor, proposer and learner.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Consensus {
    me: NodeId,
    state: DurableState,
    proposal: Option<Proposal>,
    /// The highest round that this node has used or been told of for the current list.
    round: u64,
}

impl Consensus {
    pub(super) fn new(me: NodeId, state: DurableState) -> Self {
        Self {
            me,
            state,
            proposal: None,
            round: 0,
        }
    }

    pub(super) fn state(&self) -> &DurableState {
        &self.state
    }

    pub(super) fn list(&self) -> &VoterList {
        &self.state.list
    }

    /// Returns the list that this node must tell the others of.
    pub(super) fn announced(&self) -> Option<&VoterList> {
        let must_announce = self.state.was_voter && self.state.list.index > 0;
        must_announce.then_some(&self.state.list)
    }

    /// Adopts `list`, which has been chosen, if it is later than this node's.
    pub(super) fn learn(&mut self, list: &VoterList) {
        if !list.outranks(&self.state.list) || list.voters.is_empty() {
            return;
        }

        let was_voter = self.state.was_voter || list.voters.contains(&self.me);
        let state = DurableState {
            list: list.clone(),
            was_voter,
            promised: None,
            accepted: None,
            seats: self.state.seats.take(),
        };
        *self = Self::new(self.me, state);
    }

    /// Returns the seats of the present list, if they are known.
    pub(super) fn seats(&self) -> Option<&Seats> {
        let seats = self.state.seats.as_ref()?;
        seats.describes(&self.state.list).then_some(seats)
    }

    /// Adopts `seats` if they belong to the present list, unless this node's are as good.
    pub(super) fn learn_seats(&mut self, seats: Seats) {
        let is_better = self.seats().is_none_or(|own| seats.is_better_than(own));
        if is_better && seats.describes(&self.state.list) {
            self.set_seats(seats);
        }
    }

    pub(super) fn set_seats(&mut self, seats: Seats) {
        self.state.seats = Some(seats);
    }

    /// Starts a ballot for `voters` as the next list, in place of any earlier ballot of this node.
    pub(super) fn propose(&mut self, voters: Voters, seats: Option<Seats>, nonce: u64) -> Outgoing {
        self.round = self.round.saturating_add(1);
        let proposed = Vote {
            ballot: Ballot {
                round: self.round,
                nonce,
            },
            voters,
            seats,
        };

        self.proposal = Some(Proposal::Preparing {
            proposed: proposed.clone(),
            promises: BTreeMap::new(),
        });
        self.to_voters(&Body::Prepare(proposed))
    }

    /// Closes the list, and calls the roll of `electorate`, which must be every host that could be a voter. Returns `None`
    /// if the voters that are not `gone` could still be a majority.
    ///
    /// The closed list has the same voters, and so no quorum. Its index makes each host that adopts it give up all others.
    pub(super) fn close(
        &mut self,
        gone: &Voters,
        electorate: Voters,
        nonce: u64,
    ) -> Option<Outgoing> {
        let list = &self.state.list;
        if list.has_majority(|voter| !gone.contains(voter)) {
            return None;
        }

        let closed = VoterList {
            index: list.closing_index()?,
            voters: list.voters.clone(),
        };
        self.learn(&closed);

        let ballot = Ballot { round: 0, nonce };
        let first = electorate.iter().copied().take(ROLL_CALL_WINDOW).collect();
        let calls = self.to_all(&first, &Body::RollCall(ballot));
        self.proposal = Some(Proposal::Calling {
            ballot,
            electorate,
            present: Voters::new(),
        });
        Some(calls)
    }

    pub(super) fn is_roll_call_complete(&self) -> bool {
        let Some(Proposal::Calling {
            electorate,
            present,
            ..
        }) = &self.proposal
        else {
            return false;
        };
        electorate.is_subset(present)
    }

    /// Replaces the closed list with `voters`. `hosts` must have been listed after the roll call was complete. Returns
    /// `None` if any of them has not answered it.
    pub(super) fn renew(&mut self, hosts: &Voters, voters: Voters) -> Option<Outgoing> {
        let Some(Proposal::Calling { present, .. }) = &self.proposal else {
            return None;
        };
        if !hosts.is_subset(present) {
            return None;
        }

        let index = self.state.list.index.checked_add(INDEX_LEAP)?;
        self.learn(&VoterList { index, voters });
        Some(self.to_voters(&Body::Learn))
    }

    /// Closes and renews the list in one step, without a roll call. Hosts that do so independently reach the same index,
    /// even if one has missed some changes.
    pub(super) fn restart(&mut self, voters: Voters) -> Outgoing {
        let closed = self.state.list.closing_index();
        let index = closed.map_or(u64::MAX, |index| index.saturating_add(INDEX_LEAP));

        self.learn(&VoterList { index, voters });
        self.to_voters(&Body::Learn)
    }

    /// Handles a message, and returns the messages to send in response. Call [`Self::learn`] with its list first, if
    /// the sender is trusted. `agrees` says whether this node consents to a proposed list.
    pub(super) fn handle(
        &mut self,
        from: NodeId,
        message: Message,
        agrees: impl Fn(&Voters) -> bool,
    ) -> Outgoing {
        // A sender that is behind is told this node's list. A message about any other list than this node's is ignored:
        // that list was not adopted, so this node takes no part in its instance.
        if message.list.index < self.state.list.index {
            return self.reply(from, Body::Learn);
        }
        if message.list != self.state.list {
            return Vec::new();
        }

        match message.body {
            Body::Prepare(proposed) if self.may_vote_on(&proposed) && agrees(&proposed.voters) => {
                self.promise(from, proposed.ballot)
            }
            // Consent is not asked again here, because the value may be an earlier ballot's, which must be completed.
            Body::Accept(vote) if self.may_vote_on(&vote) => self.accept(from, vote),
            Body::Promise(ballot, accepted) => self.count_promise(from, ballot, accepted),
            Body::Accepted(ballot) => self.count_acceptance(from, ballot),
            Body::RollCall(ballot) => self.answer_roll_call(from, ballot),
            Body::Present(ballot) => self.count_presence(from, ballot),
            // This node's next ballot will have a higher round than the one that has outbid it.
            Body::Outbid(ballot) => {
                self.round = self.round.max(ballot.round);
                Vec::new()
            }
            // A request on which this node may not vote, or to which it does not agree, gets no answer.
            Body::Prepare(_) | Body::Accept(_) | Body::Learn => Vec::new(),
        }
    }

    /// Answers only the first caller, so that a closed list is renewed at most once.
    fn answer_roll_call(&mut self, caller: NodeId, ballot: Ballot) -> Outgoing {
        if self.state.promised.is_some() {
            return Vec::new();
        }

        self.state.promised = Some(ballot);
        self.reply(caller, Body::Present(ballot))
    }

    /// Records an answer to the roll call, and calls the next host.
    fn count_presence(&mut self, from: NodeId, answered: Ballot) -> Outgoing {
        let Some(Proposal::Calling {
            ballot,
            electorate,
            present,
        }) = &mut self.proposal
        else {
            return Vec::new();
        };
        if *ballot != answered || !electorate.contains(&from) {
            return Vec::new();
        }

        let called = ROLL_CALL_WINDOW + present.len();
        present.insert(from);
        match electorate.iter().copied().nth(called) {
            Some(next) => self.reply(next, Body::RollCall(answered)),
            None => Vec::new(),
        }
    }

    fn may_vote_on(&self, vote: &Vote) -> bool {
        self.state.list.voters.contains(&self.me) && self.state.list.may_precede(&vote.voters)
    }

    fn promise(&mut self, proposer: NodeId, ballot: Ballot) -> Outgoing {
        if let Some(promised) = self.state.promised
            && promised >= ballot
        {
            return self.reply(proposer, Body::Outbid(promised));
        }

        self.state.promised = Some(ballot);
        self.reply(proposer, Body::Promise(ballot, self.state.accepted.clone()))
    }

    /// Accepts only the very ballot that was promised, so that no proposer can skip the voters' consent.
    fn accept(&mut self, proposer: NodeId, vote: Vote) -> Outgoing {
        if self.state.promised != Some(vote.ballot) {
            return Vec::new();
        }

        let ballot = vote.ballot;
        self.state.accepted = Some(vote);
        self.reply(proposer, Body::Accepted(ballot))
    }

    /// Records a promise. Once a majority has promised, asks the voters to accept.
    fn count_promise(&mut self, from: NodeId, ballot: Ballot, accepted: Option<Vote>) -> Outgoing {
        let Some(Proposal::Preparing { proposed, promises }) = &mut self.proposal else {
            return Vec::new();
        };
        if proposed.ballot != ballot || !self.state.list.voters.contains(&from) {
            return Vec::new();
        }

        promises.insert(from, accepted);
        let list = &self.state.list;
        if !list.has_majority(|voter| promises.contains_key(voter)) {
            return Vec::new();
        }

        // An earlier ballot may have chosen its value, so the latest accepted one replaces the proposed one.
        let earlier = promises.values().flatten().max_by_key(|vote| vote.ballot);
        let vote = Vote {
            ballot,
            ..earlier.unwrap_or(proposed).clone()
        };

        self.proposal = Some(Proposal::Accepting {
            vote: vote.clone(),
            accepted_by: Voters::new(),
        });
        self.to_voters(&Body::Accept(vote))
    }

    /// Records an acceptance. Once a majority has accepted, adopts the new list and tells the old and new voters.
    fn count_acceptance(&mut self, from: NodeId, ballot: Ballot) -> Outgoing {
        let Some(Proposal::Accepting { vote, accepted_by }) = &mut self.proposal else {
            return Vec::new();
        };
        if vote.ballot != ballot {
            return Vec::new();
        }

        accepted_by.insert(from);
        let list = &self.state.list;
        if !list.has_majority(|voter| accepted_by.contains(voter)) {
            return Vec::new();
        }

        let chosen = VoterList {
            index: self.state.list.index.saturating_add(1),
            voters: vote.voters.clone(),
        };
        let concerned = &list.voters | &chosen.voters;
        let seats = vote.seats.clone();
        self.learn(&chosen);
        if let Some(seats) = seats {
            self.learn_seats(seats);
        }
        self.to_all(&concerned, &Body::Learn)
    }

    pub(super) fn reply(&self, to: NodeId, body: Body) -> Outgoing {
        vec![(
            to,
            Message {
                list: self.state.list.clone(),
                body,
            },
        )]
    }

    fn to_voters(&self, body: &Body) -> Outgoing {
        self.to_all(&self.state.list.voters, body)
    }

    fn to_all(&self, recipients: &Voters, body: &Body) -> Outgoing {
        recipients
            .iter()
            .flat_map(|to| self.reply(*to, body.clone()))
            .collect()
    }
}

/// Lets the model checker inject a violation.
#[cfg(test)]
impl Consensus {
    pub(super) fn forget_promise(&mut self) {
        self.state.promised = None;
    }
}
