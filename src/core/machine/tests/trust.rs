//! Tests which members an agent without a gossip key trusts.

use super::*;
use crate::{
    discovery::{Listing, PollResult, ProviderTraits},
    gossip::FRESH_LISTING,
    membership::standing::{self, Standing},
    trust::{Credentials, TrustSettings},
};

const TRUSTED: Option<Standing> = None;
const IGNORED: Option<Standing> = Some(Standing::Ignored);
const REMEMBERED: Option<Standing> = Some(Standing::Remembered);

#[test]
fn nearby_address_is_trusted_only_while_no_provider_lists_all_hosts() {
    let settings = TrustSettings {
        named_networks: vec!["203.0.113.0/24".parse().unwrap()],
        own_networks: vec!["198.51.100.0/24".parse().unwrap()],
        ..TrustSettings::default()
    };

    for (ip, expected) in [
        ("203.0.113.1", [TRUSTED, TRUSTED]),
        ("198.51.100.1", [TRUSTED, IGNORED]),
        ("10.0.0.1", [TRUSTED, IGNORED]),
        ("::ffff:10.0.0.1", [TRUSTED, IGNORED]),
        ("127.0.0.1", [TRUSTED, IGNORED]),
        ("169.254.0.1", [TRUSTED, IGNORED]),
        ("100.64.0.1", [TRUSTED, IGNORED]),
        ("fd00::1", [TRUSTED, IGNORED]),
        ("fe80::1", [TRUSTED, IGNORED]),
        ("::1", [TRUSTED, IGNORED]),
        ("100.128.0.1", [IGNORED, IGNORED]),
        ("192.0.2.1", [IGNORED, IGNORED]),
        ("2001:db8::1", [IGNORED, IGNORED]),
    ] {
        let standings = [false, true].map(|has_inventory| {
            let mut agent = Agent::new(settings.clone());
            if has_inventory {
                agent.list(&[]);
            }
            let mut peer = agent.peer(1);
            peer.addr.set_ip(ip.parse().unwrap());
            Standing::of(&agent.admit(peer))
        });

        assert_eq!(standings, expected, "{ip}");
    }
}

#[test]
fn listed_member_is_vouched_for_and_is_remembered_once_it_is_unlisted() {
    let mut agent = Agent::listing(&[1]);
    assert_eq!(agent.standing(1), TRUSTED);
    assert_eq!(agent.standing(1), TRUSTED);
    assert_eq!(agent.trust.vouched(), id_list(&[1]));

    agent.now += SECOND;
    agent.list(&[]);
    assert_eq!(agent.review(&[1]), [id(1)]);
    assert_eq!(agent.standing(1), REMEMBERED);

    agent.trust.remove(id(1));
    assert!(agent.trust.trusts(id(1)));
}

#[test]
fn old_listing_counts_only_once_a_poll_repeats_it() {
    for (age, expected) in [(FRESH_LISTING - SECOND, TRUSTED), (FRESH_LISTING, IGNORED)] {
        let mut agent = Agent::listing(&[1]);
        agent.now += age;
        assert_eq!(agent.standing(1), expected);
        assert_eq!(agent.trust.refused(), None);

        agent.list(&[1]);
        assert_eq!(agent.standing(1), TRUSTED);
    }
}

#[test]
fn stranger_is_told_of_its_refusal_only_after_a_later_poll_and_while_it_runs() {
    let mut agent = Agent::listing(&[1]);
    agent.now += SECOND;
    assert_eq!(agent.standing(2), IGNORED);
    assert_eq!(agent.review(&[2]), []);
    assert_eq!(agent.trust.refused(), None);

    agent.list(&[1]);
    assert_eq!(agent.standing(2), IGNORED);
    assert_eq!(agent.trust.refused(), id_list(&[2]));

    agent.admit(member(2, MemberStatus::Failed, MAY_VOTE, agent.now));
    assert_eq!(agent.trust.refused(), None);

    agent.trust.remove(id(2));
    assert!(!agent.trust.trusts(id(2)));
}

#[test]
fn only_a_trusted_member_can_vouch_for_another() {
    for (voucher, expected) in [(1, TRUSTED), (2, IGNORED)] {
        let mut agent = Agent::listing(&[1]);
        agent.now += SECOND;
        let mut peer = agent.peer(voucher);
        let tags = &mut Arc::make_mut(&mut peer.metadata).tags;
        ReservedTag::Vouched.write(tags, id_list(&[3]).as_deref());

        agent.admit(peer);

        assert_eq!(agent.standing(3), expected);
        assert_eq!(agent.standing(4), IGNORED);
    }
}

