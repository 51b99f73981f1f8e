//! Model check of resuming from the servers' data: three agents without state, every combination of data, and every
//! order in which the agents hear from each other.

use super::*;

/// The data of one host: nothing, a member of cluster `a`, or a member of cluster `b`.
const DATA: [&str; 5] = [
    "etcd:blank/0",
    "etcd:a/1",
    "etcd:a/2",
    "etcd:a/3",
    "etcd:b/1",
];
const ORDERS: [[usize; 3]; 6] = [
    [0, 1, 2],
    [0, 2, 1],
    [1, 0, 2],
    [1, 2, 0],
    [2, 0, 1],
    [2, 1, 0],
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// Injected bug: copies of one member's data count as different members.
    CountsCopies,
    /// Injected bug: the cluster that the data names is ignored.
    IgnoresCluster,
    /// Injected bug: a peer that advertises a cluster is ignored.
    IgnoresKnownCluster,
}

fn has_data(data: &str) -> bool {
    !data.contains("blank")
}

fn derived(data: &str) -> Option<ClusterId> {
    ClusterId::of_server_data(&name(), &data.to_owned().try_into().unwrap())
}

/// Creates the agent `me` without state. `data` is that of all hosts, and its peers advertise the cluster `known`.
fn agent(me: usize, data: [&str; 3], known: Option<ClusterId>) -> Host {
    let mut host = Host::restarted(fixture::config(me), BootstrapRecord::blank(key(me)));
    let entry = |peer: usize| {
        let attestation = if has_data(data[peer]) {
            Attestation::HoldsData
        } else {
            Attestation::Blank
        };
        (
            id(peer),
            PeerViewEntry {
                attestation,
                cluster_id: known,
                ..peer_entry(peer)
            },
        )
    };
    host.set_peer_view(PeerView {
        nodes: (0..3).map(entry).collect(),
        ..view_with_peers(2)
    });
    host
}

fn attest(host: &mut Host, data: &str) {
    let report = ServerReport {
        has_state: has_data(data),
        once: true,
        ..empty_server(data)
    };
    host.machine.server_attests(report, host.now);
    host.drain();
}

fn replicate(hosts: &mut [Host; 3], from: usize) {
    let state = full_state_push(&hosts[from]);
    hosts
        .iter_mut()
        .for_each(|host| _ = host.receive(from, state.clone()));
}

/// Safety: a server resumes only beside another member of its cluster, and never while a peer knows a cluster.
/// Liveness: all servers with data resume if at least two have data, and all of it is of different members of one
/// cluster.
fn holds(data: [&str; 3], order: [usize; 3], is_known: bool, mutant: Option<Mutant>) -> bool {
    let known = Some(ClusterId::from([7; 16]))
        .filter(|_| is_known && mutant != Some(Mutant::IgnoresKnownCluster));
    let mut hosts = [0, 1, 2].map(|me| agent(me, data, known));
    let members = |me: usize| {
        let same = data
            .iter()
            .filter(|other| has_data(other) && derived(other) == derived(data[me]));
        same.collect::<BTreeSet<_>>().len()
    };
    for me in order.into_iter().chain(order) {
        let reported = match mutant {
            Some(Mutant::CountsCopies) => format!("{}{me}", data[me]),
            Some(Mutant::IgnoresCluster) => data[me].replace(":b/", ":a/9"),
            Some(Mutant::IgnoresKnownCluster) | None => data[me].to_owned(),
        };
        attest(&mut hosts[me], &reported);
        replicate(&mut hosts, me);
        if (0..3).any(|me| hosts[me].decision() == "resume" && (is_known || members(me) < 2)) {
            return false;
        }
    }
    let with_data: Vec<_> = (0..3).filter(|me| has_data(data[*me])).collect();
    let must_resume = !is_known
        && with_data
            .iter()
            .all(|me| members(*me) == with_data.len().max(2));
    !must_resume || with_data.iter().all(|me| hosts[*me].decision() == "resume")
}

fn find_violation(mutant: Option<Mutant>) -> Option<([&'static str; 3], [usize; 3], bool)> {
    // The hosts are symmetric, so sorted combinations in every order cover all cases.
    let triples = (0..5).flat_map(|a| (a..5).flat_map(move |b| (b..5).map(move |c| [a, b, c])));
    let runs = triples.flat_map(|triple| ORDERS.map(|order| (triple.map(|at| DATA[at]), order)));
    let mut runs = runs.flat_map(|(data, order)| [(data, order, true), (data, order, false)]);
    runs.find(|(data, order, is_known)| !holds(*data, *order, *is_known, mutant))
}

#[test]
fn only_a_majority_of_one_cluster_resumes_from_its_data() {
    assert_eq!(find_violation(None), None);
}

#[test]
fn each_mutant_is_caught() {
    for mutant in [
        Mutant::CountsCopies,
        Mutant::IgnoresCluster,
        Mutant::IgnoresKnownCluster,
    ] {
        assert!(find_violation(Some(mutant)).is_some(), "{mutant:?}");
    }
}

#[test]
fn original_cluster_id_wins_when_an_agent_that_remembers_it_returns() {
    let data = ["etcd:a/1", "etcd:a/2", "etcd:a/3"];
    let mut hosts = [0, 1, 2].map(|me| agent(me, data, None));
    let original = initial_config_of([2, 3, 4], 1);
    hosts[2].receive(1, config_push(&original));
    let held = ServerReport {
        cluster_id: Some(original.id()),
        ..server_with_data(data[2])
    };
    hosts[2].machine.server_attests(held, hosts[2].now);
    hosts[2].drain();
    for me in [0, 1] {
        attest(&mut hosts[me], data[me]);
    }
    let state = full_state_push(&hosts[1]);
    hosts[0].receive(1, state);
    assert_eq!(hosts[0].decision(), "resume");
    assert_eq!(hosts[0].machine.cluster().map(|it| it.id), derived(data[0]));
    // The server is running by now, so the rollback guard does not hold back the agent's report.
    hosts[0].machine.rollback_guard.waive(original.id());
    for from in [0, 2] {
        replicate(&mut hosts, from);
    }
    for host in &hosts {
        assert_eq!(
            host.disk
                .active_clusters()
                .clusters
                .into_keys()
                .collect::<Vec<_>>(),
            [original.id()]
        );
    }
    assert_eq!(
        hosts[0]
            .disk
            .own_report()
            .unwrap()
            .holds
            .as_ref()
            .unwrap()
            .cluster_id,
        original.id()
    );
}
