//! Reports the hosts that hold up the list for clients, because they wait for a cluster.

use chronik_rules::status::{Code, Problem, list, only_host};

use crate::{services::stray_hosts, snapshot::Snapshot};

pub(super) fn note(snapshot: &Snapshot) -> Option<Problem> {
    let strays = stray_hosts::names(&snapshot.membership, &snapshot.founding);
    if strays.is_empty() {
        return None;
    }

    let hosts = list(&strays);
    let verb = if strays.len() == 1 { "waits" } else { "wait" };
    let message =
        format!("{hosts} {verb} for a cluster, so clients and handlers get no list of the hosts");
    let fix = format!(
        "if these hosts use only discovery, remove --bootstrap-expect, --founders and --server \
         on {hosts}, and restart the agent there"
    );
    Some(Problem::note(Code::HostExpectsCluster, only_host(&strays), message).with_fix(fix))
}
