//! Quorum arithmetic for a set of voters.

/// Returns the quorum size: the smallest number that is more than half of `voters`.
pub(super) fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// The total number of voters and the number that are up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct VoterTally {
    /// Total number of voters.
    pub(super) voters: usize,
    /// Number of voters that the leader can reach.
    pub(super) up: usize,
}

impl VoterTally {
    /// Returns true if a majority of the voters is up.
    pub(super) fn has_quorum(self) -> bool {
        self.up >= majority(self.voters)
    }

    /// Returns true if the voter count is even, in which case adding a voter does not raise the quorum size.
    pub(super) fn is_even(self) -> bool {
        self.voters.is_multiple_of(2)
    }

    /// Returns the counts after removing one voter.
    pub(super) fn without_voter(self, voter_is_up: bool) -> Self {
        Self {
            voters: self.voters.saturating_sub(1),
            up: self.up.saturating_sub(usize::from(voter_is_up)),
        }
    }

    /// Returns the counts after adding one voter.
    pub(super) fn with_voter(self, voter_is_up: bool) -> Self {
        Self {
            voters: self.voters.saturating_add(1),
            up: self.up.saturating_add(usize::from(voter_is_up)),
        }
    }

    /// Returns how many more voters can fail without losing the quorum.
    pub(super) fn failures_tolerated(self) -> usize {
        self.up.saturating_sub(majority(self.voters))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn even_voter_count_tolerates_no_more_failures_than_one_fewer() {
        let spare = |voters| VoterTally { voters, up: voters }.failures_tolerated();
        assert_eq!([1, 2, 3, 4, 5, 6, 7].map(spare), [0, 0, 1, 1, 2, 2, 3]);
        assert!(
            !VoterTally { voters: 0, up: 0 }.has_quorum(),
            "an empty voter set has no quorum"
        );
        assert!(
            VoterTally { voters: 3, up: 3 }
                .without_voter(true)
                .has_quorum()
        );
        assert!(
            !VoterTally { voters: 3, up: 2 }
                .without_voter(true)
                .has_quorum()
        );
        assert!(
            !VoterTally { voters: 1, up: 1 }
                .with_voter(false)
                .has_quorum()
        );
    }
}
