//! Reads and writes the secrets file. The PEM blocks come last, so a truncated copy is never valid.

use std::{
    fs,
    io::ErrorKind,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use chronik_backup::keys;
use chronik_core::wire::{Key, Keyring};
use chronik_os::{
    atomic_file, clock,
    private_file::{self, AllowedOwner, PrivateFileError},
};
use chronik_providers::text;
use chronik_servers::pki::{
    authority::{Authority, read_private},
    fingerprints::{Fingerprints, HISTORY, History, Secret},
};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::layout;

const FORMAT: &str = "chronik-agent-secrets";
const VERSION: &str = "1";
const GOSSIP_KEY: &str = "gossip-key";
pub(super) const BACKUP_KEY_PREFIX: &str = "AGE-SECRET-KEY-1";

const COMMENTS: [&str; 4] = [
    "# Keep this file private, with a copy outside the cluster. \
     Without it, no backup can be restored.",
    "# Encrypts the traffic between agents.",
    "# Encrypts the backups.",
    "# The CA, which signs the certificates of servers and clients.",
];

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Secrets {
    pub(super) gossip: Keyring,
    /// One key on each line.
    pub(crate) backup_keys: Zeroizing<String>,
    pub(super) authority: Authority,
    pub(super) history: History,
    /// The user's comments, which a rewrite keeps.
    pub(super) comments: Zeroizing<String>,
}

impl Secrets {
    /// Takes the CA from `ca_files`, or generates one if there are none.
    pub(crate) fn generate(gossip: Key, ca_files: &[PathBuf]) -> Result<Self, String> {
        let mut pem = Zeroizing::new(String::new());
        for path in ca_files {
            let text = private_file::read_pem(path)
                .map_err(|error| format!("--ca-file {}: {error}", path.display()))?;
            pem.extend([Zeroizing::new(text).as_str(), "\n"]);
        }
        let authority = match ca_files {
            [] => Authority::generate(clock::wall_time())?,
            [first, ..] => Authority::parse(&pem)
                .map_err(|why| format!("--ca-file {}: {why}", first.display()))?,
        };

        let secrets = Self {
            gossip: Keyring::single(gossip),
            backup_keys: format!("{}\n", *keys::generate()).into(),
            authority,
            history: History::default(),
            comments: Zeroizing::default(),
        };

        // Fail now if the CA cannot issue the certificate that `setup` needs.
        secrets.root_credential()?;
        Ok(secrets)
    }

    /// Joins the files that `setup` has installed on this host.
    pub(crate) fn installed() -> Result<Self, String> {
        if Path::new(layout::CHRONIK_UNIT).exists() && !Path::new(layout::BACKUP_KEY).exists() {
            let message = "a Chronik host lacks the key from which its admin API key was derived: \
                           see \"Chronik\" in how-to/tls.md";
            return Err(message.to_owned());
        }

        let read = |path| {
            read_private(Path::new(path)).map_err(|why| {
                format!(
                    "cannot read {path}: {why}; run this as root, on a host that has run `setup`"
                )
            })
        };
        let invalid = |path, why: String| format!("{path}: {why}; or export from another host");

        let gossip = read(layout::GOSSIP_KEY)?;
        let backup = read(layout::BACKUP_KEY)?;
        keys::check(&backup).map_err(|why| invalid(layout::BACKUP_KEY, why))?;
        let backup_keys = backup
            .lines()
            .map(str::trim)
            .filter(|line| line.starts_with(BACKUP_KEY_PREFIX));

        Ok(Self {
            gossip: Keyring::parse(&gossip)
                .map_err(|why| invalid(layout::GOSSIP_KEY, why.to_string()))?,
            backup_keys: String::from_iter(backup_keys.flat_map(|key| [key, "\n"])).into(),
            authority: Authority::parse(&read(layout::CA)?)
                .map_err(|why| invalid(layout::CA, why))?,
            history: History::find(&gossip).unwrap_or_default(),
            comments: Zeroizing::default(),
        })
    }

    /// Reads and parses a secrets file, which must be private. An error begins with `label` and the path.
    pub(crate) fn read(label: &str, path: &Path) -> Result<Self, String> {
        let name = path.display();
        let text = match private_file::read(path, AllowedOwner::Any) {
            Ok(bytes) => text::decode_commented(&bytes).map_err(|error| error.to_string()),
            Err(PrivateFileError::Io(error)) => Err(error.to_string()),
            Err(PrivateFileError::TooPermissive { .. } | PrivateFileError::WrongOwner { .. }) => {
                Err(format!(
                    "others can read or change it: chmod 600 {name}; \
                     in cloud-init, set `permissions: \"0600\"`"
                ))
            }
        };

        text.and_then(|text| Self::parse(&Zeroizing::new(text)))
            .map_err(|why| format!("{label} {name}: {why}"))
    }

    /// Parses the text of a secrets file, which must have a gossip key, a backup key and a complete CA. No error quotes
    /// the text, because it is secret.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let lines = text.lines().map(str::trim).zip(1_u32..);
        let mut lines = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
        let (first_line, _) = lines.next().unwrap_or_default();
        check_format(first_line)?;

        // With enough capacity the buffers never move, which would leave copies that are not wiped.
        let new_buffer = || Zeroizing::new(String::with_capacity(text.len()));
        let mut gossip = new_buffer();
        let mut backup_keys = new_buffer();
        let mut pem = new_buffer();
        let mut is_in_block = false;
        for (line, number) in lines {
            if is_in_block || line.starts_with("-----BEGIN ") {
                is_in_block = !line.starts_with("-----END ");
                pem.extend([line, "\n"]);
            } else if line.starts_with(BACKUP_KEY_PREFIX) && keys::check(line).is_ok() {
                backup_keys.extend([line, "\n"]);
            } else if let Some(key) = line.strip_prefix(GOSSIP_KEY)
                && Key::parse(key.trim()).is_some()
            {
                gossip.extend([key, "\n"]);
            } else {
                return Err(format!(
                    "line {number} is not a valid key: copy the file again"
                ));
            }
        }

        for (name, is_missing) in [
            ("gossip key", gossip.is_empty()),
            ("backup key", backup_keys.is_empty()),
            ("CA", pem.is_empty() || is_in_block),
        ] {
            if is_missing {
                return Err(format!("it has no complete {name}: copy the file again"));
            }
        }

        let gossip = Keyring::parse(&gossip).map_err(|error| error.to_string())?;
        let history = History::find(text)
            .ok_or_else(|| format!("the line `{HISTORY}` is damaged: copy the file again"))?;
        Ok(Self {
            gossip,
            backup_keys,
            authority: Authority::parse(&pem)?,
            history,
            comments: user_comments(text),
        })
    }

    pub(super) fn to_text(&self) -> Zeroizing<String> {
        let [file, gossip, backup, ca] = COMMENTS;
        let mut text = Zeroizing::new(format!("{FORMAT} {VERSION}\n{file}\n{}", self.history));
        text.push_str(&self.comments);

        text.extend(["\n", gossip, "\n"]);
        for key in self.gossip.to_text().lines() {
            text.extend([GOSSIP_KEY, " ", key, "\n"]);
        }

        text.extend(["\n", backup, "\n", &self.backup_keys]);
        text.extend(["\n", ca, "\n", &self.authority.to_pem()]);
        text
    }

    /// Returns the id of every secret. Of each kind, the one in use comes first.
    pub(crate) fn all_ids(&self) -> impl Iterator<Item = (Secret, String)> {
        self.ids_by_kind()
            .into_iter()
            .flat_map(|(secret, ids)| ids.into_iter().map(move |id| (secret, id)))
    }

    fn ids_by_kind(&self) -> [(Secret, Vec<String>); 3] {
        [
            (
                Secret::Gossip,
                self.gossip.ids().map(|id| id.to_string()).collect(),
            ),
            (Secret::Ca, self.authority.ids()),
            (Secret::Backup, keys::ids(&self.backup_keys)),
        ]
    }

    pub(crate) fn fingerprints(&self) -> Fingerprints {
        let mut all = Fingerprints::default();
        for (secret, ids) in self.ids_by_kind() {
            all.set(secret, ids);
        }
        all.revision = self.history.revision;
        all
    }

    /// Compares neither the gossip key nor the CA, which the chart and the AWS template may take from elsewhere.
    pub(crate) fn is_older_than(&self, host: &Fingerprints) -> bool {
        if host.revision > self.history.revision {
            return true;
        }

        let is_missing = |id| !keys::ids(&self.backup_keys).contains(id);
        let host_keys = host.known(Secret::Backup).unwrap_or_default();
        host_keys.iter().any(is_missing)
    }

    /// Atomically replaces the file, if it still holds `previous`. It keeps its mode, and a symbolic link its target.
    pub(crate) fn replace(&self, path: &Path, previous: &Self) -> Result<(), String> {
        if Self::read("the secrets file", path)? != *previous {
            return Err(format!(
                "{} has changed meanwhile: run the command again",
                path.display()
            ));
        }

        let cannot_write =
            |error: std::io::Error| format!("cannot write {}: {error}", path.display());
        let target = fs::canonicalize(path).map_err(cannot_write)?;
        let mode = fs::metadata(&target).map_err(cannot_write)?.mode() & 0o777;
        atomic_file::replace(&target, self.to_text().as_bytes(), mode).map_err(cannot_write)
    }

    /// Writes a private file, unless `path` exists.
    pub(crate) fn create(&self, path: &Path) -> Result<(), String> {
        private_file::require_file(path)?;

        let failed = |error: std::io::Error| {
            if error.kind() == ErrorKind::AlreadyExists {
                return format!(
                    "{} exists, and may hold the only key to a cluster's backups: \
                     use it, or name another file",
                    path.display()
                );
            }
            format!("cannot write {}: {error}", path.display())
        };
        atomic_file::create_new(path, self.to_text().as_bytes(), 0o600).map_err(failed)
    }

    /// Returns Chronik's admin API key. Format 1 has no line for it, so it is derived from the oldest backup key, which
    /// Chronik does not use and no rotation drops.
    pub(super) fn admin_key(&self) -> Zeroizing<String> {
        let oldest = self.backup_keys.lines().last().unwrap_or_default();
        let digest = Sha256::new_with_prefix("chronik-agent admin API key\n")
            .chain_update(oldest)
            .finalize();
        Zeroizing::new(data_encoding::HEXLOWER.encode(&digest))
    }

    /// Returns a certificate and its key for root. It lasts as long as the CA, whose key root can read anyway.
    pub(super) fn root_credential(&self) -> Result<Zeroizing<String>, String> {
        let issued = self
            .authority
            .issue_client("root", clock::wall_time(), None)?;
        Ok(format!("{}{}", issued.cert, *issued.key).into())
    }
}

