//! Puts the result of a round into words: the verdict, with each problem and its fix.

use chronik_core::{
    bootstrap::ServerId,
    problem_code::Code,
    shared_state::{
        RepairCause, TIMEOUT_GRACE, millis,
        server_start::CopyDoubt,
        verdict::{Finding, MemberState, MemberVerdict, NextStep, Verdict},
    },
    suggestion::Suggestion,
};

use super::{
    data_findings::DataFindings, divergence::Divergence, inputs::WriteCheck, intent,
    observation::Observer, step_findings::StepFindings,
};
use crate::admission::{
    AgentServerState, ClusterMemberEntry, ClusterObservation, Decider, Hold, MembershipWaitReason,
    NoReplacement, OperatorRequest, RequestEvaluation, Scheduled, Timeout,
};

/// The result of one round.
pub(super) struct Findings<'a> {
    pub(super) observer: Observer<'a>,
    pub(super) observation: &'a ClusterObservation,
    pub(super) decider: &'a Decider,
    /// The removal or replacement that is due first.
    pub(super) next: Option<&'a Scheduled>,
    pub(super) steps: StepFindings,
    /// True if no agent can make changes, because the leader has none.
    pub(super) is_stuck: bool,
    /// The findings about maintenance turns.
    pub(super) of_turns: Vec<Finding>,
    pub(super) divergence: Option<&'a Divergence<'a>>,
    /// True while it is open whether a new voter holds the same data as the others.
    pub(super) is_comparing: bool,
}

/// Returns the note that a voter stays in the cluster because of its data.
fn kept_for_data(voter: &str, hold: &Hold) -> Finding {
    // This hold means that the voter can only be replaced, by a server that takes over its ordinal.
    let verb = if matches!(hold, Hold::Takeover { .. } | Hold::TakeoverNotReady { .. }) {
        "replaced"
    } else {
        "removed"
    };
    let problem = hold.problem();
    let message = format!("{voter} is not {verb} automatically, because {problem}");

    let code = Code::named(hold.code());
    Finding::problem(&code, Some(voter), message, Some(&hold.remedy())).into_remark()
}

