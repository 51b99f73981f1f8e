//! Decodes messages while limiting the cost of signature verification.
//!
//! Verifying signatures is the most expensive part of handling a message, and an attacker can put thousands in one.
//! Only the entries of a peer's replicated state that are new to this node are verified, up to a limit per message. The
//! remainder is requested again later.

use minicbor::{Decode, Decoder, decode::Error};

use super::{
    cbor,
    certificate::Certificate,
    founding::Founding,
    knowledge::{Knowledge, Retirement, Words},
    message::{Answer, Body, Message},
    record::FoundingRecord,
    report::Report,
    terms::MOST_FOUNDERS,
    word::Word,
};
use crate::{
    node::{ClusterName, NodeId},
    signing::{self, Signed, Statement},
};

/// Maximum number of signed entries to verify in an unsolicited state push. One new entry is enough to trigger a
/// request to the sender.
const UNASKED: usize = 4;
/// Maximum number of signed entries to verify in the response to a state request.
const ASKED: usize = 128;

/// A CBOR item that has not been decoded yet.
struct Raw<'b>(&'b [u8]);

impl<'b, C> Decode<'b, C> for Raw<'b> {
    fn decode(d: &mut Decoder<'b>, _: &mut C) -> Result<Self, Error> {
        let begin = d.position();
        d.skip()?;
        Ok(Self(&d.input()[begin..d.position()]))
    }
}

/// A [`Message`] whose body has not been decoded yet.
#[derive(Decode)]
#[cbor(map)]
struct Outside<'b> {
    #[cbor(n(0), with = "cbor::text")]
    cluster_name: ClusterName,
    #[b(1)]
    body: Raw<'b>,
}

/// The variants of [`Body`] that carry replicated state, with that state not yet decoded.
#[derive(Decode)]
enum Telling<'b> {
    #[n(7)]
    Known(#[b(0)] Raw<'b>),
    #[n(12)]
    Answer(#[b(0)] Told<'b>),
}

/// An [`Answer`] whose replicated state has not been decoded yet.
#[derive(Decode)]
#[cbor(map)]
struct Told<'b> {
    #[n(0)]
    number: u64,
    #[b(1)]
    knowledge: Raw<'b>,
}

/// A [`Certificate`] whose signed acceptances have not been decoded or verified yet.
#[derive(Decode)]
#[cbor(map)]
struct Proof<'b> {
    #[n(0)]
    founding: Founding,
    #[b(1)]
    acceptances: Raw<'b>,
}

impl Message {
    /// Decodes a message, keeping only the replicated state that is missing from `record`. An unsolicited push is read
    /// only if `can_ask` says that the sender can be sent a request. A response is read only if `is_awaited` recognises
    /// its request number.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid message.
    pub(crate) fn open(
        bytes: &[u8],
        record: &FoundingRecord,
        can_ask: bool,
        is_awaited: impl FnOnce(u64) -> bool,
    ) -> Result<Self, Error> {
        let Outside { cluster_name, body: Raw(body) } = minicbor::decode(bytes)?;
        let body = match minicbor::decode(body) {
            Ok(Telling::Known(known)) if can_ask => Body::Known(Box::new(news(&known, record, UNASKED)?)),
            Ok(Telling::Answer(Told { number, knowledge })) if is_awaited(number) => {
                Body::Answer(Box::new(Answer { number, knowledge: news(&knowledge, record, ASKED)? }))
            }
            Ok(Telling::Known(_) | Telling::Answer(_)) => Body::Known(Box::default()),
            Err(error) if error.is_unknown_variant() => minicbor::decode(body)?,
            Err(error) => return Err(error),
        };
        Ok(Self { cluster_name, body })
    }
}