/// Checks the first line that is not a comment, which names the format.
fn check_format(line: &str) -> Result<(), String> {
    match line.strip_prefix(FORMAT).map(str::trim) {
        Some(VERSION) => Ok(()),
        Some(later) if later.parse::<u16>().is_ok() => Err(format!(
            "it has format {later}, and this agent reads format {VERSION}: upgrade the agent"
        )),
        _ => Err(format!(
            "it does not begin with the line `{FORMAT} {VERSION}`: \
             use the file from `chronik-agent secrets create`, with its line breaks"
        )),
    }
}

/// Returns the comment lines other than those that this program writes.
fn user_comments(text: &str) -> Zeroizing<String> {
    let mut comments = Zeroizing::new(String::new());
    for line in text.lines().map(str::trim) {
        let is_generated = line.starts_with(HISTORY) || COMMENTS.contains(&line);
        if line.starts_with('#') && !is_generated {
            comments.extend([line, "\n"]);
        }
    }
    comments
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = include_str!("../../../../tests/golden/secrets-1");

    #[test]
    fn format_1_survives_editors_and_yaml() {
        for changed in [
            GOLDEN.to_owned(),
            GOLDEN.trim_end().to_owned(),
            format!("\u{feff}{}", GOLDEN.replace('\n', "\r\n")),
            format!("\n{GOLDEN}").replace('\n', " \n\t    "),
        ] {
            let parsed = Secrets::parse(&text::decode_commented(changed.as_bytes()).unwrap());
            assert_eq!(*parsed.unwrap().to_text(), GOLDEN);
        }
    }

    #[test]
    fn rewrite_keeps_the_history_and_the_users_comments() {
        let comments =
            "restored.\n# chronik-agent revision 3 replacing [] retired [g=01]\n# rack 4\n";
        let text = GOLDEN.replace("restored.\n", comments);
        assert_eq!(
            *Secrets::parse(&text.replace('\n', " \r\n  "))
                .unwrap()
                .to_text(),
            text
        );
    }

    #[test]
    fn admin_key_is_the_same_in_every_release_and_after_rotations() {
        let newer = format!("{}\nAGE-", *keys::generate());
        for text in [GOLDEN.to_owned(), GOLDEN.replace("AGE-", &newer)] {
            assert_eq!(
                *Secrets::parse(&text).unwrap().admin_key(),
                "2b25e5fa3c11ded6eb8022ec807b245c2ce990ebcc3c8d9d3a31f7cea0065c58"
            );
        }
    }

    #[test]
    fn damaged_file_is_rejected_without_quoting_it() {
        for length in 0..GOLDEN.trim_end().rfind('\n').unwrap() {
            assert!(
                Secrets::parse(&GOLDEN[..length]).is_err(),
                "cut after {length} bytes"
            );
        }
        for (old, new, expected) in [
            (
                "secrets 1",
                "secrets 2",
                "it has format 2, and this agent reads format 1: upgrade the agent",
            ),
            (
                "gossip-key ",
                "gossip-key x",
                "line 5 is not a valid key: copy the file again",
            ),
            (
                "KEY-1",
                "KEY-1Q",
                "line 8 is not a valid key: copy the file again",
            ),
            (
                "AGE-",
                "# AGE-",
                "it has no complete backup key: copy the file again",
            ),
        ] {
            assert_eq!(
                Secrets::parse(&GOLDEN.replace(old, new)).err().unwrap(),
                expected
            );
        }
    }
}
