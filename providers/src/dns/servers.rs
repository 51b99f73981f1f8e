//! Queries a list of name servers with failover. As in the C library, servers are tried in order, moving on after an
//! error or an empty response. If a server is slow, the next one is queried in parallel instead of after a timeout.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use hickory_resolver::proto::{
    op::{Message, ResponseCode},
    rr::{Name, RecordType},
};
use tokio::time::{sleep, timeout};

use super::{
    answer::{Absence, Answer, Verdict, weigh},
    exchange::{Extension, Network, Question, Transport},
    resolv_conf::DNS_PORT,
};

/// The default query timeouts. A name server on the same network responds in milliseconds, or in tens to hundreds if it
/// has to recurse. The C library waits 5 s for each server (resolv.conf(5), `timeout`) before it tries the next.
pub(crate) const PACE: Pace = Pace {
    patience: Duration::from_secs(1),
    respect: Duration::from_secs(3),
    question: Duration::from_secs(5),
};

/// Number of attempts per server, because a packet may be lost or a server may fail once (resolv.conf(5), `attempts`).
const ROUNDS: usize = 2;

/// The timeouts for one DNS query.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    /// How long to wait for a server before also querying the next one. The first may still reply.
    pub(crate) patience: Duration,
    /// How long to hold a negative answer, measured from the start of the query, while name servers earlier in the list
    /// have not replied. They may still return records.
    pub(crate) respect: Duration,
    /// Overall timeout for the query, across all servers.
    pub(crate) question: Duration,
}

/// The name servers for one poll, with what has been learnt about their behaviour.
pub(crate) struct Servers {
    network: Arc<dyn Network>,
    transport: Transport,
    pace: Pace,
    servers: Vec<Server>,
}

/// A name server.
struct Server {
    addr: SocketAddr,
    /// Set once the server has answered a plain query after rejecting or ignoring one with EDNS.
    is_plain: AtomicBool,
    /// Set while the server has failed to respond in time, so that later queries try the other servers first.
    is_silent: AtomicBool,
}

/// The result of sending one query to one server.
struct Asked {
    /// The server's index in the order used for this query.
    position: usize,
    /// The server's classified response, or an error message.
    outcome: Result<Verdict, String>,
}

/// The progress of one query across all name servers.
///
/// Servers are identified by their index in the order used for this query.
#[derive(Default)]
struct Course {
    /// The earliest server in the order that gave a negative answer, and the kind of that answer.
    absent: Option<(usize, Absence)>,
    /// Set once any server has returned an empty, inconclusive response.
    any_empty: bool,
    /// The latest error message for each server.
    complaints: BTreeMap<usize, String>,
    /// The servers with outstanding requests, listed once per request.
    awaited: Vec<usize>,
}

impl Servers {
    /// Creates the server list, with no history for any server.
    pub(crate) fn new(
        network: Arc<dyn Network>,
        transport: Transport,
        pace: Pace,
        addrs: impl IntoIterator<Item = SocketAddr>,
    ) -> Self {
        let servers = addrs.into_iter().map(|addr| Server {
            addr,
            is_plain: AtomicBool::new(false),
            is_silent: AtomicBool::new(false),
        });
        Self { network, transport, pace, servers: servers.collect() }
    }

    /// Queries the servers for the records of a name until one gives a conclusive answer.
    ///
    /// # Errors
    /// Returns a message that names each server and how it failed.
    pub(crate) async fn ask(&self, name: &Name, kind: RecordType) -> Result<Answer, String> {
        let mut order: Vec<&Server> = self.servers.iter().collect();
        order.sort_by_key(|server| server.is_silent.load(Ordering::Relaxed));
        let mut course = Course::default();
        let race = self.race(&order, name, kind, &mut course);
        let in_time = timeout(self.pace.question, race).await.ok().flatten();
        if let Some(answer) = in_time.or_else(|| course.answer()) {
            return Ok(answer);
        }
        let said = order.iter().enumerate().map(|(position, server)| {
            let complaint = course.complaints.get(&position).map_or("did not respond", String::as_str);
            format!("{} {complaint}", shown(server.addr))
        });
        Err(format!("no name server answers for {name}: {}", said.collect::<Vec<_>>().join(", ")))
    }

    /// Queries the servers in order, with overlapping requests. Returns `None` if no server has records.
    async fn race(
        &self,
        order: &[&Server],
        name: &Name,
        kind: RecordType,
        course: &mut Course,
    ) -> Option<Answer> {
        let turns = (0..ROUNDS).flat_map(|round| (0..order.len()).map(move |position| (round, position)));
        let mut turns = turns.fuse();
        let mut under_way = FuturesUnordered::new();
        let mut respect = pin!(sleep(self.pace.respect));
        while !course.is_settled() {
            // Do not query servers that come after one that gave a negative answer.
            let next = turns.find(|(_, position)| course.absent.is_none_or(|(first, _)| *position < first));
            if let Some((round, position)) = next {
                course.awaited.push(position);
                under_way.push(self.ask_one(order[position], position, round, name, kind));
            }
            let is_last = next.is_none();
            if is_last && under_way.is_empty() {
                break;
            }
            tokio::select! {
                Some(asked) = under_way.next() => {
                    order[asked.position].is_silent.store(false, Ordering::Relaxed);
                    if let Some(answer) = course.note(asked) {
                        return Some(answer);
                    }
                }
                () = sleep(self.pace.patience), if !is_last => {
                    course.awaited.iter().for_each(|position| order[*position].is_silent.store(true, Ordering::Relaxed));
                }
                () = &mut respect, if course.absent.is_some() => break,
            }
        }
        None
    }

