//! Decides how backups are stored. All hosts go by the record, so that one host's settings can neither expose the data nor
//! lock the others out.

use super::view::View;
use crate::{
    disaster_recovery::record::{ClusterRecord, Encoding},
    membership::ReservedTag,
};

/// Returns the encoding to record after `previous`. It never goes back to a weaker one.
pub(super) fn next(previous: Option<&Encoding>, view: &View<'_>) -> Encoding {
    if !view.settings.has_snapshots {
        return previous.cloned().unwrap_or_default();
    }
    match (previous, preferred_key(view)) {
        (Some(Encoding::Encrypted(old)), Some((new, is_majority))) => {
            let mut lists = view
                .peers
                .values()
                .filter_map(|peer| peer.report.keys.as_ref());
            // Hosts that lack the old key more likely have a wrong file than a new key.
            // This host's gossiped list may be older than its file.
            let has_both = [old, new].iter().all(|key| view.own_keys().contains(key));
            let is_rotated = is_majority && has_both && lists.all(|keys| keys.contains(new));
            Encoding::Encrypted(if is_rotated { new } else { old }.clone())
        }
        (_, Some((key, _))) => Encoding::Encrypted(key.clone()),
        // Scripts and agents of release 0.3.0 may read a store that has always been plain.
        (None | Some(Encoding::Plain), None) => {
            let compresses = view.settings.compresses.unwrap_or(previous.is_none());
            if compresses && !has_earlier_agent(view) {
                Encoding::Compressed
            } else {
                Encoding::Plain
            }
        }
        (Some(previous), None) => previous.clone(),
    }
}

/// Returns the encoding after a move to an empty store, which is the only way back to a weaker one.
pub(super) fn after_move(previous: &Encoding, view: &View<'_>) -> Encoding {
    match view.own_keys().first() {
        _ if previous.is_plain() || view.settings.backup_keys.is_err() => previous.clone(),
        Some(key) => Encoding::Encrypted(key.clone()),
        None if view.settings.compresses == Some(false) => Encoding::Plain,
        None => Encoding::Compressed,
    }
}

/// Returns the encoding of this host's uploads, or the reason why it must make none.
pub(super) fn for_upload(
    record: Option<&ClusterRecord>,
    view: &View<'_>,
) -> Result<Encoding, String> {
    let own = view.settings.backup_keys.as_ref().map_err(String::clone)?;
    match record.map_or_else(|| next(None, view), |record| record.encoding.clone()) {
        Encoding::Encrypted(key) if !own.contains(&key) => Err(format!("this host {}", lacks(&key))),
        encrypted @ Encoding::Encrypted(_) => Ok(encrypted),
        _ if !own.is_empty() || preferred_key(view).is_some() => {
            Err("the store records no backup key yet: upgrade all agents, and give them the same --backup-key-file"
                .to_owned())
        }
        _ if view.settings.compresses == Some(false) => Ok(Encoding::Plain),
        recorded @ (Encoding::Plain | Encoding::Compressed) => Ok(recorded),
    }
}

pub(super) fn lacks(key: &str) -> String {
    format!("lacks the cluster's backup key {key}…: add it to --backup-key-file")
}

/// Returns the key that comes first on the most voters, and whether they are a majority.
fn preferred_key<'a>(view: &'a View<'_>) -> Option<(&'a String, bool)> {
    let voters = view.voters();
    let others = voters
        .iter()
        .filter_map(|voter| voter.node)
        .filter(|node| *node != view.me);
    let firsts = others.filter_map(|node| view.peers.get(&node)?.report.keys.as_ref()?.first());
    let firsts: Vec<_> = firsts.chain(view.own_keys().first()).collect();
    let (count, key) = firsts
        .iter()
        .map(|key| (firsts.iter().filter(|it| *it == key).count(), *key))
        .max()?;
    Some((key, count > voters.len() / 2))
}

fn has_earlier_agent(view: &View<'_>) -> bool {
    let mut with_store = view
        .membership
        .active()
        .filter(|it| ReservedTag::Recovery.of(&it.tags).is_some());
    with_store.any(|member| {
        view.peers
            .get(&member.id)
            .is_some_and(|peer| peer.report.keys.is_none())
    })
}
