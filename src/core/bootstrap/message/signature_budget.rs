//! Decodes messages while limiting the cost of signature verification.
//!
//! Verifying signatures is the most expensive part of handling a message, and an attacker can put thousands in one.
//! Only the entries of a peer's replicated state that are new to this node are verified, up to a limit per message. The
//! remainder is requested again later.

use std::cmp::Reverse;

use minicbor::{Decode, Decoder, decode::Error};

use super::{Body, Message, ReplicatedStateResponse};
use crate::{
    bootstrap::{
        cbor,
        cluster::{founder_expectation::MOST_FOUNDERS, initial_config::InitialConfig},
        operator::directive::Directive,
        paxos::certificate::Certificate,
        replicated::{
            signed_server_report::{GroupReport, Report},
            state::{EntryId, ReplicatedState, Retirement},
        },
        storage::record::BootstrapRecord,
    },
    node::{ClusterName, NodeId},
    signing::{self, Signed, Statement},
};

/// Maximum number of signed entries to verify in an unsolicited state push. One new entry is enough to trigger a
/// request to the sender.
const MAX_VERIFIED_PER_PUSH: usize = 4;
/// Maximum number of signed entries to verify in the response to a state request. One further check is reserved for a
/// report of this node that its record has lost.
const MAX_VERIFIED_PER_RESPONSE: usize = 128;
/// Maximum number of new entries in one list among which those to verify are chosen. No agent stores as many.
const MAX_CANDIDATES: usize = 2_048;

// The keys of the four lists in the encoding of `ReplicatedState`.
const CERTIFICATES_KEY: u32 = 0;
const REPORTS_KEY: u32 = 1;
const RETIREMENTS_KEY: u32 = 2;
const DIRECTIVES_KEY: u32 = 3;

/// A predicate for the entries that this node lacks on purpose. For a report, it also gets the voter list in it.
pub(crate) type IsOutdated<'a> = &'a dyn Fn(EntryId, Option<&GroupReport>) -> bool;

/// A CBOR item that has not been decoded yet.
struct RawCborItem<'b>(&'b [u8]);

impl<'b, C> Decode<'b, C> for RawCborItem<'b> {
    fn decode(d: &mut Decoder<'b>, _: &mut C) -> Result<Self, Error> {
        let begin = d.position();
        d.skip()?;
        Ok(Self(&d.input()[begin..d.position()]))
    }
}

/// A [`Message`] whose body has not been decoded yet.
#[derive(Decode)]
#[cbor(map)]
struct RawBootstrapMessage<'b> {
    #[cbor(n(0), with = "cbor::text")]
    cluster_name: ClusterName,
    #[b(1)]
    body: RawCborItem<'b>,
}

/// The variants of [`Body`] that carry replicated state, with that state not yet decoded.
#[derive(Decode)]
enum RawStateBody<'b> {
    #[n(7)]
    Known(#[b(0)] RawCborItem<'b>),
    #[n(12)]
    Answer(#[b(0)] RawStateResponse<'b>),
}

/// A [`ReplicatedStateResponse`] whose replicated state has not been decoded yet.
#[derive(Decode)]
#[cbor(map)]
struct RawStateResponse<'b> {
    #[n(0)]
    number: u64,
    #[b(1)]
    replicated_state: RawCborItem<'b>,
}

/// A [`Certificate`] whose signed acceptances have not been decoded or verified yet.
#[derive(Decode)]
#[cbor(map)]
struct RawCertificate<'b> {
    #[n(0)]
    initial_config: InitialConfig,
    #[b(1)]
    acceptances: RawCborItem<'b>,
}