    async fn ask_one(
        &self,
        server: &Server,
        position: usize,
        round: usize,
        name: &Name,
        kind: RecordType,
    ) -> Asked {
        let outcome = self.exchange(server, round, name, kind).await;
        Asked { position, outcome: outcome.map(|message| weigh(&message, name, kind)) }
    }

    /// Queries one server. Uses EDNS in the first round, and falls back to a plain query if the server rejects or
    /// ignores that. Retries over TCP if the response is truncated.
    async fn exchange(
        &self,
        server: &Server,
        round: usize,
        name: &Name,
        kind: RecordType,
    ) -> Result<Message, String> {
        let Server { addr, is_plain, .. } = server;
        let ask = async |transport, extension| {
            self.network.exchange(*addr, transport, &Question::new(name, kind, extension)?).await
        };
        let knows_plain_only = is_plain.load(Ordering::Relaxed);
        let mut extension = if round == 0 && !knows_plain_only { Extension::Edns } else { Extension::Plain };
        let mut message = ask(self.transport, extension).await.map_err(|e| complaint(&e))?;
        if extension == Extension::Edns && is_lost_on(&message) {
            extension = Extension::Plain;
            message = ask(self.transport, extension).await.map_err(|e| complaint(&e))?;
        }
        if extension == Extension::Plain && !is_lost_on(&message) {
            is_plain.store(true, Ordering::Relaxed);
        }
        if message.metadata.truncation && self.transport == Transport::Udp {
            let whole = ask(Transport::Tcp, extension).await;
            return whole.map_err(|e| format!("sent a truncated response and the TCP retry failed ({e})"));
        }
        Ok(message)
    }
}

impl Course {
    /// Records one server's result, and returns its answer if that completes the query.
    fn note(&mut self, Asked { position: server, outcome }: Asked) -> Option<Answer> {
        if let Some(position) = self.awaited.iter().position(|awaited| *awaited == server) {
            self.awaited.swap_remove(position);
        }
        let complaint = match outcome {
            Ok(Verdict::Answer(Answer::Absent(absence))) => {
                if self.absent.is_none_or(|(position, _)| server < position) {
                    self.absent = Some((server, absence));
                }
                return None;
            }
            Ok(Verdict::Answer(answer)) => return Some(answer),
            Ok(Verdict::Empty) => {
                self.any_empty = true;
                "returned an empty response".to_owned()
            }
            Ok(Verdict::Refusal(code)) => format!("returned {}", code_name(code)),
            Err(complaint) => complaint,
        };
        self.complaints.insert(server, complaint);
        None
    }

    /// Returns true if a server gave a negative answer and no earlier server can still contradict it.
    fn is_settled(&self) -> bool {
        self.absent.is_some_and(|(position, _)| self.awaited.iter().all(|server| *server >= position))
    }

    /// Returns the negative answer, if there is one, after no server has returned records. Empty responses count as a
    /// negative answer only if every server gave one, rather than failing or timing out.
    fn answer(&self) -> Option<Answer> {
        if let Some((_, absence)) = self.absent {
            return Some(Answer::Absent(absence));
        }
        let only_empty = self.any_empty && self.awaited.is_empty();
        let only_empty =
            only_empty && self.complaints.values().all(|said| said == "returned an empty response");
        only_empty.then_some(Answer::Absent(Absence::Records))
    }
}

/// Describes an I/O error from querying a server.
fn complaint(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::ConnectionRefused {
        return "is not a name server: the port is closed".to_owned();
    }
    format!("cannot be queried: {error}")
}

/// Returns true if the response shows that the server did not understand the query (RFC 6891, 7).
fn is_lost_on(message: &Message) -> bool {
    use ResponseCode::{BADSIG, BADVERS, FormErr, NotImp};
    matches!(message.metadata.response_code, FormErr | NotImp | BADVERS | BADSIG)
}

/// Returns the conventional name of a DNS response code, as name servers and their tools print it.
#[expect(clippy::wildcard_enum_match_arm, reason = "names that hickory spells as others do")]
fn code_name(code: ResponseCode) -> String {
    match code {
        ResponseCode::FormErr => "FORMERR".to_owned(),
        ResponseCode::ServFail => "SERVFAIL".to_owned(),
        ResponseCode::NotImp => "NOTIMP".to_owned(),
        ResponseCode::Refused => "REFUSED".to_owned(),
        other => format!("{other:?}").to_uppercase(),
    }
}

/// Formats a name server's address as in its configuration, omitting the default port.
fn shown(addr: SocketAddr) -> String {
    if addr.port() == DNS_PORT { addr.ip().to_string() } else { addr.to_string() }
}

#[cfg(test)]
mod tests;
