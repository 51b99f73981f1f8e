//! Runs the decision model check on each instance, checks the final outcomes, and verifies that each mutant is
//! detected.
//!
//! The state counts are compared with an independent reference model of the same rules, written in another language. If
//! the check that all founders are empty is one atomic step, as in that model, the states before the write and their
//! outcomes match exactly. For `EEE` there are 340, 609 and 853 such states with zero, one and two lost disks.
//!
//! After the write there are fewer states here, because the production code combines steps that the reference model
//! separates: learning that the cluster is established cancels the check, reporting it records a start, and `exec` does
//! not act on a decision that has since changed. In production each founder queries every other founder separately in
//! two rounds, which adds states but preserves the properties.
//!
//! The reference model has one extra rule: a server that never reports itself is told to bootstrap only once. The
//! production code repeats the decision, with the remark `server_unknown`.
//! `a_lost_disk_of_a_server_that_attests_nothing_is_not_seen` shows the cost.

use std::collections::BTreeMap;

use super::{
    agent::{Agent, Answer, is_seen},
    ends::{End, ends},
    founder::{Founder, Instance, Kind, Mutant, Told},
    search::{Explorer, Write},
    steps,
};

/// Explores an instance, and panics with a trace if a property is violated.
fn search(kinds: &str, change: impl FnOnce(&mut Instance)) -> Explorer {
    let mut instance = Instance::of(kinds);
    change(&mut instance);
    let mut explorer = Explorer::new(instance);
    if let Err(broken) = explorer.search() {
        panic!("{kinds}: {broken}");
    }
    explorer
}

/// Explores an instance that is expected to be unsafe, and panics if no property is violated.
fn caught(kinds: &str, mutant: Option<Mutant>, at_once: bool) {
    let instance = Instance { mutant, at_once, ..Instance::of(kinds) };
    let mut explorer = Explorer::new(instance);
    let broken = explorer.search().expect_err("it was not caught");
    println!("{kinds} without {mutant:?}, after {} states: {broken}", explorer.ways.len());
}

/// The maximum and minimum number of servers that end up running, and the number of states with that outcome.
type Counted = ((usize, usize), usize);

/// Counts the states by their best and worst final outcome, including only the outcomes that match `is_meant`.
fn counted(explorer: &mut Explorer, is_meant: impl Fn(&End) -> bool) -> BTreeMap<(usize, usize), usize> {
    let mut counted = BTreeMap::new();
    for (end, (count, _)) in ends(explorer) {
        if is_meant(&end) {
            *counted.entry((end.best, end.worst)).or_default() += count;
        }
    }
    counted
}

fn before_the_write(lost: u8) -> impl Fn(&End) -> bool {
    move |end| end.write == Write::None && end.lost == lost
}

/// Checks each safe kind of server on its own, with both the atomic and the two-round check for empty founders. Also
/// checks `exec` over two Raft terms.
#[test]
fn three_of_a_kind_lose_no_write_and_have_no_two_leaders() {
    for kinds in ["EEE", "ppp", "HHH", "PPP", "kkk"] {
        for at_once in [true, false] {
            let explorer = search(kinds, |instance| instance.at_once = at_once);
            println!("{kinds}, look at once {at_once}: {} states", explorer.ways.len());
        }
    }
    let explorer = search("EEE", |instance| instance.terms = 2);
    println!("EEE, two terms: {} states", explorer.ways.len());
}

#[test]
fn mixed_kinds_lose_no_write_and_have_no_two_leaders() {
    for kinds in ["EEp", "Epk", "EPP"] {
        println!("{kinds}: {} states", search(kinds, |_| {}).ways.len());
    }
}

#[test]
fn all_mixtures_in_two_terms_lose_no_write_and_have_no_two_leaders() {
    for kinds in
        ["EEE", "EEp", "EEP", "EEk", "Epp", "EpP", "Epk", "EPP", "EPk", "Ekk", "ppp", "ppP", "ppk", "pPP"]
            .into_iter()
            .chain(["pPk", "pkk", "PPP", "PPk", "Pkk", "kkk"])
    {
        println!("{kinds}: {} states", search(kinds, |instance| instance.terms = 2).ways.len());
    }
}

