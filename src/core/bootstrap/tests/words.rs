//! Tests of operator directives: resolving conflicts, resetting agents, and forgetting nodes.

use super::*;

#[test]
fn two_clusters_are_a_conflict_until_an_operator_says_which_is_meant() {
    let (one, other) = (founding(0..3, 1), founding(3..6, 2));
    let mut host = Host::knowing(config(3), &one);
    host.hear(4, founded(&other));
    let Decision::Conflict(conflict) = host.machine.decision().clone() else { panic!() };
    assert_eq!(conflict.clusters, [one.id(), other.id()]);
    assert!(matches!(&conflict.reasons[..], [Reason::TwoClusters { ours, .. }] if *ours == one.id()));
    let mut host = Host::restarted(config(3), host.disk.clone());
    assert_eq!(*host.machine.decision(), Decision::Conflict(conflict));
    let unknown = ClusterId::from([9; 16]);
    assert_eq!(host.machine.resolve(unknown, nobody(), host.now), Err(ResolveRefused::Unknown(unknown)));
    host.machine.resolve(one.id(), nobody(), host.now).unwrap();
    let said = host.drain();
    assert_eq!(host.decision(), "bootstrap");
    let mut joiner = Host::knowing(config(3), &other);
    joiner.hear(1, said.into_iter().map(|(_, body)| body).next().unwrap_or_else(|| known(&host)));
    assert_eq!(joiner.machine.cluster().unwrap().id, one.id(), "the word counts everywhere");
    let mut alone = Host::knowing(Config { words: Words::Here, ..config(3) }, &other);
    alone.hear(1, known(&host));
    assert_eq!(alone.decision(), "conflict", "without a group key a stranger could say it");
}

#[test]
fn a_reset_gives_up_the_id_and_when_all_have_done_so_the_cluster_is_over() {
    let cluster = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &cluster);
    host.machine.established(&report(cluster.id(), 1, &[]), host.now).unwrap();
    host.drain();
    assert_eq!(host.machine.reset(key(9), DataLoss::Refused, nobody()), Err(ResetRefused(cluster.id())));
    let next = host.machine.reset(key(9), DataLoss::Allowed, nobody()).unwrap();
    assert_eq!(
        (next.node_id(), next.knowledge.retired.keys().copied().collect::<Vec<_>>()),
        (id(9), vec![id(0)])
    );
    let mut host = Host::knowing(config(3), &cluster);
    for (retired, decision) in [(1, "bootstrap"), (2, "bootstrap")] {
        let retired = retired_ids([retired]);
        host.hear(5, Body::Known(Box::new(Knowledge { retired, ..Knowledge::default() })));
        assert_eq!(host.decision(), decision);
    }
    let next = host.machine.reset(key(9), DataLoss::Refused, nobody()).unwrap();
    let mut host = Host::restarted(config(3), next);
    host.hear(5, founded(&cluster));
    host.hear(5, Body::Known(Box::new(Knowledge { retired: retired_ids([1, 2]), ..Knowledge::default() })));
    assert!(host.reasons().contains(&"too_few_servers"), "the cluster is over: it can found a new one");
}

/// Servers that keep their ids can vote again after an operator retires their cluster, so they must still count towards
/// the limit. Otherwise six servers could bootstrap two clusters of three.
#[test]
fn servers_of_a_cluster_that_an_operator_ended_go_on_counting() {
    let cluster = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &cluster);
    host.see(Sightings { counted: counted(6), ..sightings(5) });
    host.machine.give_up(cluster.id(), nobody(), host.now).unwrap();
    host.drain();
    assert!(host.reasons().contains(&"too_many_servers"), "{:?}", host.reasons());
    let retired = retired_ids([1]);
    host.hear(5, Body::Known(Box::new(Knowledge { retired, ..Knowledge::default() })));
    assert!(!host.reasons().contains(&"too_many_servers"), "a retired one votes no more");
}

/// Returns the last known generation and address of a server that is being forgotten.
fn last_life(server: usize) -> LastLife {
    LastLife { epoch: crate::node::Epoch(5), bump: 0, addr: founder(server).addr }
}

#[test]
fn what_a_forgotten_node_has_reported_ends_until_it_says_it_anew() {
    let mut host = Host::new(config(3));
    let claimed: ClusterId = [7; 16].into();
    let claim = |number| reported(1, number, group(claimed, 4, [1]));
    host.hear(1, claim(5));
    let mut gone = sightings(2);
    gone.nodes.get_mut(&id(1)).unwrap().contact = Contact::Remembered;
    host.see(gone.clone());
    assert_eq!(host.reasons(), ["claim_unconfirmed"]);
    assert_eq!(
        host.machine.forget(id(2), None, nobody(), host.now),
        Err(ForgetRefused::Alive("c".to_owned()))
    );
    assert_eq!(host.machine.forget(id(0), None, nobody(), host.now), Err(ForgetRefused::Myself(id(0))));
    assert_eq!(host.machine.forget(id(9), None, nobody(), host.now), Err(ForgetRefused::Unknown(id(9))));
    assert_eq!(
        host.machine.forget(id(1), Some(last_life(1)), nobody(), host.now),
        Ok(true),
        "it may have voted"
    );
    host.drain();
    assert!(!host.reasons().contains(&"claim_unconfirmed"), "{:?}", host.reasons());
    host.hear(2, claim(5));
    assert!(!host.reasons().contains(&"claim_unconfirmed"), "others still tell of it");
    assert_eq!(host.machine.forgotten().into_iter().collect::<Vec<_>>(), [(id(1), last_life(1))]);
    let mut again = Host::restarted(config(3), host.disk.clone());
    again.see(sightings(2));
    again.hear(1, claim(6));
    assert_eq!(again.decision(), "join", "it has said so anew");
}

