//! Provides an in-memory network whose only name server serves fuzzer input as its responses.

#![expect(
    clippy::unwrap_in_result,
    reason = "a broken invariant should stop the fuzzer"
)]

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use async_trait::async_trait;
use hickory_resolver::{
    net::{DnsError, NetError},
    proto::{
        op::{DnsRequest, DnsResponse},
        rr::Name,
    },
};

use super::{
    failover::{DEFAULT_TIMEOUTS, NameServerPool},
    into_seeds, look_up,
    response::reject_lame,
    single_query::{Network, Transport},
    socket::normalize,
    spec::Query,
};
use crate::seeds::{DiscoverError, Seeds};

/// A fake network whose name server replies to each query with the next prepared response.
struct FuzzDnsNetwork {
    answers: Vec<Vec<u8>>,
    /// Number of answers sent.
    sent: AtomicUsize,
}

/// The record types that the fuzz target queries.
#[derive(Clone, Copy)]
pub(crate) enum FuzzLookupKind {
    /// SRV records, and the addresses of their targets.
    Service,
    /// A and AAAA records.
    Host,
}

/// Runs a lookup against the responses encoded in `data`. Each is a length byte, in units of four bytes, followed by
/// that much data.
pub(crate) fn look_up_with_responses(
    kind: FuzzLookupKind,
    data: &[u8],
) -> Result<Seeds, DiscoverError> {
    let mut answers = Vec::new();
    let mut rest = data;
    while let Some((length, after)) = rest.split_first() {
        let (answer, after) = after.split_at(after.len().min(usize::from(*length) * 4));
        answers.push(answer.to_vec());
        rest = after;
    }
    let network = FuzzDnsNetwork {
        answers,
        sent: AtomicUsize::new(0),
    };
    let server = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 53);
    let servers = NameServerPool::new(
        Arc::new(network),
        Transport::Udp,
        DEFAULT_TIMEOUTS,
        [server],
    );
    let name = |text| Name::from_ascii(text).expect("the name is valid");
    let query = match kind {
        FuzzLookupKind::Service => Query::Service(name("_a._udp.bad.test.")),
        FuzzLookupKind::Host => Query::Hosts(name("a.bad.test."), None),
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build();
    let found = runtime
        .expect("a runtime without sockets")
        .block_on(look_up(&query, &servers, 7946));
    into_seeds(found.map_err(Into::into))
}

/// Builds the DNS response to `query` from fuzzer input: the flags, the record counts of the three sections, and the
/// records. The reserved Z flag omits the question. Returns `None` if the input is too short.
fn reply(query: &[u8], answer: &[u8]) -> Option<Vec<u8>> {
    let (flags, rest) = answer.split_first_chunk::<2>()?;
    let (counts, records) = rest.split_first_chunk::<3>()?;
    let question = query.get(12..)?;
    let end = question.iter().position(|byte| *byte == 0)? + 5;
    let [answers, authorities, additionals] = *counts;
    let head = [query.first_chunk::<2>()?.as_slice(), flags].concat();
    let questions = u8::from(flags[1] & 0x40 == 0);
    let head = [
        &head[..],
        &[0, questions, 0, answers, 0, authorities, 0, additionals],
    ]
    .concat();
    Some(
        [
            &head[..],
            question.get(..end * usize::from(questions))?,
            records,
        ]
        .concat(),
    )
}

#[async_trait]
impl Network for FuzzDnsNetwork {
    /// Passes the next response through the same steps as on the real network. Returns an error if there is none,
    /// because staying unresponsive would cost a timeout per query.
    async fn exchange(
        &self,
        _: SocketAddr,
        _: Transport,
        request: DnsRequest,
    ) -> Result<DnsResponse, NetError> {
        let query = request.to_vec()?;
        let number = self.sent.fetch_add(1, Ordering::Relaxed);
        let bytes = self
            .answers
            .get(number)
            .and_then(|answer| reply(&query, answer));
        let bytes = bytes.ok_or_else(|| io::Error::from(io::ErrorKind::ConnectionReset))?;
        let response =
            DnsResponse::from_buffer(normalize(bytes, &query, request.max_payload().into()))?;
        Ok(DnsError::from_response(reject_lame(response)?)?)
    }
}