#[test]
fn the_states_before_the_write_end_as_in_the_model() {
    let figures: [(&str, bool, [[Counted; 5]; 3]); 3] = [
        (
            "EEE",
            true,
            [
                [((1, 1), 18), ((2, 2), 90), ((3, 1), 0), ((3, 2), 0), ((3, 3), 232)],
                [((1, 1), 68), ((2, 2), 303), ((3, 1), 4), ((3, 2), 3), ((3, 3), 231)],
                [((1, 1), 123), ((2, 2), 365), ((3, 1), 12), ((3, 2), 3), ((3, 3), 350)],
            ],
        ),
        (
            "ppp",
            true,
            [
                [((1, 1), 21), ((2, 2), 158), ((3, 1), 0), ((3, 2), 0), ((3, 3), 545)],
                [((1, 1), 95), ((2, 2), 567), ((3, 1), 6), ((3, 2), 6), ((3, 3), 493)],
                [((1, 1), 165), ((2, 2), 641), ((3, 1), 18), ((3, 2), 6), ((3, 3), 629)],
            ],
        ),
        (
            "ppp",
            false,
            [
                [((1, 1), 147), ((2, 2), 560), ((3, 1), 0), ((3, 2), 28), ((3, 3), 710)],
                [((1, 1), 435), ((2, 2), 1130), ((3, 1), 24), ((3, 2), 38), ((3, 3), 676)],
                [((1, 1), 643), ((2, 2), 1408), ((3, 1), 44), ((3, 2), 60), ((3, 3), 982)],
            ],
        ),
    ];
    for (kinds, at_once, expected) in figures {
        let mut explorer = search(kinds, |instance| instance.at_once = at_once);
        for (lost, expected) in (0..).zip(expected) {
            let expected: BTreeMap<_, _> = expected.into_iter().filter(|(_, count)| *count > 0).collect();
            let found = counted(&mut explorer, before_the_write(lost));
            assert_eq!(found, expected, "{kinds}, {lost} disks lost, look at once {at_once}");
        }
    }
}

/// If no disk is lost and every waiting server is visible, all founders can retry a failed first start in every
/// interleaving.
#[test]
fn without_a_lost_disk_no_race_leaves_a_server_behind() {
    for kinds in ["EEE", "ppp", "kkk"] {
        let mut explorer = search(kinds, |instance| instance.at_once = true);
        let found = counted(&mut explorer, |end| end.lost == 0);
        assert!(found.keys().all(|(best, worst)| best == worst), "{kinds}: {found:?}");
        let best = found[&(3, 3)];
        let mut unseen = search("ppp", |instance| (instance.at_once, instance.pollers_seen) = (true, false));
        if kinds == "ppp" {
            let found = counted(&mut unseen, |end| end.lost == 0);
            assert!(
                found[&(3, 3)] < best,
                "w: a poller that waits and is not seen is left behind: {found:?}"
            );
        }
    }
    let mut explorer = search("EEE", |instance| (instance.at_once, instance.holds) = (false, false));
    let hasty = counted(&mut explorer, |end| end.lost == 0);
    assert!(hasty.contains_key(&(3, 1)), "f: started while others look, one is left alone: {hasty:?}");
}

#[test]
fn anonymous_reads_lose_no_write_and_strand_no_founder() {
    for kinds in ["EEE", "ppp", "HHH", "PPP", "kkk"] {
        let explorer = search(kinds, |instance| instance.readers = true);
        println!("{kinds} with readers: {} states", explorer.ways.len());
        assert_eq!(stranded(&explorer), None, "{kinds}");
    }
}

/// Returns a founder whose empty server may bootstrap before an anonymous read but not after it, if there is one.
fn stranded(explorer: &Explorer) -> Option<Founder> {
    let instance = &explorer.instance;
    let may_initialise = |founder: &Founder| {
        let founder = Founder { look: None, disk: None, ..*founder };
        Agent::beside_waiting(0, instance.kinds[0], &founder).answer() == Answer::Bootstrap
    };
    let founders = (0..explorer.founders()).map(|number| *explorer.founder(number));
    founders.filter(may_initialise).find(|founder| {
        let mut steps = steps::steps(0, founder, instance).into_iter();
        steps.any(|step| step.label == steps::READ && !may_initialise(&step.next))
    })
}

#[test]
fn a_read_that_counts_as_a_start_is_caught() {
    for kinds in ["EEE", "ppp"] {
        let explorer = search(kinds, |instance| {
            (instance.readers, instance.at_once, instance.mutant) = (true, true, Some(Mutant::ReadClaims));
        });
        assert_eq!(stranded(&explorer), Some(Founder::NEW), "{kinds}");
    }
}

#[test]
fn a_read_that_hides_a_start_is_caught() {
    for mutant in [Mutant::ReadReleases, Mutant::StaysAnonymous] {
        let instance = Instance { mutant: Some(mutant), readers: true, ..Instance::of("ppp") };
        let broken = Explorer::new(instance).search().expect_err("it was not caught");
        println!("{mutant:?}: {broken}");
    }
}

