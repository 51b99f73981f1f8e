//! The public ids of a host's secrets, which it gossips, and their comparison between hosts. This does no I/O.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use chronik_core::status::{Code, Problem};
use sha2::{Digest as _, Sha256};

/// Stands for the ids of a secret that a host is configured with, but has not read.
pub(crate) const UNKNOWN: &str = "?";
/// Begins the comment in which `setup` lists the backup keys that came from the secrets file.
pub(crate) const SAVED_KEYS: &str = "# In the secrets file:";
/// Begins the comment that holds the [`History`].
pub(crate) const HISTORY: &str = "# chronik-agent revision";
/// As many as a keyring holds. It bounds the tag for a CA file with many certificates.
const MAX_IDS: usize = 8;
const MAX_NAMES: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Secret {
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
        Self::ALL.into_iter().find(|it| it.letter() == letter)
    }

    pub(crate) fn name(self) -> &'static str {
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
pub(crate) struct Fingerprints {
    /// That of the secrets file, or 0 without a [`History`].
    pub(crate) revision: u32,
    /// The one in use comes first. The tag for recoveries already lists the other backup keys.
    ids: BTreeMap<Secret, Vec<String>>,
    /// The CAs that the running server loaded at its start.
    pub(crate) loaded: Vec<String>,
}

impl Fingerprints {
    pub(crate) fn set(&mut self, secret: Secret, ids: impl IntoIterator<Item = String>) {
        let mut ids = ids.into_iter();
        let Some(used) = ids.next() else {
            self.ids.remove(&secret);
            return;
        };
        let others = BTreeSet::from_iter(ids.filter(|id| *id != used && secret != Secret::Backup));
        self.ids.insert(
            secret,
            [used].into_iter().chain(others).take(MAX_IDS).collect(),
        );
    }

    /// Empty if the host has no such secret.
    pub(crate) fn of(&self, secret: Secret) -> &[String] {
        self.ids.get(&secret).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn known(&self, secret: Secret) -> Option<&[String]> {
        Some(self.of(secret)).filter(|ids| !ids.is_empty() && *ids != [UNKNOWN])
    }

    /// Returns true if the running server accepts certificates that its host's CA file does not.
    pub(crate) fn needs_restart(&self) -> bool {
        let trusted = self.known(Secret::Ca).filter(|ids| ids.len() < MAX_IDS);
        trusted.is_some_and(|ids| {
            self.loaded
                .iter()
                .any(|id| id != UNKNOWN && !ids.contains(id))
        })
    }

    /// Returns the value of the reserved tag.
    pub(crate) fn encode(&self) -> Option<String> {
        let lists = self
            .ids
            .iter()
            .map(|(secret, ids)| (secret.letter(), ids))
            .chain([("s", &self.loaded)]);
        let lists = lists.filter(|(_, ids)| !ids.is_empty());
        let fields =
            lists.map(|(key, ids)| format!("{key}={}", ids[..ids.len().min(MAX_IDS)].join(",")));
        let revision = (self.revision > 0).then(|| format!("r={}", self.revision));
        Some(Vec::from_iter(fields.chain(revision)).join(" ")).filter(|it| !it.is_empty())
    }

    /// Ignores the fields of later releases.
    pub(crate) fn decode(tag: &str) -> Self {
        let mut decoded = Self::default();
        for (key, value) in tag.split(' ').filter_map(|field| field.split_once('=')) {
            let ids = value.split(',').take(MAX_IDS).map(str::to_owned);
            match (key, Secret::from_letter(key)) {
                (_, Some(secret)) => decoded.set(secret, ids),
                ("s", None) => decoded.loaded = ids.collect(),
                ("r", None) => decoded.revision = value.parse().unwrap_or_default(),
                (_, None) => {}
            }
        }
        decoded
    }
}

/// The rotation history of a secrets file. It is stored as a comment line, so that earlier releases ignore it, and
/// `setup` copies it to the gossip key file. If the line is missing, `setup` lets no host skip a rotation step, and the
/// next rotation starts a new history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct History {
    /// The number of steps taken.
    pub(crate) revision: u32,
    /// The secrets that the current rotation replaces.
    pub(crate) replacing: BTreeSet<(Secret, String)>,
    /// Those that earlier ones have replaced, after checking that no running host depended on them.
    pub(crate) retired: BTreeSet<(Secret, String)>,
}

