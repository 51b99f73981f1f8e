//! Queries a list of name servers with failover. As in the C library, servers are tried in order, moving on after an
//! error or an empty response. If a server is slow, the next one is queried in parallel instead of after a timeout.
//!
//! hickory has failover of its own, but it is not enough. `failover/tests.rs` shows each case:
//!
//! - It gives up at the first REFUSED or lame response (`hickory_alone_stops_at_the_first_bad_server`).
//! - Querying in order, it spends its whole timeout on a silent server. Querying in parallel, it lets a later server's
//!   NXDOMAIN override the first server's records (`hickory_alone_needs_a_prompt_first_server`).
//! - It never retries without EDNS (`hickory_alone_misses_answers_of_a_single_server`).
//! - Its errors do not name the server (`hickory_alone_loses_the_cause_of_a_failure`).

use std::{
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use hickory_resolver::{
    net::NetError,
    proto::{
        op::{Query, ResponseCode},
        rr::{Name, RecordType},
    },
};
use tokio::time::{sleep, timeout};

use super::{
    resolv_conf::DNS_PORT,
    response::{ConclusiveDnsAnswer, DnsResponseClass, NegativeAnswerKind, classify},
    single_query::{EdnsMode, Network, Transport, request},
};

/// The default query timeouts. A name server on the same network responds in milliseconds, or in tens to hundreds if it
/// has to recurse. The C library waits 5 s for each server (resolv.conf(5), `timeout`) before it tries the next.
pub(crate) const DEFAULT_TIMEOUTS: DnsQueryTimeouts = DnsQueryTimeouts {
    failover_delay: Duration::from_secs(1),
    negative_answer_grace: Duration::from_secs(3),
    total: Duration::from_secs(5),
};

/// The timeouts for one DNS query.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DnsQueryTimeouts {
    /// How long to wait for a name server's response before sending two more queries: one to the same server without
    /// EDNS, and one to the next server. A late response to the first query is still accepted.
    pub(crate) failover_delay: Duration,
    /// How long to wait for preferred name servers after a less preferred one has said that there are no records. The
    /// preferred servers may still return records. Measured from the start of the query.
    pub(crate) negative_answer_grace: Duration,
    /// Overall timeout for the query, across all servers.
    pub(crate) total: Duration,
}

/// The name servers used during one poll, with a note of which ones are unresponsive or do not support EDNS. Without
/// these notes, the lookup of every SRV target would wait for the same timeouts again.
pub(crate) struct NameServerPool {
    network: Arc<dyn Network>,
    transport: Transport,
    timeouts: DnsQueryTimeouts,
    servers: Vec<Server>,
}

/// A name server.
struct Server {
    addr: SocketAddr,
    /// Set once the server has answered a plain query after rejecting or ignoring one with EDNS.
    lacks_edns: AtomicBool,
    /// Set while the server has failed to respond in time, so that later queries try the other servers first.
    is_unresponsive: AtomicBool,
}

/// One server's classified response, or the reason why there is none.
type Outcome = Result<DnsResponseClass, NetError>;

impl NameServerPool {
    /// Creates the server list, with no history for any server.
    pub(crate) fn new(
        network: Arc<dyn Network>,
        transport: Transport,
        timeouts: DnsQueryTimeouts,
        addrs: impl IntoIterator<Item = SocketAddr>,
    ) -> Self {
        let servers = addrs.into_iter().map(|addr| Server {
            addr,
            lacks_edns: AtomicBool::new(false),
            is_unresponsive: AtomicBool::new(false),
        });
        Self {
            network,
            transport,
            timeouts,
            servers: servers.collect(),
        }
    }

    /// Queries the servers for the records of a name until one gives a conclusive answer.
    ///
    /// # Errors
    /// Returns a message that names each server and how it failed.
    pub(crate) async fn query(
        &self,
        name: &Name,
        kind: RecordType,
    ) -> Result<ConclusiveDnsAnswer, String> {
        // Unresponsive servers go last, because `false` sorts first. Otherwise the configured order is kept.
        let mut order: Vec<&Server> = self.servers.iter().collect();
        order.sort_by_key(|server| server.is_unresponsive.load(Ordering::Relaxed));

        let query = Query::query(name.clone(), kind);
        let mut outcomes = vec![None; order.len()];
        let result = timeout(
            self.timeouts.total,
            self.race(&order, &query, &mut outcomes),
        )
        .await;
        if let Ok(Some(answer)) = result {
            return Ok(answer);
        }
        // No server has returned records. A negative answer counts even if the others failed or time ran out.
        if let Some((_, absence)) = first_negative(&outcomes) {
            return Ok(ConclusiveDnsAnswer::Negative(absence));
        }

        // An empty response does not prove that there are no records, so it counts as a negative answer only if every
        // server gave one.
        let are_all_empty = outcomes
            .iter()
            .all(|outcome| matches!(outcome, Some(Ok(DnsResponseClass::Empty))));
        if !order.is_empty() && are_all_empty {
            return Ok(ConclusiveDnsAnswer::Negative(NegativeAnswerKind::NoData));
        }

        let mut failures = Vec::new();
        for (server, outcome) in order.iter().zip(outcomes) {
            let addr = format_server_addr(server.addr);
            failures.push(format!("{addr} {}", describe_io_error(outcome)));
        }
        Err(format!(
            "no name server answers for {name}: {}",
            failures.join(", ")
        ))
    }

