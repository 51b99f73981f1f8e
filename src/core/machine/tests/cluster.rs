//! Connects a few machines without delay or loss, and writes down what they answer about their seats.

use std::collections::BTreeMap;

use super::{
    transcript::{self, describe, describe_roster, describe_start, outcome},
    *,
};
use crate::{
    bootstrap::DataLoss,
    seats::{Asker, DataIdentity, NoPeers, Peers, PlannedStop, RecordAs, SeatReport, SeatsVersion},
};

/// Time in which every ballot ends, and a stopped agent is declared failed and can be replaced.
const SETTLING_TIME: Duration = Duration::from_secs(20);
/// The pause before a request is repeated during a ballot, and the number of repetitions.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
const RECHECKS: usize = 50;

/// What a server says about its data.
#[derive(Debug, Clone, Copy)]
pub(super) enum Data {
    Empty,
    /// It is empty, and is being started with this ordinal.
    Starting(u32),
    /// It has the data of this ordinal.
    Of(u32),
    Unidentified,
    OfOtherCluster,
}

/// The progress of the command that starts an empty server.
#[derive(Debug, Default)]
struct Launcher {
    agent: u8,
    peers: Option<Peers>,
    /// The version of the seats when its last request was refused.
    refused_at: Option<Option<SeatsVersion>>,
    is_done: bool,
}

/// Agent 1 is named `n1`, and runs on host 1. So does agent 11, which has a new state directory.
pub(super) struct Agents {
    pub(super) expect: u16,
    pub(super) participation: Participation,
    /// True if the agents that start from now on name their instances.
    pub(super) is_in_cloud: bool,
    pub(super) transcript: String,
    running: BTreeMap<u8, Machine>,
    records: BTreeMap<u8, NodeRecord>,
    successions: BTreeMap<u8, SuccessionRecord>,
    now: Instant,
    /// The last state in the transcript.
    shown: Vec<String>,
}

impl Agents {
    pub(super) fn new() -> Self {
        Self {
            expect: 3,
            participation: Participation::Voter,
            is_in_cloud: false,
            transcript: String::new(),
            running: BTreeMap::new(),
            records: BTreeMap::new(),
            successions: BTreeMap::new(),
            now: now(),
            shown: Vec::new(),
        }
    }

    pub(super) fn start(&mut self, agents: &[u8]) {
        for agent in agents {
            let machine = self.boot(*agent);
            self.running.insert(*agent, machine);
        }
        self.settle(format!("start {agents:?}"));
    }

    pub(super) fn stop(&mut self, agents: &[u8]) {
        self.running.retain(|agent, _| !agents.contains(agent));
        self.settle(format!("stop {agents:?}"));
    }

    pub(super) fn ask(&mut self, agent: u8, asker: Asker) {
        let now = self.now;
        let answer = match self.machine(agent).ask_for_peers(asker, now) {
            Err(NoPeers::Agreeing) => {
                self.after_ballot(agent, |machine, now| machine.retry_for_peers(asker, now))
            }
            answer => answer,
        };
        let request = transcript::request(asker);
        self.note(format!("{agent} {request}: {}", describe(answer)));
    }

    /// Requests `/v1/bootstrap`, as a server without a seat does.
    pub(super) fn ask_for_decision(&mut self, agent: u8) {
        let now = self.now;
        let decision = transcript::decision(&self.machine(agent).server_asks(None, now));
        self.note(format!("{agent} gets /v1/bootstrap: {decision}"));
    }

    /// Reports `data` and asks for the peers, as a launcher does.
    pub(super) fn report(&mut self, agent: u8, data: Data) {
        let answer = self.record_report(agent, data).and_then(|()| {
            self.after_ballot(agent, |machine, now| {
                machine.ask_for_peers(Asker::Launcher, now)
            })
        });
        self.note(format!("{agent} reports {data}: {}", describe(answer)));
    }

    pub(super) fn report_without_asking(&mut self, agent: u8, data: Data) {
        let result = self.record_report(agent, data);
        self.note(format!("{agent} only reports {data}: {}", outcome(result)));
    }

    /// Reports `data` under an id of the server's own, as one does that follows the decision.
    pub(super) fn report_with_id(&mut self, agent: u8, data: Data) {
        let report = ServerReport {
            server_id: empty_server_report(&format!("named-{agent}")).server_id,
            ..self.seat_report(agent, data).report
        };
        let now = self.now;
        self.machine(agent).server_attests(report, now);
        self.note(format!("{agent} reports {data} with an id"));
    }

