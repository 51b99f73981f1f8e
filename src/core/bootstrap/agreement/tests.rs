//! Unit tests of one server's Paxos state machine.

use super::*;
use crate::bootstrap::{
    Founding,
    fixture::{counted, founder, id, key, name, proven, signed},
    message::{Accept, Prepare, Promise},
};

/// Runs `act` as server 0, which counts the first `servers` servers as participants.
fn act<R>(
    agreement: &mut Agreement,
    servers: usize,
    act: impl FnOnce(&mut Agreement, &Participation<'_>) -> R,
) -> R {
    let (founder, name, counted, terms) = (founder(0), name(), counted(servers), terms());
    let part = Participation {
        cluster_name: &name,
        terms: Ok(&terms),
        founder: &founder,
        zone: None,
        counted: &counted,
        most: Some(5),
    };
    act(agreement, &part)
}

fn terms() -> Terms {
    Terms::Count(3.try_into().unwrap())
}

#[test]
fn a_ballot_is_asked_for_by_its_proposer_alone() {
    let new = || Agreement::new(FoundingRecord::blank(key(0)));
    let ballot = Ballot { round: 1, node: id(1) };
    let founding = Founding::new(&name(), ballot, (0..3).map(founder).collect(), None);
    let prepare = Body::Prepare(Prepare { ballot, terms: terms(), counted: counted(3) });
    let accept = Accept { ballot, terms: terms(), founding: founding.clone(), counted: counted(3) };
    for body in [prepare, Body::Accept(Box::new(accept))] {
        let mut agreement = new();
        assert_eq!(act(&mut agreement, 3, |agreement, part| agreement.receive(id(2), &body, part)), None);
        assert_eq!(agreement, new(), "nothing is promised to one who speaks for another");
        assert!(act(&mut agreement, 3, |agreement, part| agreement.receive(id(1), &body, part)).is_some());
        assert_ne!(agreement, new());
    }
}

#[test]
fn a_ballot_ends_once_its_proposer_counts_too_many() {
    let mut agreement = Agreement::new(FoundingRecord::blank(key(0)));
    act(&mut agreement, 3, |agreement, part| agreement.begin(0, part)).unwrap();
    act(&mut agreement, 5, Agreement::relax);
    assert!(agreement.campaign().is_some());
    act(&mut agreement, 6, Agreement::relax);
    assert!(agreement.campaign().is_none() && agreement.refused().is_some());
}

/// Returns the promise of a server that has not accepted any value.
fn promise(server: usize, ballot: Ballot) -> Body {
    Body::Promise(Box::new(Promise { ballot, accepted: None, founder: founder(server), zone: None }))
}

/// Returns server 0 after it has started a ballot that counts `servers` participants, and that ballot.
fn begun(servers: usize) -> (Agreement, Ballot) {
    let mut agreement = Agreement::new(FoundingRecord::blank(key(0)).under(&name(), Words::Everywhere));
    let ballot = act(&mut agreement, servers, |agreement, part| agreement.begin(0, part)).unwrap();
    (agreement, ballot)
}

#[test]
fn a_ballot_ends_once_it_is_overtaken_or_given_up_or_a_cluster_is_known() {
    let (mut agreement, _) = begun(3);
    let prepare = Prepare { ballot: Ballot { round: 9, node: id(1) }, terms: terms(), counted: counted(3) };
    act(&mut agreement, 3, |agreement, part| agreement.receive(id(1), &Body::Prepare(prepare), part));
    assert!(agreement.campaign().is_none());
    let (mut agreement, ballot) = begun(3);
    let founding = Founding::new(&name(), ballot, (0..3).map(founder).collect(), None);
    let foundings = [(founding.id(), proven(&founding))].into();
    agreement.learn(&Knowledge { foundings, ..Knowledge::default() }, &name(), Words::Everywhere);
    assert!(agreement.campaign().is_none());
    let (mut agreement, _) = begun(3);
    agreement.abandon();
    assert!(agreement.campaign().is_none());
}

#[test]
fn a_proposer_that_is_no_founder_accepts_only_once_any_quorum_will_do() {
    let (mut agreement, ballot) = begun(4);
    for server in 1..4 {
        act(&mut agreement, 4, |agreement, part| {
            agreement.receive(id(server), &promise(server, ballot), part)
        });
    }
    let others = || Some((1..4).map(founder).collect());
    assert!(act(&mut agreement, 4, |agreement, part| agreement.propose(part, |_| others())));
    assert_eq!(agreement.record().accepted, None);
    act(&mut agreement, 4, Agreement::relax);
    assert!(agreement.record().accepted.is_some());
}

#[test]
fn a_promise_of_a_server_that_is_not_counted_does_not_count() {
    let (mut agreement, ballot) = begun(3);
    act(&mut agreement, 3, |agreement, part| agreement.receive(id(3), &promise(3, ballot), part));
    act(&mut agreement, 3, |agreement, part| agreement.receive(id(2), &promise(2, ballot), part));
    let campaign = agreement.campaign().unwrap();
    assert_eq!((campaign.has_answered(id(2)), campaign.has_answered(id(3))), (true, false));
}

#[test]
fn each_word_of_a_node_has_the_next_number_of_its_own_and_has_seen_all_before_it() {
    let said = |server| Said::GoneId(id(server));
    let mut record = FoundingRecord::blank(key(0)).under(&name(), Words::Everywhere);
    let other = Word { said: said(5), node: id(1), number: 9, seen: BTreeSet::new(), by: Speaker::default() };
    record.knowledge.words.insert(other.id(), signed(1, other));
    let mut agreement = Agreement::new(record);
    for gone in [6, 7] {
        agreement.speak(said(gone), Speaker::default());
    }
    let own = agreement.knowledge().words.values().filter(|word| word.node == id(0));
    let mut own: Vec<_> = own.map(|word| (word.number, word.seen.len())).collect();
    own.sort_unstable();
    assert_eq!(own, [(1, 1), (2, 2)]);
}

/// Peers can hold a newer report than the node itself if its state was restored from a backup or its last write was
/// lost.
#[test]
fn a_node_goes_on_from_what_others_remember_of_it_and_keeps_what_it_has_accepted() {
    let [accepted, refused]: [ClusterId; 2] = [[1; 16].into(), [2; 16].into()];
    let consents = [(accepted, Consent::Accepted), (refused, Consent::Begun)].into();
    let reports = [(id(0), signed(0, Report { number: 7, consents, ..Report::default() }))].into();
    let theirs = Knowledge { reports, ..Knowledge::default() };
    let mut agreement = Agreement::new(FoundingRecord::blank(key(0)).under(&name(), Words::Everywhere));
    assert!(agreement.learn(&theirs, &name(), Words::Everywhere));
    let own = agreement.record().own_report().unwrap();
    assert_eq!((own.number, own.consents.keys().collect::<Vec<_>>()), (8, vec![&accepted]));
    assert!(!agreement.learn(&theirs, &name(), Words::Everywhere), "it has said more since");
}
