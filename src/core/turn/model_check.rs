//! Explores every interleaving of two planners that both believe they lead, and three hosts of which two want a turn.
//! Ledgers and reports arrive late, in any order or never. At most one host may be told to stop its server.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::{Ask, HostTurn, Ledger, Purpose, Report, Turn, Until};
use crate::{node::NodeId, signing::NodeKey, state_search::StateSearch};

#[derive(Clone, PartialEq, Eq, Hash)]
struct World {
    hosts: [HostTurn; 3],
    /// Each planner's offer to the host of the same number, and the other hosts that have confirmed it.
    offers: [Option<(Ledger, BTreeSet<usize>)>; 2],
    sent: BTreeSet<Ledger>,
}

#[test]
fn rival_planners_never_stop_two_of_three_voters() {
    assert_eq!(most_stopped(Report::confirms), 1);
}

#[test]
fn mutants_stop_two() {
    assert_eq!(most_stopped(|report, _| report.active.is_none()), 2);
    assert_eq!(most_stopped(|report, offer| report.ledger == *offer), 2);
}

#[expect(clippy::disallowed_methods, reason = "the origin of simulated time")]
fn most_stopped(confirms: fn(&Report, &Ledger) -> bool) -> usize {
    let now = Instant::now();
    let ids: [NodeId; 3] = [1, 2, 3].map(|byte| NodeKey::new(&[byte; 32].into()).id());
    let timeout = Duration::from_secs(60);
    let mut host = HostTurn::default();
    host.request(
        Ask {
            owner: String::new(),
            purpose: Purpose::Restart,
            timeout,
            until: Until::Exit,
        },
        false,
        now,
    );
    let (request, _) = host.report(now).waiting.unwrap();
    let turn = |host: usize, is_granted| {
        Some(Turn {
            node: ids[host],
            name: String::new(),
            request,
            is_granted,
            was_member: true,
        })
    };
    let hosts = [host.clone(), host, HostTurn::default()];
    let mut search = StateSearch::new(World {
        hosts,
        offers: [None, None],
        sent: [Ledger::default()].into(),
    });
    while let Some(world) = search.pop() {
        let mut step = |change: &dyn Fn(&mut World)| {
            let mut next = world.clone();
            change(&mut next);
            search.push(next, ());
        };
        for (host, id) in ids.into_iter().enumerate() {
            step(&|it| it.hosts[host] = HostTurn::new(9, it.hosts[host].held(), false, now));
            for ledger in &world.sent {
                step(&|it| it.hosts[host].observe(id, ledger, true, now));
            }
        }
        for (planner, offer) in world.offers.iter().enumerate() {
            let Some((offer, confirmed)) = offer else {
                for offer in world
                    .sent
                    .iter()
                    .map(|known| known.next(turn(planner, false), Vec::new()))
                {
                    step(&|it| {
                        it.offers[planner] = Some((offer.clone(), BTreeSet::new()));
                        it.sent.insert(offer.clone());
                    });
                }
                continue;
            };
            for host in
                (0..3).filter(|it| *it != planner && confirms(&world.hosts[*it].report(now), offer))
            {
                step(&|it| it.offers[planner].as_mut().unwrap().1.extend([host]));
            }
            if confirmed.len() == 2 {
                step(&|it| {
                    it.sent
                        .extend([offer.next(turn(planner, true), Vec::new())])
                });
            }
        }
    }
    search
        .states()
        .map(|it| it.hosts.iter().filter(|host| host.held().is_some()).count())
        .max()
        .unwrap()
}
