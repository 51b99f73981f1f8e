//! Decides whether a host may go now: most copies of the data must stay, and no other host may be going.
//!
//! The lifecycle hooks, `leave --for-good`, maintenance turns, `drain` and the health checks all ask this rule. A holder
//! goes only once a ballot has marked its seat, so two hosts cannot both find that the other one stays.

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::{bootstrap::DisplayList, node::NodeId};

/// How a host takes its server out of service.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
#[serde(rename_all = "snake_case")]
#[cbor(index_only)]
pub enum PlannedStop {
    /// It returns with its data.
    #[n(0)]
    #[serde(rename = "temporarily")]
    Temporary,
    /// Another host takes its seat.
    #[n(1)]
    #[serde(rename = "permanently")]
    Permanent,
}

/// Why a host may not go now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MustStay {
    #[error("this would end the quorum, because too few other voters stay")]
    QuorumNeeded,
    #[error("this host may have the last copy of the data")]
    LastCopy,
    #[error("too few other hosts have a complete copy of the data: {0}")]
    CopyNeeded(Incomplete),
    #[error(
        "too few other copies are known to be complete, because nothing shows that the server on {0} has caught up: \
         give every agent an --endpoint-check with the option `copy`, as own-server.md describes"
    )]
    CopiesUnchecked(DisplayList<String>),
    #[error("one host goes at a time, and {0}")]
    OtherGoing(Incomplete),
    #[error(
        "the agent of {0} does not confirm that its endpoint checks still pass: let both hosts reach each other's gossip port over TCP"
    )]
    Unconfirmed(String),
    #[error("the agent of {0} has yet to confirm that its endpoint checks still pass")]
    Rechecking(String),
    #[error("the voters have yet to agree that this host goes")]
    Agreeing,
}

impl MustStay {
    /// Returns true if nothing is known against going, and the agents are about to decide.
    pub fn is_pending(&self) -> bool {
        matches!(self, Self::Rechecking(_) | Self::Agreeing)
    }
}

/// Why a seat does not count as a copy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Incomplete {
    #[error("a seat is vacant")]
    Vacancy,
    #[error("{0} is leaving permanently")]
    Leaving(String),
    #[error("it is the turn of {0}")]
    InTurn(String),
    #[error("the agent of {0} is down")]
    Down(String),
    #[error("the server on {0} has not reported data")]
    Empty(DisplayList<String>),
    #[error("the server on {0} may not start on its directory")]
    Refused(String),
    #[error("an endpoint check of {0} fails")]
    Failing(String),
}

/// A voter on the agents' list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holder {
    pub id: NodeId,
    pub name: String,
    pub ordinal: u32,
    pub is_live: bool,
    /// True if its server has data. Until any server has reported some, every one may have it.
    pub is_full: bool,
    /// True if its server has said so itself. Until then, the data is protected, but is no copy that others can rely on.
    pub is_reported: bool,
    /// True if its agent has refused its server's last request because of the data.
    pub is_refused: bool,
    pub has_failing_check: bool,
    /// True if a check with the option `copy` shows that its copy is complete.
    pub is_certain: bool,
    pub planned_stop: Option<PlannedStop>,
}

/// The copies of the data in the seats.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Copies {
    /// The number of copies that the cluster should have.
    pub wanted: usize,
    /// True once any server has reported data.
    pub has_data: bool,
    pub holders: Vec<Holder>,
}

impl Copies {
    /// Checks that the cluster can do without the holder `host`.
    ///
    /// # Errors
    /// Fails with the first reason for it to stay.
    pub fn check_stop(&self, host: &Holder, planned_stop: PlannedStop) -> Result<(), MustStay> {
        let others = || self.holders.iter().filter(|other| other.id != host.id);

        // A host returns from its turn, so the turn is the reason to wait.
        let staying = others().filter(|other| match other.planned_stop {
            None => other.is_live,
            Some(planned_stop) => planned_stop == PlannedStop::Temporary,
        });
        if staying.count() <= self.holders.len() / 2 {
            return Err(MustStay::QuorumNeeded);
        }
        if let Some(other) = others().find_map(Holder::absence) {
            return Err(MustStay::OtherGoing(other));
        }
        if !host.is_full {
            return Ok(());
        }

        if let Some(gap) = self.gap(host.id) {
            self.check_gap(host, planned_stop, gap)?;
        }
        let certain = others().filter(|other| other.is_certain).count();
        if planned_stop == PlannedStop::Permanent && certain <= self.wanted / 2 {
            let unchecked = others().filter(|other| other.is_complete() && !other.is_certain);
            let names = unchecked.map(|other| other.name.clone());
            return Err(MustStay::CopiesUnchecked(DisplayList(names.collect())));
        }
        Ok(())
    }

