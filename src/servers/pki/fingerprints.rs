//! The public ids of a host's secrets, which it gossips, and their comparison between hosts. This does no I/O.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use chronik_rules::status::{Code, Problem};
use sha2::{Digest as _, Sha256};

/// Stands for the ids of a secret that a host is configured with, but has not read.
pub const UNKNOWN: &str = "?";
/// Begins the comment in which `setup` lists the backup keys that came from the secrets file.
pub const SAVED_KEYS: &str = "# In the secrets file:";
/// Begins the comment that holds the [`History`].
pub const HISTORY: &str = "# chronik-agent revision";
/// As many as a keyring holds. It bounds the tag for a CA file with many certificates.
const MAX_IDS: usize = 8;
const MAX_NAMES: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Secret {
    Gossip,
    Ca,
    Backup,
    #[value(skip)]
    Admin,
}

impl Secret {
    const ALL: [Self; 4] = [Self::Gossip, Self::Ca, Self::Backup, Self::Admin];

    fn letter(self) -> &'static str {
        match self {
            Self::Gossip => "g",
            Self::Ca => "c",
            Self::Backup => "b",
            Self::Admin => "a",
        }
    }

    fn from_letter(letter: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|secret| secret.letter() == letter)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Gossip => "gossip key",
            Self::Ca => "CA",
            Self::Backup => "backup key",
            Self::Admin => "admin API key",
        }
    }
}

/// What a host uses and trusts, or what a secrets file would have it use and trust.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fingerprints {
    /// That of the secrets file, or 0 without a [`History`].
    pub revision: u32,
    /// The one in use comes first. The tag for recoveries already lists the other backup keys.
    ids: BTreeMap<Secret, Vec<String>>,
    /// The CAs that the running server loaded at its start.
    pub loaded: Vec<String>,
}

impl Fingerprints {
    /// Replaces the ids of `secret`, or removes the secret if `ids` is empty. The first of `ids` is the one in use, and
    /// the others are only accepted. Of the backup keys, only the first is kept, because another tag lists the others.
    pub fn set(&mut self, secret: Secret, ids: impl IntoIterator<Item = String>) {
        let mut ids = ids.into_iter();
        let Some(in_use) = ids.next() else {
            self.ids.remove(&secret);
            return;
        };

        // The others are sorted, so that two hosts with the same secrets have equal lists.
        let mut others: BTreeSet<String> = ids.collect();
        others.remove(&in_use);

        let mut kept = vec![in_use];
        if secret != Secret::Backup {
            kept.extend(others);
            kept.truncate(MAX_IDS);
        }
        self.ids.insert(secret, kept);
    }

    /// Empty if the host has no such secret.
    pub fn of(&self, secret: Secret) -> &[String] {
        self.ids.get(&secret).map_or(&[], Vec::as_slice)
    }

    /// Returns the ids of `secret`, or `None` if the host has no such secret or has not read it.
    pub fn known(&self, secret: Secret) -> Option<&[String]> {
        Some(self.of(secret)).filter(|ids| !ids.is_empty() && *ids != [UNKNOWN])
    }

    /// Returns true if the running server accepts certificates that its host's CA file does not.
    pub fn needs_restart(&self) -> bool {
        let Some(trusted) = self.known(Secret::Ca) else {
            return false;
        };
        let may_be_truncated = trusted.len() >= MAX_IDS;
        if may_be_truncated {
            return false;
        }

        self.loaded
            .iter()
            .any(|id| id != UNKNOWN && !trusted.contains(id))
    }

    /// Returns the value of the gossip tag, such as `g=02,01 c=0b s=0a r=2`, or `None` if there is nothing to announce.
    /// `s` lists the CAs that the running server has loaded, and `r` is the revision.
    pub fn encode(&self) -> Option<String> {
        let mut fields = Vec::new();
        let mut add_list = |key: &str, ids: &[String]| {
            if !ids.is_empty() {
                let ids = &ids[..ids.len().min(MAX_IDS)];
                fields.push(format!("{key}={}", ids.join(",")));
            }
        };

        for (secret, ids) in &self.ids {
            add_list(secret.letter(), ids);
        }
        add_list("s", &self.loaded);
        if self.revision > 0 {
            fields.push(format!("r={}", self.revision));
        }

        if fields.is_empty() {
            return None;
        }
        Some(fields.join(" "))
    }

    /// Ignores the fields of later releases.
    pub fn decode(tag: &str) -> Self {
        let mut decoded = Self::default();
        for (key, value) in tag.split(' ').filter_map(|field| field.split_once('=')) {
            let ids = value.split(',').take(MAX_IDS).map(str::to_owned);
            if let Some(secret) = Secret::from_letter(key) {
                decoded.set(secret, ids);
            } else if key == "s" {
                decoded.loaded = ids.collect();
            } else if key == "r" {
                decoded.revision = value.parse().unwrap_or_default();
            }
        }
        decoded
    }
}

