//! Defines the trait for enums whose values each have a fixed name in flags, configuration and the API.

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

    #[test]
    fn values_have_unique_lowercase_names_that_round_trip() {
        fn check<T: StringEnum + Display + PartialEq + std::fmt::Debug>() {
            let names: BTreeSet<_> = T::ALL.iter().map(|value| value.word()).collect();
            let meanings: BTreeSet<_> = T::ALL.iter().map(|value| value.meaning()).collect();
            assert_eq!(names.len(), T::ALL.len(), "names are unique");
            assert_eq!(meanings.len(), T::ALL.len(), "descriptions are unique");

            for value in T::ALL {
                let name = value.word();
                assert_eq!(T::named(name), Some(*value), "{value:?}");
                assert_eq!(value.to_string(), name, "{value:?}");
                assert!(name.bytes().all(|byte| byte.is_ascii_lowercase()), "{name}");
                assert!(value.meaning().contains(' '), "{value:?} needs a sentence");
            }
        }

        check::<MemberStatus>();
        check::<Role>();
    }
}
