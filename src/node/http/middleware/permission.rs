//! Decides which local user may make a change, on an agent without a token.
//!
//! Root and the agent's user may make any change. A server usually has a user of its own, which the agent learns from
//! the first report. Any user can make that report, so it gives no right beyond the server's own routes. An operator
//! may only be trying a command, so the owner of the data directory that it has named may report too.

use std::{fmt, path::Path};

use axum::http::Method;

/// The user behind a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum User {
    Id(u32),
    /// One of the users that the agent's user namespace does not map.
    Hidden,
    /// The client's socket is closed, or in another network namespace.
    Unknown,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Caller {
    pub(super) user: User,
    /// True for root, the agent's user, and those whom the mode of the agent's Unix socket admits.
    pub(super) is_operator: bool,
}

/// The kind of a change: servers send reports, and operators send commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Report,
    ReportOrCommand,
    Command,
}

/// The settings that give the server further routes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Deployment {
    pub(super) has_driver: bool,
    pub(super) has_statefulset: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    UnknownUser,
    NotOperator(User),
    NotServerUser { user: User, server_user: u32 },
}

impl Change {
    pub(super) fn of(method: &Method, path: &str, deployment: Deployment) -> Self {
        match path {
            "/v1/server" | "/v1/peers" => Self::Report,
            _ if path.starts_with("/v1/server/") => Self::Report,
            // A server without a driver reports its voters itself.
            "/v1/bootstrap/established" if method == Method::PUT && !deployment.has_driver => {
                Self::ReportOrCommand
            }
            // The `preStop` hook of the server's container runs `leave --if-scaled-down`.
            "/v1/voters/remove" if deployment.has_statefulset => Self::ReportOrCommand,
            _ => Self::Command,
        }
    }
}

