//! A failure in the code that providers share, which does not know the provider's name.

use crate::seeds::{DiscoverError, FailureKind};

/// Why no address was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) kind: FailureKind,
    pub(crate) message: String,
}

impl Failure {
    /// Describes a failed lookup of names. `is_absence` is true if the name servers have confirmed that none has an address.
    pub(crate) fn of_names(message: String, is_absence: bool) -> Self {
        let kind = if is_absence {
            FailureKind::Absent
        } else {
            FailureKind::Unavailable
        };
        Self { kind, message }
    }

    #[cfg(any(
        feature = "clouds",
        feature = "dns",
        feature = "exec",
        feature = "file"
    ))]
    pub(crate) fn map_message(mut self, change: impl FnOnce(&str) -> String) -> Self {
        self.message = change(&self.message);
        self
    }

    /// Returns the error with which the poll of `provider` fails.
    pub(crate) fn in_provider(self, provider: &'static str) -> DiscoverError {
        DiscoverError {
            provider,
            kind: self.kind,
            message: self.message,
        }
    }
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self {
            kind: FailureKind::Unavailable,
            message,
        }
    }
}
