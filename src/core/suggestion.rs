//! Defines the commands with arguments that messages suggest, and quotes them for a shell.
//!
//! A name comes from another host and may contain anything, so no message formats such a command itself.

use std::{borrow::Cow, fmt};

/// A command that a message tells the operator to run. It is displayed in backticks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Suggestion<'a> {
    /// `voters add`.
    AddVoter(&'a str),
    /// `voters remove`.
    RemoveVoter(&'a str),
    /// `voters replace`.
    ReplaceVoter(&'a str),
    /// `voters recover`, keeping this node.
    Recover(&'a str),
    /// `forget`.
    Forget(&'a str),
    /// `join`.
    Join(&'a str),
    /// `maintenance release`, for the turn of this node.
    ReleaseTurn(&'a str),
    /// `maintenance acquire`.
    AcquireTurn,
    /// `maintenance restart`.
    Restart,
    /// `backup restore`, from this backup.
    Restore(&'a str),
    /// `backup restore`, in place of this cluster.
    RestoreOver(&'a str),
    /// `bootstrap adopt`, with this voter.
    Adopt(&'a str),
    /// `bootstrap override`, with these comma-separated founders.
    Override(&'a str),
    /// `bootstrap reset`, for this cluster.
    Reset(&'a str),
    /// `bootstrap resolve`, keeping this cluster.
    Resolve(&'a str),
    /// `bootstrap vouch`, for this node or address.
    Vouch(&'a str),
}

/// The argument of a command.
enum Argument<'a> {
    None,
    Positional(&'a str),
    Flag(&'static str, &'a str),
}

impl<'a> Suggestion<'a> {
    /// Returns the command with the consent to a loss of data.
    pub fn accepting_loss(self) -> impl fmt::Display + 'a {
        fmt::from_fn(move |f| self.write(f, " --i-will-lose-data"))
    }

    fn parts(self) -> (&'static str, Argument<'a>) {
        use Argument::{Flag, Positional};
        match self {
            Self::AddVoter(node) => ("voters add", Positional(node)),
            Self::RemoveVoter(node) => ("voters remove", Positional(node)),
            Self::ReplaceVoter(node) => ("voters replace", Positional(node)),
            Self::Recover(node) => ("voters recover", Flag("keep", node)),
            Self::Forget(node) => ("forget", Positional(node)),
            Self::Join(seed) => ("join", Positional(seed)),
            Self::ReleaseTurn(node) => ("maintenance release", Flag("node", node)),
            Self::AcquireTurn => ("maintenance acquire", Argument::None),
            Self::Restart => ("maintenance restart", Argument::None),
            Self::Restore(backup) => ("backup restore", Positional(backup)),
            Self::RestoreOver(cluster) => ("backup restore", Flag("replace", cluster)),
            Self::Adopt(node) => ("bootstrap adopt", Flag("voter", node)),
            Self::Override(founders) => ("bootstrap override", Flag("founders", founders)),
            Self::Reset(cluster) => ("bootstrap reset", Flag("cluster", cluster)),
            Self::Resolve(cluster) => ("bootstrap resolve", Flag("keep", cluster)),
            Self::Vouch(gone) => ("bootstrap vouch", Flag("gone", gone)),
        }
    }

    fn write(self, f: &mut fmt::Formatter<'_>, consent: &str) -> fmt::Result {
        let (verb, argument) = self.parts();
        let rest = match argument {
            Argument::None => consent.to_owned(),
            // The command line would take such a value for a flag.
            Argument::Positional(value) if value.starts_with('-') => {
                format!("{consent} -- {}", quote(value))
            }
            Argument::Flag(name, value) if value.starts_with('-') => {
                format!(" --{name}={}{consent}", quote(value))
            }
            Argument::Positional(value) => format!(" {}{consent}", quote(value)),
            Argument::Flag(name, value) => format!(" --{name} {}{consent}", quote(value)),
        };
        write!(f, "`chronik-agent {verb}{rest}`")
    }
}

impl fmt::Display for Suggestion<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(f, "")
    }
}

/// Returns `value` as one word of a shell. A comma needs no quotes outside braces, so a list of ids gets none.
fn quote(value: &str) -> String {
    let quoter = shlex::Quoter::new().allow_nul(true);
    let items = value
        .split(',')
        .map(|item| quoter.quote(item).expect("only a NUL byte can be refused"));
    Vec::<Cow<'_, str>>::from_iter(items).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_names_and_lists_are_not_quoted() {
        assert_eq!(
            Suggestion::ReplaceVoter("db-3.example").to_string(),
            "`chronik-agent voters replace db-3.example`"
        );
        assert_eq!(
            Suggestion::Override("a,b").accepting_loss().to_string(),
            "`chronik-agent bootstrap override --founders a,b --i-will-lose-data`"
        );
    }

    #[test]
    fn name_that_looks_like_a_flag_stays_an_argument() {
        assert_eq!(
            Suggestion::RemoveVoter("-h").accepting_loss().to_string(),
            "`chronik-agent voters remove --i-will-lose-data -- -h`"
        );
        assert_eq!(
            Suggestion::Recover("-h").to_string(),
            "`chronik-agent voters recover --keep=-h`"
        );
    }
}