/// Verifies and returns up to `most` entries of a peer's replicated state that are new to this node.
fn news(told: &Raw<'_>, record: &FoundingRecord, most: usize) -> Result<Knowledge, Error> {
    let known = &record.knowledge;
    let (mut news, mut left) = (Knowledge::default(), most);
    let mut reserved = usize::from(most == ASKED);
    let mut lists = Decoder::new(told.0);
    for part in lists.map_iter()? {
        let (kind, Raw(list)): (u32, _) = part?;
        match kind {
            0 => {
                for proof in Decoder::new(list).array_iter()? {
                    let Raw(bytes) = proof?;
                    let Proof { founding, acceptances } = minicbor::decode(bytes)?;
                    let count = Decoder::new(acceptances.0).array()?;
                    let is_sound = count.is_some_and(|count| count <= 2 * MOST_FOUNDERS as u64);
                    if record.wants_founding(founding.id()) && is_sound && left > 0 {
                        left -= 1;
                        let proof: Certificate = minicbor::decode(bytes)?;
                        news.foundings.insert(proof.id(), proof);
                    }
                }
            }
            1 => {
                let is_lost = |from, report: &Report| from == record.node_id() && record.has_lost(report);
                let wanted =
                    |from, report: &Report| known.wants_report(from, report.number) || is_lost(from, report);
                let mut reports = statements(list, &mut left, wanted)?;
                if left == 0 && reserved > 0 {
                    // The rollback guard relies on a response including this node's own report.
                    reports.extend(statements(list, &mut reserved, is_lost)?);
                }
                news.reports = reports.into_iter().map(|report| (report.signer(), report)).collect();
            }
            2 => {
                let wanted = |from, _: &Retirement| known.wants_retirement(from);
                let retired = statements(list, &mut left, wanted)?;
                news.retired = retired.into_iter().map(|retired| (retired.signer(), retired)).collect();
            }
            3 if record.words == Words::Everywhere => {
                let words = statements(list, &mut left, |_, word: &Word| known.wants_word(word.id()))?;
                news.words = words.into_iter().map(|word| (word.id(), word)).collect();
            }
            _ => {}
        }
    }
    Ok(news)
}