    /// Sends a report once, and does not repeat it after the ballot.
    pub(super) fn abandon_report(&mut self, agent: u8, data: Data) {
        let report = self.seat_report(agent, data);
        let now = self.now;
        let result = self.machine(agent).check_report(report, now);
        self.note(format!("{agent} abandons {data}: {}", outcome(result)));
    }

    pub(super) fn refuse_directory(&mut self, agent: u8) {
        self.machine(agent).refuse_directory();
        self.note(format!("{agent} has another directory"));
    }

    pub(super) fn order_creation(&mut self, agent: u8, loss: DataLoss) {
        let now = self.now;
        let result = self.machine(agent).order_creation(loss, now);
        let result = outcome(result);
        let flag = match loss {
            DataLoss::Allowed => " --i-will-lose-data",
            DataLoss::Refused => "",
        };
        self.note(format!("{agent} runs `bootstrap create{flag}`: {result}"));
    }

    pub(super) fn set_planned_stop(&mut self, agent: u8, planned_stop: Option<PlannedStop>) {
        self.machine(agent).set_planned_stop(planned_stop);
        let plan = planned_stop.map_or("stay", transcript::stop);
        self.settle(format!("{agent} wants to {plan}"));
    }

    pub(super) fn hand_over(&mut self, agent: u8) {
        let is_possible = self.machine(agent).can_hand_over();
        self.machine(agent).begin_handover();
        self.settle(format!("{agent} hands over, possible {is_possible}"));
    }

    pub(super) fn replace(&mut self, voter: u8, successor: u8) {
        let request = SuccessionRequest {
            successor: id(successor),
            predecessor: Some(id(voter)),
            until: self.now + SETTLING_TIME,
        };
        self.machine(successor).request_succession(Some(request));
        self.settle(format!("replace {voter} with {successor}"));
    }

    pub(super) fn renew(&mut self, agent: u8) {
        let now = self.now;
        let result = self.machine(agent).renew_voters(now);
        let result = result.map_or_else(|error| error.to_string(), |it| format!("renewed {it}"));
        self.settle(format!("{agent} renews: {result}"));
    }

    pub(super) fn list_hosts(&mut self, hosts: &[u8]) {
        for machine in self.running.values_mut() {
            machine.set_seeds(hosts.iter().copied().map(addr), self.now);
        }
        self.note(format!("the providers list {hosts:?}"));
    }

    pub(super) fn announce(&mut self, agent: u8, tag: ReservedTag, value: Option<&str>) {
        let now = self.now;
        self.machine(agent).set_tag(tag, value, now);
        self.settle(format!("{agent} announces {}", value.unwrap_or("nothing")));
    }

    pub(super) fn roster(&self, agent: u8) -> &Roster {
        self.running[&agent].roster()
    }

    pub(super) fn wait(&mut self) {
        self.settle("wait".to_owned());
    }

    /// Starts three agents together, and a launcher on each as soon as they have met. A launcher repeats its request only
    /// after a change of the seats, as the API does. Returns the time until all servers may start, and their answers.
    pub(super) fn launch_together(&mut self) -> (Duration, Vec<Peers>) {
        let began = self.now;
        for agent in [1, 2, 3] {
            let machine = self.boot(agent);
            self.running.insert(agent, machine);
        }
        self.advance(SECOND / 2);

        let mut launchers = Vec::new();
        for agent in [1, 2, 3] {
            self.record_report(agent, Data::Empty).unwrap();
            launchers.push(Launcher {
                agent,
                ..Launcher::default()
            });
        }

        while !launchers.iter().all(|launcher| launcher.is_done) {
            assert!(self.now < began + SETTLING_TIME, "{launchers:?}");
            for launcher in launchers.iter_mut().filter(|launcher| !launcher.is_done) {
                self.advance_launcher(launcher);
            }
            self.advance(Duration::from_millis(1));
        }

        let answers = launchers.into_iter().filter_map(|launcher| launcher.peers);
        (self.now - began, answers.collect())
    }

