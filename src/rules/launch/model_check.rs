//! Checks the table together with the volume record, the resume guard and the old-data rule, in every order of mounts,
//! damage, removals, partitions and restarts on one of three hosts. Its server erases old data if it starts on it.
//! Its volume may also move, or be copied, to a host whose agent has no state.

use std::{collections::BTreeMap, path::Path};

use chronik_core::{machine::FormerHost, seats::Departure};

use super::{
    Check, Data, Disk, Facts, Instruction, ObstacleKind, Permission, decide,
    old_data::{Evidence, LeaderEvidence, Local, OldData},
    resume_guard::Resume,
    volume::{DirLocation, VolumeRecord, locate_in},
};
use crate::state_search::StateSearch;

/// The index of the directory that a volume hides.
const UNMOUNTED: usize = 0;
const MAX_SERVERS: u8 = 3;

type Mutant = fn(&mut Facts);
/// Changes what the agent knows about data that has come from another host.
type MoveMutant = fn(&mut FormerHost, &mut Local);

/// The host from which the data has come, while the cluster still lists the member under that host's agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Origin {
    /// Only its agent is out of reach.
    Silent,
    ShuttingDown,
    /// Its server runs on under a new agent.
    NewAgent,
    Terminated,
    /// It ran the server again after the copy was made, and is terminated.
    Ahead,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Access {
    #[default]
    Readable,
    Damaged,
    Denied,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Host {
    /// The server whose data is in the hidden directory, and on each of two volumes.
    volumes: [Option<u8>; 3],
    mounted: usize,
    access: Access,
    record: VolumeRecord,
    /// True if this host's last server started on a volume. Otherwise, the host cannot know that one is missing.
    expects_volume: bool,
    servers: u8,
    /// The server of this host that the leader lists.
    member: Option<u8>,
    /// True if the agent's list, which may be out of date, has this host.
    is_listed: bool,
    is_cut_off: bool,
    is_agent_new: bool,
    is_kept_out: bool,
    origin: Option<Origin>,
}

#[test]
fn data_is_never_endangered_and_an_intact_member_starts() {
    assert_eq!(violation(|_| {}, |_, _| {}), None);
}

#[test]
fn every_mutant_is_caught() {
    let mutants: [(Mutant, &str); 7] = [
        (
            |it| it.disk.iter_mut().for_each(|disk| disk.volume = None),
            "uses the hidden directory",
        ),
        (
            |it| ignore_refusal(it, ObstacleKind::Refused),
            "starts on unusable data",
        ),
        (
            |it| ignore_refusal(it, ObstacleKind::Delayed),
            "starts on unusable data",
        ),
        (|it| it.sync = Some(Ok(())), "starts on unusable data"),
        (
            |it| it.old_data = Some(Ok(String::new())),
            "moves data that must stay",
        ),
        (
            |it| {
                if it.data == Some(Data::Inaccessible) {
                    it.data = Some(Data::Unreadable(ObstacleKind::DataUnreadable.because("")));
                }
            },
            "moves data that must stay",
        ),
        (
            |it| it.permission = Some(Permission::DataIsOld),
            "keeps an intact member down",
        ),
    ];
    for (number, (mutant, expected)) in mutants.into_iter().enumerate() {
        assert_eq!(
            violation(mutant, |_, _| {}).map(|(what, _)| what),
            Some(expected),
            "mutant {number}"
        );
    }
}

#[test]
fn every_mutant_for_moved_data_is_caught() {
    let mutants: [(MoveMutant, &str); 5] = [
        (
            |_, local| local.is_of_other_voter = false,
            "moves data that must stay",
        ),
        (
            |host, _| host.departure = None,
            "keeps an intact member down",
        ),
        (
            |host, _| host.departure = host.departure.or(Some(Departure::Terminated)),
            "runs beside its original",
        ),
        (
            |host, _| host.departure = host.departure.and(Some(Departure::Terminated)),
            "runs beside its original",
        ),
        (
            |host, _| host.may_have_server = false,
            "runs beside its original",
        ),
    ];
    for (number, (mutant, expected)) in mutants.into_iter().enumerate() {
        let found = violation(|_| {}, mutant).map(|(what, _)| what);
        assert_eq!(found, Some(expected), "mutant {number}");
    }
}

/// The mutant takes data for a removed server's if the leader does not list its new agent.
#[test]
fn judging_moved_data_by_its_agent_is_caught() {
    let found = violation(
        |it| {
            if it.permission == Some(Permission::Withheld) {
                it.permission = Some(Permission::DataIsOld);
            }
        },
        |_, local| local.is_of_other_voter = false,
    );

    let (what, trace) = found.unwrap();
    assert_eq!(what, "moves data that must stay");
    assert!(trace.contains(&"move"), "{trace:?}");
}

fn ignore_refusal(facts: &mut Facts, kind: ObstacleKind) {
    facts
        .disk
        .iter_mut()
        .for_each(|disk| drop(disk.refusal.take_if(|it| it.kind == kind)));
}

fn violation(mutant: Mutant, move_mutant: MoveMutant) -> Option<(&'static str, Vec<&'static str>)> {
    let mut first = Host {
        mounted: 1,
        ..Host::default()
    };
    first.start();
    let mut search = StateSearch::new(first);
    while let Some(host) = search.pop() {
        let launched = match host.clone().launch(mutant, move_mutant) {
            Ok(launched) => launched,
            Err(what) => return Some((what, search.trace())),
        };
        let steps = [
            ("launch", launched),
            (
                "next volume",
                Host {
                    mounted: (host.mounted + 1) % 3,
                    ..host.clone()
                },
            ),
            (
                "damage",
                Host {
                    access: Access::Damaged,
                    ..host.clone()
                },
            ),
            (
                "chmod",
                Host {
                    access: Access::Denied,
                    ..host.clone()
                },
            ),
            (
                "repair",
                Host {
                    access: Access::Readable,
                    ..host.clone()
                },
            ),
            (
                "remove",
                Host {
                    member: None,
                    ..host.clone()
                },
            ),
            (
                "remove on request",
                Host {
                    member: None,
                    is_kept_out: true,
                    ..host.clone()
                },
            ),
            (
                "outdated list",
                Host {
                    is_listed: false,
                    ..host.clone()
                },
            ),
            (
                "partition or heal",
                Host {
                    is_cut_off: !host.is_cut_off,
                    ..host.clone()
                },
            ),
            (
                "restart or sync",
                Host {
                    is_agent_new: !host.is_agent_new,
                    ..host.clone()
                },
            ),
        ];
        for (step, mut next) in steps
            .into_iter()
            .chain(host.moves())
            .filter(|(_, next)| next.servers <= MAX_SERVERS)
        {
            if next.is_informed() {
                next.is_listed = next.member.is_some();
                // A new agent claims data that no voter has.
                if !next.is_listed {
                    next.origin = None;
                }
            }
            search.push(next, step);
        }
    }
    None
}

impl Host {
    /// Returns the steps that bring the first server's volume to a new host, and those of the host that it has left.
    fn moves(&self) -> Vec<(&'static str, Self)> {
        let with = |origin| Self {
            origin: Some(origin),
            ..self.clone()
        };
        match self.origin {
            None if self.member == Some(1)
                && self.volumes == [None, Some(1), None]
                && self.mounted == 1 =>
            {
                let moved = Self {
                    is_agent_new: true,
                    record: VolumeRecord::default(),
                    expects_volume: false,
                    ..with(Origin::Silent)
                };
                vec![("move", moved)]
            }
            Some(Origin::Silent) => vec![
                ("origin shuts down", with(Origin::ShuttingDown)),
                ("origin gets a new agent", with(Origin::NewAgent)),
                ("origin gets ahead", with(Origin::Ahead)),
            ],
            Some(Origin::ShuttingDown) => vec![("origin ends", with(Origin::Terminated))],
            None | Some(Origin::NewAgent | Origin::Terminated | Origin::Ahead) => Vec::new(),
        }
    }

    /// Returns what the agent knows about the data's former host, and about its own.
    fn replicated_state(&self, mutant: MoveMutant) -> (FormerHost, Local) {
        let departure = match self.origin {
            None | Some(Origin::Silent) => None,
            Some(Origin::ShuttingDown) => Some(Departure::ShuttingDown),
            Some(Origin::NewAgent) => Some(Departure::NewAgent),
            Some(Origin::Terminated | Origin::Ahead) => Some(Departure::Terminated),
        };
        let mut former = FormerHost {
            departure,
            is_in_cloud: true,
            has_same_endpoints: false,
            may_have_server: self.origin == Some(Origin::NewAgent),
        };
        let mut local = Local {
            is_kept_out: self.is_kept_out,
            is_of_other_voter: self.origin.is_some(),
            ..Local::default()
        };
        mutant(&mut former, &mut local);
        (former, local)
    }

    fn launch(mut self, mutant: Mutant, move_mutant: MoveMutant) -> Result<Self, &'static str> {
        let (data, mut facts) = (self.volumes[self.mounted], Facts::default());
        let is_member = data.is_some() && data == self.member;
        let is_intact =
            is_member && self.access == Access::Readable && self.origin != Some(Origin::Ahead);
        let may_run_elsewhere = self.origin.is_some_and(|it| it != Origin::Terminated);
        let must_stay =
            is_member || self.is_cut_off || self.is_kept_out || self.access == Access::Denied;
        let lacks_volume = self.expects_volume && self.mounted == UNMOUNTED;
        loop {
            mutant(&mut facts);
            match decide(&facts) {
                Instruction::Check(Check::Data) if lacks_volume => {
                    return Err("uses the hidden directory");
                }
                Instruction::Check(check) => {
                    self.check(check, &mut facts, move_mutant);
                    continue;
                }
                Instruction::Start if data.is_some() && !is_intact => {
                    return Err("starts on unusable data");
                }
                Instruction::Start if is_member && may_run_elsewhere => {
                    return Err("runs beside its original");
                }
                Instruction::Start => self.start(),
                Instruction::StartFromRecord => return Err("bypasses a working agent"),
                Instruction::MoveAside(_) if must_stay => return Err("moves data that must stay"),
                Instruction::MoveAside(_) => self.volumes[self.mounted] = None,
                _ if is_intact && self.is_informed() && !may_run_elsewhere => {
                    return Err("keeps an intact member down");
                }
                Instruction::AwaitDecision | Instruction::Wait(_) | Instruction::Fail => {}
            }
            return Ok(self);
        }
    }

    fn check(&self, check: Check, facts: &mut Facts, move_mutant: MoveMutant) {
        let data = self.volumes[self.mounted];
        let (former, local) = self.replicated_state(move_mutant);
        match check {
            Check::Disk => {
                let resume = |id: u8| Resume {
                    is_superseded: self.record.is_superseded(&id.to_string())
                        || self.record.has_other_server(&id.to_string()),
                    voters: 3,
                    in_contact: if self.is_cut_off { 1 } else { 3 },
                };
                facts.disk = Some(Disk {
                    volume: self.record.find_missing(&self.dirs(), Path::new("")),
                    refusal: data.and_then(|id| resume(id).refusal("", Path::new(""))),
                    is_replaceable: true,
                });
            }
            Check::Data => {
                facts.data = Some(match (data, self.access) {
                    (_, Access::Denied) => Data::Inaccessible,
                    (None, _) => Data::Empty,
                    (Some(_), Access::Readable) => Data::Present,
                    (Some(_), Access::Damaged) => {
                        Data::Unreadable(ObstacleKind::DataUnreadable.because(""))
                    }
                });
            }
            Check::Permission => {
                facts.permission = Some(match data {
                    Some(_) if self.origin == Some(Origin::Ahead) => Permission::DataIsOld,
                    Some(_)
                        if self.origin.is_some() && !(self.is_listed && former.has_stopped()) =>
                    {
                        Permission::Withheld
                    }
                    Some(_) if self.is_listed => Permission::Resume,
                    Some(_) => Permission::DataIsOld,
                    None if self.member.is_none() && self.is_informed() => Permission::Start,
                    None => Permission::Withheld,
                });
            }
            Check::OldData => {
                let leader = (!self.is_cut_off).then(|| LeaderEvidence {
                    name: String::new(),
                    is_same_cluster: true,
                    // The leader is asked about this host's agent.
                    lists_server: self.member.is_some() && self.origin.is_none(),
                    applied: None,
                });
                let running = vec![String::new(); if self.is_cut_off { 0 } else { 2 }];
                let evidence = Evidence {
                    data: OldData::Removed,
                    leader,
                    voters: 3,
                    running,
                };
                facts.old_data = Some(local.veto(false).map_or_else(|| evidence.check(), Err));
            }
            Check::Sync if self.is_agent_new => {
                facts.sync = Some(Err(ObstacleKind::Delayed.because("")))
            }
            Check::Sync => facts.sync = Some(Ok(())),
            Check::Tasks => facts.tasks = Some(Ok(())),
            Check::PackageData => facts.package_data = Some(Ok(())),
            Check::Founders => facts.founders = Some(Ok(())),
            Check::Record => unreachable!("this model's agent always responds"),
            Check::Peers => facts.peers = Some(Ok(())),
        }
    }

    fn start(&mut self) {
        let has_data = self.volumes[self.mounted].is_some();
        self.servers += u8::from(!has_data);
        let id = *self.volumes[self.mounted].get_or_insert(self.servers);
        (self.member, self.is_listed, self.origin) = (Some(id), true, None);
        self.expects_volume = self.mounted != UNMOUNTED;
        self.record =
            self.record
                .after_start(&self.dirs(), Some("8:0"), Some((id.to_string(), has_data)));
    }

    fn is_informed(&self) -> bool {
        !self.is_cut_off && !self.is_agent_new
    }

    fn dirs(&self) -> BTreeMap<String, DirLocation> {
        let volume = ["", "2 1 8:1 / /data", "2 1 8:2 / /data"][self.mounted];
        [(
            "/data".to_owned(),
            locate_in(&format!("1 0 8:0 / /\n{volume}"), Path::new("/data")).unwrap(),
        )]
        .into()
    }
}
