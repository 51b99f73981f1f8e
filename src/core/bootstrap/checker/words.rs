//! Model check that operator directives have the same effect in every delivery order, using the production code.
//!
//! Two clusters conflict, and one directive keeps each. The second directive is either concurrent with the first or
//! causally later. An optional third directive follows both. Each directive reaches two nodes separately, in any order.
//! The expected counts come from an independent reference model of the same rule.

use std::collections::BTreeMap;

use crate::bootstrap::{
    agreement::Agreement,
    ballot::Ballot,
    fixture::{founder, id, key, name, proven, signed, standing},
    founding::{ClusterId, Founding},
    knowledge::{Knowledge, Words},
    record::FoundingRecord,
    speaker::Speaker,
    word::{Said, Word},
};
use crate::signing::Signed;

/// Which of the two conflicting clusters a node considers active.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kept {
    Both,
    First,
    Second,
    /// Both clusters are active, because concurrent directives contradict each other.
    Disputed,
}

fn foundings() -> [Founding; 2] {
    [0, 3].map(|first| {
        let ballot = Ballot { round: 1, node: id(first) };
        Founding::new(&name(), ballot, (first..first + 3).map(founder).collect(), None)
    })
}

/// Returns the replicated state of a node that knows both clusters and has received no directive.
fn silent() -> Knowledge {
    let foundings = foundings().into_iter().map(|founding| (founding.id(), proven(&founding))).collect();
    Knowledge { foundings, ..Knowledge::default() }
}

fn kept(knowledge: &Knowledge) -> Kept {
    let [first, second] = foundings().map(|founding| founding.id());
    let standing = standing(knowledge);
    let stands = |id: &ClusterId| standing.clusters.contains_key(id);
    match (stands(&first), stands(&second), standing.spoken.disputed.is_empty()) {
        (true, true, true) => Kept::Both,
        (true, true, false) => Kept::Disputed,
        (true, false, true) => Kept::First,
        (false, true, true) => Kept::Second,
        other => panic!("no cluster is left: {other:?}"),
    }
}

/// Returns the directive to keep cluster `kept`, as issued by `node` after it has received the directives in `known`.
fn say(node: usize, kept: usize, known: &[&Signed<Word>]) -> Signed<Word> {
    let mut knowledge = silent();
    knowledge.words = known.iter().map(|word| (word.id(), (*word).clone())).collect();
    let record = FoundingRecord::blank(key(node)).under(&name(), Words::Everywhere);
    let mut agreement = Agreement::new(FoundingRecord { knowledge, ..record });
    let ids = foundings().map(|founding| founding.id());
    agreement.speak(Said::Keep { kept: ids[kept], given_up: [ids[1 - kept]].into() }, Speaker::default());
    let new = |word: &&Signed<Word>| !known.iter().any(|known| known.id() == word.id());
    agreement.knowledge().words.values().find(new).unwrap().clone()
}

fn orders(words: &[Signed<Word>]) -> Vec<Vec<Signed<Word>>> {
    if words.is_empty() {
        return vec![Vec::new()];
    }
    let from = |at: usize| {
        let mut rest = words.to_vec();
        let first = rest.remove(at);
        orders(&rest).into_iter().map(move |rest| [vec![first.clone()], rest].concat())
    };
    (0..words.len()).flat_map(from).collect()
}

/// Delivers the directives in `order`, and returns which clusters the node considers active after each one.
fn states(order: &[Signed<Word>], weigh: impl Fn(&Knowledge, &[Signed<Word>]) -> Kept) -> Vec<Kept> {
    let mut knowledge = silent();
    let arrive = |(at, word): (usize, &Signed<Word>)| {
        let words = [(word.id(), word.clone())].into();
        let theirs = Knowledge { words, ..Knowledge::default() };
        assert!(knowledge.merge(&theirs, &name(), id(5), Words::Everywhere));
        weigh(&knowledge, &order[..=at])
    };
    order.iter().enumerate().map(arrive).collect()
}

/// Number of delivery orders, keyed by whether there is a third directive, whether the second followed the first, and
/// the final result on each of the two nodes.
type Ends = BTreeMap<(bool, bool, Kept, Kept), usize>;

/// Runs every pair of delivery orders. Returns the final results, and the number of runs in which the first node
/// switches directly from one cluster to the other.
fn run(weigh: impl Fn(&Knowledge, &[Signed<Word>]) -> Kept + Copy) -> (Ends, usize) {
    let (mut ends, mut turns) = (BTreeMap::new(), 0);
    for has_seen in [false, true] {
        for has_third in [false, true] {
            let first = say(0, 0, &[]);
            let second = if has_seen { say(1, 1, &[&first]) } else { say(1, 1, &[]) };
            let third = has_third.then(|| say(2, 0, &[&first, &second]));
            let words: Vec<Signed<Word>> = [first, second].into_iter().chain(third).collect();
            for one in orders(&words) {
                for other in orders(&words) {
                    let [one, other] = [&one, &other].map(|order| states(order, weigh));
                    let is_turn = |pair: &[Kept]| {
                        matches!(pair, [Kept::First, Kept::Second] | [Kept::Second, Kept::First])
                    };
                    turns += usize::from(one.windows(2).any(is_turn));
                    let end = (has_third, has_seen, *one.last().unwrap(), *other.last().unwrap());
                    *ends.entry(end).or_default() += 1;
                }
            }
        }
    }
    (ends, turns)
}

#[test]
fn every_order_of_arrival_ends_alike_on_every_node() {
    let (ends, turns) = run(|knowledge, _| kept(knowledge));
    let expected = [
        ((false, false, Kept::Disputed, Kept::Disputed), 4),
        ((false, true, Kept::Second, Kept::Second), 4),
        ((true, false, Kept::First, Kept::First), 36),
        ((true, true, Kept::First, Kept::First), 36),
    ];
    assert_eq!((ends, turns), (expected.into(), 26));
}

#[test]
fn words_by_order_of_arrival_are_caught() {
    let [first, _] = foundings().map(|founding| founding.id());
    let by_arrival = |_: &Knowledge, arrived: &[Signed<Word>]| {
        let keeps_first = matches!(&arrived.last().unwrap().said, Said::Keep { kept, .. } if *kept == first);
        if keeps_first { Kept::First } else { Kept::Second }
    };
    let (ends, _) = run(by_arrival);
    assert!(ends.keys().any(|(_, _, one, other)| one != other), "two nodes end alike: {ends:?}");
}

#[test]
fn words_that_only_add_up_are_caught() {
    let both_given_up = |knowledge: &Knowledge, _: &[Signed<Word>]| {
        let mut forgetful = knowledge.clone();
        forgetful.words = forgetful
            .words
            .into_values()
            .map(|word| {
                let node = (0..3).find(|node| id(*node) == word.node).unwrap();
                signed(node, Word { seen: [].into(), ..(*word).clone() })
            })
            .map(|word| (word.id(), word))
            .collect();
        kept(&forgetful)
    };
    let (ends, _) = run(both_given_up);
    let is_decided = |(has_third, _, one, _): &(bool, bool, Kept, Kept)| *has_third && *one != Kept::Disputed;
    assert!(!ends.keys().any(is_decided), "a third word ends nothing where none has seen another: {ends:?}");
}
