//! Validates the target number of voters (`--voters`).

use std::fmt;

/// Value of `--voters`. It must be odd, because an even number of voters tolerates no more failures than one voter
/// fewer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct VoterCount(u16);

/// Largest voter count that causes no warning. Every additional voter slows down writes, and 7 already tolerate three
/// failures.
const MAX_RECOMMENDED: u16 = 7;

impl VoterCount {
    /// Returns the number of voters.
    pub fn get(self) -> usize {
        usize::from(self.0)
    }

    /// Returns a warning if the count is high enough to slow down writes needlessly.
    pub fn warning(self) -> Option<String> {
        if self.0 <= MAX_RECOMMENDED {
            return None;
        }

        Some(format!(
            "--voters {self}: each voter slows down every write, and {MAX_RECOMMENDED} voters \
             already tolerate three failures; with --voters {MAX_RECOMMENDED}, the other servers \
             run as non-voters"
        ))
    }
}

impl fmt::Display for VoterCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Error for an invalid `--voters` value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidVoterCount {
    /// The value is zero.
    #[error("--voters 0 would leave no voters: give an odd number, or leave it out")]
    Zero,
    /// The value is even.
    #[error("--voters {0} is even and tolerates no more failures than {below}: give --voters \
        {below}{above}", below = .0 - 1, above = suggest_next_odd(*.0))]
    Even(u16),
}

impl InvalidVoterCount {
    /// Returns the error message without its leading flag and value, for callers that print those themselves.
    pub fn advice(&self) -> String {
        let text = self.to_string();
        let (_, advice) = text.split_once("--voters ").unwrap_or_default();
        advice.split_once(' ').unwrap_or_default().1.to_owned()
    }
}

/// Returns the message suffix that suggests the next odd value, or an empty string on overflow.
fn suggest_next_odd(even: u16) -> String {
    even.checked_add(1)
        .map_or_else(String::new, |above| format!(" or --voters {above}"))
}

impl TryFrom<u16> for VoterCount {
    type Error = InvalidVoterCount;
    fn try_from(count: u16) -> Result<Self, InvalidVoterCount> {
        match count {
            0 => Err(InvalidVoterCount::Zero),
            even if even.is_multiple_of(2) => Err(InvalidVoterCount::Even(even)),
            odd => Ok(Self(odd)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_even_count_and_suggests_adjacent_odd_ones() {
        let error = VoterCount::try_from(4).unwrap_err();
        assert_eq!(
            error.to_string(),
            "--voters 4 is even and tolerates no more failures than 3: give --voters 3 or --voters 5"
        );
        let advice = "is even and tolerates no more failures than 3: give --voters 3 or --voters 5";
        assert_eq!(error.advice(), advice);
        assert_eq!(
            InvalidVoterCount::Zero.advice(),
            "would leave no voters: give an odd number, or leave it out"
        );
        assert_eq!(VoterCount::try_from(0), Err(InvalidVoterCount::Zero));
        assert_eq!(VoterCount::try_from(5).map(VoterCount::get), Ok(5));
    }

    #[test]
    fn warns_about_more_than_seven_voters() {
        assert_eq!(VoterCount::try_from(7).unwrap().warning(), None);
        let warning = VoterCount::try_from(9).unwrap().warning().unwrap();
        assert!(
            warning.starts_with("--voters 9: each voter slows down every write"),
            "{warning}"
        );
    }
}
