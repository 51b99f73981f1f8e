//! Parses the timeouts for replacing a failed voter and for removing a failed or departed member from the member list.

use std::{fmt, str::FromStr, time::Duration};

use chronik_core::gossip::REAPED_AFTER;
use chronik_servers::ServerFlag;

/// The value of `--replace-failed`: how long a voter must be down before it is replaced. `None` means `never`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplaceFailed(pub Option<Duration>);

impl ReplaceFailed {
    /// Returns the default for a kind of server. It is ten minutes: longer than a reboot, but short compared with the
    /// expected time until a second host fails. It is `never` for servers that hold data which no other server takes
    /// over.
    pub(super) fn default_for(server: Option<&ServerFlag>) -> Self {
        let holds_own_data = server.is_some_and(|server| server.kind().properties().is_missed);
        if holds_own_data {
            Self(None)
        } else {
            Self(Some(Duration::from_secs(600)))
        }
    }
}

impl FromStr for ReplaceFailed {
    type Err = String;

    /// Parses a duration or `never`. The error text is phrased to follow the value in a message.
    fn from_str(text: &str) -> Result<Self, String> {
        if text == "never" {
            return Ok(Self(None));
        }
        humantime::parse_duration(text)
            .map(|after| Self(Some(after)))
            .map_err(|_| {
                "is neither a duration nor `never`: write 10m, or never to disable replacement"
                    .to_owned()
            })
    }
}

impl fmt::Display for ReplaceFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            None => f.write_str("never"),
            Some(after) => humantime::format_duration(after).fmt(f),
        }
    }
}

/// The value of `--reap-failed` or `--reap-left`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReapAfter(pub Duration);

impl ReapAfter {
    /// The shortest time that a failed or departed member stays listed, which leaves time for other nodes and operators
    /// to notice that the member is gone.
    const MIN: Duration = Duration::from_secs(10);
    /// The longest time that a failed or departed member stays listed. Longer durations could overflow time arithmetic
    /// on some hosts.
    const MAX: Duration = Duration::from_secs(366 * 24 * 60 * 60);
}

impl Default for ReapAfter {
    fn default() -> Self {
        Self(REAPED_AFTER)
    }
}

impl FromStr for ReapAfter {
    type Err = String;

    /// Parses a duration and checks its range. The error text is phrased to follow the value in a message.
    fn from_str(text: &str) -> Result<Self, String> {
        let after =
            humantime::parse_duration(text).map_err(|_| "is not a duration: write 24h or 7days")?;
        if (Self::MIN..=Self::MAX).contains(&after) {
            Ok(Self(after))
        } else {
            Err("is not between 10s and 366days".to_owned())
        }
    }
}

impl fmt::Display for ReapAfter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        humantime::format_duration(self.0).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replace_failed_accepts_duration_or_never() {
        for text in ["never", "10m", "5s", "1h 30m"] {
            assert_eq!(text.parse::<ReplaceFailed>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn default_of_replace_failed_depends_on_the_server() {
        for (kind, expected) in [
            (None, "10m"),
            (Some("etcd"), "10m"),
            (Some("chronik"), "never"),
        ] {
            let server = kind.map(|kind| kind.parse().unwrap());

            let default = ReplaceFailed::default_for(server.as_ref());

            assert_eq!(default.to_string(), expected, "{kind:?}");
        }
    }

    #[test]
    fn replace_failed_rejects_other_values() {
        for wrong in ["10", "soon", ""] {
            let error = wrong.parse::<ReplaceFailed>().unwrap_err();

            assert!(
                error.starts_with("is neither a duration nor"),
                "{wrong}: {error}"
            );
        }
    }

    #[test]
    fn reap_timeout_must_be_within_bounds() {
        for text in ["10s", "1h", "7days"] {
            assert_eq!(text.parse::<ReapAfter>().unwrap().to_string(), text);
        }
        assert_eq!(ReapAfter::default().to_string(), "1day");

        for (wrong, why) in [
            ("never", "is not a"),
            ("24", "is not a"),
            ("9s", "is not between"),
            ("367days", "is not between"),
        ] {
            assert!(
                wrong.parse::<ReapAfter>().unwrap_err().starts_with(why),
                "{wrong}"
            );
        }
    }
}