impl Caller {
    /// Checks that this caller may make the change. `server_user` has made the first report, if there was one.
    pub(super) fn check(self, change: Change, server_user: Option<u32>) -> Result<(), Refusal> {
        let user = self.user;
        if self.is_operator {
            return Ok(());
        }
        if user == User::Unknown {
            return Err(Refusal::UnknownUser);
        }
        if change == Change::Command {
            return Err(Refusal::NotOperator(user));
        }

        match server_user {
            Some(server_user) if user != User::Id(server_user) => {
                Err(Refusal::NotServerUser { user, server_user })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the server's user, if an accepted change shows it. `has_data` is true once the server has reported data.
    pub(super) fn as_server_user(self, change: Change, has_data: bool) -> Option<u32> {
        let is_server = match change {
            // An operator's trial must not lock out a server that has yet to report, but data needs its protection.
            Change::Report => !self.is_operator || has_data,
            Change::ReportOrCommand => !self.is_operator,
            Change::Command => false,
        };

        match self.user {
            User::Id(uid) if is_server => Some(uid),
            // Storing the id of hidden users would lock out the server once the agent can see its real one.
            User::Id(_) | User::Hidden | User::Unknown => None,
        }
    }
}

impl Refusal {
    /// Returns the cause and the fix. `record` is the file that names the server's user.
    pub(super) fn explain(self, record: &Path) -> String {
        let use_token = "give the agent an --http-token-file, and send that token";
        match self {
            Self::UnknownUser => format!(
                "the agent cannot tell which user asks for this change, because the connection is \
                 closed or comes from another network namespace: {use_token}"
            ),
            Self::NotOperator(User::Hidden) => format!(
                "{} may not make this change, and not even root can be recognised there: make it \
                 as the agent's user or in its container, or {use_token}",
                User::Hidden
            ),
            Self::NotOperator(user) => format!(
                "{user} may not make this change: make it as root or as the agent's user, \
                 or {use_token}"
            ),
            Self::NotServerUser { user, server_user } => format!(
                "{user} may not report for the server, because user {server_user} made its first \
                 report: report as that user or as root; if the server has a new user, delete {} \
                 and restart the agent",
                record.display()
            ),
        }
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(uid) => write!(f, "user {uid}"),
            Self::Hidden => f.write_str("a user outside the agent's user namespace"),
            Self::Unknown => f.write_str("an unknown user"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Change::*, *};

    const SERVER: u32 = 1001;
    const ROOT: Caller = Caller {
        user: User::Id(0),
        is_operator: true,
    };

    #[test]
    fn server_has_only_the_routes_that_its_deployment_needs() {
        let sidecar = Deployment::default();
        let host = Deployment {
            has_driver: true,
            ..sidecar
        };
        let pod = Deployment {
            has_statefulset: true,
            ..host
        };

        for (request, deployment, expected) in [
            ("PUT /v1/server", sidecar, Report),
            ("POST /v1/peers", sidecar, Report),
            ("PUT /v1/server/launch", host, Report),
            ("POST /v1/server/recovery/export", host, Report),
            ("PUT /v1/bootstrap/established", sidecar, ReportOrCommand),
            ("PUT /v1/bootstrap/established", host, Command),
            ("DELETE /v1/bootstrap/established", sidecar, Command),
            ("POST /v1/voters/remove", pod, ReportOrCommand),
            ("POST /v1/voters/remove", host, Command),
            ("POST /v1/peers/creator", sidecar, Command),
            ("POST /v1/servers", sidecar, Command),
            ("POST /v1/events", pod, Command),
        ] {
            let (method, path) = request.split_once(' ').unwrap();
            let change = Change::of(&method.parse().unwrap(), path, deployment);
            assert_eq!(change, expected, "{request}, {deployment:?}");
        }
    }

    #[test]
    fn first_report_is_open_and_later_ones_need_its_user_or_an_operator() {
        for change in [Report, ReportOrCommand] {
            for user in [User::Id(1002), User::Hidden] {
                let refusal = Refusal::NotServerUser {
                    user,
                    server_user: SERVER,
                };
                assert_eq!(caller(user).check(change, None), Ok(()));
                assert_eq!(caller(user).check(change, Some(SERVER)), Err(refusal));
            }
            assert_eq!(caller(User::Id(SERVER)).check(change, Some(SERVER)), Ok(()));
            assert_eq!(ROOT.check(change, Some(SERVER)), Ok(()));
        }
    }

    #[test]
    fn user_of_the_server_is_no_operator() {
        let user = User::Id(SERVER);
        for server_user in [None, Some(SERVER)] {
            let refused = caller(user).check(Command, server_user);
            assert_eq!(refused, Err(Refusal::NotOperator(user)));
            assert_eq!(ROOT.check(Command, server_user), Ok(()));
        }
    }

    #[test]
    fn unknown_user_makes_no_change() {
        for change in [Report, ReportOrCommand, Command] {
            let refused = caller(User::Unknown).check(change, None);
            assert_eq!(refused, Err(Refusal::UnknownUser));
        }
    }

    #[test]
    fn only_a_report_by_a_visible_user_names_the_user_of_the_server() {
        let server = caller(User::Id(SERVER));
        for (caller, change, expected) in [
            (server, Report, [Some(SERVER); 2]),
            (server, ReportOrCommand, [Some(SERVER); 2]),
            (ROOT, Report, [None, Some(0)]),
            (ROOT, ReportOrCommand, [None; 2]),
            (ROOT, Command, [None; 2]),
            (caller(User::Hidden), Report, [None; 2]),
        ] {
            let found = [false, true].map(|has_data| caller.as_server_user(change, has_data));
            assert_eq!(found, expected, "{caller:?}, {change:?}");
        }
    }

    #[test]
    fn refusal_names_the_user_and_the_fix() {
        let other_server = Refusal::NotServerUser {
            user: User::Id(1002),
            server_user: SERVER,
        };

        for (refusal, cause, fix) in [
            (
                Refusal::UnknownUser,
                "the agent cannot tell which user asks",
                "--http-token-file",
            ),
            (
                Refusal::NotOperator(User::Id(1002)),
                "user 1002 may not make this change",
                "as root or as the agent's user",
            ),
            (
                Refusal::NotOperator(User::Hidden),
                "a user outside the agent's user namespace may not",
                "--http-token-file",
            ),
            (
                other_server,
                "user 1002 may not report for the server, because user 1001 made",
                "delete /state/user and restart",
            ),
        ] {
            let text = refusal.explain(Path::new("/state/user"));
            assert!(text.starts_with(cause) && text.contains(fix), "{text}");
        }
    }

    fn caller(user: User) -> Caller {
        Caller {
            user,
            is_operator: false,
        }
    }
}
