//! Advises on the data of servers that start from their seats.

use chronik_core::{
    problem_code::Code,
    seats::{DataProblem, ListState, RefusalKind},
};

use super::{advice::list, problem::Problem};

pub(super) fn problems(state: &ListState) -> Vec<Problem> {
    let mut problems = Vec::from_iter(
        state
            .refused_data
            .iter()
            .map(|(name, kind)| refused_data(name, *kind)),
    );
    problems.extend(state.data_problem.as_ref().map(describe));
    problems
}

fn refused_data(name: &str, kind: RefusalKind) -> Problem {
    let (message, fix) = match kind {
        RefusalKind::OtherCluster => (
            format!("the data on {name} belongs to another cluster"),
            "mount the right volume; if all agents have lost their state, see \"If agents lose their state\" in own-server.md",
        ),
        RefusalKind::InUse => (
            format!("the data on {name} belongs to a member that may still run on another host"),
            "if the data has moved, stop that host; if it is a copy, move it aside",
        ),
        RefusalKind::Replaced => (
            format!("the data on {name} belongs to a member that has been replaced"),
            "stop the server, move the data aside, and start it again",
        ),
        RefusalKind::OtherDirectory => (
            format!(
                "the server on {name} was refused, because its directory is not the one that had its data"
            ),
            "mount its volume or correct the path, and start the server again",
        ),
    };
    Problem::new(Code::DataRefused, Some(name), message).with_fix(fix)
}

fn describe(problem: &DataProblem) -> Problem {
    let no_creator = |message: String| Problem::new(Code::CreatorMissing, None, message);

    match problem {
        DataProblem::SilentSeats(hosts) => {
            let hosts = list(hosts);
            no_creator(format!("no host creates the cluster, because the server on {hosts} has not asked for its peers"))
                .with_fix(format!("start the server on {hosts}"))
        }
        DataProblem::CreatorWaits(host) => {
            no_creator(format!("{host} was chosen to create the cluster, and has not reported data"))
                .with_fix(format!("start the server on {host}, and have it report its data"))
        }
        DataProblem::CreatorDown(host) => {
            no_creator(format!("{host} was chosen to create the cluster, but is down or gone, and has created nothing"))
                .with_fix("bring it back, or restart the other servers once it is replaced; to go on at once, run `chronik-agent bootstrap create` on one host that holds a seat")
        }
        // A cluster that began before it could have a creator is probably running, so this is only a note until a server waits.
        DataProblem::NoCreator { is_awaited } => {
            let message = "no host is told to create the cluster, because a server may have started earlier without reporting its data";
            let problem = Problem {
                degrades: *is_awaited,
                ..no_creator(message.to_owned())
            };
            problem.with_fix(
                "a server that has data must report it; if none has any, run `chronik-agent bootstrap create` on one host that holds a seat",
            )
        }
        DataProblem::Unseated(host) => {
            let message = format!("no seat has data, but the server of {host} has");
            Problem::new(Code::CopiesMissing, Some(host), message).with_fix("keep that data; its host gets a seat by itself if it runs with --bootstrap-expect")
        }
        DataProblem::UnreportedCopy(host) => {
            let message = format!("no server has reported the cluster's data, but that on {host} was joining, and may have a copy");
            Problem::new(Code::NoCopy, Some(host), message)
                .with_fix(format!("restart the server on {host}, so that it reports whether it has data"))
                .leading()
        }
        DataProblem::AllLost => {
            let message = "no server has the cluster's data any more";
            Problem::new(Code::NoCopy, None, message).with_fix(
                "start a server on a disk that has the data, on any host; only if no copy is left, run `chronik-agent bootstrap create` on one host that holds a seat, which starts an empty cluster",
            ).leading()
        }
        DataProblem::FailingCopies(hosts) => {
            let hosts = list(hosts);
            let message = format!("the data on {hosts} is no complete copy, because an endpoint check fails there");
            Problem::new(Code::CopiesMissing, None, message).with_fix(format!("wait if the server on {hosts} is restarting or copying; otherwise start it, or see in its agent's log why the check fails"))
        }
        DataProblem::MissingCopies { empty, creator } => missing_copies(&list(empty), creator.as_deref()),
    }
}

fn missing_copies(empty: &str, creator: Option<&str>) -> Problem {
    let fix =
        format!("start the server on {empty}, and have it report its data once it has a copy");
    let Some(creator) = creator else {
        let message = format!("the server on {empty} has not reported data");
        // With three seats, no other host gets a turn until this copy is complete.
        let restart = "if it can copy only once its peers have restarted, restart their servers yourself, one at a time";
        return Problem::new(Code::CopiesMissing, None, message)
            .with_fix(fix)
            .with_fix(restart);
    };

    // The creator reports before it writes anything, so only a second copy shows that the cluster exists.
    let message = format!(
        "only {creator}, which was to create the cluster, has reported data; none has come from {empty}"
    );
    Problem::new(Code::CreatorMissing, None, message)
        .with_fix(fix)
        .with_fix(format!(
            "if the server of {creator} has no data after all, have it report that"
        ))
}
