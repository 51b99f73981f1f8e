//! Records where a node's identity belongs, and what is known about it if it is started elsewhere.

#[cfg(test)]
mod model_check;
pub mod request;
pub(crate) mod rule;

use std::{
    fmt, fs, io,
    net::{IpAddr, SocketAddr},
    os::unix::fs::MetadataExt as _,
    path::Path,
};

use chronik_core::{
    bootstrap::{BootstrapRecord, ClusterId, ServerId},
    node::{Endpoints, NodeName},
};
use chronik_os::kubernetes;
use serde::{Deserialize, Serialize};

use self::rule::Findings;
use super::{files::LOCATION, state_dir::copy_detection};
use crate::config::Config;

/// The content of `location.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocationRecord {
    version: u32,
    pub(crate) home: Location,
    pub(crate) findings: Findings,
    pub(crate) step: Option<Step>,
}

/// The place in which an agent runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Location {
    /// A hash of the machine id.
    machine: Option<String>,
    /// The kernel's boot id, and the state directory's device and inode.
    directory: Option<(String, u64, u64)>,
    pub(crate) name: NodeName,
    pub(crate) addr: SocketAddr,
    /// True if `addr` is on an interface. It tells a clone from its original even if `--advertise` was copied.
    has_addr: bool,
    pub(crate) endpoints: Endpoints,
    namespace: Option<String>,
    statefulset: Option<String>,
}

/// The next step in turning a copy into a new node. Each can be repeated after a crash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Step {
    /// `exec` makes a new cluster from the data of this server.
    Detach(ServerId),
    /// `exec` moves the data aside.
    MoveAside,
    /// The agent moves its own files aside.
    Renew { adopt: Option<ClusterId> },
    /// The new node adopts this cluster or learns of one, and must not bootstrap another.
    Join { adopt: Option<ClusterId> },
}

impl LocationRecord {
    pub(crate) fn new(home: Location, step: Option<Step>) -> Self {
        Self {
            version: LOCATION.version(),
            home,
            findings: Findings::default(),
            step,
        }
    }

    /// Returns `None` if there is no usable record.
    pub(crate) fn read(state_dir: &Path) -> Option<Self> {
        LOCATION.read(state_dir).ok()?
    }

    /// Stores the record durably, if it has changed.
    pub(crate) fn write(&self, state_dir: &Path) -> io::Result<()> {
        if Self::read(state_dir).as_ref() == Some(self) {
            return Ok(());
        }
        LOCATION.write(state_dir, self)
    }

    /// Returns true if the state may be used at `here` without a search for its original. That requires the same
    /// directory or the same host as before, the same Kubernetes workload, and no finding or pending step from an
    /// earlier quarantine.
    pub(crate) fn belongs_at(&self, here: &Location) -> bool {
        let home = &self.home;

        // The lock keeps a second agent out of the very same directory.
        let is_same_directory = home.directory.is_some() && home.directory == here.directory;
        let is_same_host = home.machine == here.machine
            && home.addr == here.addr
            && home.has_addr == here.has_addr;
        let is_same_place = (is_same_directory || is_same_host) && !home.is_other_workload(here);

        let may_be_copy = self.findings != Findings::default() || self.awaits_exec();
        is_same_place && !may_be_copy
    }

    /// Returns true if the next step is for `exec`, because it concerns the server's data.
    pub(crate) fn awaits_exec(&self) -> bool {
        matches!(self.step, Some(Step::Detach(_) | Step::MoveAside))
    }
}

impl Location {
    /// Returns the location of this agent, whose host has the addresses `own_ips`.
    pub(crate) fn current(
        config: &Config,
        addr: SocketAddr,
        endpoints: Endpoints,
        own_ips: &[IpAddr],
    ) -> Self {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok();
        let metadata = fs::metadata(&config.state_dir).ok();
        let directory = boot
            .zip(metadata)
            .map(|(boot, dir)| (boot.trim().to_owned(), dir.dev(), dir.ino()));

        Self {
            machine: copy_detection::machine_digest(),
            directory,
            name: config.node_name.clone(),
            addr,
            has_addr: own_ips.contains(&addr.ip()),
            endpoints,
            namespace: kubernetes::namespace(),
            statefulset: config.statefulset.clone(),
        }
    }

