//! Advises on a list of voters that the agents keep themselves. It says nothing about a server's writes or data.

use std::{slice, time::Duration};

use chronik_core::{
    bootstrap::{Cluster, Reason},
    held_back::HeldBack,
    membership::{Member, ReservedTag},
    problem_code::Code,
    seats::{self, Obstacle, RenewalRefused},
};

use super::{
    advice::{Advice, list, plural},
    command::Command,
    facts::Facts,
    problem::Problem,
    seat_data,
    situation::{Phase, Situation},
    voters::VoterState,
};

/// How long a new list of voters is worth a note.
const NEW_LIST_NOTE_TIME: Duration = Duration::from_secs(3600);

/// Returns true if `reason` matters only to a server that is about to start. Such a server gets it with its decision.
pub fn concerns_only_servers(reason: &Reason) -> bool {
    matches!(
        reason,
        Reason::ServerUnknown | Reason::FounderMoved { .. } | Reason::OthersLook
    )
}

/// Returns true if any agent runs with `--replace-voters`.
pub(super) fn replaces_quickly(situation: &Situation<'_>) -> bool {
    let mut members = situation.facts.membership.members.values();
    members.any(seats::replaces_voters)
}

/// Returns how the missing `voter` is replaced. Without a quorum, [`lost_quorum`] has the advice.
pub(super) fn missing_voter_advice(
    situation: &Situation<'_>,
    cluster: &Cluster,
    voter: &VoterState,
) -> Vec<Advice> {
    if situation.phase != Phase::Quorate {
        return Vec::new();
    }

    let facts = situation.facts;
    let report = &facts.roster.list;
    let waiting = candidates(facts, cluster);
    let is_gone = facts.departure_of(voter.id).is_some();

    let has_data = voter.id.is_some_and(|id| report.full.contains(&id));
    if voter.id.is_some_and(|id| report.last_copies.contains(&id)) && !is_gone {
        let text = format!(
            "keep its disk, which may have the last copy of the data: no other passes an --endpoint-check with the option \
             `copy`, so {} keeps its seat until its instance is terminated, or `voters replace` has --i-will-lose-data",
            voter.name
        );
        return vec![Advice::Text(text)];
    }
    if !has_data && waiting.iter().any(|host| seats::replaces_voters(host)) {
        let text = "a waiting host takes its place within seconds, unless maintenance mode is on";
        return vec![Advice::Text(text.to_owned())];
    }
    if !has_data && replaces_quickly(situation) {
        let mut text = "start a new host like the others, which takes its place".to_owned();
        if !is_gone {
            text += &format!(", or bring back {}", voter.name);
        }
        return with_enlistment(facts, cluster, text);
    }

    let timeout = report
        .replace_after
        .filter(|_timeout| report.refused_by.is_empty());
    let condition = match timeout {
        None if report.refused_by.is_empty() => {
            never_replaced(slice::from_ref(&situation.own_name))
        }
        None => never_replaced(&report.refused_by),
        Some(_) if is_gone && waiting.is_empty() => "to fill its seat".to_owned(),
        Some(_) if is_gone => "unless a waiting host takes its place within seconds".to_owned(),
        Some(_) => "if it is permanently gone".to_owned(),
    };

    // The command is the next step only once a host waits, and the status then shows it.
    if waiting.is_empty() {
        let text = format!("{condition}, start a new host with the same --bootstrap-expect");
        return with_enlistment(facts, cluster, text);
    }
    let command = voter.id.and_then(|id| Command::replace_voter(facts, id));
    let mut advice = Vec::from_iter(command.map(|command| command.only_if(condition)));

    if let Some(timeout) = timeout
        && !is_gone
        && !facts.is_in_maintenance()
    {
        advice.push(Advice::Text(format!(
            "a waiting host takes its place by itself once its instance is terminated, or once no \
             provider has listed it for {}",
            describe_timeout(timeout)
        )));
    }
    advice
}

/// Returns the advice to start a new host. If the host that started last lacks `--bootstrap-expect`, it may be that new
/// host, and a second step says so.
fn with_enlistment(facts: &Facts<'_>, cluster: &Cluster, new_host: String) -> Vec<Advice> {
    let mut advice = vec![Advice::Text(new_host)];

    let newest = seats::waiting_hosts(cluster, facts.membership).max_by_key(|host| host.epoch);
    if let Some(host) = newest
        && !seats::seeks_vote(host)
    {
        advice.push(Advice::Text(format!(
            "if {} is that host, restart its agent with --bootstrap-expect {}",
            host.name, facts.roster.list.target_size
        )));
    }
    advice
}

