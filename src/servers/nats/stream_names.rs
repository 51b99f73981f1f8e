//! Finds the streams that exist, including those that no running server holds.
//!
//! The system account sees only the streams on running servers. The meta leader knows all, but lists them only within
//! each account. If the agent cannot ask there, it follows the requests that create and delete streams instead.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::json;

use super::{
    authentication::{AGENT_USER, CLIENT_ACCOUNT},
    connection::{Connection, Message, REQUEST_TIMEOUT},
    handshake::Dialer,
    replication_check::AssetName,
};
use crate::driver::Fault;

/// The account of all clients if no other is defined.
const GLOBAL_ACCOUNT: &str = "$G";
const NAMES: &str = "$JS.API.STREAM.NAMES";
/// Prefix of the subject under which the system account may import an account's [`NAMES`].
const IMPORTED_NAMES: &str = "chronik-agent.streams";
/// The requests of all accounts pass through the system account.
pub(super) const WATCHED: [&str; 3] = [
    "$JS.API.STREAM.CREATE.*",
    "$JS.API.STREAM.RESTORE.*",
    "$JS.API.STREAM.DELETE.*",
];
/// The number of inventories after which a requested stream that no server reports counts as not created.
const CREATION_CHECKS: u8 = 5;
/// The number of failed inventories in a row after which a request may have been missed. It covers an election.
const MAX_FAILURES: u8 = 12;

/// Asks the meta leader for the streams of one account.
///
/// `system` is a connection in the system account.
pub(super) async fn list(
    system: &mut Connection,
    dialer: &Dialer,
    account: &str,
) -> Result<BTreeSet<AssetName>, Fault> {
    // A client without a user is in the global account.
    if account == GLOBAL_ACCOUNT {
        let mut client = Connection::open(dialer, None).await?;
        return read_pages(&mut client, NAMES, account).await;
    }

    let imported = read_pages(system, &format!("{IMPORTED_NAMES}.{account}"), account).await;
    // The template's account has a user for the agent instead, because NATS 2.9 rejects the import.
    if imported.is_err()
        && account == CLIENT_ACCOUNT
        && let Some(password) = dialer.password()?
    {
        let mut client = Connection::open_as(dialer, AGENT_USER, password).await?;
        return read_pages(&mut client, NAMES, account).await;
    }
    imported
}

/// Reads the names from `subject`. Fails if a page adds nothing before the total is reached.
async fn read_pages(
    server: &mut Connection,
    subject: &str,
    account: &str,
) -> Result<BTreeSet<AssetName>, Fault> {
    #[derive(Deserialize)]
    struct Page {
        total: usize,
        streams: Option<Vec<String>>,
    }

    let mut names = BTreeSet::new();
    loop {
        let offset = names.len();
        let page: Page = server
            .request(subject, &json!({"offset": offset}), REQUEST_TIMEOUT)
            .await?;
        for stream in page.streams.iter().flatten() {
            names.insert(AssetName::of_stream(account, stream));
        }

        if names.len() == page.total {
            return Ok(names);
        }
        if names.len() == offset {
            return Err(Fault::refused("the streams changed while they were listed"));
        }
    }
}

/// The streams that may exist, according to the inventories and the requests since all servers last reported.
#[derive(Debug, Default)]
pub(super) struct KnownStreams {
    /// `None` if a request may have been missed.
    names: Option<BTreeSet<AssetName>>,
    /// Streams that were requested and have not been seen, each with the number of inventories since.
    requested: BTreeMap<AssetName, u8>,
    /// The servers in the last inventory.
    pub(super) reporters: BTreeSet<String>,
    /// The number of members at that time.
    pub(super) members: usize,
    /// The number of inventories that have begun since the last one that was recorded.
    failures: u8,
}

impl KnownStreams {
    pub(super) fn names(&self) -> Option<&BTreeSet<AssetName>> {
        self.names.as_ref()
    }

    /// Notes that a request may have been missed.
    pub(super) fn invalidate(&mut self) {
        self.names = None;
    }

