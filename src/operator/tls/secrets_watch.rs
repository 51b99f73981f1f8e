//! Reads the fingerprints of the secrets on a server's host. The event loop adds those of the gossip keys.

use std::{path::PathBuf, sync::Arc, time::Duration};

use chronik_core::status::{Code, Problem};
use tokio::{task::spawn_blocking, time::sleep};

use crate::{
    config::Config,
    fingerprints::{self, Fingerprints, History, SAVED_KEYS, Secret, UNKNOWN},
    handle::Handle,
    pki::authority::read_private,
    servers::Kind,
};

const INTERVAL: Duration = Duration::from_secs(5);
/// The length of the admin key that `setup` derives. The fingerprint of a password would help to guess it.
const DERIVED_KEY_LEN: usize = 64;

/// Publishes what holds until the files are read. The CAs are then updated by `task`.
pub(crate) fn publish_unread(handle: &Handle, config: &Config) {
    let mut ids = Fingerprints::default();
    let files = [
        (Secret::Ca, &config.flags.tls.ca_file),
        (Secret::Backup, &config.flags.backup.key_file),
    ];
    for (secret, file) in files {
        ids.set(
            secret,
            (file.is_some() && config.server.is_some()).then(|| UNKNOWN.to_owned()),
        );
    }
    handle
        .operator
        .tls
        .state
        .update(|state| state.fingerprints = ids);
}

pub(crate) async fn watch(handle: Handle, config: Arc<Config>) {
    let Some(server) = &config.server else { return };
    let admin_file = config
        .server_tls
        .secret
        .clone()
        .filter(|_| server.kind() == Kind::Chronik);
    let files = [
        config.encrypt_key_file.clone(),
        config.flags.backup.key_file.clone(),
        admin_file,
    ];
    while files.iter().any(Option::is_some) {
        let backup_ids = config.flags.backup.keys().ids().await;
        let (files, read) = (files.clone(), |path: Option<PathBuf>| {
            read_private(&path?).ok()
        });
        let texts = spawn_blocking(move || files.map(read))
            .await
            .unwrap_or_default();
        let [gossip, backup, admin] = texts
            .each_ref()
            .map(|it| it.as_ref().map_or("", |it| it.trim()));
        let history = History::find(gossip).unwrap_or_default();
        let is_derived =
            admin.len() == DERIVED_KEY_LEN && admin.bytes().all(|it| it.is_ascii_hexdigit());
        let me = config.node_name.as_str();
        let unsaved = backup_ids
            .iter()
            .flatten()
            .next()
            .and_then(|used| unsaved(me, used, backup));
        handle.operator.tls.state.update(|state| {
            state.secret_notes = unsaved
                .into_iter()
                .chain(unfinished(me, &history))
                .collect();
            let ids = &mut state.fingerprints;
            ids.revision = history.revision;
            ids.set(
                Secret::Backup,
                backup_ids.unwrap_or_else(|_| vec![UNKNOWN.to_owned()]),
            );
            ids.set(
                Secret::Admin,
                is_derived.then(|| fingerprints::id(admin.as_bytes())),
            );
        });
        drop(texts);
        sleep(INTERVAL).await;
    }
}

fn unsaved(me: &str, used: &str, key_file: &str) -> Option<Problem> {
    let saved = key_file
        .lines()
        .find_map(|line| line.strip_prefix(SAVED_KEYS))?;
    let message = format!(
        "the backup key {used}… on {me} did not come from the secrets file, so your saved copy may not restore new backups"
    );
    let fix = "run `chronik-agent secrets export FILE`, save that file, and run `setup` with it on every host";
    (!saved.contains(used))
        .then(|| Problem::note(Code::SecretsUnsaved, Some(me), message).with_fix(fix))
}

fn unfinished(me: &str, history: &History) -> Option<Problem> {
    let message = format!("a rotation is under way, so {me} still accepts the old secrets");
    let fix = "run `chronik-agent secrets continue FILE --saved COPY` for the next step";
    (!history.replacing.is_empty())
        .then(|| Problem::note(Code::RotationUnfinished, Some(me), message).with_fix(fix))
}