    /// Infers where a node ran before, for state that has no location record. The source is the node's entry in the
    /// newest voter list. Returns `None` if there is no sign of another place: the node has no entry, the entry has no
    /// endpoints, or it shares an endpoint with `here`.
    pub(crate) fn infer(state: &BootstrapRecord, here: &Self) -> Option<Self> {
        let me = state.node_id();

        // A later generation is newer whatever its index.
        let reports = state.replicated_state.reports.values();
        let newest_list = reports
            .filter_map(|report| report.group.as_ref())
            .max_by_key(|list| (list.generation.number, list.index.value))?;
        let voter = newest_list
            .voters
            .iter()
            .find(|voter| voter.id == Some(me))?;

        let endpoints = &voter.endpoints;
        let shares_endpoint = endpoints
            .iter()
            .any(|(name, endpoint)| here.endpoints.get(name) == Some(endpoint));
        if endpoints.is_empty() || shares_endpoint {
            return None;
        }

        // The gossip address is stored only for a founder, so any other node starts from its current address. If one of
        // the endpoints has an IP address, that replaces the IP address of either.
        let mut initial_configs = state.replicated_state.initial_configs.values();
        let founder = initial_configs.find_map(|initial_config| initial_config.founder(me));
        let mut addr = founder.map_or(here.addr, |founder| founder.addr);
        let numeric_endpoint = endpoints
            .values()
            .find_map(|endpoint| endpoint.parse::<SocketAddr>().ok());
        if let Some(endpoint) = numeric_endpoint {
            addr.set_ip(endpoint.ip());
        }

        // The former directory is unknown, so it never matches. The other unknown fields are assumed to be unchanged.
        let name = voter.name.as_ref().map_or(&here.name, |name| &name.0);
        Some(Self {
            directory: None,
            name: name.clone(),
            addr,
            endpoints: endpoints.clone(),
            namespace: endpoints
                .values()
                .find_map(|endpoint| pod_namespace(endpoint)),
            ..here.clone()
        })
    }

    /// Returns the advertised address if it was on no interface, as behind a NAT.
    pub(crate) fn outer_addr(&self) -> Option<SocketAddr> {
        (!self.has_addr).then_some(self.addr)
    }

    /// Returns true if the namespaces or the StatefulSets are known to differ.
    pub(crate) fn is_other_workload(&self, other: &Self) -> bool {
        let differ = |a: &Option<String>, b: &Option<String>| a.is_some() && b.is_some() && a != b;
        differ(&self.namespace, &other.namespace) || differ(&self.statefulset, &other.statefulset)
    }

    /// Returns true if both are the same pod, of which Kubernetes runs one instance at a time.
    pub(crate) fn is_same_pod(&self, other: &Self) -> bool {
        self.namespace.is_some()
            && other.namespace.is_some()
            && self.name == other.name
            && !self.is_other_workload(other)
    }
}

/// Returns the namespace in an endpoint that has a pod's DNS name, which is POD.SERVICE.NAMESPACE.svc.
fn pod_namespace(endpoint: &str) -> Option<String> {
    let (name, _) = endpoint.split_once(".svc")?;
    name.split('.').nth(2).map(str::to_owned)
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "pod {} in namespace {namespace}", self.name),
            None => write!(f, "{} at {}", self.name, self.addr),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn golden_record_of_version_1() -> LocationRecord {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/golden/state/auxiliary-files/location-1");
        let record = LocationRecord::read(&dir).unwrap();
        assert_eq!(
            serde_json::to_vec(&record).unwrap(),
            fs::read(LOCATION.path(&dir)).unwrap()
        );
        record
    }

    /// `home` is the location at which the state was recorded, and where it may normally be used.
    #[test]
    fn copy_in_a_record_of_version_1_stays_a_copy_even_at_home() {
        // The agent that wrote this record had seen its original running, which proved its state to be a copy.
        let record = golden_record_of_version_1();

        assert!(record.findings.saw_original);
        assert!(!record.belongs_at(&record.home));

        let pending_step = None;
        let without_findings = LocationRecord::new(record.home.clone(), pending_step);
        assert!(without_findings.belongs_at(&record.home));
    }

    /// State is at home in the very same directory, or on the same machine with the same address. It never is in
    /// another Kubernetes namespace or StatefulSet.
    #[test]
    fn state_belongs_to_its_directory_or_host_within_its_workload() {
        let text = |text: &str| Some(text.to_owned());
        let home = Location {
            namespace: text("a"),
            statefulset: text("a"),
            machine: text("a"),
            has_addr: true,
            ..golden_record_of_version_1().home
        };
        assert!(home.directory.is_some());
        let pending_step = None;
        let record = LocationRecord::new(home.clone(), pending_step);
        let other_addr = "10.9.9.9:7946".parse().unwrap();

        let same_directory_at_other_address = Location {
            addr: other_addr,
            ..home.clone()
        };
        assert!(record.belongs_at(&same_directory_at_other_address));

        let other_namespace = Location {
            namespace: text("b"),
            ..home.clone()
        };
        assert!(!record.belongs_at(&other_namespace));

        let other_statefulset = Location {
            statefulset: text("b"),
            ..home.clone()
        };
        assert!(!record.belongs_at(&other_statefulset));

        // After a reboot, the directory cannot be recognised, so only the host counts.
        let rebooted = Location {
            directory: None,
            ..home
        };
        assert!(record.belongs_at(&rebooted));

        let unknown_statefulset = Location {
            statefulset: None,
            ..rebooted.clone()
        };
        assert!(record.belongs_at(&unknown_statefulset));

        let other_address = Location {
            addr: other_addr,
            ..rebooted.clone()
        };
        assert!(!record.belongs_at(&other_address));

        let other_machine = Location {
            machine: text("b"),
            ..rebooted.clone()
        };
        assert!(!record.belongs_at(&other_machine));

        let address_on_no_local_interface = Location {
            has_addr: false,
            ..rebooted
        };
        assert!(!record.belongs_at(&address_on_no_local_interface));
    }
}
