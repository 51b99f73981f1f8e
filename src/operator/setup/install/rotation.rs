//! The steps of a rotation, and the rule for taking the next. This does no I/O.
//!
//! The first step adds every new secret, so a copy from then on restores all later backups. Hosts that are one step apart
//! work together, and the file advances only when the hosts have caught up with it.

use std::{collections::BTreeSet, time::SystemTime};

use chronik_core::wire::{Key, Keyring};

use super::secrets::Secrets;
use crate::{
    backup_store::keys,
    fingerprints::{Fingerprints, Secret, UNKNOWN},
};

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

pub(crate) fn next_step(file: &Secrets) -> Option<NextStep> {
    let (ids, old) = (file.fingerprints(), &file.history.replacing);
    let is_used = old
        .iter()
        .any(|(secret, id)| ids.of(*secret).first() == Some(id));
    (!old.is_empty()).then_some(if is_used {
        NextStep::Switch
    } else {
        NextStep::Retire
    })
}

/// Returns the kinds in the current rotation, or else in the earlier ones. The hosts may take others from elsewhere.
pub(crate) fn scope(file: &Secrets) -> BTreeSet<Secret> {
    let list = [&file.history.replacing, &file.history.retired]
        .into_iter()
        .find(|it| !it.is_empty());
    list.map_or(ROTATED.into(), |list| {
        list.iter().map(|(secret, _)| *secret).collect()
    })
}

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
        keys::check(&next.backup_keys).map_err(
            |_| "the file has no room for another backup key: see \"Old backup keys\" in how-to/secrets.md",
        )?;
    }
    Ok(next)
}

pub(crate) fn advance(file: &Secrets, step: NextStep) -> Result<Secrets, String> {
    let (mut next, scope) = (file.clone(), scope(file));
    let is_new = |secret, id: String| !file.history.replacing.contains(&(secret, id));
    next.history.revision = file.history.revision.saturating_add(1);
    match step {
        NextStep::Switch => {
            if let Some(new) = file
                .gossip
                .ids()
                .find(|id| is_new(Secret::Gossip, id.to_string()))
            {
                next.gossip
                    .send_with(new)
                    .map_err(|error| error.to_string())?;
            }
            let mut lines = Vec::from_iter(file.backup_keys.lines());
            lines.sort_by_key(|line| !is_new(Secret::Backup, keys::ids(line).concat()));
            lines.dedup();
            next.backup_keys =
                String::from_iter(lines.into_iter().flat_map(|line| [line, "\n"])).into();
            if next_step(&next) == Some(step) || next.admin_key() != file.admin_key() {
                return Err(
                    "the file was edited during the rotation: put back the copy that you saved"
                        .to_owned(),
                );
            }
        }
        NextStep::Retire => {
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

/// Compares the hosts with the file. `without` excuses any host but a running voter that is seen to lag.
pub(crate) fn survey(
    file: &Secrets,
    scope: &BTreeSet<Secret>,
    hosts: &[Host],
    without: &[String],
) -> Survey {
    let wanted = file.fingerprints();
    let known = BTreeSet::from_iter(file.all_ids().chain(file.history.retired.clone()));
    let voters = |is_up| {
        hosts
            .iter()
            .filter(|it| it.is_voter && it.is_up == is_up)
            .count()
    };
    let has_majority = voters(true) > voters(false);
    let mut survey = Survey::default();
    for host in hosts {
        let lag = host
            .ids
            .as_ref()
            .map_or(Some(Lag::Unknown), |ids| lag(ids, &wanted, &known, scope));
        let is_excused = without.contains(&host.name);
        let (lag, is_skipped) = match lag {
            None => continue,
            Some(lag) if host.is_up || lag == Lag::Ahead => {
                (lag, is_excused && (lag == Lag::Unknown || !host.is_voter))
            }
            Some(_) => (Lag::Down, !host.is_voter || is_excused && has_majority),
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

fn lag(
    host: &Fingerprints,
    file: &Fingerprints,
    known: &BTreeSet<(Secret, String)>,
    scope: &BTreeSet<Secret>,
) -> Option<Lag> {
    let compare = |secret: &Secret| match host.known(*secret) {
        None => (!host.of(*secret).is_empty()).then_some(Lag::Unknown),
        Some(ids) if ids.iter().any(|id| !known.contains(&(*secret, id.clone()))) => {
            Some(Lag::Foreign(*secret))
        }
        Some(ids) => (ids != file.of(*secret)).then_some(Lag::Behind),
    };
    let others = [
        (host.revision > file.revision, Lag::Ahead),
        ((1..file.revision).contains(&host.revision), Lag::Behind),
        (
            scope.contains(&Secret::Ca) && host.needs_restart(),
            Lag::Restart,
        ),
        (
            scope.contains(&Secret::Ca) && host.loaded == [UNKNOWN],
            Lag::Unknown,
        ),
    ];
    scope
        .iter()
        .filter_map(compare)
        .chain(others.into_iter().filter_map(|(is, lag)| is.then_some(lag)))
        .min()
}
