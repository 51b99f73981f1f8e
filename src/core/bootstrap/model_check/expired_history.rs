//! Checks that a replaced voter cannot start on its data, or bootstrap, when it returns after its reports have expired.
//!
//! The host returns with any combination of its agent's state and its server's data: as it left them, reverted to a
//! snapshot, or wiped. The search tries every order of its server's report, the voters' responses and a restart of its
//! agent. Expiry changes nothing until the first response, so the property applies from then on.

use crate::{
    bootstrap::{
        BootstrapRecord, Decision, DirectiveScope, ReplicatedState, ServerReport,
        expiry::fixture::{
            Agent, CLUSTER, Deployment, STARTS_AS_LEARNER, STARTS_AS_VOTER, Stage, Turnover,
            empty_server, server_with_data,
        },
        fixture::{id, key, name},
        replicated::{checkpoint::Checkpoint, signed_server_report::ListVersion},
    },
    state_search::StateSearch,
};

/// The scope of an operator's commands with and without a gossip encryption key.
const WITH_GOSSIP_KEY: DirectiveScope = DirectiveScope::Everywhere;
const WITHOUT_GOSSIP_KEY: DirectiveScope = DirectiveScope::Here;

const FOUNDER: usize = 1;
const LATER_VOTER: usize = 6;
/// The number of the key that an agent generates after it has lost its state.
const NEW_KEY: usize = 200;

/// A replaced voter returns after its reports have expired, with intact, reverted or wiped disks. With a gossip
/// key, no order of events lets it start as a voter or on its old data once a voter has responded.
#[test]
fn former_voter_cannot_start_with_a_key() {
    let no_mutant = None;

    // Either every voter is replaced in turn, or all but the leader.
    for turnover in [Turnover::Everyone, Turnover::AroundLeader] {
        let deployment = deployment_with_expired_reports(WITH_GOSSIP_KEY, turnover);

        let violation = find_violation_by_returning_voter(&deployment, no_mutant);

        assert_eq!(violation, None, "{turnover:?}");
    }
}

/// A replaced voter returns after its reports have expired, with intact, reverted or wiped disks. Even without a
/// gossip key, no order of events lets it start as a voter or on its old data once a voter has responded.
#[test]
fn former_voter_cannot_start_without_a_key() {
    let no_mutant = None;

    // Either every voter is replaced in turn, or all but the leader.
    for turnover in [Turnover::Everyone, Turnover::AroundLeader] {
        let deployment = deployment_with_expired_reports(WITHOUT_GOSSIP_KEY, turnover);

        let violation = find_violation_by_returning_voter(&deployment, no_mutant);

        assert_eq!(violation, None, "{turnover:?}");
    }
}

/// A replaced voter returns after its reports have expired. The checkpoint that stands in for them names the last
/// expired voter list. Without that, the voter cannot tell how old its data is, and wrongly joins with it.
#[test]
fn mutant_that_forgets_how_far_the_history_has_expired_is_caught() {
    let deployment = deployment_with_expired_reports(WITH_GOSSIP_KEY, Turnover::Everyone);

    let violation = find_violation_by_returning_voter(
        &deployment,
        Some(Mutant::CheckpointOmitsLastExpiredList),
    );

    assert!(violation.unwrap().starts_with("joins with its old data"));
}

/// A replaced voter returns without a gossip key. If it reads only the founders' lists, it misses its removal.
#[test]
fn mutant_that_ignores_unverified_lists_is_caught() {
    let deployment = deployment_with_expired_reports(WITHOUT_GOSSIP_KEY, Turnover::Everyone);

    let violation =
        find_violation_by_returning_voter(&deployment, Some(Mutant::ReadsOnlyListsOfFounders));

    assert!(violation.unwrap().starts_with("starts as a voter"));
}

/// A replaced voter returns after the reports that lead from the founders to the current voters have expired. A
/// checkpoint normally bridges that gap. Without it, the voter cannot trust the current voter list.
#[test]
fn mutant_without_a_checkpoint_is_caught() {
    let deployment = deployment_with_expired_reports(WITH_GOSSIP_KEY, Turnover::Everyone);

    let violation = find_violation_by_returning_voter(&deployment, Some(Mutant::NoCheckpoint));

    assert!(violation.unwrap().starts_with("never learns the voters"));
}

/// A rule that is left out, by hiding its input from the returning host.
#[derive(Debug, Clone, Copy)]
enum Mutant {
    NoCheckpoint,
    CheckpointOmitsLastExpiredList,
    ReadsOnlyListsOfFounders,
}