impl History {
    /// Finds the comment in a file. Returns `None` if it is damaged.
    pub(crate) fn find(text: &str) -> Option<Self> {
        let Some(line) = text
            .lines()
            .find_map(|line| line.trim().strip_prefix(HISTORY))
        else {
            return Some(Self::default());
        };
        let (revision, lists) = line.strip_suffix(']')?.split_once("replacing [")?;
        let (replacing, retired) = lists.split_once("] retired [")?;
        let entry = |word: &str| {
            let (letter, id) = word.split_once('=')?;
            Some((Secret::from_letter(letter)?, id.to_owned()))
        };
        let list = |words: &str| words.split_whitespace().map(entry).collect::<Option<_>>();
        Some(Self {
            revision: revision.trim().parse().ok()?,
            replacing: list(replacing)?,
            retired: list(retired)?,
        })
    }
}

/// Writes the comment's line, or nothing before the first rotation.
impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.revision == 0 {
            return Ok(());
        }
        let [replacing, retired] = [&self.replacing, &self.retired].map(|list| {
            Vec::from_iter(
                list.iter()
                    .map(|(secret, id)| format!("{}={id}", secret.letter())),
            )
            .join(" ")
        });
        writeln!(
            f,
            "{HISTORY} {} replacing [{replacing}] retired [{retired}]",
            self.revision
        )
    }
}

/// Returns the id of a public key, or of a secret that is too long to be guessed.
pub(crate) fn id(key: &[u8]) -> String {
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

pub(crate) fn list_names(names: &[&str]) -> String {
    let mut names = names.to_vec();
    names.sort_unstable();
    match names.split_at(names.len().min(MAX_NAMES)) {
        (all, []) => all.join(", "),
        (first, rest) => format!("{} and {} more", first.join(", "), rest.len()),
    }
}

/// Names the hosts whose secrets differ from those with the latest revision, or else from the most common ones.
pub(crate) fn differences(hosts: &[(Fingerprints, Vec<&str>)]) -> Vec<Problem> {
    let mut lagging = BTreeMap::<_, Vec<_>>::new();
    for secret in Secret::ALL {
        let mut groups = BTreeMap::<_, (u32, Vec<&str>)>::new();
        for (host, names) in hosts {
            let Some(ids) = host.known(secret) else {
                continue;
            };
            let (revision, group) = groups.entry(ids).or_default();
            *revision = host.revision.max(*revision);
            group.extend(names);
        }
        let mut groups = Vec::from_iter(groups);
        groups.sort_by_key(|(ids, (revision, names))| (*revision, names.len(), Reverse(ids.len())));
        let Some((expected, (_, others))) = groups.pop() else {
            continue;
        };
        for (ids, (_, names)) in groups {
            let detail = format!(
                "the {} is {}, not {}",
                secret.name(),
                describe(ids),
                describe(expected)
            );
            let key = (
                secret == Secret::Admin,
                list_names(&names),
                names.len(),
                list_names(&others),
            );
            lagging.entry(key).or_default().push(detail);
        }
    }
    let notes = lagging.into_iter().map(|((is_admin, names, count, others), details)| {
        let message = format!("the secrets of {names} differ from those of {others}: {}", details.join("; "));
        Problem::note(Code::SecretsDiffer, (count == 1).then_some(&*names), message).with_fix(if is_admin {
            "give every host the same --server-secret-file before you restart a server, which could lose messages"
        } else {
            "install the current secrets on every host, as in how-to/secrets.md"
        })
    });
    notes.take(MAX_NAMES).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_and_history_keep_their_formats() {
        let tag = "g=02,01 c=0b,0a b=age1x s=0a r=2";
        assert_eq!(
            Fingerprints::decode(&format!("{tag} later=1"))
                .encode()
                .unwrap(),
            tag
        );
        let line = "# chronik-agent revision 4 replacing [g=02] retired [g=01 c=0a b=age1x]\n";
        assert_eq!(History::find(line).unwrap().to_string(), line);
        assert!((HISTORY.len()..line.len() - 1).all(|cut| History::find(&line[..cut]).is_none()));
    }

    #[test]
    fn lagging_hosts_are_named() {
        for (tags, expected) in [
            (["g=1 c=a s=a", "g=1 c=?", "g=1"], None),
            (
                ["c=b", "c=b", "c=b,a"],
                Some("z differ from those of x, y: the CA is b (also accepting a), not b"),
            ),
            (
                ["b=2 r=2", "b=1 r=1", "b=1"],
                Some("y, z differ from those of x: the backup key is 1, not 2"),
            ),
            (
                ["a=1", "a=2", "a=1"],
                Some("y differ from those of x, z: the admin API key is 2, not 1"),
            ),
        ] {
            let hosts = tags
                .map(Fingerprints::decode)
                .into_iter()
                .zip(["x", "y", "z"].map(|it| vec![it]));
            let found = differences(&Vec::from_iter(hosts))
                .into_iter()
                .map(|it| it.message);
            assert_eq!(
                Vec::from_iter(found),
                Vec::from_iter(expected.map(|it| format!("the secrets of {it}")))
            );
        }
    }
}
