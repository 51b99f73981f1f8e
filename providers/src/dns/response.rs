//! Interprets a DNS response for the queried name. Records for other names are ignored: a server that adds them is
//! either broken or attempting cache poisoning (RFC 2181, 5.4.1).
//!
//! hickory's `Resolver` returns such records and caps TTLs (`hickory_alone_returns_unrelated_records_and_caps_ttls` in
//! `failover/tests.rs`). It follows CNAME chains in the same layer, so that is done here as well.

use hickory_resolver::{
    net::{DnsError, NetError},
    proto::{
        op::{DnsResponse, Message, ResponseCode},
        rr::{Name, RData, Record, RecordType},
    },
};

/// Maximum length of a CNAME chain that is followed.
pub(crate) const MAX_ALIASES: usize = 8;

/// Maximum TTL (RFC 2181, 8). Larger values have the highest bit set and are treated as 0.
const MAX_TTL: u32 = i32::MAX.cast_unsigned();

/// The error message for a lame response: one that has no answer and does not prove that there is none.
const LAME: &str = "lame response";

/// The data of a DNS record, with its TTL in seconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WithTtl<T> {
    /// The record's data.
    pub(crate) data: T,
    /// The lowest TTL among the record itself and the CNAME records that led to it.
    pub(crate) ttl: u32,
}

/// A conclusive answer from a name server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ConclusiveDnsAnswer {
    /// Records of the requested type. Never empty.
    Records(Vec<WithTtl<RData>>),
    /// A CNAME target whose records are not in the response and must be queried next.
    Alias(WithTtl<Name>),
    /// A negative answer: the server confirms that there are no records.
    Negative(NegativeAnswerKind),
}

/// The kind of a negative DNS answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NegativeAnswerKind {
    /// The name does not exist (NXDOMAIN).
    NxDomain,
    /// The name exists but has no record of the requested type (NODATA).
    NoData,
}

/// The classification of a DNS response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DnsResponseClass {
    /// A conclusive answer.
    Answer(ConclusiveDnsAnswer),
    /// An empty response without proof of non-existence (RFC 2308), from a server that is neither authoritative nor
    /// recursive. It is used only if no other server has a better answer.
    Empty,
    /// The server returned an error code.
    ErrorCode(ResponseCode),
}

/// Fails for a lame response: one that has no answer and does not prove that there is none. This check must run before
/// hickory reduces every empty response to the same error.
pub(crate) fn reject_lame(response: DnsResponse) -> Result<DnsResponse, NetError> {
    let is_empty = response.response_code == ResponseCode::NoError && response.answers.is_empty();
    if is_empty && !response.truncation && !proves_absence(&response) {
        return Err(NetError::Message(LAME));
    }
    Ok(response)
}

/// Classifies hickory's result of a query for records of type `kind` at `name`. Fails if there was no valid response.
pub(crate) fn classify(
    result: Result<DnsResponse, NetError>,
    name: &Name,
    kind: RecordType,
) -> Result<DnsResponseClass, NetError> {
    match result {
        Ok(response) => Ok(classify_response(&response, name, kind)),
        Err(NetError::Dns(DnsError::ResponseCode(code))) => Ok(DnsResponseClass::ErrorCode(code)),
        Err(NetError::Message(LAME)) => Ok(DnsResponseClass::Empty),
        Err(error) if error.is_nx_domain() => Ok(DnsResponseClass::Answer(
            ConclusiveDnsAnswer::Negative(NegativeAnswerKind::NxDomain),
        )),
        Err(error) if error.is_no_records_found() => Ok(DnsResponseClass::Answer(
            ConclusiveDnsAnswer::Negative(NegativeAnswerKind::NoData),
        )),
        Err(error) => Err(error),
    }
}

/// Classifies the response to a query for records of type `kind` at `name`.
fn classify_response(message: &Message, name: &Name, kind: RecordType) -> DnsResponseClass {
    let code = message.metadata.response_code;
    if code == ResponseCode::NXDomain {
        return DnsResponseClass::Answer(ConclusiveDnsAnswer::Negative(
            NegativeAnswerKind::NxDomain,
        ));
    }
    if code != ResponseCode::NoError {
        return DnsResponseClass::ErrorCode(code);
    }

    let canonical = follow_cname_chain(&message.answers, name);
    let records: Vec<_> = message
        .answers
        .iter()
        .filter(|record| record.name == canonical.data && record.record_type() == kind)
        .map(|record| WithTtl {
            data: record.data.clone(),
            ttl: ttl(record).min(canonical.ttl),
        })
        .collect();
    if !records.is_empty() {
        return DnsResponseClass::Answer(ConclusiveDnsAnswer::Records(records));
    }

    if canonical.data != *name {
        DnsResponseClass::Answer(ConclusiveDnsAnswer::Alias(canonical))
    } else if proves_absence(message) {
        DnsResponseClass::Answer(ConclusiveDnsAnswer::Negative(NegativeAnswerKind::NoData))
    } else {
        DnsResponseClass::Empty
    }
}