    /// Notes the start of an inventory, which counts as failed until it is recorded.
    pub(super) fn begin_inventory(&mut self) {
        self.failures = self.failures.saturating_add(1);
        if self.failures > MAX_FAILURES {
            self.invalidate();
        }
    }

    /// Records a request on one of the [`WATCHED`] subjects. A deletion forgets the stream, and any other request marks
    /// it as requested. A request whose stream cannot be determined counts as missed.
    pub(super) fn record_request(&mut self, request: &Message) {
        let Some(name) = requested_stream(request) else {
            self.invalidate();
            return;
        };

        if request.subject.starts_with("$JS.API.STREAM.DELETE.") {
            self.requested.remove(&name);
            if let Some(names) = &mut self.names {
                names.remove(&name);
            }
        } else {
            self.requested.insert(name, 0);
        }
    }

    /// Records a successful inventory: the streams that are `visible` on the servers in `reporters`, in a cluster of
    /// `members` servers. If all members have reported, these are all the streams. Otherwise they are added to those
    /// already known, unless a request may have been missed: the streams then stay unknown until all members report.
    pub(super) fn record_inventory(
        &mut self,
        visible: &BTreeSet<AssetName>,
        reporters: BTreeSet<String>,
        members: usize,
    ) {
        let has_lost_server = !self.reporters.is_subset(&reporters);
        if reporters.len() == members {
            self.names = Some(visible.clone());
        } else if let Some(names) = &mut self.names {
            names.extend(visible.iter().cloned());
            // A requested stream may have been created on the server that has just stopped.
            if has_lost_server {
                names.extend(self.requested.keys().cloned());
            }
        }

        // A request is forgotten once its stream is visible, or after `CREATION_CHECKS` inventories without it.
        for checks in self.requested.values_mut() {
            *checks += 1;
        }
        self.requested
            .retain(|name, checks| *checks < CREATION_CHECKS && !visible.contains(name));

        self.reporters = reporters;
        self.members = members;
        self.failures = 0;
    }
}

/// Returns the stream that a request is about: the account is in a header, and the name ends the subject.
fn requested_stream(request: &Message) -> Option<AssetName> {
    #[derive(Deserialize)]
    struct Client {
        acc: String,
        /// The account whose API the client has imported.
        svc: Option<String>,
    }

    let headers = String::from_utf8_lossy(&request.headers);
    let info = headers
        .lines()
        .find_map(|line| line.strip_prefix("Nats-Request-Info:"))?;
    let client: Client = serde_json::from_str(info).ok()?;

    let account = client.svc.unwrap_or(client.acc);
    let stream = request.subject.rsplit('.').next()?;
    Some(AssetName::of_stream(&account, stream))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether stream S is known after the events: `c`reate, `d`elete, a `g`ap, a `f`ailed inventory, and an
    /// inventory of so many of three servers, none of which holds it.
    fn is_known(events: &str) -> Option<bool> {
        let mut known = KnownStreams::default();
        let request = |verb| Message {
            subject: format!("$JS.API.STREAM.{verb}.S"),
            headers: b"NATS/1.0\r\nNats-Request-Info: {\"acc\":\"A\"}\r\n\r\n".to_vec(),
            body: Vec::new(),
        };
        for event in events.bytes() {
            match event {
                b'c' => known.record_request(&request("CREATE")),
                b'd' => known.record_request(&request("DELETE")),
                b'g' => known.invalidate(),
                b'f' => known.begin_inventory(),
                count => known.record_inventory(
                    &BTreeSet::new(),
                    (b'0'..count).map(|it| it.to_string()).collect(),
                    3,
                ),
            }
        }
        Some(known.names()?.contains(&AssetName::of_stream("A", "S")))
    }

    #[test]
    fn stream_created_just_before_a_failure_is_not_forgotten() {
        for events in ["3c2", "3c32", "3cfff2222222"] {
            assert_eq!(is_known(events), Some(true), "{events}");
        }
        for events in ["3c2d", "3c333332", "32c2", "3g32"] {
            assert_eq!(is_known(events), Some(false), "{events}");
        }
        for events in ["2", "3g2", "32g2", "3fffffffffffff2"] {
            assert_eq!(is_known(events), None, "{events}");
        }
    }
}