/// The rotation history of a secrets file. It is stored as a comment line, which the readers of the secrets skip, and
/// `setup` copies it to the gossip key file. If the line is missing, `setup` lets no host skip a rotation step, and the
/// next rotation starts a new history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    /// The number of steps taken.
    pub revision: u32,
    /// The secrets that the current rotation replaces.
    pub replacing: BTreeSet<(Secret, String)>,
    /// Those that earlier ones have replaced, after checking that no running host depended on them.
    pub retired: BTreeSet<(Secret, String)>,
}

impl History {
    /// Parses the history comment in a file's `text`. Returns an empty history if there is no such comment, and `None`
    /// if it is damaged.
    pub fn find(text: &str) -> Option<Self> {
        let line = text
            .lines()
            .find_map(|line| line.trim().strip_prefix(HISTORY));
        let Some(line) = line else {
            return Some(Self::default());
        };

        // The rest of the line is `REVISION replacing [LIST] retired [LIST]`.
        let (revision, lists) = line.strip_suffix(']')?.split_once("replacing [")?;
        let (replacing, retired) = lists.split_once("] retired [")?;
        Some(Self {
            revision: revision.trim().parse().ok()?,
            replacing: parse_secrets(replacing)?,
            retired: parse_secrets(retired)?,
        })
    }
}

/// Writes the comment's line, or nothing before the first rotation.
impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.revision == 0 {
            return Ok(());
        }

        let replacing = format_secrets(&self.replacing);
        let retired = format_secrets(&self.retired);
        writeln!(
            f,
            "{HISTORY} {} replacing [{replacing}] retired [{retired}]",
            self.revision
        )
    }
}

/// Parses the result of [`format_secrets`]. Returns `None` if any entry is invalid.
fn parse_secrets(list: &str) -> Option<BTreeSet<(Secret, String)>> {
    let mut secrets = BTreeSet::new();
    for entry in list.split_whitespace() {
        let (letter, id) = entry.split_once('=')?;
        secrets.insert((Secret::from_letter(letter)?, id.to_owned()));
    }
    Some(secrets)
}

/// Formats secrets as `LETTER=ID`, separated by spaces.
fn format_secrets(secrets: &BTreeSet<(Secret, String)>) -> String {
    let entries: Vec<_> = secrets
        .iter()
        .map(|(secret, id)| format!("{}={id}", secret.letter()))
        .collect();
    entries.join(" ")
}

/// Returns the id of a public key, or of a secret that is too long to be guessed.
pub fn id(key: &[u8]) -> String {
    let digest = Sha256::new_with_prefix("chronik-agent fingerprint\n")
        .chain_update(key)
        .finalize();
    data_encoding::HEXLOWER.encode(&digest[..4])
}

pub(crate) fn describe(ids: &[String]) -> String {
    match ids {
        [used, others @ ..] if !others.is_empty() => {
            format!("{used} (also accepting {})", others.join(", "))
        }
        _ => ids.concat(),
    }
}

pub fn list_names(names: &[&str]) -> String {
    let mut names = names.to_vec();
    names.sort_unstable();
    match names.split_at(names.len().min(MAX_NAMES)) {
        (all, []) => all.join(", "),
        (first, rest) => format!("{} and {} more", first.join(", "), rest.len()),
    }
}

/// Returns at most `MAX_NAMES` notes on the hosts whose secrets differ from those with the latest revision, or else
/// from the most common ones. Each entry of `hosts` has the names of the hosts that announce those fingerprints. A host
/// that lacks a secret, or has not read it, is not compared for it.
pub fn differences(hosts: &[(Fingerprints, Vec<&str>)]) -> Vec<Problem> {
    // The secrets in which the same hosts differ from the same reference hosts share one note. The admin secret gets
    // its own, because its fix is different.
    let mut mismatches = BTreeMap::<Mismatch, Vec<String>>::new();
    for secret in Secret::ALL {
        let mut groups = group_hosts(hosts, secret);
        let Some(reference) = groups.pop() else {
            continue;
        };

        for group in groups {
            let mismatch = Mismatch {
                is_admin: secret == Secret::Admin,
                names: list_names(&group.names),
                count: group.names.len(),
                reference_names: list_names(&reference.names),
            };
            let detail = format!(
                "the {} is {}, not {}",
                secret.name(),
                describe(group.ids),
                describe(reference.ids)
            );
            mismatches.entry(mismatch).or_default().push(detail);
        }
    }

    mismatches
        .iter()
        .take(MAX_NAMES)
        .map(|(mismatch, details)| mismatch.note(details))
        .collect()
}