/// Returns true if the lack of records in a response means that none exist (RFC 2308).
fn proves_absence(message: &Message) -> bool {
    let has_soa = message
        .authorities
        .iter()
        .any(|record| record.record_type() == RecordType::SOA);
    has_soa || message.metadata.authoritative || message.metadata.recursion_available
}

/// Follows the CNAME chain in a response from `name` to its end. A loop is cut off after [`MAX_ALIASES`] steps.
fn follow_cname_chain(records: &[Record], name: &Name) -> WithTtl<Name> {
    let mut end = WithTtl {
        data: name.clone(),
        ttl: MAX_TTL,
    };
    for _ in 0..MAX_ALIASES {
        let next_alias = records
            .iter()
            .filter(|record| record.name == end.data)
            .find_map(|record| Some((record, alias(&record.data)?)));
        let Some((record, target)) = next_alias else {
            break;
        };
        end = WithTtl {
            data: target.clone(),
            ttl: ttl(record).min(end.ttl),
        };
    }
    end
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "one kind of record out of thirty"
)]
fn alias(data: &RData) -> Option<&Name> {
    match data {
        RData::CNAME(name) => Some(&name.0),
        _ => None,
    }
}

fn ttl(record: &Record) -> u32 {
    if record.ttl > MAX_TTL { 0 } else { record.ttl }
}

#[cfg(test)]
mod tests {
    use hickory_resolver::proto::rr::rdata::{A, CNAME, SOA};

    use super::*;

    fn name(text: &str) -> Name {
        Name::from_ascii(text).unwrap()
    }

    const QUERIED: &str = "m.test.";

    fn a_record(owner: &str, ip: &str, ttl: u32) -> Record {
        Record::from_rdata(name(owner), ttl, RData::A(A(ip.parse().unwrap())))
    }

    fn cname(owner: &str, target: &str, ttl: u32) -> Record {
        Record::from_rdata(name(owner), ttl, RData::CNAME(CNAME(name(target))))
    }

    fn soa() -> Record {
        let data = SOA::new(name("test."), name("root.test."), 1, 2, 3, 4, 5);
        Record::from_rdata(name("test."), 30, RData::SOA(data))
    }

    /// Classifies a response to a query for [`QUERIED`] that has these answer and authority records.
    fn classify_records(
        code: ResponseCode,
        answers: Vec<Record>,
        authorities: Vec<Record>,
    ) -> DnsResponseClass {
        let mut message = Message::query();
        message.metadata.response_code = code;
        (message.answers, message.authorities) = (answers, authorities);
        classify_response(&message, &name(QUERIED), RecordType::A)
    }

    fn addresses_and_ttls(answers: Vec<Record>) -> Vec<(String, u32)> {
        let class = classify_records(ResponseCode::NoError, answers, vec![]);
        let DnsResponseClass::Answer(ConclusiveDnsAnswer::Records(records)) = class else {
            panic!("{class:?}")
        };
        records
            .into_iter()
            .map(|record| (record.data.to_string(), record.ttl))
            .collect()
    }

    #[test]
    fn ignores_records_for_other_names() {
        let ttl = 30;
        let unrelated_ttl = 1;
        let expected = [("10.0.0.1".to_owned(), ttl)];
        let unrelated = a_record("x.test.", "10.0.0.6", unrelated_ttl);

        // The query is for `m.test.`, and names are compared without case.
        let mixed = vec![unrelated.clone(), a_record("M.test.", "10.0.0.1", ttl)];
        assert_eq!(addresses_and_ttls(mixed), expected);

        let only_unrelated = classify_records(ResponseCode::NoError, vec![unrelated], vec![]);
        assert_eq!(only_unrelated, DnsResponseClass::Empty);
    }

    #[test]
    fn follows_cname_chain_in_any_order_and_letter_case() {
        let ttl = 30;
        let alias_ttl = 60;
        let chain = vec![
            a_record("Y.other.", "10.0.0.1", ttl),
            cname("x.test.", "y.OTHER.", alias_ttl),
            cname(QUERIED, "X.test.", alias_ttl),
        ];

        assert_eq!(addresses_and_ttls(chain), [("10.0.0.1".to_owned(), ttl)]);
    }

