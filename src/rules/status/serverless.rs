//! Advises on a cluster without a server, which has no writes or data to lose.

use chronik_core::{
    bootstrap::{Cluster, Reason},
    membership::ReservedTag,
    problem_code::Code,
    succession,
};

use super::{
    advice::{Advice, list},
    problem::Problem,
    situation::{Phase, Situation},
};

/// Returns true if `reason` matters only to a server that is about to start. Such a server gets it with its decision.
pub fn concerns_only_servers(reason: &Reason) -> bool {
    matches!(
        reason,
        Reason::ServerUnknown | Reason::FounderMoved { .. } | Reason::OthersLook
    )
}

/// Returns what to do about the missing voter `name`. Without a quorum, [`lost_quorum`] has the advice.
pub(super) fn missing_voter_advice(
    situation: &Situation<'_>,
    cluster: &Cluster,
    name: &str,
) -> Option<Advice> {
    if situation.phase != Phase::Quorate {
        return None;
    }

    let mut waiting = succession::waiting_hosts(cluster, situation.facts.membership);
    let text = if waiting.any(succession::replaces_voters) {
        "a waiting host takes its place within seconds, unless maintenance mode is on or a voter \
         runs a release before 0.6.0"
            .to_owned()
    } else {
        format!("start a new host like the others, which takes its place, or bring back {name}")
    };
    Some(Advice::Text(text))
}

/// Returns a note if some hosts could start a new list of voters without asking others that may hold a vote.
pub(super) fn unlisted_hosts(situation: &Situation<'_>) -> Option<Problem> {
    situation.facts.self_replacing_cluster()?;
    let unlisted = succession::unlisted_hosts(situation.facts.membership);
    if unlisted.is_empty() {
        return None;
    }

    let names = Vec::from_iter(unlisted.iter().map(|host| host.name.as_str())).join(", ");
    let message = format!(
        "the platform does not list {names}: the agents cannot replace a lost majority, and \
         during a partition, both sides could have a quorum"
    );
    let fix = "unless they have only just started, give them the tags or labels and the \
               --retry-join of the other hosts";
    Some(Problem::note(Code::HostUnlisted, None, message).with_fix(fix))
}

pub(super) fn lost_quorum(situation: &Situation<'_>, cluster: &Cluster) -> Problem {
    let membership = situation.facts.membership;
    let size = succession::target_size(cluster);
    let hosts: Vec<_> = membership.active_servers().collect();
    let missing = list(&situation.unseen());

    let mut steps = Vec::new();
    if hosts.len() < size {
        steps.push(format!("start new hosts until there are {size}"));
    }
    if !hosts.iter().all(|host| succession::replaces_voters(host)) {
        steps.push("run every agent with this release and --replace-voters".to_owned());
    }
    if hosts
        .iter()
        .any(|host| ReservedTag::Scope.of(&host.tags).is_some())
    {
        steps.push(
            "the agents choose new voters once the missing ones are terminated and every listed \
             host has a live agent, unless maintenance mode is on; one of them logs what it waits for"
                .to_owned(),
        );
    }
    steps.push(format!(
        "check the network, and start the agent on any of {missing} that still exists"
    ));

    Problem::new(Code::QuorumLost, None, "most voters are out of reach")
        .with(steps.into_iter().map(Advice::Text))
        .with(override_advice(situation, cluster))
}

/// Returns the command that makes the live hosts the voters of a new cluster, if there are enough of them.
pub(super) fn override_advice(situation: &Situation<'_>, cluster: &Cluster) -> Option<Advice> {
    let facts = situation.facts;
    let mut hosts: Vec<_> = facts.membership.active_servers().collect();

    // Gossip still lists a voter that has only just stopped answering.
    for voter in situation.voters.iter().filter(|voter| !voter.is_in_contact) {
        hosts.retain(|host| Some(host.id) != voter.id);
    }

    // An initial member refuses an override if a program has read its decision. That protects a server which never
    // reports, so such a member comes first, unless `--replace-voters` rules out a server.
    hosts.sort_by_key(|host| cluster.has_founder(host.id));
    if facts.self_replacing_cluster().is_none() {
        hosts.reverse();
    }

    let founders = hosts.get(..succession::target_size(cluster))?;
    let ids = Vec::from_iter(founders.iter().map(|host| host.id.to_string())).join(",");
    let place = if facts.has_key() {
        ""
    } else {
        " on each of these founders"
    };
    Some(Advice::Text(format!(
        "only if this persists, and you have verified that they are permanently gone, run \
         `chronik-agent bootstrap override --founders {ids}`{place}"
    )))
}
