//! Estimates from gossip whether the cluster has a quorum. The result is advisory and never replaces the server's own
//! consensus.

use std::{collections::BTreeSet, net::SocketAddr, num::NonZeroU16, time::Instant};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    bootstrap::{Attestation, Cluster, Conflict, Decision, Reason, Status, Voter, WaitCause},
    held_back::HeldBack,
    membership::{Member, MemberStatus, Membership},
    node::{NodeId, Role},
};

/// The overall quorum status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum QuorumStatus {
    /// No cluster has been bootstrapped yet, or its servers have not finished their first start.
    Forming,
    /// A majority of the voters is alive.
    Quorate,
    /// A majority of the voters is not known to be alive.
    Lost,
    /// Two clusters claim the same name (split brain), or another agent is using this node's id.
    Conflict,
}

/// The set of nodes of which a majority makes a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Basis {
    /// The servers expected by `--bootstrap-expect`, because no cluster has been bootstrapped yet.
    Expect,
    /// The last known voters, as stored on disk.
    Voters,
}

/// A voter that does not currently count towards the quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Missing {
    /// The voter's node id, if known.
    pub id: Option<NodeId>,
    /// The voter's node name, or another label if the name is unknown.
    pub name: String,
    /// The voter's membership status; `None` if it has not been seen since this agent started.
    pub status: Option<MemberStatus>,
    /// Time since which the voter has been missing; `None` if it has not been seen since this agent started.
    pub since: Option<Instant>,
}

/// This node's view of the quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quorum {
    /// Version of this quorum status, incremented on every change.
    pub index: u64,
    /// The overall quorum status.
    pub status: QuorumStatus,
    /// Number of voters: the expected number before bootstrap, and the last known number afterwards.
    pub voters: usize,
    /// Number of voters that are alive. If the view is stale, only those with recent contact are counted.
    pub voters_alive: usize,
    /// Number of voters that must be alive for a quorum.
    pub required: usize,
    /// The value of `--bootstrap-expect`, if set.
    pub expect: Option<NonZeroU16>,
    /// True if at least the expected number of servers is alive.
    pub expect_met: bool,
    /// The set of nodes of which a majority makes a quorum: the expected servers before bootstrap, the voters
    /// afterwards.
    pub basis: Basis,
    /// The voters that are not alive.
    pub missing: Vec<Missing>,
    /// Set if the view may be out of date, because this node was paused or is receiving no messages from other members.
    pub stale: bool,
    /// Human-readable explanations of the status, one sentence each.
    pub reasons: Vec<String>,
}

/// Explains why a voter does not count towards the quorum. `is_silent` is true if its agent is listed as active, but
/// this node has not heard from it recently.
fn missing_reason(voter: &Voter, membership: &Membership, is_silent: bool) -> String {
    let agent = membership.agent_of(voter);
    let name = agent.map_or_else(|| voter.to_string(), |agent| agent.name.to_string());
    let status = agent.map(|agent| agent.status);

    if is_silent && let Some(status) = status {
        return format!("voter {name} has not been heard from recently ({status})");
    }
    // The voter's agent announces that it keeps the server from starting, because of a fault in its data.
    if let Some(held) = HeldBack::of_voter(voter, membership) {
        return format!(
            "voter {name} must be restored or replaced: its server {}",
            held.predicate
        );
    }

    match status {
        Some(status) if status.is_active() => {
            format!("voter {name} has an unresponsive server ({status})")
        }
        Some(status) => format!("voter {name} is gone ({status})"),
        None => format!(
            "voter {name} is not a known member: not seen since this agent started, or forgotten"
        ),
    }
}

/// Returns when a voter's agent failed or left. Returns `None` if the agent is still active; if such a voter is
/// unavailable anyway, [`Quorum::update`] fills in since when.
fn gone_since(member: &Member) -> Option<Instant> {
    (!member.status.is_active()).then_some(member.since)
}

impl Missing {
    fn of_member(member: &Member) -> Self {
        Self {
            id: Some(member.id),
            name: member.name.to_string(),
            status: Some(member.status),
            since: gone_since(member),
        }
    }

    /// Describes a voter whose agent is not in the member list.
    fn of_unseen_voter(voter: &Voter) -> Self {
        Self {
            id: voter.id,
            name: voter.to_string(),
            status: None,
            since: None,
        }
    }
}

