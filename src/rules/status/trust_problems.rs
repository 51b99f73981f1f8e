//! Reports the hosts that are not trusted, and the members that may belong to another deployment.

use std::collections::BTreeSet;

use chronik_core::{
    membership::{
        Member,
        standing::{self, Standing},
    },
    problem_code::Code,
};

use super::{
    advice::{MAX_NAMES, list, only_host, sorted},
    problem::Problem,
    situation::Situation,
};

pub(super) fn problems(situation: &Situation<'_>) -> Vec<Problem> {
    // An agent with a stale view may be the one that is cut off.
    if situation.facts.quorum.stale {
        return Vec::new();
    }

    let problems = [
        own_refusal(situation),
        unlisted_members(situation, Standing::Silenced),
        unlisted_members(situation, Standing::Ignored),
        unlisted_members(situation, Standing::Remembered),
        unrelated_members(situation),
    ];
    problems.into_iter().flatten().collect()
}

/// Tells the operator of an unlisted host that the others ignore it.
fn own_refusal(situation: &Situation<'_>) -> Option<Problem> {
    let facts = situation.facts;
    let members = &facts.membership.members;
    let other = &members.get(&facts.contact.trust.ignored_by?)?.name;
    let me = members.get(&facts.me)?;

    let message = format!(
        "no provider of {other} lists this host, so it gets no seat, and its services and events are ignored"
    );
    let mut problem = Problem::new(Code::MemberUnlisted, Some(&situation.own_name), message);
    problem.degrades = standing::publishes(me);
    Some(problem.with_fix(admission(&[me])))
}

/// Names the live members of this `standing`, which no provider lists.
fn unlisted_members(situation: &Situation<'_>, standing: Standing) -> Option<Problem> {
    let active = situation.facts.membership.active();
    let members = Vec::from_iter(active.filter(|member| Standing::of(member) == Some(standing)));
    if members.is_empty() {
        return None;
    }

    let names = names_of(&members);
    let hosts = list(&names);
    let consequence = match standing {
        Standing::Remembered => "a replacement would get no seat and offer no service".to_owned(),
        Standing::Silenced => format!("the services and events of {hosts} are ignored"),
        Standing::Ignored | Standing::Reader => {
            format!("the seats, services and events leave out {hosts}")
        }
    };
    let message = format!("no provider lists {hosts}, so {consequence}");
    let mut problem = Problem::new(Code::MemberUnlisted, only_host(&names), message);
    problem.degrades = standing == Standing::Silenced;
    Some(problem.with_fix(admission(&members)))
}

fn unrelated_members(situation: &Situation<'_>) -> Option<Problem> {
    let facts = situation.facts;
    let ids = facts.contact.trust.unrelated.iter();
    let members = Vec::from_iter(ids.filter_map(|id| facts.membership.members.get(id)));
    if members.is_empty() {
        return None;
    }

    let message = format!(
        "this host shares no seed with {}, so two deployments may have merged",
        list(&names_of(&members))
    );
    let fix = "give each deployment its own --cluster or gossip key; if they are one, give all agents a common seed";
    Some(Problem::note(Code::MemberUnrelated, None, message).with_fix(fix))
}

/// Returns the setting that makes the agents trust these hosts.
fn admission(hosts: &[&Member]) -> String {
    let ips = BTreeSet::from_iter(hosts.iter().map(|host| host.addr.ip().to_canonical()));
    let networks = if ips.len() > MAX_NAMES {
        "CIDR".to_owned()
    } else {
        let networks = ips
            .iter()
            .map(|ip| format!("{ip}/{}", if ip.is_ipv4() { 32 } else { 128 }));
        Vec::from_iter(networks).join(",")
    };
    format!(
        "if such a host belongs to this deployment, start all agents with --trust-network {networks}, \
         or have a provider list it; otherwise stop its agent, and correct its seeds"
    )
}

fn names_of(members: &[&Member]) -> Vec<String> {
    sorted(members.iter().map(|it| it.name.to_string()).collect())
}
