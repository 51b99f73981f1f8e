//! The steps of a rotation, and the rule for taking the next. This does no I/O.
//!
//! The first step adds every new secret, so a copy from then on restores all later backups. Hosts that are one step apart
//! work together, and the file advances only when the hosts have caught up with it.

use std::{collections::BTreeSet, time::SystemTime};

use chronik_backup::keys;
use chronik_core::wire::{Key, Keyring};
use chronik_servers::pki::fingerprints::{Fingerprints, Secret, UNKNOWN};

use super::secrets::Secrets;

pub(crate) const ROTATED: [Secret; 3] = [Secret::Gossip, Secret::Ca, Secret::Backup];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NextStep {
    /// Encrypt with the new gossip and backup keys. A new CA is cross-signed, and signs from the start.
    Switch,
    Retire,
}

/// Why a host holds up the next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lag {
    /// The host has a later revision than the file.
    Ahead,
    /// It has a secret that the file never had.
    Foreign(Secret),
    Behind,
    Restart,
    Unknown,
    Down,
}

pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) is_up: bool,
    pub(crate) is_voter: bool,
    /// For a host that is down, the last known ones.
    pub(crate) ids: Option<Fingerprints>,
}

/// The hosts that do not match the file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Survey {
    pub(crate) blocking: Vec<(Lag, String)>,
    pub(crate) skipped: Vec<String>,
}

/// Returns the next step of the rotation, or `None` if none is under way.
pub(crate) fn next_step(file: &Secrets) -> Option<NextStep> {
    let old = &file.history.replacing;
    if old.is_empty() {
        return None;
    }

    // Of each kind, the first secret is the one in use.
    let ids = file.fingerprints();
    let uses_old_secret = old
        .iter()
        .any(|(secret, id)| ids.of(*secret).first() == Some(id));
    Some(if uses_old_secret {
        NextStep::Switch
    } else {
        NextStep::Retire
    })
}

/// Returns the kinds in the current rotation, or else in the earlier ones. The hosts may take others from elsewhere.
pub(crate) fn scope(file: &Secrets) -> BTreeSet<Secret> {
    let history = &file.history;
    let rotated = if history.replacing.is_empty() {
        &history.retired
    } else {
        &history.replacing
    };
    if rotated.is_empty() {
        return ROTATED.into();
    }
    rotated.iter().map(|(secret, _)| *secret).collect()
}

/// Returns the file with a new secret of each kind in `scope`, and the old ones marked for replacement.
pub(crate) fn begin(
    file: &Secrets,
    scope: &BTreeSet<Secret>,
    gossip: Key,
    now: SystemTime,
) -> Result<Secrets, String> {
    let mut next = file.clone();
    next.history.revision = file.history.revision.saturating_add(1);
    next.history.replacing = file
        .all_ids()
        .filter(|(secret, _)| scope.contains(secret))
        .collect();

    if scope.contains(&Secret::Gossip) {
        next.gossip
            .install(gossip)
            .map_err(|error| format!("cannot add a gossip key: {error}"))?;
    }

    if scope.contains(&Secret::Ca) {
        let advice = |why| format!("{why}; to rotate the other secrets, add --only gossip,backup");
        next.authority = file.authority.rotate(now).map_err(advice)?;
    }

    if scope.contains(&Secret::Backup) {
        // The first key encrypts and the last one determines Chronik's admin key, so a sole key is listed twice.
        let (first, rest) = file.backup_keys.split_once('\n').unwrap_or_default();
        let rest = if rest.is_empty() {
            &file.backup_keys
        } else {
            rest
        };
        next.backup_keys = format!("{first}\n{}\n{rest}", *keys::generate()).into();
        if keys::check(&next.backup_keys).is_err() {
            let message = "the file has no room for another backup key: \
                           see \"Old backup keys\" in how-to/tls.md";
            return Err(message.to_owned());
        }
    }
    Ok(next)
}

/// Returns the file after `step`.
pub(crate) fn advance(file: &Secrets, step: NextStep) -> Result<Secrets, String> {
    let mut next = file.clone();
    next.history.revision = file.history.revision.saturating_add(1);

    match step {
        NextStep::Switch => switch_to_new_keys(file, &mut next)?,
        NextStep::Retire => {
            // The old backup keys stay, because earlier backups need them.
            let scope = scope(file);
            if scope.contains(&Secret::Gossip) {
                next.gossip = Keyring::single(file.gossip.sending().clone());
            }
            if scope.contains(&Secret::Ca) {
                next.authority = file.authority.retire_others();
            }
            next.history.retired.append(&mut next.history.replacing);
        }
    }
    Ok(next)
}