/// Explains a conflict, with one sentence for a split brain however many clusters it involves.
fn conflict_reasons(conflict: &Conflict) -> Vec<String> {
    if conflict.clusters.len() <= 1 {
        return conflict.reasons.iter().map(ToString::to_string).collect();
    }

    let clusters: Vec<_> = conflict.clusters.iter().map(ToString::to_string).collect();
    let reason = format!(
        "split brain: clusters {} have the same cluster name: run `chronik-agent bootstrap` for \
         details",
        clusters.join(" and ")
    );
    vec![reason]
}

impl Quorum {
    /// Returns true if the cluster has been bootstrapped and a majority of its voters is alive.
    pub fn has_quorum(&self) -> bool {
        self.status == QuorumStatus::Quorate
    }

    /// Ends a quorum that rests on new agents beside the voters' data. They have no vote in a ballot, so the list that
    /// they would complete may be outdated.
    pub(crate) fn discount_heirs(&mut self) {
        if self.status == QuorumStatus::Quorate {
            self.status = QuorumStatus::Lost;
            self.reasons.push(
                "most voters are down or have new agents, which count only once they have a seat"
                    .to_owned(),
            );
        }
    }

    /// Returns the ids of the voters that appear in the membership view, whether alive or not.
    pub fn known_voters(membership: &Membership, bootstrap: &Status) -> Vec<NodeId> {
        let voters = bootstrap.cluster.iter().flat_map(|cluster| &cluster.voters);
        voters
            .filter_map(|voter| membership.agent_of(voter))
            .map(|member| member.id)
            .collect()
    }

    /// Computes the current quorum status.
    ///
    /// `unheard` is `Some` if this node was paused or cut off, so that its member list may be outdated. It holds the
    /// members not heard from recently, which then count as missing. `duplicate` is the address of another agent that
    /// uses this node's id, if there is one.
    pub fn assess(
        membership: &Membership,
        bootstrap: &Status,
        expect: Option<NonZeroU16>,
        unheard: Option<&BTreeSet<NodeId>>,
        duplicate: Option<SocketAddr>,
    ) -> Self {
        let nobody = BTreeSet::new();
        Self::assess_without(
            membership,
            bootstrap,
            expect,
            (unheard.unwrap_or(&nobody), unheard.is_some()),
            duplicate,
        )
    }

    /// Computes the quorum status like [`Self::assess`], but the `silent` members, which this node has not heard from
    /// recently, count as missing even if the view is not stale. `is_stale` is true if this node was paused or cut off.
    pub(crate) fn assess_without(
        membership: &Membership,
        bootstrap: &Status,
        expect: Option<NonZeroU16>,
        (silent, is_stale): (&BTreeSet<NodeId>, bool),
        duplicate: Option<SocketAddr>,
    ) -> Self {
        let mut quorum = match &bootstrap.cluster {
            Some(cluster) => Self::after_bootstrap(membership, cluster, expect, silent),
            None => Self::before_bootstrap(membership, expect, silent),
        };

        quorum.stale = is_stale;
        if is_stale {
            // A stale view cannot confirm a majority, unless a single voter is enough.
            if quorum.status == QuorumStatus::Quorate && quorum.required > 1 {
                quorum.status = QuorumStatus::Lost;
            }
            let reason = "this agent was paused or cannot reach enough peers: its view of the \
                          cluster is stale";
            quorum.reasons.push(reason.to_owned());
        }

        if !quorum.missing.is_empty() {
            let remarks = bootstrap.remarks.iter();
            let refusals =
                remarks.filter(|reason| reason.wait_cause() == Some(WaitCause::PEER_REFUSED));
            quorum.reasons.extend(refusals.map(ToString::to_string));
        }

        // If the servers report different voter lists under the same version, it is unknown whose majority counts.
        let lists_differ = bootstrap
            .remarks
            .iter()
            .find(|reason| matches!(reason, Reason::VotersDiffer { .. }));
        if let Some(reason) = lists_differ {
            quorum.status = QuorumStatus::Lost;
            quorum.reasons.push(reason.to_string());
        }

        // A conflict overrides the status and replaces all the reasons found so far.
        if let Some(addr) = duplicate {
            quorum.status = QuorumStatus::Conflict;
            quorum.reasons = vec![Reason::DuplicateId { addr }.to_string()];
        } else if let Decision::Conflict(conflict) = &bootstrap.decision {
            quorum.status = QuorumStatus::Conflict;
            quorum.reasons = conflict_reasons(conflict);
        }
        quorum
    }

