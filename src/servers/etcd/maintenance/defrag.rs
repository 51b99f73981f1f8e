//! Defragments etcd's database, and clears its NOSPACE alarm.

use std::{ffi::OsString, io, path::Path};

use chronik_rules::defrag::{self, Database};
use futures_util::future::BoxFuture;

use crate::{
    capabilities::{Defrag, OfflineDefrag},
    client::http::Client,
    driver::{ServerChangeFuture, ServerPollResult, ServerRequestError},
    etcd::{
        backup::installation::Installation,
        client::{
            authenticated_client::Session,
            messages::{
                ALARM, Alarm, AlarmRequest, Alarms, DEACTIVATE, DEFRAGMENT, Empty, NO_SPACE,
            },
        },
        maintenance::{offline_defrag, space},
        status::progress::{self, COMMIT_TIMEOUT, SpaceFix},
    },
    health_check_results::WriteCheck,
};

#[derive(Debug)]
pub(crate) struct EtcdDefrag {
    session: Session,
    installation: Installation,
}

impl EtcdDefrag {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            session: Session::new(client),
            installation: Installation::default(),
        }
    }
}

impl Defrag for EtcdDefrag {
    fn read(&self) -> BoxFuture<'_, Result<Database, ServerRequestError>> {
        Box::pin(space::read(&self.session.client))
    }

    fn defragment(&self) -> ServerChangeFuture<'_> {
        Box::pin(async {
            self.session
                .call(DEFRAGMENT, &Empty {}, defrag::TIMEOUT)
                .await
                .map(|Empty {}| ())
        })
    }

    fn prepare_offline(&self, server: &[OsString], dir: &Path) -> io::Result<OfflineDefrag> {
        let command = offline_defrag::command(&self.installation, server, dir)?;
        Ok(Box::pin(offline_defrag::run(command)))
    }

    /// Clears the NOSPACE alarm of every member that has one. Returns true if there was any.
    fn clear_alarm(&self) -> BoxFuture<'_, Result<bool, ServerRequestError>> {
        Box::pin(async {
            // The default action only lists the alarms.
            let query = AlarmRequest {
                alarm: NO_SPACE,
                ..AlarmRequest::default()
            };
            let Alarms { alarms } = self.session.call(ALARM, &query, COMMIT_TIMEOUT).await?;

            for &Alarm { member } in &alarms {
                let request = AlarmRequest {
                    action: DEACTIVATE,
                    member,
                    alarm: NO_SPACE,
                };
                let Empty {} = self.session.call(ALARM, &request, COMMIT_TIMEOUT).await?;
            }
            Ok(!alarms.is_empty())
        })
    }

    fn describe_alarm(&self, poll: &ServerPollResult) -> Option<WriteCheck> {
        progress::alarm(&poll.troubles, SpaceFix::Agents)
    }
}