#[test]
fn an_unrecorded_response_to_a_heartbeat_is_caught() {
    caught("HHH", Some(Mutant::IgnoresHeartbeat), false);
}

#[test]
fn a_start_without_data_on_the_answer_for_data_is_caught() {
    caught("EEE", Some(Mutant::StartsBlank), false);
    caught("ppp", Some(Mutant::StartsBlank), false);
}

#[test]
fn a_look_that_is_no_moment_is_caught() {
    caught("EEE", Some(Mutant::OneRound), false);
}

#[test]
fn a_look_that_outlives_its_wait_is_caught() {
    caught("EEE", Some(Mutant::CachedLook), true);
}

#[test]
fn an_answer_before_its_note_is_caught() {
    caught("ppp", Some(Mutant::NotesLate), false);
}

#[test]
fn a_start_before_its_note_is_caught() {
    caught("EEE", Some(Mutant::BeginsLate), false);
}

#[test]
fn data_that_was_attested_and_not_noted_is_caught() {
    caught("kkk", Some(Mutant::IgnoresData), false);
}

#[test]
fn a_server_that_cannot_be_looked_at_and_counts_as_blank_is_caught() {
    caught("EEE", Some(Mutant::UnseenIsBlank), false);
}

#[test]
fn a_look_at_one_other_is_caught() {
    caught("EEE", Some(Mutant::OneOther), true);
}

#[test]
fn a_look_that_does_not_hear_of_the_group_is_caught() {
    caught("EEE", Some(Mutant::DeafLook), true);
}

#[test]
fn a_look_that_decides_once_the_group_exists_is_caught() {
    caught("EEE", Some(Mutant::LookDecides), true);
}

#[test]
fn an_id_that_outlives_the_data_is_caught() {
    caught("KKK", None, false);
}

/// The agent receives the same requests as from a reader followed by a new server, so no rule can tell the two apart.
#[test]
fn a_disk_that_is_lost_before_the_first_report_is_not_seen() {
    caught("LLL", None, false);
}

#[test]
fn a_lost_disk_of_a_server_that_attests_nothing_is_not_seen() {
    caught("UUU", None, false);
}

/// The search merges equivalent start histories into one state. This is sound only if they have the same transitions.
#[test]
fn notes_that_are_judged_alike_lead_alike() {
    for kinds in ["EEE", "ppp", "PPP", "kkk", "KKK"] {
        let explorer = search_any(kinds);
        let instance = explorer.instance;
        let dirty: Vec<Founder> = (0..explorer.founders()).map(|number| *explorer.founder(number)).collect();
        for founder in dirty.into_iter().filter(|founder| founder.begun) {
            let same = [
                Founder { begun: false, told: Told::Former, ..founder },
                Founder { begun: false, told: Told::Anybody, ..founder },
                Founder { told: Told::This, ..founder },
            ];
            for other in same.into_iter().filter(|other| instance.kinds[0] != Kind::Exec || other.begun) {
                let plain = |founder: &Founder| {
                    let steps = steps::steps(0, founder, &instance).into_iter();
                    let mut next: Vec<_> = steps
                        .map(|step| (step.next.plain(), step.label, step.loses))
                        .filter(|(next, ..)| *next != founder.plain())
                        .collect();
                    next.sort_unstable();
                    next
                };
                assert_eq!(plain(&founder), plain(&other), "{founder:?} and {other:?}");
                let seen = |founder: &Founder| is_seen(0, instance.kinds[0], founder, true);
                assert_eq!(seen(&founder), seen(&other));
            }
        }
    }
}

/// Explores an instance, ignoring any property violation.
fn search_any(kinds: &str) -> Explorer {
    let mut explorer = Explorer::new(Instance::of(kinds));
    explorer.search().ok();
    explorer
}

/// Translating a founder's model state into a state machine and back gives the same state.
#[test]
fn the_translation_loses_nothing() {
    for kinds in ["EEE", "PPP", "kkk", "UUU"] {
        let explorer = search_any(kinds);
        for number in 0..explorer.founders() {
            let founder = *explorer.founder(number);
            let waits = founder.look.is_some() && founder.disk.is_none();
            let agent = if waits {
                Agent::beside_waiting(1, explorer.instance.kinds[1], &founder)
            } else {
                Agent::restarted(1, &founder)
            };
            let read = agent.founder(&founder);
            let own = |founder: Founder| Founder {
                look: founder.look.map(|look| super::founder::Progress { seen: look.seen & !2, ..look }),
                ..founder
            };
            assert_eq!(own(read), own(founder));
        }
    }
}
