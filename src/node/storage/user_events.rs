//! Stores the user events that this agent has sent, and how far it has received and handled those of others.

use std::{collections::VecDeque, io, path::Path};

use chronik_core::node::NodeId;
use serde::{Deserialize, Serialize};

use super::files::EVENTS;
use crate::notice::user_event::{ReceivedEvent, inbox::Inbox, outbox::Outbox};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct UserEventRecord {
    version: u32,
    node: NodeId,
    pub(crate) outbox: Outbox,
    pub(crate) inbox: Inbox,
    pub(crate) pending: VecDeque<PendingRun>,
}

/// An event for which a handler has yet to start.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PendingRun {
    pub(crate) handler: String,
    pub(crate) received_ms: u64,
    pub(crate) received: ReceivedEvent,
}

impl UserEventRecord {
    /// Returns the stored record, or an empty one if that is unusable or belongs to another node.
    pub(crate) fn load(state_dir: &Path, node: NodeId) -> Self {
        match EVENTS.read::<Self>(state_dir) {
            Ok(Some(stored)) if stored.node == node => stored,
            Ok(_) | Err(_) => Self {
                version: EVENTS.version(),
                node,
                outbox: Outbox::default(),
                inbox: Inbox::default(),
                pending: VecDeque::new(),
            },
        }
    }

    pub(crate) fn save(&self, state_dir: &Path) -> io::Result<()> {
        EVENTS.write(state_dir, self)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const NODE: &str = "01a20586-c22f-78be-a6e6-5a9c0d5b0699";
    const PEER: &str = "01a20586-c22f-78be-a6e6-5a9c0d5b0700";
    const GOLDEN: &str = concat!(
        r#"{"version":1,"node":"01a20586-c22f-78be-a6e6-5a9c0d5b0699","outbox":{"last_ltime":8,"#,
        r#""events":[{"sent_ms":7,"event":{"name":"deploy","payload":"v1","ltime":8}}]},"#,
        r#""inbox":{"has_joined":true,"cursors":{"#,
        r#""01a20586-c22f-78be-a6e6-5a9c0d5b0700":{"ltime":9,"tag_seen_ms":10}}},"#,
        r#""pending":[{"handler":"0:user=cat","received_ms":10,"received":{"#,
        r#""sender":"01a20586-c22f-78be-a6e6-5a9c0d5b0700","sender_name":"web-2","#,
        r#""event":{"name":"deploy","payload":"v2","ltime":9}}}]}"#,
    );

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(EVENTS.path(dir.path()), GOLDEN).unwrap();

        let record = UserEventRecord::load(dir.path(), NODE.parse().unwrap());
        let empty_dir = tempfile::tempdir().unwrap();
        record.save(empty_dir.path()).unwrap();

        assert_eq!(
            fs::read_to_string(EVENTS.path(empty_dir.path())).unwrap(),
            GOLDEN
        );
    }

    /// `announce` returns the gossip tag with the events that are due at the given time, or `None` if there are none.
    #[test]
    fn new_identity_does_not_repeat_the_events_of_the_old_one() {
        let stored: serde_json::Value = serde_json::from_str(GOLDEN).unwrap();
        assert_eq!(stored["node"], NODE);
        let sent_ms = stored["outbox"]["events"][0]["sent_ms"].as_u64().unwrap();
        let new_id = PEER.parse().unwrap();
        let dir = tempfile::tempdir().unwrap();
        fs::write(EVENTS.path(dir.path()), GOLDEN).unwrap();

        let mut with_same_id = UserEventRecord::load(dir.path(), NODE.parse().unwrap());
        let mut with_new_id = UserEventRecord::load(dir.path(), new_id);

        assert!(with_same_id.outbox.announce(sent_ms).is_some());
        assert!(with_new_id.outbox.announce(sent_ms).is_none());
    }
}
