//! Reads the fingerprints of the secrets on a server's host. The event loop adds those of the gossip keys.

use std::{path::PathBuf, sync::Arc, time::Duration};

use chronik_rules::status::{Code, Problem};
use chronik_servers::{
    Kind,
    pki::{
        authority::read_private,
        fingerprints::{self, Fingerprints, History, SAVED_KEYS, Secret, UNKNOWN},
    },
};
use tokio::{task::spawn_blocking, time::sleep};

use crate::{config::Config, handle::Handle};

const INTERVAL: Duration = Duration::from_secs(5);
/// The length of the admin key that `setup` derives. The fingerprint of a password would help to guess it.
const DERIVED_KEY_LEN: usize = 64;

/// Marks the CA and the backup key of a server's host as unknown until their files are read. Without any id, a rotation
/// would assume that the host does not use that secret, and would not compare it. The CAs are then updated by `task`.
pub(crate) fn publish_unread(handle: &Handle, config: &Config) {
    let mut ids = Fingerprints::default();
    let files = [
        (Secret::Ca, &config.tls.ca_file),
        (Secret::Backup, &config.backup.key_file),
    ];
    for (secret, file) in files {
        if file.is_some() && config.server.is_some() {
            ids.set(secret, [UNKNOWN.to_owned()]);
        }
    }

    handle
        .operator
        .tls
        .state
        .update(|state| state.fingerprints = ids);
}

/// Reads the files of the secrets at intervals, and publishes their fingerprints and any notes about them.
pub(crate) async fn watch(handle: Handle, config: Arc<Config>) {
    let Some(server) = &config.server else { return };
    // Only Chronik's secret is the admin key that `setup` derives from the secrets file.
    let admin_file = if server.kind() == Kind::Chronik {
        config.server_tls.secret.clone()
    } else {
        None
    };
    let files = [
        config.encrypt_key_file.clone(),
        config.backup.key_file.clone(),
        admin_file,
    ];
    if files.iter().all(Option::is_none) {
        return;
    }

    loop {
        read_and_publish(&handle, &config, files.clone()).await;
        sleep(INTERVAL).await;
    }
}

/// Publishes the fingerprints of the backup and admin keys, and notes about an unsaved backup key or an unfinished
/// rotation. `files` are those of the gossip keys, the backup keys and the admin key. One that cannot be read counts as
/// empty.
async fn read_and_publish(handle: &Handle, config: &Config, files: [Option<PathBuf>; 3]) {
    let backup_ids = config.backup.keys().ids().await;
    let read_all = move || files.map(|path| read_private(&path?).ok());
    let texts = spawn_blocking(read_all).await.unwrap_or_default();
    let [gossip, backup, admin] = texts
        .each_ref()
        .map(|text| text.as_ref().map_or("", |text| text.trim()));

    let me = config.node_name.as_str();
    let history = History::find(gossip).unwrap_or_default();
    let mut notes = Vec::new();
    if let Ok(ids) = &backup_ids
        && let Some(used) = ids.first()
        && let Some(note) = unsaved(me, used, backup)
    {
        notes.push(note);
    }
    if let Some(note) = unfinished(me, &history) {
        notes.push(note);
    }

    let backup_ids = backup_ids.unwrap_or_else(|_| vec![UNKNOWN.to_owned()]);
    let is_derived =
        admin.len() == DERIVED_KEY_LEN && admin.bytes().all(|byte| byte.is_ascii_hexdigit());
    let admin_id = is_derived.then(|| fingerprints::id(admin.as_bytes()));

    handle.operator.tls.state.update(|state| {
        state.secret_notes = notes;
        state.fingerprints.revision = history.revision;
        state.fingerprints.set(Secret::Backup, backup_ids);
        state.fingerprints.set(Secret::Admin, admin_id);
    });
}

/// Returns a note if the backup key in use is not among those that `setup` has listed in the key file.
fn unsaved(me: &str, used: &str, key_file: &str) -> Option<Problem> {
    let saved = key_file
        .lines()
        .find_map(|line| line.strip_prefix(SAVED_KEYS))?;
    if saved.contains(used) {
        return None;
    }

    let message = format!(
        "the backup key {used}… on {me} did not come from the secrets file, \
         so your saved copy may not restore new backups"
    );
    let fix = "run `chronik-agent secrets export FILE`, save that file, \
               and run `setup` with it on every host";
    Some(Problem::note(Code::SecretsUnsaved, Some(me), message).with_fix(fix))
}

fn unfinished(me: &str, history: &History) -> Option<Problem> {
    if history.replacing.is_empty() {
        return None;
    }

    let message = format!("a rotation is under way, so {me} still accepts the old secrets");
    let fix = "run `chronik-agent secrets continue FILE --saved COPY` for the next step";
    Some(Problem::note(Code::RotationUnfinished, Some(me), message).with_fix(fix))
}
