//! Tracks the servers' versions, keeps out those that the cluster does not accept, and reports the state of an upgrade.

use std::collections::BTreeMap;

use super::inputs::{Evidence, Inputs};
use crate::{
    admission::{AgentServerState, ClusterObservation, Hold},
    node::NodeId,
    problem_code::Code,
    server_version::{MinorVersion, Mismatch},
    shared_state::verdict::{Finding, MemberState, MemberVerdict, Verdict},
};

/// Hooks can report any text, and it travels in every verdict.
const MAX_VERSION_CHARS: usize = 32;

/// The last reported versions. A learner stays promotable through a missed report, so its version must outlast that too.
#[derive(Debug, Default)]
pub(super) struct Versions {
    cluster: Option<MinorVersion>,
    servers: BTreeMap<NodeId, Version>,
}

#[derive(Debug)]
enum Version {
    Running(String),
    Installed(Option<MinorVersion>),
}

/// Returns the part of a reported version that is safe in a message and in a metric's label.
pub(super) fn sanitize(version: &str) -> Option<String> {
    let safe = version
        .chars()
        .take_while(|it| it.is_ascii_alphanumeric() || ".-+_~".contains(*it));
    Some(String::from_iter(safe.take(MAX_VERSION_CHARS))).filter(|it| !it.is_empty())
}

impl Versions {
    pub(super) fn observe(&mut self, inputs: &Inputs<'_>, evidence: &Evidence) {
        self.cluster = evidence.cluster_version;
        self.servers
            .retain(|node, _| inputs.agents.members.contains_key(node));
        for (node, report) in &evidence.reports {
            let running = report
                .host()
                .and_then(|it| sanitize(it.running_version.as_ref()?));
            let installed = Version::Installed(report.host().and_then(|it| it.installed_version));
            self.servers
                .insert(*node, running.map_or(installed, Version::Running));
        }
        let own = inputs.server.software_version.as_deref().and_then(sanitize);
        self.servers
            .extend(own.map(|it| (inputs.me, Version::Running(it))));
    }

    /// Returns the servers that must be neither added nor promoted.
    pub(super) fn holds(
        &self,
        observation: &ClusterObservation,
    ) -> impl Iterator<Item = (NodeId, Hold)> {
        // A server that still has data must first hear that it was removed.
        let agents = observation.agents.iter().filter(|(node, it)| {
            it.server != AgentServerState::Begun || observation.member_of(**node).is_some()
        });
        agents
            .filter_map(|(node, _)| Some((*node, Hold::IncompatibleVersion(self.mismatch(*node)?))))
    }

    /// Adds the versions and their findings. A server that does not run is reported by its own agent, which needs no leader.
    pub(super) fn describe(&self, mut verdict: Verdict) -> Verdict {
        verdict.cluster_version = self.cluster;
        for member in &mut verdict.members {
            if let Some(node) = member.node
                && let Some(Version::Running(version)) = self.servers.get(&node)
            {
                member.version = Some(version.clone());
                verdict
                    .findings
                    .extend(self.mismatch(node).map(|it| unsupported(&member.name, it)));
            }
        }
        let spares = verdict
            .members
            .iter()
            .filter_map(|it| holding_back(it, &verdict));
        let findings = Vec::from_iter(spares.chain(mixed(&verdict)));
        verdict.findings.extend(findings);
        verdict
    }

    fn mismatch(&self, node: NodeId) -> Option<Mismatch> {
        match self.servers.get(&node)? {
            // An older server runs only if the operator has allowed a downgrade.
            Version::Running(it) => {
                Mismatch::of(MinorVersion::parse(it), self.cluster).filter(|it| it.is_too_new())
            }
            Version::Installed(it) => Mismatch::of(*it, self.cluster),
        }
    }
}

fn unsupported(name: &str, mismatch: Mismatch) -> Finding {
    let message = format!("the server of {name} is incompatible: {mismatch}");
    let fix = format!(
        "install an accepted version on {name}, or upgrade the others by one minor version at a time"
    );
    Finding::problem(&Code::IncompatibleVersion, Some(name), message, Some(&fix)).into_remark()
}

/// Names a spare that keeps the cluster version from rising although every voter has been upgraded.
fn holding_back(spare: &MemberVerdict, verdict: &Verdict) -> Option<Finding> {
    let (cluster, name) = (
        verdict.cluster_version.filter(|_| !spare.is_voter)?,
        &spare.name,
    );
    let minor = |it: &MemberVerdict| MinorVersion::parse(it.version.as_ref()?);
    let target = verdict
        .voters()
        .map(minor)
        .min()?
        .filter(|it| *it > cluster)?;
    let why = if spare.state == MemberState::Down {
        "is down".to_owned()
    } else {
        format!("runs {}", minor(spare).filter(|it| *it <= cluster)?)
    };
    let message = format!("the cluster version stays at {cluster}, because the spare {name} {why}");
    let fix = format!("run version {target} on {name} too");
    Some(Finding::problem(&Code::UpgradeHeldBack, Some(name), message, Some(&fix)).into_remark())
}

fn mixed(verdict: &Verdict) -> Option<Finding> {
    let versions = verdict.members_by_version();
    let groups = Vec::from_iter(
        versions
            .iter()
            .map(|(version, names)| format!("{version} ({})", names.join(", "))),
    );
    (groups.len() > 1).then(|| {
        let message = format!("the servers run different versions: {}", groups.join(", "));
        let fix = "unless an upgrade is under way, install the same version on every host";
        Finding::problem(&Code::MixedVersions, None, message, Some(fix)).into_remark()
    })
}
