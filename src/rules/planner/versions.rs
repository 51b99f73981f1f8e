//! Tracks the servers' versions, keeps out those that the cluster does not accept, and reports the state of an upgrade.

use std::collections::BTreeMap;

use chronik_core::{
    node::NodeId,
    problem_code::Code,
    server_version::{MinorVersion, Mismatch},
    shared_state::verdict::{Finding, MemberState, MemberVerdict, Verdict},
};

use super::inputs::{Evidence, Inputs};
use crate::admission::{AgentServerState, ClusterObservation, Hold};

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
    let safe: String = version
        .chars()
        .take_while(|c| c.is_ascii_alphanumeric() || ".-+_~".contains(*c))
        .take(MAX_VERSION_CHARS)
        .collect();
    if safe.is_empty() { None } else { Some(safe) }
}

impl Versions {
    /// Notes the version that each server runs or, if it does not run, has installed.
    pub(super) fn observe(&mut self, inputs: &Inputs<'_>, evidence: &Evidence) {
        self.cluster = evidence.cluster_version;
        self.servers
            .retain(|node, _| inputs.agents.members.contains_key(node));

        for (node, report) in &evidence.reports {
            let host = report.host();
            let running = host.and_then(|host| sanitize(host.running_version.as_ref()?));
            let version = match running {
                Some(running) => Version::Running(running),
                None => Version::Installed(host.and_then(|host| host.installed_version)),
            };
            self.servers.insert(*node, version);
        }

        // The local server's version comes from this round's poll, so it is known even without a survey.
        if let Some(own) = inputs.server.software_version.as_deref().and_then(sanitize) {
            self.servers.insert(inputs.me, Version::Running(own));
        }
    }

    /// Returns a hold for each agent whose server has a version that the cluster does not accept, and so must be
    /// neither added nor promoted.
    pub(super) fn holds(&self, observation: &ClusterObservation) -> BTreeMap<NodeId, Hold> {
        let mut holds = BTreeMap::new();
        for (&node, agent) in &observation.agents {
            // A removed server that still has data gets no hold, because it must first be told that it was removed.
            let is_removed =
                agent.server == AgentServerState::Begun && observation.member_of(node).is_none();
            if !is_removed && let Some(mismatch) = self.mismatch(node) {
                holds.insert(node, Hold::IncompatibleVersion(mismatch));
            }
        }
        holds
    }

    /// Adds the versions of the cluster and its running servers to `verdict`, with the findings about them. The
    /// incompatible version of a server that does not run is left to its own agent to report, which needs no leader.
    pub(super) fn describe(&self, mut verdict: Verdict) -> Verdict {
        verdict.cluster_version = self.cluster;

        let mut findings = Vec::new();
        for member in &mut verdict.members {
            if let Some(node) = member.node
                && let Some(Version::Running(version)) = self.servers.get(&node)
            {
                member.version = Some(version.clone());
                if let Some(mismatch) = self.mismatch(node) {
                    findings.push(unsupported(&member.name, mismatch));
                }
            }
        }

        // These compare the members' versions, so all must have been filled in.
        for member in &verdict.members {
            findings.extend(holding_back(member, &verdict));
        }
        findings.extend(mixed(&verdict));

        verdict.findings.extend(findings);
        verdict
    }

    fn mismatch(&self, node: NodeId) -> Option<Mismatch> {
        match self.servers.get(&node)? {
            // An older server runs only if the operator has allowed a downgrade.
            Version::Running(version) => {
                let mismatch = Mismatch::of(MinorVersion::parse(version), self.cluster)?;
                mismatch.is_too_new().then_some(mismatch)
            }
            Version::Installed(version) => Mismatch::of(*version, self.cluster),
        }
    }
}

fn unsupported(name: &str, mismatch: Mismatch) -> Finding {
    let message = format!("the server of {name} is incompatible: {mismatch}");
    let fix = format!(
        "install an accepted version on {name}, or upgrade the others by one minor version at a \
         time"
    );
    Finding::problem(&Code::IncompatibleVersion, Some(name), message, Some(&fix)).into_remark()
}

/// Returns a note if `spare` is a learner that keeps the cluster version from rising although every voter has been
/// upgraded. It does so if it is down, or if it runs no newer version than the cluster.
fn holding_back(spare: &MemberVerdict, verdict: &Verdict) -> Option<Finding> {
    if spare.is_voter {
        return None;
    }
    // Only etcd has a cluster version. It rises to the lowest version of all members, learners included, and only while
    // all of them answer.
    let cluster = verdict.cluster_version?;

    // Every voter's version must be known, and higher than the cluster's.
    let minor_version = |member: &MemberVerdict| MinorVersion::parse(member.version.as_ref()?);
    let voter_versions: Option<Vec<_>> = verdict.voters().map(minor_version).collect();
    let target = voter_versions?.into_iter().min()?;
    if target <= cluster {
        return None;
    }

    let why = if spare.state == MemberState::Down {
        "is down".to_owned()
    } else {
        let version = minor_version(spare)?;
        if version > cluster {
            return None;
        }
        format!("runs {version}")
    };

    let name = &spare.name;
    let message = format!("the cluster version stays at {cluster}, because the spare {name} {why}");
    let fix = format!("run version {target} on {name} too");
    Some(Finding::problem(&Code::UpgradeHeldBack, Some(name), message, Some(&fix)).into_remark())
}

/// Lists the members by version, if they run more than one.
fn mixed(verdict: &Verdict) -> Option<Finding> {
    let groups: Vec<_> = verdict
        .members_by_version()
        .iter()
        .map(|(version, names)| format!("{version} ({})", names.join(", ")))
        .collect();
    if groups.len() < 2 {
        return None;
    }

    let message = format!("the servers run different versions: {}", groups.join(", "));
    let fix = "unless an upgrade is under way, install the same version on every host";
    Some(Finding::problem(&Code::MixedVersions, None, message, Some(fix)).into_remark())
}