    /// Computes the quorum status of a bootstrapped cluster. A quorum is a majority of the last known voters, so a
    /// cluster that restarts without one of its voters need not wait for it. A voter counts as alive if its agent is
    /// active and not `silent` (unheard for a while), and its server is not reported as down.
    fn after_bootstrap(
        membership: &Membership,
        cluster: &Cluster,
        expect: Option<NonZeroU16>,
        silent: &BTreeSet<NodeId>,
    ) -> Self {
        let is_silent = |member: &Member| member.status.is_active() && silent.contains(&member.id);

        let mut alive = 0;
        let mut starting = 0;
        let mut missing = Vec::new();
        let mut reasons = Vec::new();
        for voter in &cluster.voters {
            let Some(agent) = membership.agent_of(voter) else {
                let is_agent_silent = false;
                reasons.push(missing_reason(voter, membership, is_agent_silent));
                missing.push(Missing::of_unseen_voter(voter));
                continue;
            };

            let is_in_contact = agent.status.is_active() && !is_silent(agent);
            if is_in_contact && agent.bootstrap.server_up != Some(false) {
                alive += 1;
                continue;
            }

            // Until the cluster is established, the server of a live agent is taken to be starting.
            if is_in_contact && !cluster.established {
                starting += 1;
            }
            reasons.push(missing_reason(voter, membership, is_silent(agent)));
            missing.push(Missing::of_member(agent));
        }

        let voters = cluster.voters.len();
        let required = voters / 2 + 1;
        let status = if alive >= required {
            QuorumStatus::Quorate
        } else if alive + starting >= required {
            QuorumStatus::Forming
        } else {
            QuorumStatus::Lost
        };
        if voters == 0 {
            let reason = "the cluster's voters are unknown: no server has sent its voter list to \
                          an agent yet";
            reasons.push(reason.to_owned());
        }

        let servers = membership
            .active_servers()
            .filter(|member| !is_silent(member))
            .take(expect.map_or(0, |expect| expect.get().into()))
            .count();
        Self {
            index: 0,
            status,
            voters,
            voters_alive: alive,
            required,
            expect,
            expect_met: expect.is_some_and(|expect| servers >= usize::from(expect.get())),
            basis: Basis::Voters,
            missing,
            stale: false,
            reasons,
        }
    }

    /// Computes the quorum before bootstrap. There are no voters yet, so the status is always `forming` and servers are
    /// counted against `expect`.
    pub fn forming(membership: &Membership, expect: Option<NonZeroU16>) -> Self {
        Self::before_bootstrap(membership, expect, &BTreeSet::new())
    }

    /// Computes the quorum before bootstrap, counting the `silent` servers as missing.
    fn before_bootstrap(
        membership: &Membership,
        expect: Option<NonZeroU16>,
        silent: &BTreeSet<NodeId>,
    ) -> Self {
        let is_available =
            |member: &Member| member.status.is_active() && !silent.contains(&member.id);
        let alive = membership
            .active_servers()
            .filter(|member| is_available(member))
            .count();
        let missing = membership
            .members
            .values()
            .filter(|member| member.role == Role::Server && !is_available(member))
            .map(Missing::of_member)
            .collect();

        // Without --bootstrap-expect, no number of voters is known, so `voters` and `required` are 0.
        let voters = expect.map_or(0, |expect| usize::from(expect.get()));
        let reason = if expect.is_none() {
            "no cluster has been bootstrapped yet, and this agent will not bootstrap one: \
             --bootstrap-expect is not set"
                .to_owned()
        } else if alive >= voters {
            format!(
                "{alive} of {voters} expected hosts are alive; no cluster has been bootstrapped \
                 yet"
            )
        } else {
            format!("waiting for hosts: {alive} of {voters} expected are alive")
        };

        Self {
            index: 0,
            status: QuorumStatus::Forming,
            voters,
            voters_alive: alive.min(voters),
            required: if voters == 0 { 0 } else { voters / 2 + 1 },
            expect,
            expect_met: expect.is_some() && alive >= voters,
            basis: Basis::Expect,
            missing,
            stale: false,
            reasons: vec![reason],
        }
    }