impl Message {
    /// Decodes a peer's message. If it carries replicated state, only the entries that are missing from the local
    /// `record` are verified and kept, because signature checks are expensive. At most 4 entries of a push are
    /// verified, and 128 of a response. A response gets one further check, reserved for this node's own report.
    ///
    /// The state is dropped unread in two cases: it was pushed by a sender that this node cannot send requests to
    /// (`can_ask` is false), or it answers a request number that `is_awaited` does not recognise.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid message. One bad signature among the entries that are verified fails the
    /// whole message. A bad signature on a skipped entry goes unnoticed.
    pub(crate) fn decode_and_verify(
        bytes: &[u8],
        record: &BootstrapRecord,
        can_ask: bool,
        is_awaited: impl FnOnce(u64) -> bool,
        is_outdated: IsOutdated<'_>,
    ) -> Result<Self, Error> {
        let RawBootstrapMessage {
            cluster_name,
            body: RawCborItem(body),
        } = minicbor::decode(bytes)?;

        let body = match minicbor::decode(body) {
            Ok(RawStateBody::Known(state)) if can_ask => {
                let state = verify_new_entries(&state, record, is_outdated, MAX_VERIFIED_PER_PUSH)?;
                Body::Known(Box::new(state))
            }
            Ok(RawStateBody::Answer(RawStateResponse {
                number,
                replicated_state,
            })) if is_awaited(number) => {
                let replicated_state = verify_new_entries(
                    &replicated_state,
                    record,
                    is_outdated,
                    MAX_VERIFIED_PER_RESPONSE,
                )?;
                Body::Answer(Box::new(ReplicatedStateResponse {
                    number,
                    replicated_state,
                }))
            }
            // An empty push stands in for state that is dropped unread.
            Ok(RawStateBody::Known(_) | RawStateBody::Answer(_)) => Body::Known(Box::default()),
            // The other kinds of message carry no replicated state.
            Err(error) if error.is_unknown_variant() => minicbor::decode(body)?,
            Err(error) => return Err(error),
        };
        Ok(Self { cluster_name, body })
    }
}

/// Verifies and returns up to `max` entries of a peer's replicated state that are new to this node, and for a response
/// possibly this node's own report as well. Fails as a whole if an entry is malformed, or if one that is verified has a
/// bad signature.
fn verify_new_entries(
    state: &RawCborItem<'_>,
    record: &BootstrapRecord,
    is_outdated: IsOutdated<'_>,
    max: usize,
) -> Result<ReplicatedState, Error> {
    let known = &record.replicated_state;
    let mut new = ReplicatedState::default();
    let mut left = max;
    // The rollback guard relies on a response including this node's own report. A response, which is recognised by its
    // larger `max`, therefore gets one extra check for that report. A push gets none.
    let mut reserved = usize::from(max == MAX_VERIFIED_PER_RESPONSE);

    // Without a gossip key, any host could send a directive.
    let accepts_directives = record.trusts_remote_directives();

    // All lists draw on the same budget, in the order in which the peer has sent them.
    let mut lists = Decoder::new(state.0);
    for entry in lists.map_iter()? {
        let (key, RawCborItem(list)): (u32, _) = entry?;
        match key {
            CERTIFICATES_KEY => {
                for certificate in verify_certificates(list, record, &mut left)? {
                    new.initial_configs.insert(certificate.id(), certificate);
                }
            }
            REPORTS_KEY => {
                let reports = verify_reports(list, record, is_outdated, &mut left, &mut reserved)?;
                new.reports = reports
                    .into_iter()
                    .map(|report| (report.signer(), report))
                    .collect();
            }
            RETIREMENTS_KEY => {
                let is_new = |from, _: &Retirement| {
                    known.wants_retirement(from) && !is_outdated(EntryId::Retirement(from), None)
                };
                let priority = |_, retirement: &Retirement| retirement.by.at_ms;
                let retired = verify_statements(list, &mut left, is_new, priority)?;
                new.retired = retired
                    .into_iter()
                    .map(|retired| (retired.signer(), retired))
                    .collect();
            }
            DIRECTIVES_KEY if accepts_directives => {
                let is_new = |_, directive: &Directive| {
                    let id = directive.id();
                    known.wants_directive(id) && !is_outdated(EntryId::Directive(id), None)
                };
                let priority = |_, it: &Directive| (it.said.is_about_clusters(), it.by.at_ms);
                let directives = verify_statements(list, &mut left, is_new, priority)?;
                new.directives = directives
                    .into_iter()
                    .map(|directive| (directive.id(), directive))
                    .collect();
            }
            // Directives that are not accepted are skipped, and so are lists that only a newer version knows.
            _ => {}
        }
    }
    Ok(new)
}