/// Returns the hosts that wait for a seat, and can be reached.
fn candidates<'a>(facts: &Facts<'a>, cluster: &'a Cluster) -> Vec<&'a Member> {
    let mut hosts = Vec::from_iter(seats::waiting_hosts(cluster, facts.membership));
    hosts.retain(|host| seats::seeks_vote(host));
    hosts.retain(|host| !facts.contact.is_unreachable(host.id));
    hosts
}

fn never_replaced(hosts: &[String]) -> String {
    format!(
        "to replace it although --replace-failed is never on {}",
        list(hosts)
    )
}

/// Returns the problem of a live voter whose server may not start because of its data.
pub(super) fn held_back_voter(situation: &Situation<'_>, voter: &VoterState) -> Option<Problem> {
    let facts = situation.facts;
    let agent = facts.membership.members.get(&voter.id?)?;
    let held = HeldBack::announced_by(agent)?;
    if facts.cluster_of_agents().is_none() || !voter.is_in_contact || voter.held.is_some() {
        return None;
    }

    let name = &voter.name;
    let message = format!("the server of {name} is held back: it {}", held.predicate);
    let fix = format!(
        "mount its data if that still exists; otherwise run `chronik-agent leave --for-good` on \
         {name}, and start a new host at another address"
    );
    let mut problem = Problem::new(Code::ServerDown, Some(name), message);
    problem.cause = Some(Code::named(held.code));
    Some(problem.with_fix(fix))
}

fn describe_timeout(timeout: Duration) -> String {
    let seconds = usize::try_from(timeout.as_secs()).unwrap_or(usize::MAX);
    if seconds.is_multiple_of(60) {
        plural(seconds / 60, "minute")
    } else {
        plural(seconds, "second")
    }
}

/// Returns the problems and notes about the list itself.
pub(super) fn list_problems(situation: &Situation<'_>) -> Vec<Problem> {
    if situation.facts.cluster_of_agents().is_none() {
        return Vec::new();
    }
    let report = &situation.facts.roster.list;
    let mut problems = Vec::from_iter(unlisted_hosts(situation));

    problems.extend(seat_data::problems(report));

    let is_recent = |at| situation.facts.now < at + NEW_LIST_NOTE_TIME;
    if report.restarted_at.is_some_and(is_recent) {
        let message = "the agents have started a new list of voters after the loss of a majority";
        let fix = "if a server runs on these hosts, check its own quorum and data, which the new \
                   list does not restore";
        problems.push(Problem::note(Code::VoterListRestarted, None, message).with_fix(fix));
    }
    if !report.rivals.is_empty() {
        let message = format!(
            "another list of voters counts on {}, so there may be two quorums",
            list(&report.rivals)
        );
        let fix = "if those hosts belong to this cluster, make --retry-join list them, or give \
                   all agents a gossip key; otherwise stop them";
        problems.push(Problem::new(Code::VoterListConflict, None, message).with_fix(fix));
    }
    problems
}

/// Returns a problem if the list is shorter than it should be.
pub(super) fn vacancy(situation: &Situation<'_>) -> Option<Problem> {
    let facts = situation.facts;
    let cluster = facts.cluster_of_agents()?;
    let target = facts.roster.list.target_size;
    if cluster.voters.len() >= target {
        return None;
    }

    let message = format!(
        "the cluster has {} of its {target} voters",
        cluster.voters.len()
    );
    let waiting = candidates(facts, cluster);
    let heirs = &facts.roster.list.awaited_heirs;
    if let Some(heir) = waiting.iter().find(|host| heirs.contains(&host.id)) {
        let fix = format!(
            "wait a few seconds, until {} has the seat of its data",
            heir.name
        );
        return Some(Problem::new(Code::BelowTarget, None, message).with_fix(fix));
    }

    let command = waiting
        .first()
        .and_then(|host| Command::add_voter(facts, host.id));
    let advice = if let Some(command) = command {
        vec![command.only_if("if this persists")]
    } else {
        let text = "start a new host like the others, or lower --bootstrap-expect on every voter";
        with_enlistment(facts, cluster, text.to_owned())
    };
    Some(Problem::new(Code::BelowTarget, None, message).with(advice))
}