impl Findings<'_> {
    /// Returns the verdict of this round: the members' states, whether writes work, the next automatic step and the
    /// findings, in a fixed order that begins with an outage. The servers' versions and their findings are added later.
    pub(super) fn verdict(&self) -> Verdict {
        let Observer {
            inputs,
            evidence,
            progress,
        } = self.observer;
        let members = &self.observation.list.members;
        let outage = self.outage();
        let is_writable = outage.is_none();

        let mut verdict = Verdict {
            author: inputs.me,
            cluster_version: None,
            members: members
                .iter()
                .map(|(id, member)| self.member_verdict(id, member, is_writable))
                .collect(),
            is_writable,
            // During an outage, a very recent commit shows that the cluster may only be slow.
            commit_age_ms: if is_writable {
                None
            } else {
                self.commit_age_ms()
            },
            findings: Vec::new(),
            data_tolerance: None,
            replaceable: self.replaceable(),
            no_replacement: self
                .decider
                .replacement_obstacle(self.observation, inputs.now)
                .map(|obstacle| Box::new(obstacle.finding())),
            // No step is announced if no agent could make it.
            next: if self.is_stuck {
                None
            } else {
                self.next_step()
            },
        };

        // The verdict is assessed before it has the data's tolerance, so that only the voters count.
        let tolerated_by_voters = verdict.assess(inputs.agents).failures_tolerated;
        let data = DataFindings {
            inputs,
            observation: self.observation,
            placement: &evidence.placement,
        };
        let limits = [
            data.failures_tolerated(),
            self.tolerance_without_unregistered(tolerated_by_voters),
        ];
        verdict.data_tolerance = limits.into_iter().flatten().min();

        // Faults of the cluster and of its members.
        let mut findings = Vec::from_iter(outage);
        if let Some(divergence) = self.divergence {
            findings.extend(divergence.findings(|id| progress.state(id) == MemberState::Current));
        }
        for (id, member) in members {
            findings.extend(self.member_fault(id, member));
        }
        findings.extend(self.unmanaged_leader());
        findings.extend_from_slice(&self.steps.failing);

        // The cluster's size and layout, and what keeps repair from acting.
        if inputs.has_leader() {
            // Without a leader, the local server's member list may be incomplete.
            findings.extend(self.size());
        }
        findings.extend(self.layout());
        if is_writable {
            // No comparison starts during an outage, so there is then no result to wait for.
            findings.extend(self.open_comparison());
        }
        findings.extend(self.shared_host(&verdict));
        findings.extend(self.auto_replace_obstacle());
        for (id, voter) in self.observation.voters() {
            findings.extend(self.obstacle(id, voter));
        }

        // The data's placement, and the maintenance turns.
        findings.extend(members.values().filter_map(|member| self.gap(member)));
        findings.extend(data.findings(tolerated_by_voters));
        findings.extend_from_slice(&self.of_turns);

        verdict.findings = findings;
        verdict
    }

    /// Returns how many failures the voters tolerate without those at unregistered addresses, if `tolerated` counts on
    /// any of them.
    fn tolerance_without_unregistered(&self, tolerated: usize) -> Option<usize> {
        let Observer {
            inputs, progress, ..
        } = self.observer;
        let counted = self
            .steps
            .unregistered
            .iter()
            .filter(|id| progress.reported_state(id, inputs) == MemberState::Current)
            .count();
        (counted > 0).then(|| tolerated.saturating_sub(counted))
    }

    /// Describes one member for the verdict. `is_writable` is false during an outage.
    fn member_verdict(
        &self,
        id: &ServerId,
        member: &ClusterMemberEntry,
        is_writable: bool,
    ) -> MemberVerdict {
        let Observer {
            inputs,
            evidence,
            progress,
        } = self.observer;

        // During an outage, an agent counts as present only if it has responded to the survey. Gossip on an isolated
        // host declares no failures, so it cannot tell an outage of the cluster from this host's isolation.
        let has_agent = member.node.is_some_and(|node| {
            let has_responded = evidence.reports.contains_key(&node);
            inputs.is_active(node) && (is_writable || has_responded)
        });

        MemberVerdict {
            name: member.name.clone(),
            node: member.node,
            is_voter: member.is_voter,
            is_leader: inputs.server.leader.as_ref() == Some(id),
            state: progress.reported_state(id, inputs),
            version: None,
            has_agent,
        }
    }

    /// Names the voters that run on the same host as another.
    fn shared_host(&self, verdict: &Verdict) -> Option<Finding> {
        let colocated =
            Vec::from_iter(verdict.colocated_voters(self.observer.inputs.agents)).join(", ");
        if colocated.is_empty() {
            return None;
        }

        let message = format!("{colocated} each share a host with another voter, and fail with it");
        let fix = "run each voter on a host of its own";
        Some(Finding::problem(&Code::SharedHost, None, message, Some(fix)).into_remark())
    }

    /// Returns the age of the last known commit if it is so recent that the cluster may only be slow. Returns `None` if
    /// it is older or unknown, or if the server refuses writes, which slowness does not explain.
    fn commit_age_ms(&self) -> Option<u64> {
        let Observer {
            inputs,
            evidence,
            progress,
        } = self.observer;
        if matches!(evidence.writes, WriteCheck::Refused { .. }) {
            return None;
        }

        let known_commits = [inputs.shared.committed_at(), progress.advanced_after];
        let last_commit = known_commits.into_iter().flatten().max()?;
        let age = inputs.now.saturating_duration_since(last_commit);
        (age < TIMEOUT_GRACE).then(|| millis(age))
    }

    /// Returns a finding that keeps the cluster from being reported as healthy until a new voter's data is compared.
    fn open_comparison(&self) -> Option<Finding> {
        if !self.is_comparing {
            return None;
        }

        let message = "the voters' data is being compared".to_owned();
        let fix = "wait for the result";
        Some(Finding::problem(
            &Code::HealthUnconfirmed,
            None,
            message,
            Some(fix),
        ))
    }

    /// Names the data that the member's copy permanently lacks.
    fn gap(&self, member: &ClusterMemberEntry) -> Option<Finding> {
        let Some(CopyDoubt::Gap(data)) = self.observer.copy_doubt(member) else {
            return None;
        };

        let name = &member.name;
        let message = format!("{name} lacks {data}, which would be lost if it took over");
        let fix = "keep the other servers running, and see \"A copy with a gap\" in chronik.md";
        Some(Finding::problem(
            &Code::CopyIncomplete,
            Some(name),
            message,
            Some(fix),
        ))
    }

    /// Returns why writes fail, if they do.
    fn outage(&self) -> Option<Finding> {
        let Observer {
            inputs,
            evidence,
            progress,
        } = self.observer;
        if evidence.writes == WriteCheck::Committed {
            return None;
        }
        if let WriteCheck::Refused { problem, fix } = &evidence.writes {
            let message = format!("the cluster refuses writes: {problem}");
            return Some(Finding::problem(
                &Code::WritesFailing,
                None,
                message,
                Some(fix),
            ));
        }

        let fix = "check that a majority of the voters is running, can reach each other and can \
                   write to disk";
        if !inputs.has_leader() {
            let message = "the cluster has no leader".to_owned();
            return Some(Finding::problem(&Code::NoLeader, None, message, Some(fix)));
        }

        // If writes cannot be checked, they are assumed to work while a majority of the voters may be up.
        let possibly_up = self
            .observation
            .voters()
            .filter(|(id, voter)| voter.is_up() || progress.state(id) == MemberState::Unknown);
        let may_have_majority = possibly_up.count() > self.observation.voters().count() / 2;
        if evidence.writes == WriteCheck::Unknown && may_have_majority {
            return None;
        }

        let message = "writes do not reach a majority of the voters".to_owned();
        Some(Finding::problem(
            &Code::WritesFailing,
            None,
            message,
            Some(fix),
        ))
    }

    /// Returns why a member is not current. Only a voter's fault degrades the cluster. Unless its data volume is
    /// missing, there is no finding for a learner in maintenance, or for a voter that is down, whose state in the
    /// verdict says so.
    fn member_fault(&self, id: &ServerId, member: &ClusterMemberEntry) -> Option<Finding> {
        let Observer {
            inputs, progress, ..
        } = self.observer;
        let state = progress.reported_state(id, inputs);
        if state == MemberState::Current {
            return None;
        }

        let name = &member.name;
        let fault = |code: &Code, message: String, fix: String| {
            Some(Finding {
                degrades: member.is_voter,
                ..Finding::problem(code, Some(name), message, Some(&fix))
            })
        };

        let host = member.node.and_then(|node| self.observer.host(node));
        if host.is_some_and(|host| host.is_volume_missing) {
            return fault(
                &Code::VolumeMissing,
                format!("the data volume of {name} is not mounted"),
                format!("mount it on {name}; the server then starts by itself"),
            );
        }

        let check = format!("check the disk, the network and the server's log on {name}");
        if !member.is_voter {
            if self.observation.facts.is_in_maintenance(member) {
                return None;
            }
            return fault(
                &Code::SpareNotReady,
                format!(
                    "learner {name} is not keeping up with the leader, so it cannot replace a voter"
                ),
                format!("if this persists, {check}"),
            );
        }

        match state {
            MemberState::Current | MemberState::Down => None,
            MemberState::Stalled => fault(
                &Code::VoterStalled,
                format!("the server of {name} responds, but does not replicate"),
                check,
            ),
            MemberState::Behind => fault(
                &Code::VoterBehind,
                format!("the server of {name} lags behind the leader"),
                format!("if this persists, {check}"),
            ),
            MemberState::Unverified | MemberState::Unknown => fault(
                &Code::VoterUnverified,
                format!("cannot confirm that the server of {name} replicates"),
                format!("if this persists, read the logs of the agent and the server on {name}"),
            ),
        }
    }

    /// Returns a note on why a voter that is down or stalled is not being replaced. There is none if nothing blocks the
    /// repair, or if maintenance explains its absence. Unless its data is the reason, there is also none if repair is
    /// disabled, the quorum is lost, or the voter has yet to start.
    fn obstacle(&self, id: &ServerId, voter: &ClusterMemberEntry) -> Option<Finding> {
        let Observer {
            inputs, progress, ..
        } = self.observer;
        let state = progress.reported_state(id, inputs);
        let has_failed = matches!(state, MemberState::Down | MemberState::Stalled);
        if !has_failed || self.is_expected_back(voter) {
            return None;
        }

        // The voter's data is given as the reason only if there is a leader. Without one, nothing is removed anyway,
        // and the server may be unable to say where the data is.
        let name = &voter.name;
        if inputs.has_leader()
            && let Some(hold) = self.decider.data_hold(id, self.observation, inputs.now)
        {
            return Some(kept_for_data(name, &hold));
        }

        let why = self.decider.obstacle(id, self.observation, inputs.now)?;
        let message = format!("{name} is not being replaced, because {why}");
        Some(Finding::problem(&Code::RepairBlocked, Some(name), message, None).into_remark())
    }

    /// Returns true if a voter is in maintenance, and nothing need be said about its replacement.
    ///
    /// With a pinned placement, a replacement may need an operator even after the turn. That is reported as soon as the
    /// holder's agent or data is gone.
    fn is_expected_back(&self, voter: &ClusterMemberEntry) -> bool {
        let agent = voter
            .node
            .and_then(|node| self.observation.agents.get(&node));
        let is_intact =
            agent.is_some_and(|agent| agent.is_alive() && agent.server != AgentServerState::Lost);
        let may_need_takeover = self.observer.evidence.placement.is_pinned && !is_intact;
        self.observation.facts.is_in_maintenance(voter) && !may_need_takeover
    }

    /// Notes, before any host has failed, why `--auto-replace` could not replace it.
    fn auto_replace_obstacle(&self) -> Option<Finding> {
        let now = self.observer.inputs.now;
        let unmet = self.decider.auto_replace_obstacle(self.observation, now)?;
        Some(NoReplacement::Takeover(unmet).finding())
    }

    /// Returns the names of the voters that are down and for which `voters replace` would be carried out now, so that
    /// the status advises that command only for them. Returns `None` if there are none, or no agent can make changes.
    fn replaceable(&self) -> Option<Vec<String>> {
        let Observer {
            inputs, progress, ..
        } = self.observer;
        if self.is_stuck || !inputs.has_leader() || inputs.server.abilities.changes.is_none() {
            return None;
        }

        let mut names = Vec::new();
        for (id, voter) in self.observation.voters() {
            if progress.reported_state(id, inputs) != MemberState::Down {
                continue;
            }

            // A request updates the decider's timers, so a copy evaluates it.
            let request = OperatorRequest::Replace(id.clone());
            let result = self
                .decider
                .clone()
                .request(&request, self.observation, inputs.now);
            // Any other result is a hold, a refusal, a wait, or a request that is already fulfilled.
            if matches!(result, Ok(Ok(RequestEvaluation::Does(_)))) {
                names.push(voter.name.clone());
            }
        }

        if names.is_empty() { None } else { Some(names) }
    }

    /// Returns the names of the servers that are learners or wait to be added, if their agents are alive.
    fn joiners(&self) -> Vec<&str> {
        let mut names = Vec::new();
        for (node, agent) in &self.observation.agents {
            let is_joining = match self.observation.member_of(*node) {
                Some((_, member)) => !member.is_voter,
                // `Waiting` is a server that was told to join, and `Lost` one that has lost its data.
                None => matches!(
                    agent.server,
                    AgentServerState::Waiting | AgentServerState::Lost
                ),
            };
            if is_joining && agent.is_alive() {
                names.push(agent.name.as_str());
            }
        }
        names
    }

    /// Returns the finding that the leader has no working agent, if no other agent can take over the changes either.
    fn unmanaged_leader(&self) -> Option<Finding> {
        if !self.is_stuck {
            return None;
        }

        let leader = self.observer.inputs.server.leader.as_ref()?;
        let name = &self.observation.list.members.get(leader)?.name;
        let message = format!(
            "the leader, {name}, has no working agent, and no other agent can change the members"
        );
        let fix = format!("start the agent on {name}, with --server");
        Some(Finding::problem(
            &Code::LeaderAgentDown,
            Some(name),
            message,
            Some(&fix),
        ))
    }

    /// Reports a cluster that has fewer voters than desired, or has `--voters 1` although it has hosts for three.
    /// Returns `None` otherwise, and if the desired number is unknown.
    fn size(&self) -> Option<Finding> {
        let voters = self.observation.voters().count();
        let desired = self.desired_voters()?;
        if voters < desired {
            let message = format!("the cluster has {voters} of its {desired} voters");
            let fix = self.growth_advice(desired - voters);
            return Some(Finding::problem(
                &Code::BelowTarget,
                None,
                message,
                Some(&fix),
            ));
        }

        let is_limited_to_one = self.observer.inputs.desired.voters.is_some() && desired == 1;
        let agents = self.observation.agents.values();
        // Only a live agent that has reported the state of its server counts as a host.
        let servers =
            agents.filter(|agent| agent.is_alive() && agent.server != AgentServerState::Unknown);
        if !is_limited_to_one || servers.count() < 3 {
            return None;
        }

        let message = "with --voters 1 the cluster tolerates no failure, although it has hosts for \
                       three voters";
        let fix = "set --voters 3 on every agent, unless one voter is intended";
        Some(Finding::problem(
            &Code::SingleVoter,
            None,
            message.to_owned(),
            Some(fix),
        ))
    }

    /// Returns `--voters`. Without it, returns the recorded number of voters, rounded down to an odd one.
    fn desired_voters(&self) -> Option<usize> {
        let inputs = self.observer.inputs;
        if let Some(voters) = inputs.desired.voters {
            return Some(voters.get());
        }

        // An even size tolerates no more failures than the odd one below it.
        let recorded = intent::recorded_size(inputs)?;
        if recorded.is_multiple_of(2) {
            recorded.checked_sub(1)
        } else {
            Some(recorded)
        }
    }

    /// Returns the fix for a cluster that lacks `missing` voters, which is at least one. Every host shows the same
    /// advice, so it must also make sense on the host that it names.
    fn growth_advice(&self, missing: usize) -> String {
        // Without learners, a second voter is never added automatically, because writes pause until it runs.
        if let Some(name) = self.second_voter() {
            let command = Suggestion::AddVoter(name);
            return format!("run {command}; writes pause until its server has started");
        }

        let no_step = None;
        let (_, holds) = self
            .decider
            .waits(no_step, self.observation, self.observer.inputs.now);
        // A hold, such as a lack of disk space, keeps out a server that is ready to join, so it is the thing to fix.
        let held = holds
            .iter()
            .find_map(|(node, hold)| Some((&self.observation.agents.get(node)?.name, hold)));
        if let Some((name, hold)) = held {
            return format!("{name} is waiting to join, because {hold}");
        }

        let joiners = self.joiners();
        if joiners.len() >= missing {
            return format!(
                "enough hosts are joining; if this persists, read the server's log on {}",
                joiners[0]
            );
        }
        "start another host with an agent and a server, or set --voters to the size that you want"
            .to_owned()
    }

    /// Returns the name of a server that waits for an operator to add it as the second voter of a cluster whose kind of
    /// server has no learners. Of several, it returns the first in alphabetical order.
    fn second_voter(&self) -> Option<&str> {
        let inputs = self.observer.inputs;
        let can_change_members = inputs.server.abilities.changes.is_some();
        if !can_change_members {
            return None;
        }

        let no_step = None;
        let (outcome, _) = self.decider.waits(no_step, self.observation, inputs.now);
        outcome
            .waits
            .iter()
            .filter(|(_, reason)| **reason == MembershipWaitReason::SingleVoter)
            .filter_map(|(node, _)| self.observation.agents.get(node))
            .map(|agent| agent.name.as_str())
            .min()
    }

    /// Notes a scale-down or a move between zones that is planned, or that the data prevents.
    fn layout(&self) -> Option<Finding> {
        let now = self.observer.inputs.now;
        if let Some((voter, hold)) = self.decider.layout_hold(self.observation, now) {
            return Some(kept_for_data(&voter, &hold));
        }

        let (member, cause) = self.next?.candidate.removes.as_ref()?;
        // A repair needs no note here, because the member's state and the next step describe it.
        if !cause.is_layout_change() {
            return None;
        }

        let message = if *cause == RepairCause::ScaleDown {
            "the cluster has more voters than --voters"
        } else {
            "the voters are not spread evenly across datacenters or zones"
        };
        let code = Code::named(cause.code());
        Some(Finding::problem(&code, Some(&member.name), message.to_owned(), None).into_remark())
    }

    /// Describes the removal or replacement that is due first, and why it waits longer than usual.
    fn next_step(&self) -> Option<NextStep> {
        let Scheduled { candidate, due, .. } = self.next?;
        let (member, cause) = candidate.removes.as_ref()?;

        let action = match &candidate.replacement {
            // The member's own host is the replacement: its server joins again without its data.
            Some(replacement) if *replacement == member.name => {
                format!("add {member} again as a new member")
            }
            Some(replacement) => format!("replace {member} with {replacement}"),
            None => format!("remove {member}"),
        };
        // `Long` is the whole of `--replace-failed`, and carries its reason. `Extended` is a multiple of that time.
        let delay = match candidate.wait {
            Timeout::None | Timeout::Short(_) => None,
            Timeout::Long(why) => Some(why.to_owned()),
            Timeout::Extended => {
                Some("another voter is down or missing, which suggests a bad rollout".to_owned())
            }
        };

        let due_in_ms = millis(due.saturating_duration_since(self.observer.inputs.now));
        Some(NextStep {
            member: member.name.clone(),
            action,
            cause: cause.code().to_owned(),
            due_in_ms,
            delay,
        })
    }
}