/// What a host has when it returns.
#[derive(Debug, Clone)]
struct Return {
    host: usize,
    /// `None` if the agent's state was wiped.
    agent_state: Option<Stage>,
    server: ServerReport,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Step {
    ServerReports,
    NextVoterResponds,
    AgentRestarts,
}

/// Each step, with the number of times that it occurs in a run.
const STEPS: [(Step, usize); 3] = [
    (Step::ServerReports, 1),
    (Step::NextVoterResponds, 3),
    (Step::AgentRestarts, 1),
];

fn deployment_with_expired_reports(scope: DirectiveScope, turnover: Turnover) -> Deployment {
    let mut deployment = Deployment::start(scope, turnover);
    deployment.replace_voters(30);

    let longest_serving = &deployment.agents[0];
    assert!(
        !longest_serving
            .state()
            .reports
            .contains_key(&id(LATER_VOTER))
    );
    deployment
}

fn find_violation_by_returning_voter(
    deployment: &Deployment,
    mutant: Option<Mutant>,
) -> Option<String> {
    let agents = deployment.agents.iter();
    let responses = Vec::from_iter(agents.map(|voter| (voter.host, response_of(voter, mutant))));

    for case in returns() {
        for steps in interleavings() {
            if let Err(violation) = run(deployment, &responses, &case, &steps) {
                return Some(format!("{violation}: {case:?} after {steps:?}"));
            }
        }
    }
    None
}

fn returns() -> Vec<Return> {
    let agent_states = [
        Some(Stage::Voter),
        Some(Stage::Learner),
        Some(Stage::Empty),
        None,
    ];

    let mut all = Vec::new();
    for host in [LATER_VOTER, FOUNDER] {
        // A server without a progress counter is not held back by the rollback guard.
        all.push(Return {
            host,
            agent_state: Some(Stage::Voter),
            server: server_with_data(host, None),
        });

        for agent_state in agent_states {
            let latest = server_with_data(host, Some(STARTS_AS_VOTER));
            let reverted = server_with_data(host, Some(STARTS_AS_LEARNER));
            for server in [latest, reverted, empty_server(host)] {
                all.push(Return {
                    host,
                    agent_state,
                    server,
                });
            }
        }
    }
    all
}

fn interleavings() -> Vec<Vec<Step>> {
    let mut search = StateSearch::new(Vec::new());
    let mut complete = Vec::new();

    while let Some(taken) = search.pop() {
        let mut is_complete = true;
        for (step, limit) in STEPS {
            if taken.iter().filter(|it| **it == step).count() < limit {
                search.push([&taken[..], &[step]].concat(), ());
                is_complete = false;
            }
        }
        if is_complete {
            complete.push(taken);
        }
    }
    complete
}

fn response_of(voter: &Agent, mutant: Option<Mutant>) -> ReplicatedState {
    let mut state = voter.state().clone();
    match mutant {
        None => {}
        Some(Mutant::NoCheckpoint) => Checkpoint::remove(&mut state, CLUSTER.id()),
        Some(Mutant::CheckpointOmitsLastExpiredList) => {
            let mut checkpoint = Checkpoint::of(&state, CLUSTER.id()).unwrap();
            checkpoint.expired_through = ListVersion::default();
            checkpoint.store(&mut state, &name(), CLUSTER.id());
        }
        Some(Mutant::ReadsOnlyListsOfFounders) => {
            state
                .reports
                .retain(|reporter, _| CLUSTER.founder(*reporter).is_some());
        }
    }
    state
}

fn run(
    deployment: &Deployment,
    responses: &[(usize, ReplicatedState)],
    case: &Return,
    steps: &[Step],
) -> Result<(), &'static str> {
    let start = |record| {
        let mut agent = Agent::restart(case.host, deployment.scope, record);
        agent.see(&deployment.hosts());
        agent
    };
    let mut agent = start(match case.agent_state {
        Some(stage) => deployment.snapshots[&(case.host, stage)].clone(),
        None => BootstrapRecord::empty(key(NEW_KEY)),
    });

    let mut has_reported = false;
    let mut responded = 0;
    for step in steps {
        match step {
            Step::ServerReports => has_reported = true,
            Step::AgentRestarts => agent = start(agent.record().clone()),
            Step::NextVoterResponds => {
                let (voter, state) = &responses[responded];
                agent.pull(*voter, state);
                responded += 1;
            }
        }
        if !has_reported {
            continue;
        }

        // A request to start is answered before its effects are saved.
        agent.machine.server_attests(case.server.clone(), agent.now);
        let first_answer = agent.machine.decision().clone();
        agent.save();
        if responded > 0 {
            check_decision(&first_answer, case)?;
            check_decision(agent.machine.decision(), case)?;
        }
    }

    // A restart has made the rollback guard wait again, which must not be all that holds the server back.
    for (voter, state) in responses {
        agent.pull(*voter, state);
    }
    check_decision(agent.machine.decision(), case)?;

    let has_key = deployment.scope == DirectiveScope::Everywhere;
    if has_key && agent.voters() != deployment.hosts() {
        return Err("never learns the voters");
    }
    let may_join = matches!(agent.machine.decision(), Decision::Join(_));
    if has_key && !case.server.has_state && !may_join {
        return Err("cannot join as a new member");
    }
    Ok(())
}

fn check_decision(decision: &Decision, case: &Return) -> Result<(), &'static str> {
    match decision {
        Decision::Bootstrap(_) | Decision::Resume(_) => Err("starts as a voter"),
        Decision::Join(group) if group.me.voter => Err("starts as a voter"),
        Decision::Join(_) if case.server.has_state => Err("joins with its old data"),
        Decision::Join(_) | Decision::Wait { .. } | Decision::Conflict(_) => Ok(()),
    }
}