#[test]
fn voter_and_member_from_before_a_restart_need_no_listing() {
    let mut agent = Agent::new(TrustSettings {
        remembered: vec![id(1)],
        ..TrustSettings::default()
    });
    agent.machine = machine_with_running_server(agent.now);
    establish_cluster_with_only_voter(&mut agent.machine, 2, agent.now);
    agent.list(&[]);

    let standings = [1, 2, 3].map(|number| agent.standing(number));

    assert_eq!(standings, [REMEMBERED, REMEMBERED, IGNORED]);
}

#[test]
fn members_are_stored_until_they_are_reaped() {
    let mut agent = Agent::new(TrustSettings {
        remembered: vec![id(4), id(1), id(3)],
        ..TrustSettings::default()
    });
    agent.list(&[2]);
    agent.admit(member(1, MemberStatus::Failed, MAY_VOTE, agent.now));
    agent.admit(agent.peer(5));
    assert_eq!(agent.trust.to_store(), [id(1), id(4), id(3)]);

    agent.admit(agent.peer(2));
    agent.trust.remove(id(1));
    assert_eq!(agent.trust.to_store(), [id(2), id(4), id(3)]);
}

#[test]
fn untrusted_member_loses_its_claims_but_still_counts_in_a_ballot() {
    let endpoint = ("web".parse().unwrap(), "10.0.0.2:80".to_owned());

    for (role, endpoints, standing, counts) in [
        (Role::Server, vec![], Standing::Ignored, true),
        (Role::Observer, vec![endpoint], Standing::Silenced, false),
        (Role::Observer, vec![], Standing::Reader, false),
    ] {
        let mut agent = Agent::listing(&[1]);
        let mut peer = member(2, MemberStatus::Alive, HAS_VOTED, agent.now);
        let claims = Arc::make_mut(&mut peer.metadata);
        claims.role = role;
        claims.endpoints = endpoints.into_iter().collect();
        claims.bootstrap.established = true;
        claims.bootstrap.cluster_id = Some([7; 16].into());
        claims.bootstrap.replicated_state = Some(5);
        ReservedTag::Successor.write(&mut claims.tags, Some("ready"));

        let mut expected = metadata("n2");
        expected.role = Role::Observer;
        expected.bootstrap.cluster_id = counts.then_some([7; 16].into());
        expected.bootstrap.replicated_state = Some(5);
        expected.bootstrap.may_vote = counts;
        expected.bootstrap.has_voted = counts;
        ReservedTag::Trust.write(&mut expected.tags, Some(standing.word()));
        assert_eq!(*agent.admit(peer).metadata, expected);
    }
}

struct Agent {
    trust: Trust,
    machine: Machine,
    now: Instant,
}

impl Agent {
    fn new(settings: TrustSettings) -> Self {
        let now = now();
        Self {
            trust: Trust::new(settings),
            machine: machine(now),
            now,
        }
    }

    fn listing(hosts: &[u8]) -> Self {
        let mut agent = Self::new(TrustSettings::default());
        agent.list(hosts);
        agent
    }

    /// Completes a poll of a provider that lists all hosts.
    fn list(&mut self, hosts: &[u8]) {
        let traits = ProviderTraits {
            is_inventory: true,
            ..ProviderTraits::default()
        };
        let listing = Listing {
            addrs: hosts.iter().copied().map(addr).collect(),
            ..Listing::default()
        };

        let mut provider = ProviderSeeds::new("test", String::new(), traits);
        provider.handle_poll(PollResult::Complete(listing), self.now);
        self.machine.set_providers(&[provider.into()], self.now);
    }

    fn peer(&self, number: u8) -> Member {
        member(number, MemberStatus::Alive, MAY_VOTE, self.now)
    }

    fn admit(&mut self, peer: Member) -> Member {
        self.trust.admit(peer, credentials(&self.machine), self.now)
    }

    fn standing(&mut self, number: u8) -> Option<Standing> {
        Standing::of(&self.admit(self.peer(number)))
    }

    /// Returns those of these members whose verdict has changed.
    fn review(&mut self, numbers: &[u8]) -> Vec<NodeId> {
        let peers = Vec::from_iter(numbers.iter().map(|number| self.peer(*number)));
        self.trust.request_review();
        self.trust
            .review(peers.iter(), credentials(&self.machine), self.now)
    }
}

fn credentials(machine: &Machine) -> Credentials<'_> {
    Credentials {
        gossip: &machine.gossip,
        discovery: &machine.seeds.discovery,
        peers: machine.bootstrap.peers(),
        cluster: machine.bootstrap.cluster(),
        may_found: true,
    }
}

fn id_list(numbers: &[u8]) -> Option<String> {
    standing::id_list(numbers.iter().copied().map(id))
}
