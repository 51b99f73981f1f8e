//! Defines the trait for enums whose values each have a fixed name in flags, configuration and the API.

pub use crate::compat::string_enum::*;

/// An enum with a name and a description for each value, from which parsers, help texts and API responses are
/// generated.
pub trait StringEnum: Copy + 'static {
    /// All values, in the order in which they are listed.
    const ALL: &'static [Self];

    /// Returns the name of this value, as users write it.
    fn word(self) -> &'static str;

    /// Returns a one-sentence description of this value, without a full stop.
    fn meaning(self) -> &'static str;

    /// Returns the value with the name `word`, if there is one.
    fn named(word: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|value| value.word() == word)
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fmt::Display};

    use super::*;
    use crate::{membership::MemberStatus, node::Role};

    fn check<T: StringEnum + Display + PartialEq + std::fmt::Debug>() {
        let words: BTreeSet<_> = T::ALL.iter().map(|value| value.word()).collect();
        let meanings: BTreeSet<_> = T::ALL.iter().map(|value| value.meaning()).collect();
        assert_eq!(
            (words.len(), meanings.len()),
            (T::ALL.len(), T::ALL.len()),
            "names and descriptions are unique"
        );
        for value in T::ALL {
            assert_eq!(
                (T::named(value.word()), value.to_string()),
                (Some(*value), value.word().to_owned())
            );
            assert!(
                value.word().bytes().all(|byte| byte.is_ascii_lowercase())
                    && value.meaning().contains(' ')
            );
        }
    }

    #[test]
    fn values_parse_from_their_display_names() {
        check::<MemberStatus>();
        check::<Role>();
    }
}
