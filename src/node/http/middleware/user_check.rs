//! Finds out which user asks for a change, and remembers the server's user. `permission` has the rules.

use std::{fs, os::unix::fs::MetadataExt as _, path::PathBuf};

use axum::http::StatusCode;
use chronik_os::socket_owner::{self, OVERFLOW_UID};
use chronik_servers::launch::seat_file;
use tokio::{sync::OnceCell, task::spawn_blocking};

use super::permission::{Caller, Change, Refusal, User};
use crate::{
    api::maintenance::FLEET_LOCK_PATHS,
    http::{listener::ApiPeer, response::problem::Problem},
    storage::{data_dir_record, server_user},
};

pub(super) struct UserCheck {
    state_dir: PathBuf,
    agent_user: u32,
    are_users_hidden: bool,
    server_user: OnceCell<u32>,
    /// Set once the state directory has `server_user`.
    stored: OnceCell<()>,
}

impl UserCheck {
    pub(super) fn load(state_dir: PathBuf) -> Self {
        let server_user = server_user::load(&state_dir);
        Self {
            state_dir,
            agent_user: rustix::process::geteuid().as_raw(),
            are_users_hidden: socket_owner::are_users_hidden(),
            server_user: OnceCell::new_with(server_user),
            stored: OnceCell::new_with(server_user.map(|_| ())),
        }
    }

    pub(super) fn knows_server_user(&self) -> bool {
        self.server_user.initialized()
    }

    pub(super) async fn identify(&self, peer: ApiPeer) -> Caller {
        let uid = match peer {
            ApiPeer::Tcp { client, server } => socket_owner::find(client, server).await,
            ApiPeer::Unix { uid } => uid,
        };
        let user = match uid {
            Some(OVERFLOW_UID) if self.are_users_hidden => User::Hidden,
            Some(uid) => User::Id(uid),
            None => User::Unknown,
        };

        // Only root, the agent's user and its group can open the socket. Containers get that group on purpose.
        let is_operator =
            matches!(peer, ApiPeer::Unix { .. }) || uid == Some(0) || uid == Some(self.agent_user);
        Caller { user, is_operator }
    }

    pub(super) async fn check(&self, caller: Caller, change: Change) -> Result<(), Refusal> {
        let result = caller.check(change, self.server_user.get().copied());
        if let Err(Refusal::NotServerUser { user, server_user }) = result
            && [0, self.agent_user].contains(&server_user)
            && self.data_owner().await.map(User::Id) == Some(user)
        {
            return Ok(());
        }
        result
    }

    async fn data_owner(&self) -> Option<u32> {
        let state_dir = self.state_dir.clone();
        let owner = move || {
            let name = data_dir_record::load(&state_dir)?;
            Some(fs::metadata(seat_file::path_of_name(&name)).ok()?.uid())
        };
        spawn_blocking(owner).await.ok()?
    }

    /// Makes `uid` the server's user, unless it has one. After a failed write, the next report tries again.
    pub(super) async fn remember(&self, uid: u32) {
        let is_first = self.server_user.set(uid).is_ok();
        let Some(&uid) = self.server_user.get() else {
            return;
        };

        let store = async || {
            let state_dir = self.state_dir.clone();
            spawn_blocking(move || server_user::save(&state_dir, uid)).await?
        };
        if let Err(error) = self.stored.get_or_try_init(store).await
            && is_first
        {
            tracing::warn!(%error, "cannot store the server's user: make --state-dir writable");
        }
    }

    pub(super) fn explain(&self, refusal: Refusal, path: &str) -> Problem {
        let detail = refusal.explain(&server_user::path(&self.state_dir));
        let problem = Problem::new(StatusCode::FORBIDDEN, detail);

        if FLEET_LOCK_PATHS.contains(&path) {
            problem.for_fleet_lock("unauthorized")
        } else {
            problem
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        net::{TcpListener, TcpStream},
    };

    use super::*;

    #[tokio::test]
    async fn first_user_is_kept_and_stored_once_the_disk_allows() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("missing");
        let users = UserCheck::load(dir.clone());

        users.remember(1001).await;
        assert_eq!(users.server_user.get(), Some(&1001));

        fs::create_dir(&dir).unwrap();
        users.remember(0).await;
        assert_eq!(UserCheck::load(dir).server_user.get(), Some(&1001));
    }

    #[tokio::test]
    async fn owner_of_the_data_may_report_only_after_an_operator() {
        for (first_user, may_report) in [(0, true), (65_001, false)] {
            let temp = tempfile::tempdir().unwrap();
            let name = seat_file::name_of_dir(temp.path()).unwrap();
            data_dir_record::save(temp.path(), name).unwrap();
            let users = UserCheck::load(temp.path().to_owned());
            users.remember(first_user).await;

            for (uid, expected) in [(users.agent_user, may_report), (65_002, false)] {
                let caller = Caller {
                    user: User::Id(uid),
                    is_operator: false,
                };
                let result = users.check(caller, Change::Report).await;
                assert_eq!(result.is_ok(), expected, "{first_user}, {uid}");
            }
        }
    }

    #[tokio::test]
    async fn own_connection_and_any_on_the_unix_socket_are_an_operators() {
        let temp = tempfile::tempdir().unwrap();
        let users = UserCheck::load(temp.path().to_owned());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let stream = TcpStream::connect(server).unwrap();
        let client = stream.local_addr().unwrap();
        let elsewhere = ([127, 0, 0, 2], client.port()).into();

        for (peer, expected) in [
            (
                ApiPeer::Tcp { client, server },
                (User::Id(users.agent_user), true),
            ),
            (
                ApiPeer::Tcp {
                    client: elsewhere,
                    server,
                },
                (User::Unknown, false),
            ),
            (ApiPeer::Unix { uid: Some(1001) }, (User::Id(1001), true)),
        ] {
            let caller = users.identify(peer).await;
            assert_eq!((caller.user, caller.is_operator), expected, "{peer:?}");
        }
    }
}