/// Returns a note if some hosts could start a new list of voters without asking others that may hold a vote.
fn unlisted_hosts(situation: &Situation<'_>) -> Option<Problem> {
    let unlisted = seats::unlisted_hosts(situation.facts.membership);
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

pub(super) fn lost_quorum(situation: &Situation<'_>) -> Problem {
    let membership = situation.facts.membership;
    let size = situation.facts.roster.list.target_size;
    let hosts: Vec<_> = membership.active_servers().collect();
    let missing = situation.unseen_but_existing();

    let mut steps = Vec::new();
    if hosts.len() < size {
        steps.push(format!("start new hosts until there are {size}"));
    }
    if !hosts.iter().all(|host| seats::replaces_voters(host)) {
        steps.push("run every agent with this release and --replace-voters".to_owned());
    }
    steps.extend(renewal_advice(situation));
    if !missing.is_empty() {
        steps.push(format!(
            "check the network, and start the agent on any of {} that still exists",
            list(&missing)
        ));
    }

    Problem::new(Code::QuorumLost, None, "most voters are out of reach")
        .with(steps.into_iter().map(Advice::Text))
        .with(renew_advice(situation))
}

/// Returns what blocks a new list of voters, if the agents could start one at all.
pub(super) fn renewal_advice(situation: &Situation<'_>) -> Option<String> {
    let facts = situation.facts;
    if facts.cluster_of_agents().is_none() || !replaces_quickly(situation) {
        return None;
    }

    let mut hosts = facts.membership.active_servers();
    let can_list_hosts = hosts.any(|host| ReservedTag::Scope.of(&host.tags).is_some());
    let mut remarks = facts.bootstrap.remarks.iter();
    let has_rival = remarks.any(|remark| matches!(remark, Reason::TwoClusters { .. }));

    let reason = if has_rival {
        "a second cluster has the same name".to_owned()
    } else if facts.roster.list.has_had_server {
        "a server has reported data".to_owned()
    } else if !can_list_hosts {
        "their providers cannot confirm that a host is gone".to_owned()
    } else if let Some(obstacle) = &facts.roster.list.obstacle {
        describe_obstacle(situation, obstacle)
    } else {
        let text = "the agents choose new voters once the missing ones are terminated and every \
                    listed host has a live agent, unless maintenance mode is on";
        return Some(text.to_owned());
    };
    Some(format!(
        "the agents cannot start a new list of voters, because {reason}"
    ))
}

fn describe_obstacle(situation: &Situation<'_>, obstacle: &Obstacle) -> String {
    match obstacle {
        Obstacle::SilentHost(_) => {
            format!("{obstacle}: start its agent, or terminate it if you do not need its disk")
        }
        Obstacle::UnlistedMember(id) => {
            let member = situation.facts.membership.members.get(id);
            let name = member.map_or_else(|| id.to_string(), |member| member.name.to_string());
            format!(
                "no provider lists the host of {name}: tag it like the others, or give it --role observer"
            )
        }
        Obstacle::NoInventory => format!("{obstacle}: see `chronik-agent discovery`"),
        Obstacle::NoConsent => {
            format!("{obstacle}: each needs a writable --state-dir")
        }
        Obstacle::VotersMayReturn | Obstacle::HostsChanged => obstacle.to_string(),
    }
}

/// Returns the problem of a list whose majority is made up by new agents beside the voters' data.
pub(super) fn unseated_heirs(situation: &Situation<'_>) -> Option<Problem> {
    let facts = situation.facts;
    let is_made_up =
        facts.roster.list.lacks_majority && facts.quorum.voters_alive >= facts.quorum.required;
    if !is_made_up {
        return None;
    }

    let message = "most voters are down or have new agents, so no seat can move";
    let wait = "bring back the missing voters, and start an agent on every listed host: the agents then renew their list";
    let problem = Problem::new(Code::QuorumLost, None, message).with_fix(wait);
    Some(problem.with(renew_advice(situation)))
}

/// Returns the command that gives the seats of a lost majority to the waiting hosts, or the step that must come before it.
pub(super) fn renew_advice(situation: &Situation<'_>) -> Option<Advice> {
    let condition = "only if you have verified that the missing voters are permanently gone";
    if let Some(command) = Command::renew_voters(situation.facts) {
        return Some(command.only_if(condition));
    }

    let step = match situation.facts.contact.renewal_refusal.as_ref()? {
        RenewalRefused::NoHosts(size) => format!("start a new host with --bootstrap-expect {size}"),
        RenewalRefused::StillRunning => {
            "stop their instances or delete their pods, which the platform still lists as running"
                .to_owned()
        }
        RenewalRefused::NoListing => {
            "repair the provider that `chronik-agent discovery` shows as failing".to_owned()
        }
        RenewalRefused::UnreportedServer(name) => {
            return Some(Advice::Text(format!(
                "have the server of {name} report its data, or ask for its peers if it has none"
            )));
        }
        RenewalRefused::Untrusted => "check the status on another host".to_owned(),
        RenewalRefused::Starting => "check the status again in ten seconds".to_owned(),
        RenewalRefused::NoCluster
        | RenewalRefused::ListedByServer
        | RenewalRefused::IncompatiblePeer(_) => return None,
    };
    Some(Advice::Text(format!("{condition}, {step}")))
}
