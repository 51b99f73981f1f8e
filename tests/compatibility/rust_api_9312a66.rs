//! Checks that code written against the Rust API of release 9312a66 still works. Covers each item that is kept only for
//! compatibility.
#![expect(deprecated, reason = "these are the deprecated items")]

use std::{
    any::type_name,
    collections::BTreeSet,
    hash::Hash,
    net::SocketAddr,
    num::NonZeroU16,
    panic::{RefUnwindSafe, UnwindSafe},
    time::{Duration, Instant},
};

use chronik_agent::{
    advertise, api,
    bootstrap::{
        self, Bootstrap, ClusterId, Decision, EstablishedReport, OverrideRefused, ReportRefused,
    },
    cli,
    config::{self, Config, Host, LogFormat, Profile, flags, flags::Options},
    counters,
    gossip::{self, Gossip},
    handle::{self, Handle, NotDone, Stopped, Unwritten},
    http,
    machine::Machine,
    membership,
    node::NodeId,
    snapshot, sockets, state_dir, transport,
    wire::{self, Key, Keyring},
};
use clap::ValueEnum;
use serde::{Serialize, de::DeserializeOwned};

use crate::support::process::TestDir;

macro_rules! assert_same_types {
    ($($old:ty = $new:ty),* $(,)?) => { $(assert_eq!(type_name::<$old>(), type_name::<$new>());)* };
}

/// Each pair is a path of release 9312a66 and the current path of the same type.
#[test]
fn moved_items_keep_their_old_paths() {
    assert_same_types!(
        api::Counters = counters::Counters,
        bootstrap::Record = bootstrap::FoundingRecord,
        bootstrap::Timing = bootstrap::BallotTiming,
        bootstrap::View = bootstrap::Sightings,
        cli::demo::DemoError = cli::DemoError,
        cli::exec::ExecError = cli::ExecError,
        cli::keys::KeyFault = cli::KeyFault,
        flags::Flag = config::Flag,
        gossip::FoundingNews = membership::FoundingNews,
        gossip::Metadata = membership::Metadata,
        gossip::Stranger = wire::Stranger,
        snapshot::Counters = counters::Counters,
        snapshot::Founding = bootstrap::Status,
        snapshot::KeyState = wire::KeyState,
        snapshot::MemberKeys = wire::MemberKeys,
        snapshot::Secrecy = wire::Secrecy,
        snapshot::Server = bootstrap::Server,
        state_dir::NodeRecord = bootstrap::NodeRecord,
        transport::BindError = sockets::BindError,
        transport::Datagrams = sockets::Datagrams,
        transport::Sockets = sockets::Sockets,
        wire::Stamp = wire::PacketId,
    );
}

/// Callers of release 9312a66 use these paths.
#[test]
fn moved_constants_and_functions_keep_their_old_paths() {
    assert_eq!(http::INDEX_HEADER, "x-chronik-index");
    assert_eq!(flags::variable("retry-join"), "CHRONIK_AGENT_RETRY_JOIN");
    assert!(flags::FLAGS.iter().any(|flag| flag.name == "retry-join"));
}

/// Callers of release 9312a66 use the path `transport::bind`. It must still compile, and return the address it bound.
#[tokio::test]
async fn the_gossip_sockets_are_bound_through_transport() {
    let sockets = transport::bind("127.0.0.1:0".parse().unwrap())
        .await
        .unwrap();
    assert_eq!(sockets.tcp.local_addr().unwrap(), sockets.addr);
}

/// Uses the configuration API as a caller of release 9312a66 did.
#[test]
fn a_configuration_is_built_from_flags_and_a_file_and_can_be_changed() {
    let dir = TestDir::new();
    let mut options = Options::from_flags([
        ("cluster", "blue"),
        ("state-dir", "state"),
        ("node-name", "a"),
    ]);
    options.config = Some(
        dir.file("agent.toml", "cluster = 'red'\nprofile = 'wan'\n")
            .into(),
    );
    let given: &flags::Given = options.get("cluster").unwrap();
    assert_eq!(&given.values[..], &["blue".to_owned()][..]);
    assert_eq!(given.origin, flags::Origin::Flag);

    let mut config = Config::load(
        options,
        &Host {
            variables: Vec::new(),
            ..Host::here()
        },
    )
    .unwrap();
    assert_eq!(config.cluster.as_str(), "blue", "a flag overrides the file");
    assert_eq!(config.profile.name(), "wan");

    // Fields that are changed after loading take effect.
    config.bootstrap_expect = NonZeroU16::new(5);
    config.bind = SocketAddr::from(([127, 0, 0, 1], 1234));
    assert_eq!(
        config.terms(),
        NonZeroU16::new(5).map(bootstrap::Terms::Count)
    );
    // With no `--advertise` and no interfaces to choose from, the bound address is advertised.
    let plan = config.plan(&advertise::choose(None, config.bind, &[]));
    assert!(plan.contains("127.0.0.1:1234"), "{plan}");
}