/// Verifies and returns the certificates in the CBOR array `list` that `record` lacks. Each uses up one of the checks
/// that are `left`, however many signatures it has. The rest are skipped, as are those with too many signatures and
/// those for which `record` has no room. An invalid certificate among the verified ones is an error.
fn verify_certificates(
    list: &[u8],
    record: &BootstrapRecord,
    left: &mut usize,
) -> Result<Vec<Certificate>, Error> {
    let mut verified = Vec::new();
    for certificate in Decoder::new(list).array_iter()? {
        let RawCborItem(bytes) = certificate?;
        let raw: RawCertificate<'_> = minicbor::decode(bytes)?;
        let signatures = Decoder::new(raw.acceptances.0).array()?;
        let is_within_limit = signatures.is_some_and(|count| count <= 2 * MOST_FOUNDERS as u64);

        if record.wants_initial_config(raw.initial_config.id()) && is_within_limit && *left > 0 {
            *left -= 1;
            // Decoding a `Certificate` verifies its signatures and its quorum.
            verified.push(minicbor::decode(bytes)?);
        }
    }
    Ok(verified)
}

/// Verifies and returns the reports in the CBOR array `list` that `record` lacks. Once no checks are `left`, the `reserved`
/// ones are spent on a report of this node that its record has lost. Only a response has those, and its checkpoints are
/// always returned.
fn verify_reports(
    list: &[u8],
    record: &BootstrapRecord,
    is_outdated: IsOutdated<'_>,
    left: &mut usize,
    reserved: &mut usize,
) -> Result<Vec<Signed<Report>>, Error> {
    let is_lost_own_report =
        |from, report: &Report| from == record.node_id() && record.is_behind_own_report(report);
    let is_response = *reserved > 0;
    let is_new = |from, report: &Report| {
        if report.as_checkpoint(from).is_some() {
            return is_response;
        }
        let is_wanted = record.replicated_state.wants_report(from, report.number)
            && !is_outdated(EntryId::Report(from, report.number), report.group.as_ref());
        is_wanted || is_lost_own_report(from, report)
    };
    let priority = |from, report: &Report| {
        let is_checkpoint = report.as_checkpoint(from).is_some();
        (
            is_checkpoint,
            report.group.as_ref().map(GroupReport::version),
        )
    };

    let mut reports = verify_statements(list, left, is_new, priority)?;
    if *left == 0 && *reserved > 0 {
        reports.extend(verify_statements(
            list,
            reserved,
            is_lost_own_report,
            priority,
        )?);
    }
    Ok(reports)
}

