//! Points out the settings of this agent that have no effect on the voters.

use chronik_core::{bootstrap::Cluster, problem_code::Code, seats};

use super::{
    advice::{list, plural},
    problem::Problem,
    situation::{Phase, Situation},
};

pub(super) fn notes(situation: &Situation<'_>) -> Vec<Problem> {
    let Some(cluster) = &situation.facts.bootstrap.cluster else {
        return Vec::new();
    };

    let notes = [
        bootstrap_expect(situation, cluster),
        replace_voters(situation),
    ];
    notes.into_iter().flatten().collect()
}

fn bootstrap_expect(situation: &Situation<'_>, cluster: &Cluster) -> Option<Problem> {
    let facts = situation.facts;
    let expected = usize::from(facts.quorum.expect?.get());
    let actual = cluster.voters.len();
    if expected == actual {
        return None;
    }

    let fix = if facts.cluster_of_agents().is_some() {
        resizing_advice(situation, cluster, expected)?
    } else {
        // A server's cluster grows beyond the value with which it began. After an override, that value is unknown.
        let initial_config = cluster.initial_config.as_ref()?;
        if initial_config.operator().is_some() || initial_config.founders().len() == expected {
            return None;
        }
        if facts.server.is_some() {
            "the server lists the voters, so set their number with --voters".to_owned()
        } else {
            "the server lists the voters, so change its members, and report them again".to_owned()
        }
    };

    let message = format!(
        "--bootstrap-expect is {expected}, but the cluster has {}",
        plural(actual, "voter")
    );
    Some(note(situation, message).with_fix(fix))
}

/// Returns why the agents' list does not have the `expected` size, unless a vacancy explains that.
fn resizing_advice(
    situation: &Situation<'_>,
    cluster: &Cluster,
    expected: usize,
) -> Option<String> {
    let mut dissenters = Vec::new();
    for host in situation.facts.membership.active_servers() {
        let differs = host
            .expect
            .is_some_and(|theirs| usize::from(theirs.get()) != expected);
        if differs && cluster.has_voter(host.id) {
            dissenters.push(host.name.to_string());
        }
    }
    dissenters.sort();

    if !dissenters.is_empty() {
        return Some(format!(
            "correct it, or to change their number, set the same value on {}",
            list(&dissenters)
        ));
    }
    if situation.phase != Phase::Quorate {
        return Some("only a majority of the present voters can change their number".to_owned());
    }
    if cluster.voters.len() < situation.facts.roster.list.target_size {
        return None;
    }
    Some("if this persists, run every voter with this value".to_owned())
}

fn replace_voters(situation: &Situation<'_>) -> Option<Problem> {
    let facts = situation.facts;
    let me = facts.membership.members.get(&facts.me)?;
    if !seats::replaces_voters(me) || facts.cluster_of_agents().is_some() {
        return None;
    }

    let message = "--replace-voters has no effect, because a server lists the voters".to_owned();
    Some(note(situation, message).with_fix("leave it out, and report the voters after each change"))
}

fn note(situation: &Situation<'_>, message: String) -> Problem {
    Problem::note(Code::SettingIgnored, Some(&situation.own_name), message)
}