    /// Checks that the full holder `host` may go although another seat has no complete copy.
    fn check_gap(
        &self,
        host: &Holder,
        planned_stop: PlannedStop,
        gap: Incomplete,
    ) -> Result<(), MustStay> {
        let others = || self.holders.iter().filter(|other| other.id != host.id);

        if !others().any(|other| other.is_live && other.is_reported) {
            return Err(MustStay::LastCopy);
        }
        if others().filter(|other| other.is_complete()).count() <= self.wanted / 2 {
            return Err(MustStay::CopyNeeded(gap));
        }
        let is_seat_being_filled = matches!(gap, Incomplete::Vacancy | Incomplete::Empty(_));
        if is_seat_being_filled && planned_stop == PlannedStop::Permanent {
            return Err(MustStay::OtherGoing(gap));
        }
        Ok(())
    }

    /// Returns what keeps the seats other than that of `host` from all having a complete copy that stays.
    pub fn gap(&self, host: NodeId) -> Option<Incomplete> {
        let others = || self.holders.iter().filter(|other| other.id != host);
        if let Some(absence) = others().find_map(Holder::absence) {
            return Some(absence);
        }
        if self.holders.len() < self.wanted {
            return Some(Incomplete::Vacancy);
        }

        let empty = others().filter(|other| other.is_live && !other.is_reported);
        let empty = Vec::from_iter(empty.map(|other| other.name.clone()));
        if !empty.is_empty() {
            return Some(Incomplete::Empty(DisplayList(empty)));
        }
        others().find_map(Holder::fault)
    }

    pub fn holder(&self, id: NodeId) -> Option<&Holder> {
        self.holders.iter().find(|holder| holder.id == id)
    }

    pub fn complete(&self) -> impl Iterator<Item = &Holder> {
        self.holders.iter().filter(|holder| holder.is_complete())
    }

    /// Returns the holders of data whose checks show a complete copy.
    pub fn checked(&self) -> impl Iterator<Item = &Holder> {
        self.holders
            .iter()
            .filter(|holder| self.has_data && holder.is_certain)
    }

    /// Returns the host that acts for all: the oldest member with a complete copy, while most voters are alive.
    pub fn oldest(&self) -> Option<NodeId> {
        let live = self.holders.iter().filter(|holder| holder.is_live);
        if live.count() <= self.holders.len() / 2 {
            return None;
        }

        let staying = self
            .complete()
            .filter(|holder| holder.planned_stop.is_none());
        Some(staying.min_by_key(|holder| holder.ordinal)?.id)
    }
}

impl Holder {
    /// Returns why this holder has no complete copy.
    pub fn fault(&self) -> Option<Incomplete> {
        if !self.is_live {
            Some(Incomplete::Down(self.name.clone()))
        } else if !self.is_reported {
            Some(Incomplete::Empty(DisplayList(vec![self.name.clone()])))
        } else if self.is_refused {
            Some(Incomplete::Refused(self.name.clone()))
        } else if self.has_failing_check {
            Some(Incomplete::Failing(self.name.clone()))
        } else {
            None
        }
    }

    fn is_complete(&self) -> bool {
        self.fault().is_none()
    }

