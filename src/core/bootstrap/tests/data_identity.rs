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
    CountsCopiesAsDifferentMembers,
    /// Injected bug: the cluster that the data names is ignored.
    IgnoresWhichClusterDataIsOf,
    /// Injected bug: a peer that advertises a cluster is ignored.
    IgnoresClusterKnownToPeer,
}

fn has_data(data: &str) -> bool {
    !data.contains("blank")
}

fn cluster_id_from_data(data: &str) -> Option<ClusterId> {
    ClusterId::of_server_data(&name(), &data.to_owned().try_into().unwrap())
}

/// Creates the agent `me` without state. `data` is that of all hosts, and its peers advertise the cluster `known`.
fn agent_without_state(me: usize, data: [&str; 3], known: Option<ClusterId>) -> Host {
    let mut host = Host::restarted(fixture::config(me), BootstrapRecord::empty(key(me)));
    let entry = |peer: usize| {
        let attestation = if has_data(data[peer]) {
            Attestation::HoldsData
        } else {
            Attestation::Empty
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

fn report_data(host: &mut Host, data: &str) {
    let report = ServerReport {
        has_state: has_data(data),
        once: true,
        ..empty_server(data)
    };
    host.server_reports(report);
    host.save_and_send();
}

fn send_state_to_all(hosts: &mut [Host; 3], from: usize) {
    let state = full_state_push(&hosts[from]);
    for host in hosts {
        host.receive(from, state.clone());
    }
}

/// Safety: a server resumes only with another member of its cluster, and never while a peer knows a cluster.
/// Liveness: all servers with data resume if at least two have data, and all of it is of different members of one
/// cluster.
fn holds(data: [&str; 3], order: [usize; 3], is_known: bool, mutant: Option<Mutant>) -> bool {
    let sees_known_cluster = is_known && mutant != Some(Mutant::IgnoresClusterKnownToPeer);
    let known = if sees_known_cluster {
        Some(ClusterId::from([7; 16]))
    } else {
        None
    };
    let mut hosts = [0, 1, 2].map(|me| agent_without_state(me, data, known));
    let members = |me: usize| {
        let same = data.iter().filter(|other| {
            has_data(other) && cluster_id_from_data(other) == cluster_id_from_data(data[me])
        });
        same.collect::<BTreeSet<_>>().len()
    };

    for me in order.into_iter().chain(order) {
        let reported = match mutant {
            Some(Mutant::CountsCopiesAsDifferentMembers) => format!("{}{me}", data[me]),
            Some(Mutant::IgnoresWhichClusterDataIsOf) => data[me].replace(":b/", ":a/9"),
            Some(Mutant::IgnoresClusterKnownToPeer) | None => data[me].to_owned(),
        };
        report_data(&mut hosts[me], &reported);
        send_state_to_all(&mut hosts, me);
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

fn find_wrong_resume_decision(
    mutant: Option<Mutant>,
) -> Option<([&'static str; 3], [usize; 3], bool)> {
    // The hosts are symmetric, so sorted combinations in every order cover all cases.
    let triples = (0..5).flat_map(|a| (a..5).flat_map(move |b| (b..5).map(move |c| [a, b, c])));
    let runs = triples.flat_map(|triple| ORDERS.map(|order| (triple.map(|at| DATA[at]), order)));
    let mut runs = runs.flat_map(|(data, order)| [(data, order, true), (data, order, false)]);
    runs.find(|(data, order, is_known)| !holds(*data, *order, *is_known, mutant))
}

/// Three agents without state meet, with every combination of server data and in every order. A server may resume only
/// with another member of its cluster, and only if no peer knows a cluster. If all data is of two or more different
/// members of one cluster, they must resume.
#[test]
fn only_a_majority_of_one_cluster_resumes_from_its_data() {
    let no_mutant = None;

    let counterexample = find_wrong_resume_decision(no_mutant);

    assert_eq!(counterexample, None);
}

/// Agents without state resume only if their servers hold the data of different members of one cluster, and no peer
/// knows a cluster. Each mutant drops one of these conditions, and the model check must find a counterexample.
#[test]
fn each_mutant_is_caught() {
    for mutant in [
        Mutant::CountsCopiesAsDifferentMembers,
        Mutant::IgnoresWhichClusterDataIsOf,
        Mutant::IgnoresClusterKnownToPeer,
    ] {
        let counterexample = find_wrong_resume_decision(Some(mutant));

        assert!(counterexample.is_some(), "{mutant:?} was not caught");
    }
}

/// Two of three agents lose their state while their etcd servers keep their data, so they derive a new cluster id from
/// that data. Once they meet the third agent, all must use the original id, or one cluster would appear to be two.
#[test]
fn original_cluster_id_wins_when_an_agent_that_remembers_it_returns() {
    const WIPED: usize = 0;
    const ALSO_WIPED: usize = 1;
    const REMEMBERS: usize = 2;

    // The servers hold the data of members 1 to 3 of the etcd cluster "a".
    let data = ["etcd:a/1", "etcd:a/2", "etcd:a/3"];
    let no_advertised_cluster = None;
    let mut hosts = [WIPED, ALSO_WIPED, REMEMBERS]
        .map(|me| agent_without_state(me, data, no_advertised_cluster));

    // Only one agent knows the original cluster, and that its server belongs to it.
    let original = founded_by([REMEMBERS, PEER_D, PEER_E]);
    let any_sender = ALSO_WIPED;
    hosts[REMEMBERS].receive(any_sender, config_push(&original));
    let member_of_original = ServerReport {
        cluster_id: Some(original.id()),
        ..server_with_data(data[REMEMBERS])
    };
    hosts[REMEMBERS].server_reports(member_of_original);
    hosts[REMEMBERS].save_and_send();

    // The other two meet first, and derive a cluster id from their servers' data.
    for me in [WIPED, ALSO_WIPED] {
        report_data(&mut hosts[me], data[me]);
    }
    let state = full_state_push(&hosts[ALSO_WIPED]);
    hosts[WIPED].receive(ALSO_WIPED, state);

    let derived_id = cluster_id_from_data(data[WIPED]);
    let adopted_id = hosts[WIPED].machine.cluster().map(|cluster| cluster.id);
    assert_eq!(hosts[WIPED].decision(), "resume");
    assert_eq!(adopted_id, derived_id);
    assert_ne!(derived_id, Some(original.id()));

    // The server has resumed, and a running server skips the check for data from an old snapshot.
    hosts[WIPED].machine.rollback_guard.waive(original.id());

    // All agents hear of the derived id, and then of the original one.
    send_state_to_all(&mut hosts, WIPED);
    send_state_to_all(&mut hosts, REMEMBERS);

    for (number, host) in hosts.iter().enumerate() {
        let active_ids: Vec<_> = host.disk.active_clusters().clusters.into_keys().collect();
        assert_eq!(active_ids, [original.id()], "host {number}");
    }

    // The wiped agent now reports that its server's data belongs to the original cluster.
    let report = hosts[WIPED].disk.own_report().unwrap();
    let reported_data = report.holds.as_ref().unwrap();
    assert_eq!(reported_data.cluster_id, original.id());
}
