//! Formats the lists of servers, clusters and addresses that appear in reason texts.

use std::{collections::BTreeSet, fmt, net::SocketAddr, sync::Arc, time::Duration};

use crate::{
    bootstrap::cluster::Voter,
    node::{NodeId, NodeName},
};

/// A server that expects a different number of initial cluster members from this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherExpect {
    /// Name of the server.
    pub name: NodeName,
    /// Number of initial cluster members that it expects.
    pub expect: u16,
}

impl fmt::Display for OtherExpect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} expects {}", self.name, self.expect)
    }
}

/// The servers that a bootstrap must allow for. A seed address that has not answered may be a server, so it counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ElectorateSummary {
    /// Name or id, and address, of each server.
    pub servers: Vec<(String, SocketAddr)>,
    /// Addresses that a provider lists and that have never answered.
    pub silent: Vec<SilentAddr>,
}

/// A seed address that has not answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SilentAddr {
    /// The address.
    pub addr: SocketAddr,
    /// The time for which the address has been listed without answering, and the providers that list it; `None` if only
    /// another agent lists it.
    pub listed: Option<(Silence, Arc<BTreeSet<Arc<str>>>)>,
}

/// The time for which an address has been unresponsive, rounded down so that the status text changes only occasionally.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Silence(Duration);

impl From<Duration> for Silence {
    fn from(silence: Duration) -> Self {
        let step = match silence.as_secs() {
            ..60 => 10,
            60..3_600 => 60,
            3_600..172_800 => 3_600,
            172_800.. => 86_400,
        };
        Self(Duration::from_secs(silence.as_secs() / step * step))
    }
}

impl fmt::Display for Silence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_secs() {
            0 => f.write_str("for less than 10 s"),
            seconds @ ..60 => write!(f, "for {seconds} s"),
            seconds @ 60..3_600 => write!(f, "for {} min", seconds / 60),
            seconds @ 3_600..172_800 => write!(f, "for {} h", seconds / 3_600),
            seconds @ 172_800.. => write!(f, "for {} days", seconds / 86_400),
        }
    }
}

impl fmt::Display for SilentAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.listed {
            Some((silence, by)) => {
                let by: Vec<&str> = by.iter().map(AsRef::as_ref).collect();
                write!(
                    f,
                    "{} (silent {silence}, listed by {})",
                    self.addr,
                    by.join(" and by ")
                )
            }
            None => write!(f, "{} (listed at another agent)", self.addr),
        }
    }
}

/// Maximum number of servers listed in the `too_many_servers` reason.
const MAX_SERVERS_SHOWN: usize = 16;

impl fmt::Display for ElectorateSummary {
    /// Writes up to `MAX_SERVERS_SHOWN` of the counted servers and seed addresses. More are shown than in other lists,
    /// because the operator must see them to decide which ones to declare gone.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut items = Vec::new();
        for (name, addr) in &self.servers {
            items.push(format!("{name} at {addr}"));
        }
        for silent in &self.silent {
            items.push(format!("{silent}, which never answered"));
        }

        let more = items.len().saturating_sub(MAX_SERVERS_SHOWN);
        if more > 0 {
            // The unanswered addresses are the likely cause, so they must not be the entries that are cut off.
            items.rotate_left(self.servers.len());
        }
        items.truncate(MAX_SERVERS_SHOWN);

        f.write_str(&items.join("; "))?;
        if more > 0 {
            write!(f, "; and {more} more")
        } else {
            Ok(())
        }
    }
}

/// A list of initial cluster member ids, displayed in the format that `--founders` accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Founders(pub Vec<NodeId>);

impl fmt::Display for Founders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&ids.join(","))
    }
}

/// The voters that appear in only one of two lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnmatchedVoters(pub Vec<Voter>);

impl fmt::Display for UnmatchedVoters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("none");
        }
        let names: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&names.join(", "))
    }
}

/// A list that is displayed with commas, and truncated if it is long.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DisplayList<T>(pub Vec<T>);

/// Maximum number of items displayed, because a provider may list thousands of addresses.
const MAX_ITEMS_SHOWN: usize = 8;

impl<T: fmt::Display> fmt::Display for DisplayList<T> {
    /// Writes the first few items, separated by commas, and the number of remaining ones.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, item) in self.0.iter().take(MAX_ITEMS_SHOWN).enumerate() {
            if index > 0 {
                f.write_str(", ")?;
            }
            item.fmt(f)?;
        }
        match self.0.len().saturating_sub(MAX_ITEMS_SHOWN) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unresponsive_time_is_rounded_down_for_display() {
        let text = |seconds| Silence::from(Duration::from_secs(seconds)).to_string();

        assert_eq!(text(0), "for less than 10 s");
        assert_eq!(text(9), "for less than 10 s");
        assert_eq!(text(19), "for 10 s");
        assert_eq!(text(61), "for 1 min");
        assert_eq!(text(7_199), "for 1 h");
        assert_eq!(text(172_799), "for 47 h");
        assert_eq!(text(172_800), "for 2 days");
        assert_eq!(text(900_000), "for 10 days");
    }

    #[test]
    fn electorate_summary_names_servers_seeds_and_providers() {
        let addr = |last: u8| SocketAddr::from(([10, 0, 0, last], 1));
        let by = Arc::new(["dns".into(), "file".into()].into());
        let silent = SilentAddr {
            addr: addr(2),
            listed: Some((Duration::from_secs(61).into(), by)),
        };
        let seed_text =
            "10.0.0.2:1 (silent for 1 min, listed by dns and by file), which never answered";
        let summary = |servers: u8| ElectorateSummary {
            servers: (1..=servers)
                .map(|server| (format!("n{server}"), addr(server)))
                .collect(),
            silent: vec![
                silent.clone(),
                SilentAddr {
                    addr: addr(3),
                    listed: None,
                },
            ],
        };

        let all = format!(
            "n1 at 10.0.0.1:1; {seed_text}; 10.0.0.3:1 (listed at another agent), which never answered"
        );
        assert_eq!(summary(1).to_string(), all);

        // A summary that is too long is cut, and puts the silent addresses first.
        let silent_addresses = 2;
        let servers_that_fit = u8::try_from(MAX_SERVERS_SHOWN - silent_addresses).unwrap();
        assert!(
            summary(servers_that_fit)
                .to_string()
                .ends_with("which never answered")
        );
        let truncated = summary(servers_that_fit + 1).to_string();
        assert!(truncated.starts_with(seed_text), "{truncated}");
        assert!(truncated.ends_with("; and 1 more"), "{truncated}");
    }

    #[test]
    fn long_list_is_truncated_to_eight_items() {
        assert_eq!(DisplayList(vec![1, 2]).to_string(), "1, 2");
        assert_eq!(
            DisplayList((1..=10).collect()).to_string(),
            "1, 2, 3, 4, 5, 6, 7, 8 and 2 more"
        );
    }
}