/// Callers of release 9312a66 use these types in their own command lines.
#[test]
fn profile_and_log_format_are_parsed_through_clap() {
    let ignore_case = false;
    assert_eq!(
        <Profile as ValueEnum>::from_str("local", ignore_case),
        Ok(Profile::Local)
    );
    assert_eq!(
        <LogFormat as ValueEnum>::from_str("json", ignore_case),
        Ok(LogFormat::Json)
    );
}

/// Callers of release 9312a66 name the error `NotDone` without a type argument, and match only two variants. Such code
/// must still compile.
#[test]
fn not_done_needs_no_type_argument_and_no_third_match_arm() {
    async fn decide(handle: Handle) -> Result<Decision, NotDone> {
        handle.decision().await
    }
    // This function only has to compile.
    let _ = decide;

    let describe = |error: NotDone| match error {
        NotDone::Stopped(_) => "stopped",
        NotDone::Unwritten(_) => "unwritten",
    };

    assert_eq!(describe(Stopped.into()), "stopped");
    assert_eq!(describe(Unwritten(String::new()).into()), "unwritten");
}

/// Each paragraph calls a deprecated function of release 9312a66, and then what replaces it.
#[test]
fn former_functions_return_what_their_successors_do() {
    let key = || Key::new([7; 32].into());
    let former: Vec<_> = Keyring::of(key()).ids().collect();
    let successor: Vec<_> = Keyring::single(key()).ids().collect();
    assert_eq!(former, successor);
    assert_eq!(former, [key().id()]);

    let ignored_cluster_size = 3;
    let former = gossip::Timing::WAN.suspicion(ignored_cluster_size);
    assert_eq!(former, gossip::Timing::WAN.suspicion);
    assert_eq!(former, Duration::from_secs(8), "the released value");

    let conflict = bootstrap::Conflict {
        clusters: Vec::new(),
        duplicate: None,
        reasons: vec![bootstrap::Reason::KeyWasCopied],
    };
    let former = conflict.reasons();
    let successor = &conflict.reasons[0];
    assert_eq!(former, [(successor.code(), successor.to_string())]);
    assert_eq!(successor.code(), "key_was_copied");
}

/// Such a UUID has the time, and then the random bits, except for its version (`7`) and its variant (in `b`).
#[test]
fn generated_node_id_is_a_version_7_uuid() {
    let unix_ms = 0x0102_0304_0506;
    let random_bytes = [0xff; 10];

    let id = NodeId::generate(unix_ms, random_bytes);

    assert_eq!(id.to_string(), "01020304-0506-7fff-bfff-ffffffffffff");
}

/// `Forgotten` is the released name of the type that says what a reset has discarded.
#[test]
fn reset_result_keeps_its_released_json() {
    let json = serde_json::to_string(&api::founding::Forgotten::Everything).unwrap();

    assert_eq!(json, r#""everything""#);
}

// The remaining items only have to compile with their released signatures.
type Overridden = Result<ClusterId, OverrideRefused>;
const _: fn(&mut Bootstrap, String, Instant) = Bootstrap::handle_unwritten;
const _: fn(&mut Bootstrap, bootstrap::View, Instant) = Bootstrap::handle_view;
const _: fn(&mut Bootstrap) -> Option<bootstrap::Unsaved> = Bootstrap::poll_persist;
const _: fn(&Gossip) -> Vec<NodeId> = |gossip| gossip.heard_from().collect();
const _: fn(&gossip::Metadata) -> Result<Vec<u8>, gossip::MetadataTooLarge> =
    gossip::Metadata::encode;
const _: fn(&[u8]) -> Result<gossip::Metadata, gossip::MetadataError> = gossip::Metadata::decode;
const _: fn(&Gossip) -> snapshot::Secrecy = snapshot::Secrecy::of;
const _: fn(&mut Machine, &EstablishedReport, Instant) -> Result<(), ReportRefused> =
    Machine::established;
const _: fn(&mut Machine, &BTreeSet<NodeId>, Instant) -> Overridden = Machine::override_founders;
const _: fn(&mut Machine, String, Instant) = Machine::handle_unwritten;
const _: fn(&mut Machine, Instant) = Machine::turn;
const _: fn(NodeId) -> handle::Forgotten = |new_id| handle::Forgotten::Everything { new_id };
const _: fn(bootstrap::Claim) -> ClusterId = |claim| claim.cluster_id;
const _: fn(Box<bootstrap::Record>) -> bootstrap::Reset = bootstrap::Reset::StartOver;
const _: fn() -> snapshot::Rendered = snapshot::Rendered::default;
const _: () = {
    const fn is_unwind_safe<T: UnwindSafe + RefUnwindSafe>() {}
    const fn is_storable<T: Serialize + DeserializeOwned + Ord + Hash>() {}
    is_unwind_safe::<Config>();
    is_unwind_safe::<chronik_providers::Spec>();
    is_storable::<bootstrap::Cluster>();
};