    #[test]
    fn ttl_is_minimum_over_cname_chain() {
        let alias_ttl = 5;
        let address_ttl = 30;
        let chain = vec![
            cname(QUERIED, "x.", alias_ttl),
            a_record("x.", "10.0.0.1", address_ttl),
        ];

        let (_, ttl) = addresses_and_ttls(chain)[0];

        assert_eq!(ttl, alias_ttl);
    }

    /// See RFC 2181, section 8.
    #[test]
    fn ttl_above_the_maximum_counts_as_zero() {
        let above_maximum = MAX_TTL + 6;

        for (sent, expected) in [(MAX_TTL, MAX_TTL), (above_maximum, 0)] {
            let answers = vec![a_record(QUERIED, "10.0.0.1", sent)];

            let (_, ttl) = addresses_and_ttls(answers)[0];

            assert_eq!(ttl, expected, "{sent}");
        }
    }

    #[test]
    fn cname_without_an_address_gives_the_alias_to_query_next() {
        let ttl = 5;
        let answers = vec![cname(QUERIED, "x.", ttl)];
        let authorities = vec![];

        let class = classify_records(ResponseCode::NoError, answers, authorities);

        let alias = ConclusiveDnsAnswer::Alias(WithTtl {
            data: name("x."),
            ttl,
        });
        assert_eq!(class, DnsResponseClass::Answer(alias));
    }

    #[test]
    fn loop_of_two_cnames_counts_as_an_empty_response() {
        let ttl = 5;
        let answers = vec![cname(QUERIED, "x.", ttl), cname("x.", QUERIED, ttl)];
        let authorities = vec![];

        let class = classify_records(ResponseCode::NoError, answers, authorities);

        assert_eq!(class, DnsResponseClass::Empty);
    }

    /// From a server without recursion, the proof is NXDOMAIN, or an SOA among the authority records.
    #[test]
    fn empty_response_without_proof_is_not_a_negative_answer() {
        use ResponseCode::{NXDomain, NoError};
        let negative = |kind| DnsResponseClass::Answer(ConclusiveDnsAnswer::Negative(kind));

        for (case, code, authorities, expected) in [
            ("no records", NoError, vec![], DnsResponseClass::Empty),
            (
                "a referral",
                NoError,
                vec![a_record("test.", "10.0.0.1", 1)],
                DnsResponseClass::Empty,
            ),
            (
                "an SOA",
                NoError,
                vec![soa()],
                negative(NegativeAnswerKind::NoData),
            ),
            (
                "NXDOMAIN alone, as for the C library",
                NXDomain,
                vec![],
                negative(NegativeAnswerKind::NxDomain),
            ),
        ] {
            let class = classify_records(code, vec![], authorities);

            assert_eq!(class, expected, "{case}");
        }
    }

    #[test]
    fn error_code_overrides_the_records_of_a_response() {
        for code in [ResponseCode::Refused, ResponseCode::ServFail] {
            let ttl = 1;
            let answers = vec![a_record(QUERIED, "10.0.0.1", ttl)];
            let authorities = vec![];

            let class = classify_records(code, answers, authorities);

            assert_eq!(class, DnsResponseClass::ErrorCode(code), "{code}");
        }
    }

    #[test]
    fn empty_response_from_an_authoritative_or_recursive_server_is_a_negative_answer() {
        let no_data = ConclusiveDnsAnswer::Negative(NegativeAnswerKind::NoData);

        for is_authoritative in [true, false] {
            let mut message = Message::query();
            message.metadata.authoritative = is_authoritative;
            message.metadata.recursion_available = !is_authoritative;

            let class = classify_response(&message, &name(QUERIED), RecordType::A);

            assert_eq!(
                class,
                DnsResponseClass::Answer(no_data.clone()),
                "{is_authoritative}"
            );
        }
    }

    #[test]
    fn only_a_complete_empty_response_without_proof_or_error_is_lame() {
        use ResponseCode::{NXDomain, NoError};
        let address = || vec![a_record(QUERIED, "10.0.0.1", 1)];

        for (case, code, answers, authorities, is_truncated, is_lame) in [
            ("nothing", NoError, vec![], vec![], false, true),
            ("an address", NoError, address(), vec![], false, false),
            ("an SOA", NoError, vec![], vec![soa()], false, false),
            ("NXDOMAIN", NXDomain, vec![], vec![], false, false),
            ("truncated", NoError, vec![], vec![], true, false),
        ] {
            let mut message = Message::query().into_response();
            message.metadata.response_code = code;
            message.metadata.truncation = is_truncated;
            message.answers = answers;
            message.authorities = authorities;
            let response = DnsResponse::from_message(message).unwrap();

            assert_eq!(reject_lame(response).is_err(), is_lame, "{case}");
        }
    }
}