/// Decodes the signed statements in the CBOR array `list`, and returns those that `wanted` selects, with their
/// signatures verified. `left` is the number of signature checks still allowed, which are spent on the statements with the
/// highest `priority`. A malformed statement, or a bad signature on one that is checked, fails the whole list.
fn verify_statements<T: Statement, Priority: Ord + Copy>(
    list: &[u8],
    left: &mut usize,
    wanted: impl Fn(NodeId, &T) -> bool,
    priority: impl Fn(NodeId, &T) -> Priority,
) -> Result<Vec<Signed<T>>, Error> {
    let mut selected = Vec::new();
    for statement in Decoder::new(list).array_iter()? {
        let RawCborItem(bytes) = statement?;
        let (from, content) = signing::decode_unverified(bytes)?;
        if *left > 0 && selected.len() < MAX_CANDIDATES && wanted(from, &content) {
            selected.push((priority(from, &content), bytes));
        }
    }

    selected.sort_by_key(|(priority, _)| Reverse(*priority));
    selected.truncate(*left);
    *left -= selected.len();

    // Decoding a `Signed` verifies its signature.
    let statements = selected.into_iter();
    statements
        .map(|(_, bytes)| minicbor::decode(bytes))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU16;

    use super::*;
    use crate::bootstrap::{
        DirectiveScope,
        cluster::founder_expectation::FounderExpectation,
        fixture::{acceptance, certify, founder, id, key, name, signed},
        operator::{author::Author, directive::DirectiveAction},
        paxos::ballot::Ballot,
        replicated::state::MAX_INITIAL_CONFIGS,
        storage::record::AcceptedProposal,
    };

    /// The number of the state request whose response the node is waiting for.
    const AWAITED: u64 = 5;
    const UNSOLICITED: u64 = 6;

    const SENDER_REACHABLE: bool = true;
    const SENDER_UNREACHABLE: bool = false;

    fn empty_record() -> BootstrapRecord {
        BootstrapRecord::empty(key(0)).with_cluster_name(&name(), DirectiveScope::Everywhere)
    }

    fn config_from_round(round: u64) -> InitialConfig {
        InitialConfig::new(
            &name(),
            Ballot { round, node: id(1) },
            vec![founder(1)],
            None,
        )
    }

    /// Returns replicated state with one entry of each kind, plus a second report.
    fn sample_state() -> ReplicatedState {
        let initial_config = config_from_round(1);
        let by = Author::default();
        let directive = Directive {
            said: DirectiveAction::GoneId(id(9)),
            node: id(3),
            number: 1,
            seen: [].into(),
            by: by.clone(),
        };
        let report = |number| Report {
            number,
            ..Report::default()
        };
        ReplicatedState {
            initial_configs: [(initial_config.id(), certify(&initial_config))].into(),
            reports: [1, 2].map(|by| (id(by), signed(by, report(7)))).into(),
            retired: [(id(4), signed(4, Retirement { id: id(4), by }))].into(),
            directives: [(directive.id(), signed(3, directive))].into(),
        }
    }

    fn decode_state(body: Body, record: &BootstrapRecord, can_ask: bool) -> ReplicatedState {
        let bytes = minicbor::to_vec(Message {
            cluster_name: name(),
            body,
        })
        .unwrap();
        let message = Message::decode_and_verify(
            &bytes,
            record,
            can_ask,
            |number| number == AWAITED,
            &|_, _| false,
        )
        .unwrap();
        assert_eq!(message.cluster_name, name());
        if let Body::Answer(response) = message.body {
            return response.replicated_state;
        }
        let Body::Known(known) = message.body else {
            panic!("{message:?}")
        };
        *known
    }

    /// Decodes a message from a reachable sender at a node with an empty record.
    fn decode_message(bytes: &[u8]) -> Result<Message, Error> {
        let is_awaited = |number: u64| number == AWAITED;
        Message::decode_and_verify(
            bytes,
            &empty_record(),
            SENDER_REACHABLE,
            is_awaited,
            &|_, _| false,
        )
    }

    fn state_response(number: u64, state: ReplicatedState) -> Body {
        Body::Answer(Box::new(ReplicatedStateResponse {
            number,
            replicated_state: state,
        }))
    }

    /// Verifying signatures is expensive, so decoding drops the entries that the node did not ask for.
    #[test]
    fn decodes_entries_of_response_only_if_it_was_requested() {
        let awaited = state_response(AWAITED, sample_state());
        let unsolicited = state_response(UNSOLICITED, sample_state());

        let from_awaited = decode_state(awaited, &empty_record(), SENDER_REACHABLE);
        let from_unsolicited = decode_state(unsolicited, &empty_record(), SENDER_REACHABLE);

        assert_eq!(from_awaited, sample_state());
        assert_eq!(from_unsolicited, ReplicatedState::default());
    }

    /// A push only prompts a request to its sender, so it is not worth verifying if no request can be sent.
    #[test]
    fn decodes_entries_of_push_only_if_sender_is_reachable() {
        let push = Body::state_push(&sample_state());

        let from_reachable = decode_state(push.clone(), &empty_record(), SENDER_REACHABLE);
        let from_unreachable = decode_state(push, &empty_record(), SENDER_UNREACHABLE);

        assert_ne!(from_reachable, ReplicatedState::default());
        assert_eq!(from_unreachable, ReplicatedState::default());
    }

    /// Verifying signatures is expensive, so decoding drops the entries that the node already has.
    #[test]
    fn decodes_only_new_entries_of_requested_state() {
        let reporter = 2;
        let mut record = empty_record();
        record.replicated_state = sample_state();
        let decode =
            |state| decode_state(state_response(AWAITED, state), &record, SENDER_REACHABLE);
        assert_eq!(decode(sample_state()), ReplicatedState::default());

        let mut updated = sample_state();
        let newer_report = Report {
            number: updated.reports[&id(reporter)].number + 1,
            ..Report::default()
        };
        updated
            .reports
            .insert(id(reporter), signed(reporter, newer_report));

        let decoded_reporters: Vec<_> = decode(updated).reports.into_keys().collect();
        assert_eq!(decoded_reporters, [id(reporter)]);
    }

    /// Without a gossip key, a peer's directives could be forged, so they are not worth verifying.
    #[test]
    fn skips_directives_without_gossip_key() {
        let without_gossip_key = BootstrapRecord {
            directive_scope: DirectiveScope::Here,
            ..empty_record()
        };
        let response = state_response(AWAITED, sample_state());

        let decoded = decode_state(response, &without_gossip_key, SENDER_REACHABLE);

        let all_but_directives = ReplicatedState {
            directives: [].into(),
            ..sample_state()
        };
        assert_eq!(decoded, all_but_directives);
        assert_ne!(decoded, sample_state());
    }

    /// A message without replicated state is decoded unchanged, and malformed bytes are rejected.
    #[test]
    fn state_request_round_trips_and_malformed_bytes_are_rejected() {
        let message = Message {
            cluster_name: name(),
            body: Body::Ask(7),
        };
        let bytes = minicbor::to_vec(&message).unwrap();

        assert_eq!(decode_message(&bytes).unwrap(), message);

        let truncated = &bytes[..bytes.len() - 1];
        let empty_cbor_map = [0xa0];
        assert!(decode_message(truncated).is_err());
        assert!(decode_message(&empty_cbor_map).is_err());
        assert!(decode_message(&[]).is_err());
    }

    /// Each report has one signature, and decoding keeps only the reports that it has verified.
    #[test]
    fn limits_signatures_verified_per_message() {
        let report = |by: usize| {
            (
                id(by),
                signed(
                    by,
                    Report {
                        number: 1,
                        ..Report::default()
                    },
                ),
            )
        };
        let many = ReplicatedState {
            reports: (0..200).map(report).collect(),
            ..ReplicatedState::default()
        };
        let record = empty_record();

        let from_push = decode_state(Body::state_push(&many), &record, SENDER_REACHABLE);
        let from_response = decode_state(state_response(AWAITED, many), &record, SENDER_REACHABLE);

        assert_eq!(from_push.reports.len(), MAX_VERIFIED_PER_PUSH);
        assert_eq!(from_response.reports.len(), MAX_VERIFIED_PER_RESPONSE);
    }

    #[test]
    fn skips_certificate_with_too_many_acceptances() {
        let limit = 2 * MOST_FOUNDERS;
        let initial_config = config_from_round(1);
        let expectation = FounderExpectation::Count(NonZeroU16::MIN);
        let decode_with_acceptances = |count: usize| {
            let accepted = (0..count)
                .map(|by| acceptance(by, initial_config.ballot(), &expectation, &initial_config));
            let certificate = Certificate::new(initial_config.clone(), accepted).unwrap();
            let state = ReplicatedState {
                initial_configs: [(initial_config.id(), certificate)].into(),
                ..ReplicatedState::default()
            };
            decode_state(
                state_response(AWAITED, state),
                &empty_record(),
                SENDER_REACHABLE,
            )
        };

        let above_limit = decode_with_acceptances(limit + 1);
        let at_limit = decode_with_acceptances(limit);

        assert_eq!(above_limit, ReplicatedState::default());
        assert_eq!(at_limit.initial_configs.len(), 1);
    }

    #[test]
    fn limits_certificates_verified_per_push() {
        let certificates = (1..=9)
            .map(config_from_round)
            .map(|initial_config| (initial_config.id(), certify(&initial_config)))
            .collect();
        let many = ReplicatedState {
            initial_configs: certificates,
            ..ReplicatedState::default()
        };

        let decoded = decode_state(Body::state_push(&many), &empty_record(), SENDER_REACHABLE);

        assert_eq!(decoded.initial_configs.len(), MAX_VERIFIED_PER_PUSH);
    }

    /// An attacker cannot force signature verification by reordering the fields of an unsolicited response.
    #[test]
    fn unsolicited_response_is_skipped_regardless_of_field_order() {
        let [cluster_name_field, body_field] = [0, 1];
        let answer_variant = 12;
        let [number_field, state_field] = [0, 1];
        let mut bytes = Vec::new();
        let mut encoder = minicbor::Encoder::new(&mut bytes);

        // The message: its cluster name, then a body of the variant `Answer`.
        encoder.map(2).unwrap();
        encoder.u8(cluster_name_field).unwrap().str("test").unwrap();
        encoder.u8(body_field).unwrap().array(2).unwrap();
        encoder.u8(answer_variant).unwrap().array(1).unwrap();

        // The response, with the state ahead of the request number.
        encoder.map(2).unwrap();
        encoder
            .u8(state_field)
            .unwrap()
            .encode(sample_state())
            .unwrap();
        encoder.u8(number_field).unwrap().u64(UNSOLICITED).unwrap();

        let Message { body, .. } = decode_message(&bytes).unwrap();

        // The decoder returns an empty push (`Known`) in place of a state that it drops unread.
        assert_eq!(
            body,
            Body::Known(Box::default()),
            "an unsolicited response is skipped"
        );
    }

    /// A node whose record is full of certificates skips any further one, unless it has itself voted for that
    /// configuration.
    #[test]
    fn own_accepted_config_is_exempt_from_size_limit() {
        let config = config_from_round(1);
        assert!(sample_state().initial_configs.contains_key(&config.id()));
        let response = state_response(AWAITED, sample_state());
        let mut record = empty_record();
        let other_configs = (2..).map(config_from_round).take(MAX_INITIAL_CONFIGS);
        record.replicated_state.initial_configs = other_configs
            .map(|other| (other.id(), certify(&other)))
            .collect();

        let before_vote = decode_state(response.clone(), &record, SENDER_REACHABLE);
        assert_eq!(
            before_vote.initial_configs.len(),
            0,
            "no certificate is decoded"
        );

        record.accepted = Some(AcceptedProposal {
            ballot: config.ballot(),
            terms: FounderExpectation::Count(NonZeroU16::MIN),
            initial_config: config.clone(),
        });
        let after_vote = decode_state(response, &record, SENDER_REACHABLE);
        assert!(after_vote.initial_configs.contains_key(&config.id()));

        // The record takes the decoded certificate, but only under the cluster name that it was signed for.
        let own_name = name();
        let to_store = record.missing_certificate(&after_vote, &own_name);
        assert_eq!(to_store.unwrap().id(), config.id());

        let other_name: ClusterName = "other".parse().unwrap();
        let to_store = record.missing_certificate(&after_vote, &other_name);
        assert!(to_store.is_none());
    }
}