    fn absence(&self) -> Option<Incomplete> {
        Some(match self.planned_stop? {
            PlannedStop::Temporary => Incomplete::InTurn(self.name.clone()),
            PlannedStop::Permanent => Incomplete::Leaving(self.name.clone()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first holder asks. `+` is complete, `e` empty, `d` down, `r` refused, `c` failing its check, `t` in its turn, `l` leaving,
    /// `u` full without a report of its own, `p` without a check, and `_` a vacant seat.
    #[test]
    fn host_goes_only_while_most_copies_stay_and_no_other_goes() {
        let in_turn = || Incomplete::InTurn("1".to_owned());
        let leaving = || Incomplete::Leaving("1".to_owned());
        let empty = || Incomplete::Empty(DisplayList(vec!["1".to_owned()]));
        let failing = || Incomplete::Failing("1".to_owned());
        let refused = || Incomplete::Refused("1".to_owned());
        let unchecked = |names: &[&str]| {
            let names = names.iter().map(ToString::to_string).collect();
            Err(MustStay::CopiesUnchecked(DisplayList(names)))
        };
        let both = |result: Result<(), MustStay>| [result.clone(), result];

        for (seats, expected) in [
            ("+++", both(Ok(()))),
            ("c++", both(Ok(()))),
            ("ee+", both(Ok(()))),
            ("+d+++", both(Ok(()))),
            ("+", both(Err(MustStay::QuorumNeeded))),
            ("+d+", both(Err(MustStay::QuorumNeeded))),
            ("+t+", both(Err(MustStay::OtherGoing(in_turn())))),
            ("+ee", both(Err(MustStay::LastCopy))),
            ("+uu", both(Err(MustStay::LastCopy))),
            ("+u+", both(Err(MustStay::CopyNeeded(empty())))),
            ("ue+", both(Err(MustStay::CopyNeeded(empty())))),
            ("+e+", both(Err(MustStay::CopyNeeded(empty())))),
            ("+c+", both(Err(MustStay::CopyNeeded(failing())))),
            ("+r+", both(Err(MustStay::CopyNeeded(refused())))),
            ("+cc++", both(Err(MustStay::CopyNeeded(failing())))),
            ("+t+++", both(Err(MustStay::OtherGoing(in_turn())))),
            ("el+++", both(Err(MustStay::OtherGoing(leaving())))),
            ("+p+++", both(Ok(()))),
            ("+p+", [Ok(()), unchecked(&["1"])]),
            ("epp", both(Ok(()))),
            ("+pp", [Ok(()), unchecked(&["1", "2"])]),
            ("ppp", [Ok(()), unchecked(&["1", "2"])]),
            ("+dp++", [Ok(()), unchecked(&["2"])]),
            ("+e+++", [Ok(()), Err(MustStay::OtherGoing(empty()))]),
            (
                "+_+++",
                [Ok(()), Err(MustStay::OtherGoing(Incomplete::Vacancy))],
            ),
        ] {
            let copies = copies(seats);
            let results = [PlannedStop::Temporary, PlannedStop::Permanent]
                .map(|planned_stop| copies.check_stop(&copies.holders[0], planned_stop));

            assert_eq!(results, expected, "{seats}");
        }
    }

    #[test]
    fn oldest_complete_copy_acts_while_there_is_a_quorum() {
        for (seats, expected) in [
            ("+++", Some(0)),
            ("c++", Some(1)),
            ("le+", Some(2)),
            ("+dd", None),
        ] {
            assert_eq!(copies(seats).oldest(), expected.map(id), "{seats}");
        }
    }

    fn id(position: u8) -> NodeId {
        [position + 1; 16].try_into().unwrap()
    }

    fn copies(seats: &str) -> Copies {
        let holder = |(position, state): (u8, char)| Holder {
            id: id(position),
            name: position.to_string(),
            ordinal: position.into(),
            is_live: state != 'd',
            is_full: state != 'e',
            is_reported: state != 'e' && state != 'u',
            is_refused: state == 'r',
            has_failing_check: state == 'c',
            is_certain: state == '+',
            planned_stop: match state {
                't' => Some(PlannedStop::Temporary),
                'l' => Some(PlannedStop::Permanent),
                _ => None,
            },
        };

        let occupied = (0..).zip(seats.chars()).filter(|(_, state)| *state != '_');
        Copies {
            wanted: seats.len(),
            has_data: true,
            holders: occupied.map(holder).collect(),
        }
    }
}