    fn advance_launcher(&mut self, launcher: &mut Launcher) {
        let now = self.now;
        let agent = launcher.agent;
        let version = self.machine(agent).seats_version();
        if launcher.refused_at == Some(version) {
            return;
        }

        let result = match &launcher.peers {
            None => {
                let answer = self.machine(agent).ask_for_peers(Asker::Launcher, now);
                answer.map(|peers| launcher.peers = Some(peers))
            }
            Some(peers) => {
                let report = self.seat_report(agent, Data::Starting(peers.ordinal));
                let checked = self.machine(agent).check_report(report, now);
                checked.map(|_record_as| launcher.is_done = true)
            }
        };
        if let Err(reason) = result {
            assert!(reason.awaited().is_some(), "{reason}");
            launcher.refused_at = Some(version);
        }
    }

    fn boot(&mut self, agent: u8) -> Machine {
        let host = agent % 10;
        let expect = self.expect.try_into().unwrap();
        let metadata = Metadata {
            expect: Some(expect),
            ..metadata(&format!("n{host}"))
        };
        let record = self.records.entry(agent).or_insert_with(|| NodeRecord {
            epoch: Epoch(agent.into()),
            bootstrap: BootstrapRecord::empty(key(agent)),
        });
        record.epoch.0 += 1;

        let config = Config {
            cluster_name: "test".parse().unwrap(),
            role: Role::Server,
            name: metadata.name.clone(),
            addr: addr(host),
            endpoints: Endpoints::new(),
            zone: None,
            terms: Some(FounderExpectation::Count(expect)),
            admission: BootstrapPolicy::Found,
            entry: ServerJoinMethod::Free,
            directive_scope: DirectiveScope::Here,
            timing: BallotTiming::LAN,
        };
        let settings = Settings {
            cluster: config.cluster_name.clone(),
            timing: Timing::LAN,
            key: key(agent),
            addr: addr(host),
            epoch: record.epoch,
            former: None,
            metadata,
            cached: vec![],
            encryption: None,
            read_record: Record::read,
            seed: record.epoch.0,
        };
        let seed = record.epoch.0;
        let gossip = Gossip::new(settings, self.now).unwrap();
        let rng = StdRng::seed_from_u64(seed);

        let mut machine = Machine::new(gossip, config, record.clone(), rng, self.now);
        let stored = self.successions.get(&agent).cloned();
        machine.start_succession(self.participation, stored, seed, self.now);
        machine.set_replace_after(Some(Duration::from_hours(1)));
        machine.set_seeds([1, 2, 3].map(addr), self.now);
        machine.set_tag(ReservedTag::Checks, Some("db=passing,copy"), self.now);
        if self.is_in_cloud {
            let instance = format!("aws:i-{host}");
            machine.set_tag(ReservedTag::Instance, Some(&instance), self.now);
        }
        machine
    }

    fn machine(&mut self, agent: u8) -> &mut Machine {
        self.running.get_mut(&agent).unwrap()
    }

    fn seat_report(&self, agent: u8, data: Data) -> SeatReport {
        let cluster = self.running[&agent].bootstrap.cluster();
        let identity = match data {
            Data::Empty | Data::Unidentified => None,
            Data::Starting(ordinal) | Data::Of(ordinal) => Some((cluster.unwrap().id, ordinal)),
            Data::OfOtherCluster => Some(([9; 16].into(), 1)),
        };
        let has_state = !matches!(data, Data::Empty | Data::Starting(_));

        SeatReport {
            is_unnamed: true,
            report: ServerReport {
                has_state,
                cluster_id: cluster.filter(|_cluster| has_state).map(|it| it.id),
                once: true,
                ..empty_server_report(&format!("server-{}", agent % 10))
            },
            identity: identity.map(|(cluster_id, ordinal)| DataIdentity {
                cluster_id,
                ordinal,
            }),
            is_start: matches!(data, Data::Starting(_)),
        }
    }

    fn record_report(&mut self, agent: u8, data: Data) -> Result<(), NoPeers> {
        let seat_report = self.seat_report(agent, data);
        let record_as = self.after_ballot(agent, |machine, now| {
            machine.check_report(seat_report.clone(), now)
        })?;

        let now = self.now;
        match record_as {
            RecordAs::Start => _ = self.machine(agent).server_begins(seat_report.report, now),
            RecordAs::Report => self.machine(agent).server_attests(seat_report.report, now),
        }
        self.deliver();
        Ok(())
    }

