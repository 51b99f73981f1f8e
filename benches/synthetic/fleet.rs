//! Builds a bootstrapped fleet around one agent, and sends it the fleet's traffic.
//!
//! Real voters bootstrap with the agent, and synthetic peers then take their places. The other peers sign copies of
//! the agent's own metadata, so their records have whatever a real member announces.

use std::{cell::RefCell, net::SocketAddr, rc::Rc, time::Duration};

use chronik_core::{
    gossip::{self, Timing},
    membership::Metadata,
    wire::Key,
};
use rand::{SeedableRng as _, rngs::StdRng};
use tokio::{task::spawn_local, time::interval};

use super::{
    messages::{AgentState, KEY, MemberUpdate, WirePeer, read_variant, request, status},
    peer::{FleetView, SyntheticPeer, call},
};
use crate::{
    support::{
        cluster::{addrs, loopback, start},
        process::{AgentProcess, TestDir},
        wait::poll_until,
    },
    wire::{
        envelope::EnvelopeBuilder,
        frames::{self, FakeNode},
    },
};

pub(crate) const CHANGES_PER_SECOND: u32 = 10;
/// The values of the tag `release` before and after a change.
const OLD_RELEASE: &str = "web-1.41.0";
pub(crate) const NEW_RELEASE: &str = "web-1.42.0";
const ZONES: [&str; 3] = ["eu-central-1a", "eu-central-1b", "eu-central-1c"];
const VOTERS: usize = 3;
/// Not the default port, because the peers' addresses may overlap with those of running tests.
const PEER_PORT: u16 = 7956;
/// The agent verifies at most 128 signatures per frame.
const RECORDS_PER_FRAME: usize = 100;
const MAX_ATTEMPTS: u32 = 5;
/// A relayed record arrives from both neighbours and from one random member.
const COPIES_PER_CHANGE: usize = 3;
const UPDATES_PER_DATAGRAM: usize = 33;
/// Number of datagrams that each member sends, and on average receives, in a round of gossip.
const GOSSIP_FANOUT: u32 = 3;

/// Whether the measured agent is one of the voters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AgentRole {
    Voter,
    NonVoter,
}

/// Every member but the agent.
pub(crate) struct Fleet {
    /// The peers of `nodes`, in the same order, and then the voters.
    peers: Vec<Rc<SyntheticPeer>>,
    nodes: Vec<FakeNode>,
    template: Metadata,
}

impl Fleet {
    /// Starts an agent and its peers, `size` members in all. Until [`Self::join`], the agent knows only the voters.
    pub(crate) async fn start(
        size: usize,
        role: AgentRole,
        agent_flags: &[&str],
    ) -> (AgentProcess, Self) {
        let mut rng = StdRng::seed_from_u64(1);
        let addr = SocketAddr::from((loopback(), 7946));
        let (agent, voters) = bootstrap(addr, role, agent_flags);
        let (state, template) = settled_state(addr, &mut rng).await;
        let view = Rc::new(FleetView {
            agent: WirePeer::new(&state.sender),
            silent: RefCell::default(),
        });

        let mut nodes = Vec::new();
        let mut peers = Vec::new();
        for _ in voters.len() + 1..size {
            let mut node = FakeNode::new(&mut rng, (loopback(), PEER_PORT).into());
            node.epoch = view.agent.epoch();
            peers.push(
                SyntheticPeer::start(WirePeer::new(&node.peer()), view.clone(), &mut rng).await,
            );
            nodes.push(node);
        }

        // Nobody may find a voter's port closed.
        for process in voters.iter().chain([&agent]) {
            process.signal("STOP");
        }
        drop(voters);
        for member in state.members.chunks(MemberUpdate::LEN).map(WirePeer::new) {
            if member != view.agent {
                peers.push(SyntheticPeer::start(member, view.clone(), &mut rng).await);
            }
        }
        agent.signal("CONT");

        (
            agent,
            Self {
                peers,
                nodes,
                template,
            },
        )
    }

    /// Returns the number of peers that do not vote.
    pub(crate) fn generated_count(&self) -> usize {
        self.nodes.len()
    }