/// Verifies and returns the signed statements in `list` whose unverified content passes `wanted`. Each one uses up one
/// unit of the budget `left`; the rest are skipped.
fn statements<T: Statement>(
    list: &[u8],
    left: &mut usize,
    wanted: impl Fn(NodeId, &T) -> bool,
) -> Result<Vec<Signed<T>>, Error> {
    let mut verified = Vec::new();
    for statement in Decoder::new(list).array_iter()? {
        let Raw(bytes) = statement?;
        let (from, content) = signing::claimed(bytes)?;
        if *left > 0 && wanted(from, &content) {
            *left -= 1;
            verified.push(minicbor::decode(bytes)?);
        }
    }
    Ok(verified)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU16;

    use super::*;
    use crate::bootstrap::{
        ballot::Ballot,
        fixture::{acceptance, founder, id, key, name, proven, signed},
        record::Accepted,
        speaker::Speaker,
        terms::Terms,
        word::Said,
    };

    fn record() -> FoundingRecord {
        FoundingRecord::blank(key(0)).under(&name(), Words::Everywhere)
    }

    fn founding(round: u64) -> Founding {
        Founding::new(&name(), Ballot { round, node: id(1) }, vec![founder(1)], None)
    }

    /// Returns replicated state with one entry of each kind, plus a second report.
    fn some() -> Knowledge {
        let founding = founding(1);
        let by = Speaker::default();
        let word =
            Word { said: Said::GoneId(id(9)), node: id(3), number: 1, seen: [].into(), by: by.clone() };
        let report = |number| Report { number, ..Report::default() };
        Knowledge {
            foundings: [(founding.id(), proven(&founding))].into(),
            reports: [1, 2].map(|by| (id(by), signed(by, report(7)))).into(),
            retired: [(id(4), signed(4, Retirement { id: id(4), by }))].into(),
            words: [(word.id(), signed(3, word))].into(),
        }
    }

    fn opened(body: Body, record: &FoundingRecord, can_ask: bool) -> Knowledge {
        let bytes = minicbor::to_vec(Message { cluster_name: name(), body }).unwrap();
        let message = Message::open(&bytes, record, can_ask, |number| number == 5).unwrap();
        assert_eq!(message.cluster_name, name());
        if let Body::Answer(answer) = message.body {
            return answer.knowledge;
        }
        let Body::Known(known) = message.body else { panic!("{message:?}") };
        *known
    }

    fn answer(number: u64, knowledge: Knowledge) -> Body {
        Body::Answer(Box::new(Answer { number, knowledge }))
    }

    #[test]
    fn an_answer_is_read_whole_and_what_is_known_is_no_news() {
        let mut record = record();
        assert_eq!(opened(answer(5, some()), &record, true), some());
        assert_eq!(opened(answer(6, some()), &record, true), Knowledge::default(), "nobody has asked that");
        let said = Body::known(&some());
        assert_ne!(opened(said.clone(), &record, true), Knowledge::default());
        assert_eq!(opened(said, &record, false), Knowledge::default(), "it cannot be asked");
        record.knowledge = some();
        assert_eq!(opened(answer(5, some()), &record, true), Knowledge::default());
        let mut later = some();
        later.reports.insert(id(2), signed(2, Report { number: 8, ..Report::default() }));
        assert_eq!(opened(answer(5, later), &record, true).reports.into_keys().collect::<Vec<_>>(), [id(2)]);
        record.knowledge = Knowledge::default();
        record.words = Words::Here;
        assert_eq!(opened(answer(5, some()), &record, true), Knowledge { words: [].into(), ..some() });
    }

    /// A message without replicated state is decoded unchanged, and malformed bytes are rejected.
    #[test]
    fn a_question_is_read_as_it_was_written() {
        let message = Message { cluster_name: name(), body: Body::Ask(7) };
        let bytes = minicbor::to_vec(&message).unwrap();
        assert_eq!(Message::open(&bytes, &record(), true, |_| true).unwrap(), message);
        for bytes in [&bytes[..bytes.len() - 1], &[0xa0], &[]] {
            assert!(Message::open(bytes, &record(), true, |_| true).is_err());
        }
    }

    #[test]
    fn as_many_signatures_are_verified_as_a_turn_bears() {
        let report = |by: usize| (id(by), signed(by, Report { number: 1, ..Report::default() }));
        let many = Knowledge { reports: (0..200).map(report).collect(), ..Knowledge::default() };
        let record = record();
        assert_eq!(opened(Body::known(&many), &record, true).reports.len(), UNASKED);
        assert_eq!(opened(answer(5, many), &record, true).reports.len(), ASKED);
        let founding = founding(1);
        let terms = Terms::Count(NonZeroU16::MIN);
        let accepted = (0..=2 * MOST_FOUNDERS).map(|by| acceptance(by, founding.ballot(), &terms, &founding));
        let proof = Certificate::new(founding.clone(), accepted).unwrap();
        let foundings = [(founding.id(), proof)].into();
        let told = opened(answer(5, Knowledge { foundings, ..Knowledge::default() }), &record, true);
        assert_eq!(told, Knowledge::default(), "no proof needs so many");
        let accepted = (0..2 * MOST_FOUNDERS).map(|by| acceptance(by, founding.ballot(), &terms, &founding));
        let proof = Certificate::new(founding.clone(), accepted).unwrap();
        let foundings = [(founding.id(), proof)].into();
        let told = opened(answer(5, Knowledge { foundings, ..Knowledge::default() }), &record, true);
        assert_eq!(told.foundings.len(), 1);
        let foundings =
            (1..=9).map(self::founding).map(|founding| (founding.id(), proven(&founding))).collect();
        let many = Knowledge { foundings, ..Knowledge::default() };
        assert_eq!(opened(Body::known(&many), &record, true).foundings.len(), UNASKED);
    }

    /// An attacker cannot force signature verification by reordering the fields of an unsolicited response.
    #[test]
    fn an_answer_is_weighed_however_it_is_written() {
        let mut bytes = Vec::new();
        let mut e = minicbor::Encoder::new(&mut bytes);
        e.map(2).unwrap().u8(0).unwrap().str("test").unwrap().u8(1).unwrap();
        e.array(2).unwrap().u8(12).unwrap().array(1).unwrap().map(2).unwrap();
        e.u8(1).unwrap().encode(some()).unwrap().u8(0).unwrap().u8(6).unwrap();
        let Message { body, .. } = Message::open(&bytes, &record(), true, |number| number == 5).unwrap();
        assert_eq!(body, Body::Known(Box::default()), "nobody has asked that");
    }

    #[test]
    fn there_is_always_room_for_the_founding_that_this_node_has_accepted() {
        let mut record = record();
        record.knowledge.foundings =
            (2..18).map(founding).map(|founding| (founding.id(), proven(&founding))).collect();
        let (ballot, terms) = (founding(1).ballot(), Terms::Count(NonZeroU16::MIN));
        assert_eq!(opened(answer(5, some()), &record, true).foundings.len(), 0);
        record.accepted = Some(Accepted { ballot, terms, founding: founding(1) });
        let told = opened(answer(5, some()), &record, true);
        assert_eq!(record.missed(&told, &name()).map(|proof| proof.id()), Some(founding(1).id()));
        assert!(record.missed(&told, &"other".parse().unwrap()).is_none());
    }
}
