//! Issues and renews the certificate of one process. The agent and `exec` each have their own, so that a server's
//! certificate is renewed while its agent is down.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::{MetadataExt as _, lchown},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use chronik_core::node::{ClusterName, Endpoints};
use chronik_os::atomic_file;
use chronik_rules::certificate::Validity;
use zeroize::Zeroizing;

use super::{
    authority::{Authority, encode, read_certificates},
    certificate::{Certificate, HOST_NAME, Request, Usage, unix_seconds},
    finding::Finding,
    settings::parse_name,
    x509,
};

/// Returns the paths of the trusted CAs, the certificate and its key.
pub fn files(dir: &Path) -> [PathBuf; 3] {
    [".chronik-ca.crt", ".chronik-tls.crt", ".chronik-tls.key"].map(|name| dir.join(name))
}

/// Returns the names under which clients and peers know a server, apart from those that the host itself has.
pub fn server_names(cluster: &ClusterName, endpoints: &Endpoints) -> Vec<String> {
    let mut names = Vec::new();
    for address in endpoints.values() {
        if let Some((host, _)) = address.rsplit_once(':') {
            names.push(host.to_owned());
        }
    }
    for prefix in ["", "leader.", "*.ip."] {
        names.push(format!("{prefix}{cluster}.internal"));
    }
    names
}

#[derive(Clone)]
pub struct HostCertificate {
    ca_file: PathBuf,
    dir: PathBuf,
    names: Vec<String>,
    lifetime: Option<Duration>,
    issued: Option<Issued>,
    /// CAs that stay trusted although the CA file may have dropped them.
    pub kept: Vec<Certificate>,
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
    pub fn new(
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

    pub fn files(&self) -> [PathBuf; 3] {
        files(&self.dir)
    }

    /// Returns the ids of the CAs in use, or else those in the file, which may have expired.
    pub fn authority_ids(&self) -> Option<Vec<String>> {
        match &self.issued {
            Some(issued) => Some(issued.authority.ids()),
            None => Some(Authority::read(&self.ca_file).ok()?.ids()),
        }
    }

    pub fn trusts_retired_ca(&self) -> bool {
        self.issued
            .as_ref()
            .is_some_and(|issued| self.retired_by(&issued.authority).next().is_some())
    }

    fn retired_by(&self, authority: &Authority) -> impl Iterator<Item = &Certificate> {
        self.kept
            .iter()
            .filter(|ca| !authority.certificates().contains(ca))
    }

    /// Returns true if the files, which may be from an earlier run, are valid now.
    pub fn is_usable(&self, now: SystemTime) -> bool {
        let files = self.files();
        if !files.iter().all(|file| file.exists()) {
            return false;
        }

        let [_, cert_file, _] = &files;
        read_certificates(cert_file)
            .first()
            .is_some_and(|certificate| certificate.validity.contains(unix_seconds(now)))
    }

    /// Renews the certificate if that is due, and returns whether it did. If the CA file is unusable, the running
    /// server does not accept it, or signing with it fails, the previous CA goes on signing, if there is one. The
    /// second result then says what is wrong.
    pub fn refresh(
        &mut self,
        is_accepted: impl Fn(&Authority) -> bool,
        now: SystemTime,
    ) -> (bool, Option<Finding>) {
        let finding = match self.renew_from_file(is_accepted, now) {
            Ok(is_renewed) => return (is_renewed, None),
            Err(finding) => finding,
        };

        let Some(issued) = &self.issued else {
            return (false, Some(finding));
        };
        let previous_authority = issued.authority.clone();
        let is_renewed = self.renew(previous_authority, now).unwrap_or(false);
        (is_renewed, Some(finding))
    }

    /// Like [`Self::renew`], with the CA that is now in the file.
    fn renew_from_file(
        &mut self,
        is_accepted: impl Fn(&Authority) -> bool,
        now: SystemTime,
    ) -> Result<bool, Finding> {
        let authority = Authority::read(&self.ca_file).map_err(Finding::CaUnusable)?;
        if !is_accepted(&authority) {
            return Err(Finding::CaUnrelated);
        }
        self.renew(authority, now).map_err(Finding::RenewalFailed)
    }

    /// Issues and writes a certificate unless the current one is up to date. Returns true if it did.
    fn renew(&mut self, authority: Authority, now: SystemTime) -> Result<bool, String> {
        let names = self.current_names();
        // `is_up_to_date` checks what this process last issued, and `is_usable` that the files are still there and
        // valid.
        if self.is_up_to_date(&authority, &names, now) && self.is_usable(now) {
            return Ok(false);
        }

        // The key is reused, so that a server which reads the files during a renewal still gets a matching pair.
        let key = match &self.issued {
            Some(issued) => issued.key.clone(),
            None => x509::generate_key()?,
        };
        let validity = authority.validity(now, self.lifetime)?;
        // `HOST_NAME` is a fixed CommonName that all hosts share. This host's own names go into `names`.
        let credential = authority.issue(&Request {
            common_name: HOST_NAME,
            usage: Usage::Host,
            names: &Vec::from_iter(names.clone()),
            validity,
            key: &key,
        })?;

        // The CAs in `self.kept` stay in the trusted file even if the CA file has dropped them, because a running
        // server has loaded them or still needs them.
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

    /// Returns true if the last certificate is from `authority`, covers `names` and is not due for renewal.
    fn is_up_to_date(
        &self,
        authority: &Authority,
        names: &BTreeSet<String>,
        now: SystemTime,
    ) -> bool {
        let Some(issued) = &self.issued else {
            return false;
        };
        if issued.authority != *authority || !names.is_subset(&issued.names) {
            return false;
        }

        let is_due = self.lifetime.is_some_and(|lifetime| {
            let ca_validity = authority.signer().validity;
            issued
                .validity
                .is_renewal_due(ca_validity, unix_seconds(now), lifetime.as_secs())
        });
        !is_due
    }

    /// Returns the configured names, the host name, the loopback names and every interface address that is not
    /// link-local. The addresses are needed because etcd compares a peer's certificate with the connection's source
    /// address.
    fn current_names(&self) -> BTreeSet<String> {
        let mut names = self.names.clone();
        for interface in if_addrs::get_if_addrs().unwrap_or_default() {
            if !interface.is_link_local() {
                names.push(interface.ip().to_string());
            }
        }

        let system = rustix::system::uname();
        names.push(system.nodename().to_string_lossy().into_owned());
        names.extend(["localhost", "127.0.0.1", "::1"].map(str::to_owned));

        names
            .iter()
            .filter_map(|name| parse_name(name).ok())
            .collect()
    }

    /// Replaces no file until all are written, so that a full disk leaves the old ones working.
    fn write(&self, contents: [&str; 3]) -> io::Result<()> {
        let files = self.files();
        let owner = fs::metadata(&self.dir)?;

        for (path, text) in files.iter().zip(contents) {
            let temporary = atomic_file::temporary_path(path);
            atomic_file::overwrite(&temporary, text.as_bytes(), 0o600)?;
            // For a server that drops root privileges. It fails for any other user, whose server needs no change.
            lchown(&temporary, Some(owner.uid()), None).ok();
        }

        for path in &files {
            fs::rename(atomic_file::temporary_path(path), path)?;
        }
        Ok(())
    }
}