    /// Sends the agent all records, and starts probing it.
    pub(crate) async fn join(&self) {
        let numbers = Vec::from_iter(0..self.nodes.len());
        for batch in numbers.chunks(RECORDS_PER_FRAME) {
            let mut members = Vec::new();
            let mut records = Vec::new();
            for &number in batch {
                members.extend(self.peers[number].update(status::ALIVE));
                records.push(self.nodes[number].record(1, &self.metadata(number, OLD_RELEASE)));
                // Signing a whole batch would delay the answers to probes.
                tokio::task::yield_now().await;
            }

            let sender = &self.peers[batch[0]];
            let state = checked(frames::state(&sender.identity.0, &members, &[], &records));
            let entries = frames::variant(request::SYNC_ENTRIES, &[state, frames::bytes(&[])]);
            // An agent that is short of CPU can time out, and closes the connection.
            let mut attempts = 1;
            while let Err(error) = sender.request(&entries).await {
                assert!(
                    attempts < MAX_ATTEMPTS,
                    "the agent takes no records: {error}"
                );
                attempts += 1;
            }

            // An agent that has run for long keeps a replay window and a coordinate for every member.
            for &number in batch {
                self.peers[number].ping().await;
            }
        }

        spawn_local(probe_in_turn(self.peers.clone()));
    }

    /// Gossips `count` tag changes, each of the next peer.
    pub(crate) async fn change_tags(&self, count: usize) {
        let mut ticks = interval(Duration::from_secs(1) / CHANGES_PER_SECOND);
        let numbers = (0..self.nodes.len()).cycle().take(count);
        for (version, number) in (2..).zip(numbers) {
            ticks.tick().await;
            let items = [self.nodes[number].rumour(version, &self.metadata(number, NEW_RELEASE))];
            for sender in &self.peers[..COPIES_PER_CHANGE] {
                sender.gossip(&[], &items).await;
            }
        }
    }

    /// Pings the agent from one peer, and returns the time until its ack.
    pub(crate) async fn round_trip(&self) -> Duration {
        self.peers[0].round_trip().await
    }

    /// Silences every third peer, including at most one voter, and returns their number.
    pub(crate) fn silence_zone(&self) -> usize {
        for peer in self.peers.iter().step_by(ZONES.len()) {
            peer.silence();
        }
        self.peers.len().div_ceil(ZONES.len())
    }

    /// Has the survivors declare the silent peers failed, at the full rate of gossip. Never returns.
    pub(crate) async fn gossip_failures(&self) {
        let (silent, survivors): (Vec<_>, Vec<_>) =
            self.peers.iter().partition(|peer| peer.is_silent());
        let updates: Vec<_> = silent
            .iter()
            .map(|peer| peer.update(status::DOWN))
            .collect();

        let mut ticks = interval(Timing::LAN.gossip_period / GOSSIP_FANOUT);
        let batches = updates.chunks(UPDATES_PER_DATAGRAM).cycle();
        for (sender, batch) in survivors.iter().cycle().zip(batches) {
            ticks.tick().await;
            sender.gossip(batch, &[]).await;
        }
    }

    /// Encodes the metadata of a web server on EC2.
    fn metadata(&self, number: usize, release: &str) -> Vec<u8> {
        let ip = self.nodes[number].addr.ip().to_string();
        let mut metadata = self.template.clone();
        metadata.name = format!("ip-{}.eu-central-1.compute.internal", ip.replace('.', "-"))
            .parse()
            .unwrap();
        metadata
            .endpoints
            .insert("web".parse().unwrap(), format!("{ip}:8080"));

        let tags = [
            ("zone", ZONES[number % ZONES.len()]),
            ("env", "production"),
            ("release", release),
            ("chronik.instance", &format!("aws:i-{number:017x}")),
            ("chronik.seeds", "5f3a9c1e"),
        ];
        for (key, value) in tags {
            metadata.tags.insert(key.parse().unwrap(), value.to_owned());
        }

        let agent_version = frames::text(env!("CARGO_PKG_VERSION"));
        with_field(gossip::encode(&metadata).unwrap(), 14, &agent_version)
    }
}