#[test]
fn a_node_that_hears_that_it_was_forgotten_reports_under_another_number() {
    let mut host = Host::new(config(3));
    host.see(sightings(2));
    let before = host.disk.own_report().map_or(0, |report| report.number);
    let said = |report: u64| {
        let said = Said::Forgotten(Forgotten { id: id(0), last: Some(last_life(0)), report, counts: false });
        let word = Word { said, node: id(1), number: report / 2 + 1, seen: BTreeSet::new(), by: nobody() };
        Body::Known(Box::new(Knowledge {
            words: [(word.id(), signed(1, word))].into(),
            ..Knowledge::default()
        }))
    };
    host.hear(1, said(u64::MAX));
    assert_eq!(host.disk.own_report(), None, "a word about a report that it never made is about nothing");
    host.hear(1, said(before));
    assert_eq!(host.disk.own_report().unwrap().number, before + 1);
    assert!(!host.disk.knowledge.is_forgotten(id(0)));
}

#[test]
fn a_cluster_whose_voters_are_all_forgotten_is_over_and_their_votes_with_it() {
    let founding = founding(1..=3, 1);
    let mut host = Host::knowing(config(3), &founding);
    let mut gone = sightings(5);
    (1..=3).for_each(|at| gone.nodes.get_mut(&id(at)).unwrap().contact = Contact::Remembered);
    host.see(gone.clone());
    assert_eq!(host.decision(), "join");
    for at in 1..=3 {
        assert_eq!(host.decision(), "join");
        host.machine.forget(id(at), Some(last_life(at)), nobody(), host.now).unwrap();
        host.drain();
    }
    assert_eq!(host.decision(), "wait");
    assert!(!host.reasons().contains(&"too_many_servers"), "{:?}", host.reasons());
}

#[test]
fn to_forget_a_node_does_not_take_its_vote_away() {
    let mut host = Host::new(config(2));
    let mut all = sightings(3);
    all.nodes.values_mut().for_each(|node| node.expect = Some(2));
    all.nodes.get_mut(&id(3)).unwrap().contact = Contact::Remembered;
    host.see(all.clone());
    assert!(host.reasons().contains(&"too_many_servers"));
    assert_eq!(host.machine.forget(id(3), Some(last_life(3)), nobody(), host.now), Ok(true));
    all.nodes.remove(&id(3));
    all.counted.ids.remove(&id(3));
    host.see(all.clone());
    assert!(host.reasons().contains(&"too_many_servers"), "{:?}", host.reasons());
    host.machine.vouch(Gone::Id(id(3)), nobody(), host.now).unwrap();
    host.drain();
    assert!(!host.reasons().contains(&"too_many_servers"), "{:?}", host.reasons());
}

/// Without a gossip encryption key the `forget` directive is not replicated, so the forgotten node never learns of it
/// and cannot respond.
#[test]
fn without_a_group_key_a_forgotten_node_counts_again_once_it_is_seen() {
    let mut host = Host::new(Config { words: Words::Here, ..config(3) });
    let claim = reported(1, 5, group([7; 16].into(), 4, [1]));
    host.hear(1, claim);
    let mut gone = sightings(2);
    gone.nodes.get_mut(&id(1)).unwrap().contact = Contact::Remembered;
    host.see(gone);
    host.machine.forget(id(1), Some(last_life(1)), nobody(), host.now).unwrap();
    host.drain();
    assert!(!host.reasons().contains(&"claim_unconfirmed"));
    host.see(sightings(2));
    assert_eq!(host.decision(), "join");
    assert!(host.disk.knowledge.words.is_empty());
}

#[test]
fn a_word_on_one_that_is_gone_is_shown_until_it_answers() {
    let mut host = Host::new(config(3));
    let (node, addr) = (Gone::Id(id(1)), Gone::Addr(founder(2).addr));
    let mut gone = sightings(2);
    gone.nodes.values_mut().for_each(|node| node.contact = Contact::Remembered);
    host.see(gone);
    for gone in [node, addr] {
        host.machine.vouch(gone, nobody(), host.now).unwrap();
    }
    let shown =
        |host: &Host| host.machine.words().iter().filter_map(|word| word.said.gone()).collect::<Vec<_>>();
    assert_eq!(shown(&host).len(), 2);
    let mut seen = sightings(2);
    seen.nodes.get_mut(&id(1)).unwrap().contact = Contact::Remembered;
    host.see(seen);
    assert_eq!(shown(&host), [node]);
    host.see(sightings(1));
    assert_eq!(shown(&host), [addr]);
}

#[test]
fn a_node_that_was_forgotten_twice_counts_if_either_word_says_so() {
    let mut knowledge = Knowledge::default();
    for (number, counts) in [(1, true), (2, false), (3, true)] {
        let said = Said::Forgotten(Forgotten { id: id(5), last: None, report: 0, counts });
        let word = Word { said, node: id(1), number, seen: BTreeSet::new(), by: nobody() };
        knowledge.words.insert(word.id(), signed(1, word));
    }
    assert!(knowledge.forgotten()[&id(5)].counts);
    knowledge.words.retain(|_, word| word.number == 2);
    assert!(!knowledge.forgotten()[&id(5)].counts);
}