    /// Sends `query` to the name servers in `order`, starting the next request without cancelling slow earlier ones.
    /// Returns the first answer that has records or a CNAME. Negative answers and errors are stored in `outcomes`, at
    /// the server's index in `order`. Returns `None` once a negative answer is final, or every server has finished.
    async fn race(
        &self,
        order: &[&Server],
        query: &Query,
        outcomes: &mut [Option<Outcome>],
    ) -> Option<ConclusiveDnsAnswer> {
        use ConclusiveDnsAnswer::{Alias, Records};

        let mut started = 0;
        let mut in_flight = FuturesUnordered::new();
        let mut negative_grace = pin!(sleep(self.timeouts.negative_answer_grace));
        loop {
            // A negative answer is final once no earlier server can contradict it. Later servers are not queried.
            let negative = first_negative(outcomes);
            if let Some((index, _)) = negative
                && outcomes[..index].iter().all(Option::is_some)
            {
                return None;
            }

            // Each pass starts one more server: the first at once, the others after a failure or the failover delay.
            let starts_next_server = negative.is_none() && started < order.len();
            if starts_next_server {
                let index = started;
                let server = order[index];
                in_flight.push(async move { (index, self.query_server(server, query).await) });
                started += 1;
            }

            tokio::select! {
                finished = in_flight.next() => {
                    // `None` means that every server has been tried.
                    let (index, outcome) = finished?;
                    order[index].is_unresponsive.store(false, Ordering::Relaxed);
                    match outcome {
                        Ok(DnsResponseClass::Answer(answer @ (Records(_) | Alias(_)))) => {
                            return Some(answer);
                        }
                        outcome => outcomes[index] = Some(outcome),
                    }
                }
                () = sleep(self.timeouts.failover_delay), if starts_next_server => {
                    mark_unresponsive(&order[..started], outcomes);
                }
                // The preferred servers have had their time to contradict the negative answer.
                () = &mut negative_grace, if negative.is_some() => return None,
            }
        }
    }

    /// Queries one server, and queries it a second time, without EDNS, if it fails or is slow (RFC 6891, 6.2.2).
    async fn query_server(&self, server: &Server, query: &Query) -> Outcome {
        let first_mode = if server.lacks_edns.load(Ordering::Relaxed) {
            EdnsMode::Plain
        } else {
            EdnsMode::Edns
        };

        // The retry is sent when it is first polled: after the delay, or as soon as the first query has failed.
        let mut retry = pin!(self.send(server, query, EdnsMode::Plain));
        let delayed_retry = async {
            sleep(self.timeouts.failover_delay).await;
            retry.as_mut().await
        };
        tokio::select! {
            outcome = self.send(server, query, first_mode) => {
                if is_conclusive(&outcome) {
                    return outcome;
                }
            }
            // If the retry finishes first, its outcome counts even if it is a failure.
            outcome = delayed_retry => return outcome,
        }
        retry.await
    }

    /// Sends one query to one server, and remembers if it was answered without EDNS.
    async fn send(&self, server: &Server, query: &Query, mode: EdnsMode) -> Outcome {
        let result = self
            .network
            .exchange(server.addr, self.transport, request(query, mode))
            .await;
        let outcome = classify(result, query.name(), query.query_type());

        if mode == EdnsMode::Plain && is_conclusive(&outcome) {
            server.lacks_edns.store(true, Ordering::Relaxed);
        }
        outcome
    }
}

/// Marks each of the `queried` servers that has no outcome yet as unresponsive.
fn mark_unresponsive(queried: &[&Server], outcomes: &[Option<Outcome>]) {
    for (server, outcome) in queried.iter().zip(outcomes) {
        if outcome.is_none() {
            server.is_unresponsive.store(true, Ordering::Relaxed);
        }
    }
}

fn is_conclusive(outcome: &Outcome) -> bool {
    matches!(outcome, Ok(DnsResponseClass::Answer(_)))
}

/// Finds the first name server in `outcomes` that answered NXDOMAIN or NODATA. Returns its index and which of the two
/// it answered.
fn first_negative(outcomes: &[Option<Outcome>]) -> Option<(usize, NegativeAnswerKind)> {
    outcomes
        .iter()
        .enumerate()
        .find_map(|(index, outcome)| match outcome {
            Some(Ok(DnsResponseClass::Answer(ConclusiveDnsAnswer::Negative(absence)))) => {
                Some((index, *absence))
            }
            _ => None,
        })
}

/// Describes how a server failed, as a phrase that follows its address.
fn describe_io_error(outcome: Option<Outcome>) -> String {
    match outcome {
        None | Some(Err(NetError::Timeout)) => "did not respond".to_owned(),
        Some(Ok(DnsResponseClass::ErrorCode(code))) => format!("returned {}", code_name(code)),
        Some(Ok(DnsResponseClass::Empty | DnsResponseClass::Answer(_))) => {
            "returned an empty response".to_owned()
        }
        Some(Err(NetError::Msg(phrase))) => phrase,
        Some(Err(error)) => format!("cannot be queried: {error}"),
    }
}

/// Returns the conventional name of a DNS response code, as name servers and their tools print it.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "hickory's other names match the conventional ones"
)]
fn code_name(code: ResponseCode) -> String {
    match code {
        ResponseCode::FormErr => "FORMERR".to_owned(),
        ResponseCode::ServFail => "SERVFAIL".to_owned(),
        ResponseCode::NotImp => "NOTIMP".to_owned(),
        ResponseCode::Refused => "REFUSED".to_owned(),
        // BADSIG has the same number, but applies only to signed queries.
        ResponseCode::BADSIG => "BADVERS".to_owned(),
        other => format!("{other:?}").to_uppercase(),
    }
}

/// Formats a name server's address as in its configuration, omitting the default port.
fn format_server_addr(addr: SocketAddr) -> String {
    if addr.port() == DNS_PORT {
        addr.ip().to_string()
    } else {
        addr.to_string()
    }
}

#[cfg(test)]
mod fixture;
#[cfg(test)]
mod tests;