/// Starts an agent at `addr` and the voters, and waits for their quorum.
fn bootstrap(
    addr: SocketAddr,
    role: AgentRole,
    agent_flags: &[&str],
) -> (AgentProcess, Vec<AgentProcess>) {
    let dir = TestDir::new();
    let key = dir.private_file("key", &Key::new(KEY.into()).to_text());
    let (voter_addrs, seeds) = addrs(VOTERS - usize::from(role == AgentRole::Voter));
    let flags = [
        "--retry-join",
        &seeds,
        "--encrypt-key-file",
        &key,
        "--endpoint=web=:8080",
        "--log-level=info",
    ];

    let expect = format!("--bootstrap-expect={VOTERS}");
    let mut voter_flags = [&flags[..], &[&expect]].concat();
    if role == AgentRole::NonVoter {
        voter_flags.push("--replace-voters");
    }
    let voters: Vec<_> = voter_addrs
        .iter()
        .map(|ip| start(&format!("voter-{ip}"), ip, &voter_flags))
        .collect();

    let role_flags = match role {
        AgentRole::Voter => &voter_flags[..],
        AgentRole::NonVoter => {
            voters.iter().for_each(wait_for_quorum);
            &flags[..]
        }
    };
    let bind = format!("--bind={addr}");
    let agent = AgentProcess::launch(
        dir,
        &[role_flags, agent_flags, &[&bind, "--node-name=measured"]].concat(),
    );
    wait_for_quorum(&agent);
    (agent, voters)
}

fn wait_for_quorum(agent: &AgentProcess) {
    poll_until(Duration::from_secs(60), || {
        let quorum = agent.get("/v1/quorum");
        if quorum.json()["has_quorum"] == true {
            Ok(())
        } else {
            Err(quorum.body)
        }
    });
}

/// Returns the state of the agent at `addr` and its own metadata, once no member's has changed for two seconds.
async fn settled_state(addr: SocketAddr, rng: &mut StdRng) -> (AgentState, Metadata) {
    // The agent replies to a sender without a record, but does not add it as a member.
    let sender = FakeNode::new(rng, (loopback(), PEER_PORT).into());
    let query = frames::variant(
        request::EXCHANGE,
        &[checked(frames::state(&sender.peer(), &[], &[], &[]))],
    );
    let envelopes = EnvelopeBuilder::new(rng, Some(KEY)).into();

    let mut ticks = interval(Duration::from_secs(2));
    let mut previous = Vec::new();
    for _ in 0..30 {
        ticks.tick().await;
        let reply = call(sender.addr, addr, &envelopes, &query).await.unwrap();
        let (_, mut fields) = read_variant(&reply);
        let state: AgentState = fields.decode().unwrap();

        if state.records == previous {
            let own = state
                .records
                .iter()
                .find(|record| WirePeer::new(&record.owner).addr() == addr);
            let metadata = gossip::decode(&own.unwrap().metadata).unwrap();
            assert!(metadata.bootstrap.cluster_id.is_some(), "{metadata:?}");
            return (state, metadata);
        }
        previous = state.records;
    }
    panic!("the members' metadata keeps changing");
}

/// Probes the agent once per period, as the fleet's schedule does.
async fn probe_in_turn(peers: Vec<Rc<SyntheticPeer>>) {
    let mut ticks = interval(Timing::LAN.probe_period);
    for peer in peers.iter().cycle() {
        ticks.tick().await;
        if !peer.is_silent() {
            peer.ping().await;
        }
    }
}

/// Marks a state as coming from a sender that has identified its recipient.
fn checked(state: Vec<u8>) -> Vec<u8> {
    with_field(state, 7, &minicbor::to_vec(false).unwrap())
}

/// Appends a field to a CBOR map that is short enough to have its length in the first byte.
fn with_field(mut map: Vec<u8>, key: u64, value: &[u8]) -> Vec<u8> {
    map[0] += 1;
    map.extend(frames::number(0, key));
    map.extend(value);
    map
}