    /// Adds a note if the quorum rests on the agents alone, because no server reports to its agent.
    pub(crate) fn note_unreported_servers(&mut self, membership: &Membership) {
        let is_unreported = |member: &Member| member.bootstrap.attestation == Attestation::Silent;
        if self.has_quorum() && membership.active_servers().all(is_unreported) {
            let reason = "only the agents are counted, because no server reports to them";
            self.reasons.push(reason.to_owned());
        }
    }

    /// Replaces this status with `next`. If they differ, increments the index and returns true.
    pub fn update(&mut self, mut next: Self, now: Instant) -> bool {
        // A missing voter whose agent is still active has no time of failure in gossip. It keeps the time at which this
        // node first found it missing.
        for missing in &mut next.missing {
            if missing.status.is_some() && missing.since.is_none() {
                let known = self.missing.iter().find(|known| known.id == missing.id);
                let known_since = known.and_then(|known| known.since);
                missing.since = Some(known_since.unwrap_or(now));
            }
        }

        next.index = self.index;
        let has_changed = *self != next;
        if has_changed {
            next.index += 1;
        }
        *self = next;
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, time::Duration};

    use super::*;
    use crate::{
        bootstrap::{ClusterId, DisplayList},
        membership::{BootstrapSummary, Metadata},
        node::{Endpoints, Epoch},
        signing::fixture::key,
    };

