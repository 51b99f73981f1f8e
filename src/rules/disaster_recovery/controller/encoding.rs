//! Decides how backups are stored. All hosts go by the record, so that one host's settings can neither expose the data nor
//! lock the others out.

use std::collections::BTreeMap;

use super::view::View;
use crate::disaster_recovery::record::{ClusterRecord, Encoding};

/// Returns the encoding to record after `previous`, which is `None` for a new store. It never goes back to a weaker
/// one.
pub(super) fn next(previous: Option<&Encoding>, view: &View<'_>) -> Encoding {
    // This kind of server is never backed up, so there is nothing to choose.
    if !view.settings.has_snapshots {
        return previous.cloned().unwrap_or_default();
    }

    // Any voter's key turns encryption on. A recorded key is replaced only if a majority of the voters prefers the new
    // one, and every host could read it.
    if let Some((preferred, is_majority)) = preferred_key(view) {
        let key = match previous {
            Some(Encoding::Encrypted(old)) if !is_majority || !can_rotate(old, preferred, view) => {
                old
            }
            Some(_) | None => preferred,
        };
        return Encoding::Encrypted(key.clone());
    }

    if let Some(previous) = previous
        && !previous.is_plain()
    {
        return previous.clone();
    }

    // Scripts may read a store that has always been plain.
    let is_new_store = previous.is_none();
    let compresses = view.settings.compresses.unwrap_or(is_new_store);
    if compresses {
        Encoding::Compressed
    } else {
        Encoding::Plain
    }
}

/// Returns true if this host has both keys, and every host that lists its keys has the new one.
fn can_rotate(old: &String, new: &String, view: &View<'_>) -> bool {
    // If this host lacks the old key, it more likely has a wrong key file than a new key. Its own keys are taken from
    // that file, because its gossiped list may be older.
    let has_both = view.own_keys().contains(old) && view.own_keys().contains(new);

    let mut key_lists = view
        .peers
        .values()
        .filter_map(|peer| peer.report.keys.as_ref());
    has_both && key_lists.all(|keys| keys.contains(new))
}

/// Returns the encoding after a move to an empty store, which is the only way back to a weaker one. It follows this
/// host's settings, unless the encoding is plain already or the key file cannot be read.
pub(super) fn after_move(previous: &Encoding, view: &View<'_>) -> Encoding {
    if previous.is_plain() || view.settings.backup_keys.is_err() {
        return previous.clone();
    }

    if let Some(key) = view.own_keys().first() {
        Encoding::Encrypted(key.clone())
    } else if view.settings.compresses == Some(false) {
        Encoding::Plain
    } else {
        Encoding::Compressed
    }
}

/// Returns the encoding of this host's uploads, or the reason why it must make none.
pub(super) fn for_upload(
    record: Option<&ClusterRecord>,
    view: &View<'_>,
) -> Result<Encoding, String> {
    // A key file that cannot be read forbids any upload, because it may hold a key.
    let own_keys = view.settings.backup_keys.as_ref().map_err(String::clone)?;
    let encoding = match record {
        Some(record) => record.encoding.clone(),
        None => next(None, view),
    };

    if let Encoding::Encrypted(key) = &encoding {
        if !own_keys.contains(key) {
            return Err(format!("this host {}", lacks(key)));
        }
        return Ok(encoding);
    }

    // Once this host or any voter has a key, an unencrypted upload would expose the data.
    if !own_keys.is_empty() || preferred_key(view).is_some() {
        let why = "the store records no backup key yet: upgrade all agents, and give them the same \
                   --backup-key-file";
        return Err(why.to_owned());
    }

    // A host may opt out of compression by itself, because every host can read a plain backup.
    if view.settings.compresses == Some(false) {
        return Ok(Encoding::Plain);
    }
    Ok(encoding)
}

pub(super) fn lacks(key: &str) -> String {
    format!("lacks the cluster's backup key {key}…: add it to --backup-key-file")
}

/// Returns the backup key that most voters list first, and whether its count exceeds half the number of voters. This
/// host's own first key is always counted, even if it is no voter. Returns `None` if none of them has a key.
fn preferred_key<'a>(view: &'a View<'_>) -> Option<(&'a String, bool)> {
    let voters = view.voters();
    let other_voters = voters
        .iter()
        .filter_map(|voter| voter.node)
        .filter(|node| *node != view.me);
    let mut first_keys: Vec<_> = other_voters
        .filter_map(|node| view.peers.get(&node)?.report.keys.as_ref()?.first())
        .collect();
    if let Some(own) = view.own_keys().first() {
        first_keys.push(own);
    }

    let mut votes = BTreeMap::<&String, usize>::new();
    for key in first_keys {
        *votes.entry(key).or_default() += 1;
    }

    // Of keys with equally many votes, the last in order wins.
    let (key, count) = votes.into_iter().max_by_key(|(_, count)| *count)?;
    Some((key, count > voters.len() / 2))
}