/// The hosts that have the same ids for one secret.
struct HostGroup<'a> {
    ids: &'a [String],
    /// The latest revision of the secrets file among them.
    revision: u32,
    names: Vec<&'a str>,
}

/// Groups the hosts that know `secret` by its ids. The group that the others should match comes last: that with the latest
/// revision, then the most hosts, then the fewest ids.
fn group_hosts<'a>(
    hosts: &'a [(Fingerprints, Vec<&'a str>)],
    secret: Secret,
) -> Vec<HostGroup<'a>> {
    let mut by_ids = BTreeMap::new();
    for (host, names) in hosts {
        let Some(ids) = host.known(secret) else {
            continue;
        };
        let group = by_ids.entry(ids).or_insert(HostGroup {
            ids,
            revision: 0,
            names: Vec::new(),
        });
        group.revision = group.revision.max(host.revision);
        group.names.extend(names);
    }

    let mut groups: Vec<HostGroup<'_>> = by_ids.into_values().collect();
    groups.sort_by_key(|group| (group.revision, group.names.len(), Reverse(group.ids.len())));
    groups
}

/// Hosts whose secrets differ from those of a reference group. The notes are sorted by these fields, in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Mismatch {
    /// True for the admin API key, which has a fix of its own.
    is_admin: bool,
    names: String,
    count: usize,
    reference_names: String,
}

impl Mismatch {
    /// Returns the note for the status, with one of `details` for each secret that differs.
    fn note(&self, details: &[String]) -> Problem {
        let message = format!(
            "the secrets of {} differ from those of {}: {}",
            self.names,
            self.reference_names,
            details.join("; ")
        );
        let fix = if self.is_admin {
            "give every host the same --server-secret-file before you restart a server, \
             which could lose messages"
        } else {
            "install the current secrets on every host, as in how-to/tls.md"
        };

        let only_host = (self.count == 1).then_some(self.names.as_str());
        Problem::note(Code::SecretsDiffer, only_host, message).with_fix(fix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_keeps_its_format_and_ignores_unknown_fields() {
        let tag = "g=02,01 c=0b,0a b=age1x s=0a r=2";

        let decoded = Fingerprints::decode(&format!("{tag} later=1"));

        assert_eq!(decoded.encode().unwrap(), tag);
    }

    #[test]
    fn history_keeps_its_format_and_is_ignored_if_truncated() {
        let line = "# chronik-agent revision 4 replacing [g=02] retired [g=01 c=0a b=age1x]\n";
        assert_eq!(History::find(line).unwrap().to_string(), line);

        for cut in HISTORY.len()..line.len() - 1 {
            let truncated = &line[..cut];
            assert!(History::find(truncated).is_none(), "{truncated}");
        }
    }

    fn difference_messages(tags_by_host: [(&str, &str); 3]) -> Vec<String> {
        let hosts = tags_by_host.map(|(host, tag)| (Fingerprints::decode(tag), vec![host]));
        differences(&hosts)
            .into_iter()
            .map(|difference| difference.message)
            .collect()
    }

    /// A host's tag has the ids of its gossip key (`g`), its CA (`c`) and the CA that its server has loaded (`s`).
    #[test]
    fn secret_that_a_host_lacks_or_has_not_read_is_no_difference() {
        let complete = "g=1 c=a s=a";
        let ca_unread = "g=1 c=?";
        let without_ca = "g=1";

        let messages = difference_messages([("x", complete), ("y", ca_unread), ("z", without_ca)]);

        assert!(messages.is_empty(), "{messages:?}");
    }

    #[test]
    fn host_that_accepts_an_additional_ca_is_named() {
        let ca_b = "c=b";
        let cas_b_and_a = "c=b,a";

        let messages = difference_messages([("x", ca_b), ("y", ca_b), ("z", cas_b_and_a)]);

        assert_eq!(
            messages,
            ["the secrets of z differ from those of x, y: the CA is b (also accepting a), not b"]
        );
    }

    /// A host's tag has the id of its backup key (`b`) and the revision of its secrets file (`r`).
    #[test]
    fn hosts_behind_the_newest_revision_are_named_even_if_they_are_the_majority() {
        let messages = difference_messages([("x", "b=2 r=2"), ("y", "b=1 r=1"), ("z", "b=1")]);

        assert_eq!(
            messages,
            ["the secrets of y, z differ from those of x: the backup key is 1, not 2"]
        );
    }

    #[test]
    fn host_whose_admin_key_differs_from_the_majority_is_named() {
        let key_1 = "a=1";
        let key_2 = "a=2";

        let messages = difference_messages([("x", key_1), ("y", key_2), ("z", key_1)]);

        assert_eq!(
            messages,
            ["the secrets of y differ from those of x, z: the admin API key is 2, not 1"]
        );
    }
}