    /// The simulated condition of one server and its agent.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum SimulatedVoterState {
        Healthy,
        /// Its agent is suspected; its server is up.
        Suspect,
        /// The agent is alive, but its server is not responding.
        ServerDown,
        /// The agent is alive according to gossip, but this node has had no recent contact with it.
        NoRecentContact,
        Failed,
        Left,
        /// The agent has not been seen since this node started.
        Unknown,
    }
    use SimulatedVoterState::{
        Failed, Healthy, Left, NoRecentContact, ServerDown, Suspect, Unknown,
    };

    const NO_EXPECT: Option<NonZeroU16> = None;
    const NOT_STALE: Option<&BTreeSet<NodeId>> = None;
    const NO_DUPLICATE: Option<SocketAddr> = None;

    const ALL: [SimulatedVoterState; 7] = [
        Healthy,
        Suspect,
        ServerDown,
        NoRecentContact,
        Failed,
        Left,
        Unknown,
    ];

    fn id(number: usize) -> NodeId {
        key(u8::try_from(number).unwrap()).id()
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "tests need an arbitrary start time"
    )]
    fn now() -> Instant {
        Instant::now()
    }

    fn member(number: usize, is: SimulatedVoterState, role: Role) -> Member {
        let status = match is {
            Suspect => MemberStatus::Suspect,
            Failed => MemberStatus::Failed,
            Left => MemberStatus::Left,
            Healthy | ServerDown | NoRecentContact | Unknown => MemberStatus::Alive,
        };
        let server_up = match is {
            Suspect => Some(true),
            ServerDown => Some(false),
            Healthy | NoRecentContact | Failed | Left | Unknown => None,
        };
        let summary = BootstrapSummary {
            server_up,
            ..BootstrapSummary::default()
        };
        Member {
            id: id(number),
            addr: ([127, 0, 0, 1], 7946).into(),
            status,
            metadata: Metadata {
                role,
                bootstrap: summary,
                ..Metadata::placeholder(id(number))
            }
            .into(),
            epoch: Epoch(1),
            since: now(),
            last_heard: None,
            degraded: false,
            rtt: Some(Duration::from_millis(1)),
            reach: None,
            coordinate: None,
        }
    }

    /// Builds a membership of these servers plus two observers, and the set of servers without recent contact.
    fn view(servers: &[SimulatedVoterState]) -> (Membership, BTreeSet<NodeId>) {
        let seen = servers.iter().enumerate().filter(|(_, is)| **is != Unknown);
        let members = seen.map(|(number, is)| member(number, *is, Role::Server));
        let members = members.chain([
            member(100, Failed, Role::Observer),
            member(101, Healthy, Role::Observer),
        ]);
        let members: BTreeMap<_, _> = members.map(|member| (member.id, member)).collect();
        let silent = servers
            .iter()
            .enumerate()
            .filter(|(_, is)| **is == NoRecentContact);
        (
            Membership { index: 1, members },
            silent.map(|(number, _)| id(number)).collect(),
        )
    }

    fn bootstrap_status(voters: Option<usize>, established: bool) -> Status {
        let voter = |number| Voter {
            id: Some(id(number)),
            ordinal: None,
            name: None,
            endpoints: Endpoints::new(),
        };
        Status {
            index: 1,
            decision: Decision::Wait { reasons: vec![] },
            cluster: voters.map(|voters| Cluster {
                id: [1; 16].into(),
                initial_config: None,
                voters: (0..voters).map(voter).collect(),
                config_index: 1,
                established,
            }),
            certificate: None,
            server: None,
            fault: None,
            remarks: vec![],
            offers: vec![],
            directives: vec![],
            holders: BTreeMap::new(),
            admits: None,
            own_data: None,
        }
    }

    fn established_with_voters(voters: usize) -> Status {
        bootstrap_status(Some(voters), true)
    }

    fn before_bootstrap() -> Status {
        bootstrap_status(None, false)
    }

    /// Returns every combination of conditions for `count` servers.
    fn all_combinations(count: u32) -> impl Iterator<Item = Vec<SimulatedVoterState>> {
        (0..ALL.len().pow(count)).map(move |number| {
            (0..count)
                .map(|place| ALL[number / ALL.len().pow(place) % ALL.len()])
                .collect()
        })
    }

    /// A view is stale after this node was paused or cut off. It then has no quorum, unless there is only one voter.
    #[test]
    fn majority_is_correct_for_every_combination_of_voter_states() {
        for count in 1..=4_u32 {
            for servers in all_combinations(count) {
                for (is_stale, established) in
                    [(false, false), (false, true), (true, false), (true, true)]
                {
                    let (membership, without_recent_contact) = view(&servers);
                    let voters = servers.len();
                    let bootstrap_expect = 2;

                    let bootstrap_status = bootstrap_status(Some(voters), established);
                    let quorum = Quorum::assess(
                        &membership,
                        &bootstrap_status,
                        NonZeroU16::new(bootstrap_expect),
                        is_stale.then_some(&without_recent_contact),
                        NO_DUPLICATE,
                    );

                    let count_of = |wanted: &[SimulatedVoterState]| {
                        servers
                            .iter()
                            .filter(|state| wanted.contains(state))
                            .count()
                    };
                    // Recent contact matters only when the view is stale.
                    let presumed_alive = if is_stale {
                        0
                    } else {
                        count_of(&[NoRecentContact])
                    };
                    let alive = count_of(&[Healthy, Suspect]) + presumed_alive;
                    // Until the cluster is established, a server that is down may still be starting.
                    let starting = if established {
                        0
                    } else {
                        count_of(&[ServerDown])
                    };
                    let has_majority = alive * 2 > voters;
                    let may_get_majority = (alive + starting) * 2 > voters;
                    let is_view_trusted = !is_stale || voters == 1;
                    let expected_status = if has_majority && is_view_trusted {
                        QuorumStatus::Quorate
                    } else if !has_majority && may_get_majority {
                        QuorumStatus::Forming
                    } else {
                        QuorumStatus::Lost
                    };

                    let case = format!(
                        "{servers:?}, stale: {is_stale}, established: {established}: {quorum:?}"
                    );
                    assert_eq!(quorum.status, expected_status, "{case}");
                    assert_eq!(
                        quorum.has_quorum(),
                        expected_status == QuorumStatus::Quorate,
                        "{case}"
                    );
                    assert_eq!(quorum.voters, voters, "{case}");
                    assert_eq!(quorum.voters_alive, alive, "{case}");
                    assert_eq!(quorum.required, voters / 2 + 1, "{case}");
                    assert_eq!(quorum.missing.len(), voters - alive, "{case}");
                    assert_eq!(quorum.stale, is_stale, "{case}");
                    assert_eq!(
                        quorum.reasons.len(),
                        voters - alive + usize::from(is_stale),
                        "one for each missing voter, and one for a stale view: {case}"
                    );

                    // `--bootstrap-expect` counts agents, whether or not their servers are up.
                    let agents = count_of(&[Healthy, Suspect, ServerDown]) + presumed_alive;
                    assert_eq!(
                        quorum.expect_met,
                        agents >= usize::from(bootstrap_expect),
                        "{case}"
                    );
                }
            }
        }
    }

    /// Until there is a voter list, `--bootstrap-expect` stands for the number of voters, and its majority is
    /// required.
    #[test]
    fn servers_are_counted_against_expect_before_bootstrap() {
        for servers in all_combinations(3) {
            for (expect, required) in [
                (None, 0),
                (Some(1), 1),
                (Some(2), 2),
                (Some(3), 2),
                (Some(4), 3),
            ] {
                for is_stale in [false, true] {
                    // Besides the servers, the membership has one healthy and one failed observer.
                    let (membership, unheard) = view(&servers);

                    let quorum = Quorum::assess(
                        &membership,
                        &before_bootstrap(),
                        expect.and_then(NonZeroU16::new),
                        is_stale.then_some(&unheard),
                        NO_DUPLICATE,
                    );

                    // Only the agent has to be up. Recent contact matters only when the view is stale.
                    let is_available = |is: &&SimulatedVoterState| match is {
                        Healthy | Suspect | ServerDown => true,
                        NoRecentContact => !is_stale,
                        Failed | Left | Unknown => false,
                    };
                    let alive = servers.iter().filter(is_available).count();
                    let expected = usize::from(expect.unwrap_or(0));
                    let seen = servers.iter().filter(|is| **is != Unknown).count();

                    let case =
                        format!("{servers:?}, stale: {is_stale}, expected: {expect:?}: {quorum:?}");
                    assert_eq!(quorum.status, QuorumStatus::Forming, "{case}");
                    assert_eq!(quorum.required, required, "{case}");
                    assert_eq!(quorum.voters, expected, "{case}");
                    assert_eq!(quorum.voters_alive, alive.min(expected), "{case}");
                    assert_eq!(
                        quorum.expect_met,
                        expect.is_some() && alive >= expected,
                        "{case}"
                    );
                    assert_eq!(
                        quorum.missing.len(),
                        seen - alive,
                        "observers are not counted: {case}"
                    );
                    let waits = quorum.reasons[0].starts_with("waiting for hosts");
                    assert_eq!(waits, expect.is_some() && alive < expected, "{case}");
                }
            }
        }
    }

    #[test]
    fn known_voters_are_those_of_the_established_cluster() {
        let (membership, _) = view(&[Healthy; 3]);
        let bootstrap = established_with_voters(3);

        let voters = Quorum::known_voters(&membership, &bootstrap);

        assert_eq!(voters, (0..3).map(id).collect::<Vec<_>>());
    }

    #[test]
    fn another_agent_with_the_same_id_turns_a_quorum_into_a_conflict() {
        let (membership, _) = view(&[Healthy; 3]);
        let bootstrap = established_with_voters(3);
        let assess =
            |duplicate| Quorum::assess(&membership, &bootstrap, NO_EXPECT, NOT_STALE, duplicate);
        assert!(assess(NO_DUPLICATE).has_quorum());

        let other_agent = SocketAddr::from(([10, 0, 0, 1], 7946));
        let quorum = assess(Some(other_agent));

        let reason = Reason::DuplicateId { addr: other_agent };
        assert_eq!(quorum.status, QuorumStatus::Conflict);
        assert_eq!(quorum.reasons, [reason.to_string()]);
    }

    #[test]
    fn healthy_servers_have_no_quorum_while_their_voter_lists_differ() {
        let (membership, _) = view(&[Healthy; 3]);
        let mut bootstrap = established_with_voters(3);
        // The lists in the remark are only for display.
        bootstrap.remarks = vec![Reason::VotersDiffer {
            one: DisplayList(vec![]),
            other: DisplayList(vec![]),
        }];

        let quorum = Quorum::assess(&membership, &bootstrap, NO_EXPECT, NOT_STALE, NO_DUPLICATE);

        assert_eq!(quorum.status, QuorumStatus::Lost);
    }

    #[test]
    fn healthy_servers_have_no_quorum_while_no_voter_is_known() {
        let (membership, _) = view(&[Healthy; 3]);
        let bootstrap = established_with_voters(0);

        let quorum = Quorum::assess(&membership, &bootstrap, NO_EXPECT, NOT_STALE, NO_DUPLICATE);

        assert_eq!(quorum.status, QuorumStatus::Lost);
        assert_eq!(quorum.reasons.len(), 1);
        assert!(quorum.reasons[0].contains("voters are unknown"));
    }

    #[test]
    fn index_increases_only_on_change() {
        let (membership, _) = view(&[Healthy; 3]);
        let with_voters = |voters| {
            Quorum::assess(
                &membership,
                &established_with_voters(voters),
                NO_EXPECT,
                NOT_STALE,
                NO_DUPLICATE,
            )
        };
        let mut quorum = with_voters(3);
        let now = now();

        assert!(!quorum.update(with_voters(3), now));
        assert_eq!(quorum.index, 0);

        assert!(quorum.update(with_voters(4), now));
        assert!(quorum.update(with_voters(3), now));
        assert_eq!(quorum.index, 2, "one step for each change");
        assert_eq!(quorum.voters, 3);
    }

    #[test]
    fn voter_is_missing_since_its_server_became_unresponsive() {
        let bootstrap = established_with_voters(3);
        let begin = now();
        let assess = |servers: &[SimulatedVoterState]| {
            Quorum::assess(
                &view(servers).0,
                &bootstrap,
                NO_EXPECT,
                NOT_STALE,
                NO_DUPLICATE,
            )
        };
        let mut quorum = assess(&[Healthy; 3]);

        // The third voter keeps its time when another fails, and gets a new one when it fails again.
        for (servers, seconds, third_missing_since) in [
            ([Healthy, Healthy, ServerDown], 5, Some(5)),
            ([Healthy, ServerDown, ServerDown], 9, Some(5)),
            ([Healthy; 3], 12, None),
            ([Healthy, Healthy, ServerDown], 20, Some(20)),
        ] {
            quorum.update(assess(&servers), begin + Duration::from_secs(seconds));

            let last = quorum.missing.last().map(|missing| missing.since.unwrap());
            let expected = third_missing_since.map(|since| begin + Duration::from_secs(since));
            assert_eq!(last, expected, "at {seconds} s");
        }
    }

    #[test]
    fn each_missing_voter_has_a_reason_that_matches_its_state() {
        for (state, reason) in [
            (ServerDown, "has an unresponsive server (alive)"),
            (NoRecentContact, "has not been heard from recently (alive)"),
            (Failed, "is gone (failed)"),
            (Left, "is gone (left)"),
            (
                Unknown,
                "is not a known member: not seen since this agent started, or forgotten",
            ),
        ] {
            let (membership, unheard) = view(&[state]);
            let bootstrap = established_with_voters(1);

            let quorum = Quorum::assess(
                &membership,
                &bootstrap,
                NO_EXPECT,
                Some(&unheard),
                NO_DUPLICATE,
            );

            let name = &quorum.missing[0].name;
            assert_eq!(quorum.reasons[0], format!("voter {name} {reason}"));
        }
    }

    #[test]
    fn departed_voter_is_missing_since_its_departure_and_an_unseen_one_has_no_time() {
        let (membership, _) = view(&[Healthy, Failed, Unknown]);
        let failed_at = membership.members[&id(1)].since;
        let bootstrap = established_with_voters(3);
        let mut quorum = Quorum::forming(&Membership::default(), NO_EXPECT);

        let next = Quorum::assess(&membership, &bootstrap, NO_EXPECT, NOT_STALE, NO_DUPLICATE);
        quorum.update(next, failed_at + Duration::from_secs(9));

        let times = Vec::from_iter(quorum.missing.iter().map(|missing| missing.since));
        assert_eq!(times, [Some(failed_at), None]);
    }

    #[test]
    fn split_brain_has_one_reason_and_another_conflict_keeps_its_own() {
        let (membership, _) = view(&[Healthy; 3]);
        let [one, other] = [[1; 16], [2; 16]].map(ClusterId::from);
        let duplicate = Reason::DuplicateId {
            addr: ([10, 0, 0, 1], 7946).into(),
        };
        let split_brain = format!(
            "split brain: clusters {one} and {other} have the same cluster name: run \
                 `chronik-agent bootstrap` for details"
        );

        for (clusters, expected) in [
            (vec![one], duplicate.to_string()),
            (vec![one, other], split_brain),
        ] {
            let mut bootstrap = established_with_voters(3);
            bootstrap.decision = Decision::Conflict(Conflict {
                clusters,
                duplicate: None,
                reasons: vec![duplicate.clone()],
            });

            let quorum =
                Quorum::assess(&membership, &bootstrap, NO_EXPECT, NOT_STALE, NO_DUPLICATE);

            assert_eq!(quorum.status, QuorumStatus::Conflict);
            assert_eq!(quorum.reasons, [expected]);
        }
    }
}
