//! Words the steps and answers of a transcript. No type or variant is printed, so a rename leaves the transcripts alone.

use std::fmt::{self, Display};

use super::cluster::Data;
use crate::{
    bootstrap::{Decision, Reason},
    roster::Roster,
    seats::{Asker, DataProblem, Departure, NoPeers, PeerStatus, Peers, PlannedStop, RefusalKind},
};

impl Display for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => f.write_str("no data"),
            Self::Starting(ordinal) => write!(f, "a start as #{ordinal}"),
            Self::Of(ordinal) => write!(f, "the data of #{ordinal}"),
            Self::Unidentified => f.write_str("unidentified data"),
            Self::OfOtherCluster => f.write_str("another cluster's data"),
        }
    }
}

pub(super) fn request(asker: Asker) -> &'static str {
    match asker {
        Asker::Server => "gets /v1/peers",
        Asker::Launcher => "gets /v1/peers?launcher",
        Asker::Observer => "gets /v1/peers?look",
    }
}

pub(super) fn stop(planned_stop: PlannedStop) -> &'static str {
    match planned_stop {
        PlannedStop::Temporary => "restart",
        PlannedStop::Permanent => "leave",
    }
}

pub(super) fn describe(answer: Result<Peers, NoPeers>) -> String {
    match answer {
        Ok(peers) => {
            let verb = if peers.create { "create" } else { "join" };
            format!("{verb} in seat {} as #{}", peers.seat, peers.ordinal)
        }
        Err(reason) if reason.is_final() => format!("refused, {reason}"),
        Err(reason) => format!("not yet, {reason}"),
    }
}

pub(super) fn decision(decision: &Decision) -> String {
    let causes = Vec::from_iter(decision.reasons().iter().map(Reason::cause)).join(", ");
    match decision {
        Decision::Wait { .. } => format!("wait ({causes})"),
        Decision::Conflict(_) => format!("conflict ({causes})"),
        Decision::Bootstrap(_) => "bootstrap".to_owned(),
        Decision::Resume(_) => "resume".to_owned(),
        Decision::Join(_) => "join".to_owned(),
    }
}

/// Describes what `/v1/bootstrap` and `/v1/peers` show to a monitor.
pub(super) fn describe_start(decision: &Decision, peers: Result<Peers, NoPeers>) -> String {
    let decision = self::decision(decision);
    match peers {
        Ok(peers) => format!(
            "{decision}; ordinal {}, create {}",
            peers.ordinal, peers.create
        ),
        Err(reason) if reason.is_final() => format!("{decision}; peers refused"),
        Err(_) => format!("{decision}; no peers yet"),
    }
}

pub(super) fn outcome<T>(result: Result<T, impl Display>) -> String {
    result.map_or_else(|error| error.to_string(), |_| "accepted".to_owned())
}

pub(super) fn describe_roster(roster: &Roster) -> Vec<String> {
    let list = &roster.list;
    let seats = list.peers.iter().map(|peer| {
        let status = match peer.status {
            PeerStatus::Alive => "",
            PeerStatus::Down => " down",
            PeerStatus::Gone => " gone",
        };
        let data = if peer.has_data { " full" } else { "" };
        format!("{} #{}{data}{status}", peer.name, peer.ordinal)
    });
    let holders = || list.copies.holders.iter();
    let marks = holders().filter_map(|it| Some(format!("{} {}", it.name, stop(it.planned_stop?))));
    let flags = [
        (list.lacks_majority, "lacks a majority"),
        (list.is_restarted, "restarted"),
        (list.restarted_at.is_some(), "seen to restart"),
        (
            roster.successors.as_ref().is_some_and(|it| it.has_creator),
            "successors with a creator",
        ),
    ];
    let flags = flags.iter().filter(|(is_set, _)| *is_set);
    let refused = list
        .refused_data
        .iter()
        .map(|(host, kind)| format!("{host} {}", refusal(*kind)));
    let gone = list
        .gone
        .iter()
        .map(|(id, evidence)| format!("{id} {}", departure(*evidence)));
    let own_stop = list.planned_stop.iter().map(|(planned_stop, answer)| {
        format!("{}, {}", stop(*planned_stop), outcome(answer.as_ref()))
    });

    vec![
        fact("seats", seats),
        fact("voters", holders().map(|it| it.id)),
        fact("list", flags.map(|(_, text)| text)),
        fact("problem", list.data_problem.iter().map(problem)),
        fact("incomplete", holders().filter_map(|it| it.fault())),
        fact("last copies", &list.last_copies),
        fact("refused", refused),
        fact("gone", gone),
        fact("heirs", &list.awaited_heirs),
        fact("marks", marks),
        fact("may go", own_stop),
    ]
}

fn problem(problem: &DataProblem) -> String {
    match problem {
        DataProblem::SilentSeats(hosts) => format!("{} must ask", hosts.join(", ")),
        DataProblem::CreatorWaits(host) => format!("{host} must create"),
        DataProblem::CreatorDown(host) => format!("the creator {host} is down"),
        DataProblem::NoCreator { is_awaited: true } => "a server awaits a creator".to_owned(),
        DataProblem::NoCreator { is_awaited: false } => "no creator".to_owned(),
        DataProblem::Unseated(host) => format!("{host} has data, but no seat"),
        DataProblem::UnreportedCopy(host) => format!("{host} may have a copy"),
        DataProblem::AllLost => "all data is lost".to_owned(),
        DataProblem::MissingCopies { empty, creator } => match creator {
            Some(creator) => format!("no copy on {}; {creator} has created", empty.join(", ")),
            None => format!("no copy on {}", empty.join(", ")),
        },
        DataProblem::FailingCopies(hosts) => format!("checks fail on {}", hosts.join(", ")),
    }
}

fn refusal(kind: RefusalKind) -> &'static str {
    match kind {
        RefusalKind::OtherCluster => "other_cluster",
        RefusalKind::OtherDirectory => "other_directory",
        RefusalKind::InUse => "in_use",
        RefusalKind::Replaced => "replaced",
    }
}

fn departure(evidence: Departure) -> &'static str {
    match evidence {
        Departure::Terminated => "terminated",
        Departure::Vanished => "vanished",
        Departure::NewAgent => "has a new agent",
        Departure::ShuttingDown => "shutting down",
        Departure::Retired => "retired",
        Departure::Namesake => "has a namesake",
        Departure::Unlisted => "unlisted",
    }
}

fn fact(name: &str, values: impl IntoIterator<Item = impl Display>) -> String {
    let values = Vec::from_iter(values.into_iter().map(|value| value.to_string()));
    if values.is_empty() {
        format!("{name}: -")
    } else {
        format!("{name}: {}", values.join(", "))
    }
}