/// Makes `next`, a copy of `file`, encrypt with the new gossip and backup keys. A new CA needs no switch, because it
/// signs from `begin` on.
fn switch_to_new_keys(file: &Secrets, next: &mut Secrets) -> Result<(), String> {
    let is_old = |secret, id: String| file.history.replacing.contains(&(secret, id));

    let new_gossip_key = file
        .gossip
        .ids()
        .find(|id| !is_old(Secret::Gossip, id.to_string()));
    if let Some(id) = new_gossip_key {
        next.gossip
            .send_with(id)
            .map_err(|error| error.to_string())?;
    }

    // The first backup key encrypts. `false` sorts first, so the new key moves there, and the others keep their order.
    let mut lines = Vec::from_iter(file.backup_keys.lines());
    lines.sort_by_key(|line| is_old(Secret::Backup, keys::ids(line).concat()));
    lines.dedup();
    next.backup_keys = String::from_iter(lines.into_iter().flat_map(|line| [line, "\n"])).into();

    // Chronik's admin key derives from the last backup key, so it changes only if the keys were not in the order that
    // `begin` wrote.
    let still_uses_old_key = next_step(next) == Some(NextStep::Switch);
    if still_uses_old_key || next.admin_key() != file.admin_key() {
        let message = "the file was edited during the rotation: put back the copy that you saved";
        return Err(message.to_owned());
    }
    Ok(())
}

/// Compares the hosts with the file. Each host that differs either blocks the rotation or is skipped.
///
/// One that is down and not `Ahead` is skipped if it is no voter, or if `without` names it and most voters are up. Any
/// other is skipped only if `without` names it, and it is no voter or its secrets are unknown.
pub(crate) fn survey(
    file: &Secrets,
    scope: &BTreeSet<Secret>,
    hosts: &[Host],
    without: &[String],
) -> Survey {
    let wanted = file.fingerprints();
    let known = BTreeSet::from_iter(file.all_ids().chain(file.history.retired.clone()));

    let voters = hosts.iter().filter(|host| host.is_voter);
    let voters_up = voters.clone().filter(|host| host.is_up).count();
    let voters_down = voters.count() - voters_up;
    let has_majority = voters_up > voters_down;

    let mut survey = Survey::default();
    for host in hosts {
        let lag = match &host.ids {
            Some(ids) => lag(ids, &wanted, &known, scope),
            None => Some(Lag::Unknown),
        };
        let Some(mut lag) = lag else {
            continue;
        };

        // A host that is down counts as `Down`, unless it was last seen with a later revision than the file.
        let counts_as_down = !host.is_up && lag != Lag::Ahead;
        if counts_as_down {
            lag = Lag::Down;
        }

        let is_excused = without.contains(&host.name);
        let is_skipped = if counts_as_down {
            !host.is_voter || (is_excused && has_majority)
        } else {
            is_excused && (lag == Lag::Unknown || !host.is_voter)
        };

        if is_skipped {
            survey.skipped.push(host.name.clone());
        } else {
            survey.blocking.push((lag, host.name.clone()));
        }
    }

    survey.blocking.sort();
    survey
}

/// Returns the way in which a host's secrets differ from the file's; of several, the first in the order of [`Lag`].
/// `known` has every secret that the file has or has retired.
fn lag(
    host: &Fingerprints,
    file: &Fingerprints,
    known: &BTreeSet<(Secret, String)>,
    scope: &BTreeSet<Secret>,
) -> Option<Lag> {
    let mut lags = Vec::new();

    for &secret in scope {
        // A host that does not use this kind of secret has nothing to rotate. One that has not read it is `Unknown`.
        let host_lacks_secret = host.of(secret).is_empty();
        if host_lacks_secret {
            continue;
        }
        let Some(ids) = host.known(secret) else {
            lags.push(Lag::Unknown);
            continue;
        };

        let has_foreign_id = ids.iter().any(|id| !known.contains(&(secret, id.clone())));
        if has_foreign_id {
            lags.push(Lag::Foreign(secret));
        } else if ids != file.of(secret) {
            lags.push(Lag::Behind);
        }
    }

    // A revision of zero means that the host reports none, so it does not count as behind.
    if host.revision > file.revision {
        lags.push(Lag::Ahead);
    } else if host.revision != 0 && host.revision < file.revision {
        lags.push(Lag::Behind);
    }

    if scope.contains(&Secret::Ca) {
        // The server reads its CAs only at its start, so it may trust one that the host's file no longer has.
        if host.needs_restart() {
            lags.push(Lag::Restart);
        }
        if host.loaded == [UNKNOWN] {
            lags.push(Lag::Unknown);
        }
    }

    lags.into_iter().min()
}
