//! Issues and renews the certificate of one process. The agent and `exec` each have their own, so that a server's
//! certificate is renewed while its agent is down.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::{MetadataExt as _, lchown},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use chronik_core::{
    certificate::Validity,
    node::{ClusterName, Endpoints},
};
use zeroize::Zeroizing;

use super::{
    authority::{Authority, encode, read_certificates},
    certificate::{Certificate, HOST_NAME, Request, Usage, unix_seconds},
    finding::Finding,
    settings::parse_name,
    x509,
};
use crate::os::atomic_file;

/// Returns the paths of the trusted CAs, the certificate and its key.
pub(crate) fn files(dir: &Path) -> [PathBuf; 3] {
    [".chronik-ca.crt", ".chronik-tls.crt", ".chronik-tls.key"].map(|name| dir.join(name))
}

/// Returns the names under which clients and peers know a server, apart from those that the host itself has.
pub(crate) fn server_names(cluster: &ClusterName, endpoints: &Endpoints) -> Vec<String> {
    let zone = ["", "leader.", "*.ip."].map(|prefix| format!("{prefix}{cluster}.internal"));
    endpoints
        .values()
        .filter_map(|it| Some(it.rsplit_once(':')?.0.to_owned()))
        .chain(zone)
        .collect()
}

#[derive(Clone)]
pub(crate) struct HostCertificate {
    ca_file: PathBuf,
    dir: PathBuf,
    names: Vec<String>,
    lifetime: Option<Duration>,
    issued: Option<Issued>,
    /// CAs that stay trusted although the CA file may have dropped them.
    pub(crate) kept: Vec<Certificate>,
}

#[derive(Clone)]
struct Issued {
    authority: Authority,
    names: BTreeSet<String>,
    validity: Validity,
    /// A renewal keeps the key, because a server reads the two files one after the other.
    key: Zeroizing<Vec<u8>>,
}

impl HostCertificate {
    /// Without a `lifetime`, the certificate lasts as long as the CA.
    pub(crate) fn new(
        ca_file: PathBuf,
        dir: PathBuf,
        names: Vec<String>,
        lifetime: Option<Duration>,
    ) -> Self {
        Self {
            ca_file,
            dir,
            names,
            lifetime,
            issued: None,
            kept: Vec::new(),
        }
    }

    pub(crate) fn files(&self) -> [PathBuf; 3] {
        files(&self.dir)
    }

    /// Returns the ids of the CAs in use, or else those in the file, which may have expired.
    pub(crate) fn authority_ids(&self) -> Option<Vec<String>> {
        let used = self.issued.as_ref().map(|it| it.authority.ids());
        used.or_else(|| Some(Authority::read(&self.ca_file).ok()?.ids()))
    }

    pub(crate) fn trusts_retired_ca(&self) -> bool {
        self.issued
            .as_ref()
            .is_some_and(|it| self.retired_by(&it.authority).next().is_some())
    }

    fn retired_by(&self, authority: &Authority) -> impl Iterator<Item = &Certificate> {
        self.kept
            .iter()
            .filter(|it| !authority.certificates().contains(it))
    }

    /// Returns true if the files, which may be from an earlier run, are valid now.
    pub(crate) fn is_usable(&self, now: SystemTime) -> bool {
        let files = self.files();
        files.iter().all(|it| it.exists())
            && read_certificates(&files[1])
                .first()
                .is_some_and(|it| it.validity.contains(unix_seconds(now)))
    }

    /// Renews the certificate if that is due, and returns whether it did. If the CA file is unusable, or the running
    /// server does not accept it, the previous CA goes on signing.
    pub(crate) fn refresh(
        &mut self,
        is_accepted: impl Fn(&Authority) -> bool,
        now: SystemTime,
    ) -> (bool, Option<Finding>) {
        let read = Authority::read(&self.ca_file).map_err(Finding::CaUnusable);
        let read = read.and_then(|it| {
            if is_accepted(&it) {
                Ok(it)
            } else {
                Err(Finding::CaUnrelated)
            }
        });
        match read.and_then(|it| self.renew(it, now).map_err(Finding::RenewalFailed)) {
            Ok(is_renewed) => (is_renewed, None),
            Err(finding) => {
                let previous = self.issued.as_ref().map(|it| it.authority.clone());
                (
                    previous.is_some_and(|it| self.renew(it, now) == Ok(true)),
                    Some(finding),
                )
            }
        }
    }

    fn renew(&mut self, authority: Authority, now: SystemTime) -> Result<bool, String> {
        let names = self.current_names();
        let is_current = |it: &Issued| {
            let is_due = |lifetime: Duration| {
                it.validity.is_renewal_due(
                    authority.signer().validity,
                    unix_seconds(now),
                    lifetime.as_secs(),
                )
            };
            it.authority == authority
                && names.is_subset(&it.names)
                && !self.lifetime.is_some_and(is_due)
        };
        if self.issued.as_ref().is_some_and(is_current) && self.is_usable(now) {
            return Ok(false);
        }
        let key = self
            .issued
            .as_ref()
            .map_or_else(x509::generate_key, |it| Ok(it.key.clone()))?;
        let (validity, listed) = (
            authority.validity(now, self.lifetime)?,
            Vec::from_iter(names.clone()),
        );
        let request = Request {
            common_name: HOST_NAME,
            usage: Usage::Host,
            names: &listed,
            validity,
            key: &key,
        };
        let credential = authority.issue(&request)?;
        let bundle = authority.bundle() + &encode(self.retired_by(&authority));
        self.write([&bundle, &credential.cert, &credential.key])
            .map_err(|error| format!("cannot write to {}: {error}", self.dir.display()))?;
        self.issued = Some(Issued {
            authority,
            names,
            validity,
            key,
        });
        Ok(true)
    }

    /// Includes every interface, because etcd compares a peer's certificate with the connection's source address.
    fn current_names(&self) -> BTreeSet<String> {
        let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
        let addresses = interfaces
            .iter()
            .filter(|it| !it.is_link_local())
            .map(|it| it.ip().to_string());
        let host = rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned();
        let own = ["localhost", "127.0.0.1", "::1", &host].map(str::to_owned);
        addresses
            .chain(own)
            .chain(self.names.clone())
            .filter_map(|it| parse_name(&it).ok())
            .collect()
    }

    /// Replaces no file until all are written, so that a full disk leaves the old ones working.
    fn write(&self, contents: [&str; 3]) -> io::Result<()> {
        let (files, owner) = (self.files(), fs::metadata(&self.dir)?);
        for (path, text) in files.iter().zip(contents) {
            let temporary = atomic_file::temporary_path(path);
            atomic_file::overwrite(&temporary, text.as_bytes(), 0o600)?;
            // For a server that drops root privileges. It fails for any other user, whose server needs no change.
            lchown(&temporary, Some(owner.uid()), None).ok();
        }
        files
            .iter()
            .try_for_each(|path| fs::rename(atomic_file::temporary_path(path), path))
    }
}