    fn after_ballot<T>(
        &mut self,
        agent: u8,
        request: impl Fn(&mut Machine, Instant) -> Result<T, NoPeers>,
    ) -> Result<T, NoPeers> {
        for _ in 0..RECHECKS {
            let now = self.now;
            match request(self.machine(agent), now) {
                Err(NoPeers::Agreeing) => self.advance(RECHECK_INTERVAL),
                answer => return answer,
            }
        }
        Err(NoPeers::Agreeing)
    }

    fn settle(&mut self, step: String) {
        self.advance(SETTLING_TIME);
        self.note(step);
    }

    /// Writes down `step`, and those parts of the state that are new once gossip has spread it.
    fn note(&mut self, step: String) {
        self.advance(2 * SECOND);

        let mut holders = BTreeMap::<(usize, String), Vec<u8>>::new();
        for (agent, machine) in &self.running {
            let facts = describe_roster(machine.roster()).into_iter();
            for fact in facts.enumerate() {
                holders.entry(fact).or_default().push(*agent);
            }
        }
        let state = holders.into_iter().map(|((_, fact), agents)| {
            if agents.len() == self.running.len() {
                fact
            } else {
                format!("{fact} (on {agents:?})")
            }
        });
        let mut state = Vec::from_iter(state);
        for (agent, machine) in &mut self.running {
            let peers = machine.ask_for_peers(Asker::Observer, self.now);
            let start = describe_start(&machine.bootstrap_status().decision, peers);
            state.push(format!("start of {agent}: {start}"));
        }

        let mut text = step + "\n";
        let is_initial = |fact: &str| self.shown.is_empty() && fact.ends_with(": -");
        for fact in &state {
            if !self.shown.contains(fact) && !is_initial(fact) {
                text += &format!("    {fact}\n");
            }
        }
        self.shown = state;

        for agent in self.records.keys() {
            text = text.replace(&id(*agent).to_string(), &agent.to_string());
        }
        for cluster in self
            .running
            .values()
            .filter_map(|it| it.bootstrap.cluster())
        {
            text = text.replace(&cluster.id.to_string(), "ID");
        }
        self.transcript += &text;
    }

    fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        self.deliver();

        while self.now < end {
            let timeouts = self.running.values().filter_map(Machine::poll_timeout);
            let earliest = self.now + Duration::from_millis(1);
            self.now = timeouts.min().unwrap_or(end).max(earliest).min(end);

            for machine in self.running.values_mut() {
                machine.handle_timeout(self.now);
            }
            self.deliver();
        }
    }

    /// Completes all writes, and passes messages on until none is left.
    fn deliver(&mut self) {
        let agents = Vec::from_iter(self.running.keys().copied());
        loop {
            let sent: usize = agents.iter().map(|agent| self.drain(*agent)).sum();
            if sent == 0 {
                return;
            }
        }
    }

    /// Returns the number of messages that `agent` has sent.
    fn drain(&mut self, agent: u8) -> usize {
        let now = self.now;
        let machine = self.running.get_mut(&agent).unwrap();
        machine.handle_passed_checks(now, now);
        machine.finish_input(now);
        while let Some(save) = machine.poll_save_of(RecordKind::Node) {
            self.records.insert(agent, save.record());
            machine.saved(save, now);
        }
        while let Some(save) = machine.poll_save_of(RecordKind::Succession) {
            let record = save.succession_record().unwrap();
            self.successions.insert(agent, record);
            machine.saved(save, now);
        }

        let from = machine.me().addr();
        let datagrams = Vec::from_iter(std::iter::from_fn(|| machine.poll_transmit()));
        let dials = Vec::from_iter(std::iter::from_fn(|| machine.poll_dial()));
        for datagram in &datagrams {
            if let Some(peer) = self.machine_at(datagram.to) {
                peer.handle_datagram(from, &datagram.payload, now);
            }
        }
        for dial in &dials {
            let peer = self.machine_at(dial.to);
            let reply = peer.and_then(|it| it.handle_request(from, &mut dial.frame.to_vec(), now));
            let mut reply = reply.map(Vec::from);
            let reply = reply.as_deref_mut().ok_or(DialError::Refused);
            self.machine(agent).handle_reply(dial.exchange, reply, now);
        }
        datagrams.len() + dials.len()
    }

    fn machine_at(&mut self, addr: SocketAddr) -> Option<&mut Machine> {
        self.running.values_mut().find(|it| it.me().addr() == addr)
    }
}
