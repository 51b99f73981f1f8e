//! Tests failover against simulated name servers on loopback, alone and in combination. The `hickory_alone_` tests run
//! hickory's own `Resolver` against the same servers. If one fails after an upgrade, our code for that case can go.

use futures_util::future::join_all;
use hickory_resolver::{
    Resolver,
    config::{NameServerConfig, ResolverConfig, ServerOrderingStrategy},
    lookup::Lookup,
    net::runtime::TokioRuntimeProvider,
};
use tokio::runtime::Handle;

use super::{
    fixture::{LONG_TTL, NameServer, Play},
    *,
};
use crate::dns::single_query::SocketDnsNetwork;

fn name() -> Name {
    Name::from_ascii("m.test.").unwrap()
}

/// Starts simulated servers with these behaviours, and returns a client for them.
fn servers(behaviours: &[Play]) -> (NameServerPool, Vec<NameServer>) {
    let running: Vec<_> = behaviours.iter().copied().map(NameServer::start).collect();
    (
        NameServerPool::new(
            Arc::new(SocketDnsNetwork),
            Transport::Udp,
            DEFAULT_TIMEOUTS,
            running.iter().map(|server| server.addr),
        ),
        running,
    )
}

/// Returns the result of one query, and the number of queries that each server received, not counting retransmissions.
/// Errors show each server's position instead of its port.
async fn query_servers(behaviours: &[Play]) -> (Result<ConclusiveDnsAnswer, String>, Vec<usize>) {
    let (servers, running) = servers(behaviours);
    let answer = servers
        .query(&name(), RecordType::A)
        .await
        .map_err(|error| {
            running
                .iter()
                .zip(1..)
                .fold(error, |error, (server, position)| {
                    error.replace(
                        &format!("{} ", server.addr),
                        &format!("127.0.0.1:{position} "),
                    )
                })
        });
    (
        answer,
        running
            .iter()
            .map(|server| server.queries().len())
            .collect(),
    )
}

/// Resolves the name with hickory's own `Resolver`, which queries `parallel` servers at a time, in the given order.
async fn ask_hickory(behaviours: &[Play], parallel: usize) -> Result<Lookup, NetError> {
    let (_, running) = servers(behaviours);
    let configs = running.iter().map(|server| {
        let mut config = NameServerConfig::udp_and_tcp(server.addr.ip());
        config
            .connections
            .iter_mut()
            .for_each(|connection| connection.port = server.addr.port());
        config
    });
    let config = ResolverConfig::from_parts(None, vec![], configs.collect());
    let mut builder = Resolver::builder_with_config(config, TokioRuntimeProvider::new());
    let options = builder.options_mut();
    options.server_ordering_strategy = ServerOrderingStrategy::UserProvidedOrder;
    options.num_concurrent_reqs = parallel;
    // Two attempts together take as long as one of our queries may.
    (options.timeout, options.attempts) = (DEFAULT_TIMEOUTS.total / 2, 1);
    builder.build()?.lookup(name(), RecordType::A).await
}

/// Asserts that our failover finds the records with each list of servers, and that hickory alone does not.
async fn assert_only_ours_resolves(rows: &[&[Play]], parallel: usize) {
    let results = rows.iter().map(async |behaviours| {
        tokio::join!(query_servers(behaviours), ask_hickory(behaviours, parallel))
    });
    for (behaviours, ((ours, _), hickory)) in rows.iter().zip(join_all(results).await) {
        assert!(
            matches!(ours, Ok(ConclusiveDnsAnswer::Records(_))),
            "{behaviours:?}: {ours:?}"
        );
        assert!(hickory.is_err(), "{behaviours:?}: {hickory:?}");
    }
}

/// Checks that the name resolves in each of these server combinations, in which the C library would also resolve it,
/// possibly later (resolv.conf(5), multiple name servers).
#[tokio::test]
async fn resolves_if_any_server_works() {
    use Play::{
        Closed, Code, Cut, CutUdp, EdnsCode, EdnsSilent, Good, Lame, Lose, NoData, Silent, Slow,
    };
    use ResponseCode::{BADVERS, FormErr, NXDomain, NotImp, Refused, ServFail};
    let fail = Code(ServFail);
    let rows: &[&[Play]] = &[
        &[Good],
        &[fail, Good],
        &[Code(Refused), Good],
        &[Code(NotImp), Good],
        &[Code(FormErr), Good],
        &[Lame, Good],
        &[Closed, Good],
        &[Cut, Good],
        &[CutUdp],
        &[Silent, Good],
        &[Silent, Silent, Good],
        &[fail, fail, Good],
        &[Silent, fail, Good],
        &[Closed, Code(Refused), Good],
        &[Good, fail],
        &[Good, Code(NXDomain)],
        &[Slow(10), fail],
        &[Slow(10), Code(NXDomain)],
        &[Slow(300), Code(NXDomain)],
        &[Slow(300), NoData],
        // The first server is slow enough for the next to be queried, but the second's answer must not override the
        // first's.
        &[Slow(1_500), Code(NXDomain)],
        &[Slow(1_500), fail],
        &[Slow(1_500)],
        &[Slow(4_500)],
        &[Lose(1)],
        &[Lose(4)],
        &[Lose(1), Code(NXDomain)],
        &[EdnsCode(FormErr)],
        &[EdnsCode(NotImp)],
        &[EdnsCode(BADVERS)],
        &[EdnsCode(ServFail)],
        &[EdnsSilent],
        &[Play::Malformed, Good],
    ];
    for (behaviours, (answer, asked)) in rows
        .iter()
        .zip(join_all(rows.iter().map(|behaviours| query_servers(behaviours))).await)
    {
        assert!(
            matches!(answer, Ok(ConclusiveDnsAnswer::Records(_))),
            "{behaviours:?}: {answer:?}, asked {asked:?}"
        );
    }
}

#[tokio::test]
async fn queries_servers_in_order_until_one_answers() {
    use Play::{Code, EdnsCode, Good, NoData, Silent};
    use ResponseCode::{FormErr, NXDomain, ServFail};
    let rows = [
        (vec![Good, Good], vec![1, 0]),
        (vec![Code(ServFail), Good, Good], vec![2, 1, 0]),
        (vec![Code(NXDomain), Good], vec![1, 0]),
        (vec![NoData, Good], vec![1, 0]),
        (vec![Play::NoDataWithoutSoa, Good], vec![1, 0]),
        (vec![Code(ServFail), Code(NXDomain)], vec![2, 1]),
        (vec![Code(ServFail); 2], vec![2, 2]),
        (vec![EdnsCode(FormErr)], vec![2]),
        (vec![Silent, Code(NXDomain)], vec![2, 1]),
    ];
    let asked = join_all(rows.iter().map(|(behaviours, _)| query_servers(behaviours))).await;
    for ((behaviours, times), (answer, asked)) in rows.into_iter().zip(asked) {
        assert_eq!(asked, times, "{behaviours:?}: {answer:?}");
    }
}

/// Checks that once the first query of a poll has found a server unresponsive, later queries do not wait for it.
#[tokio::test]
async fn unresponsive_server_is_tried_last_in_later_queries() {
    let (servers, running) = servers(&[Play::Silent, Play::Good]);
    let names = resolve_twenty_names(&servers).await;
    assert!(
        running[0]
            .queries()
            .iter()
            .all(|query| query.name == names[0]),
        "{:?}",
        running[0].queries()
    );
    assert_eq!(running[1].queries().len(), 20);
}

/// Checks that only the first query of a poll waits for a server that ignores EDNS.
#[tokio::test]
async fn edns_is_not_used_again_with_a_server_that_ignores_it() {
    let (servers, running) = servers(&[Play::EdnsSilent]);
    resolve_twenty_names(&servers).await;
    assert_eq!(
        running[0]
            .queries()
            .iter()
            .filter(|query| query.has_edns)
            .count(),
        1
    );
}

async fn resolve_twenty_names(servers: &NameServerPool) -> Vec<Name> {
    let names: Vec<_> = (0..20)
        .map(|n| Name::from_ascii(format!("m{n}.test.")).unwrap())
        .collect();
    for name in &names {
        assert!(matches!(
            servers.query(name, RecordType::A).await,
            Ok(ConclusiveDnsAnswer::Records(_))
        ));
    }
    names
}

#[tokio::test]
async fn returns_negative_answer_or_error_if_no_server_has_records() {
    use Play::{Closed, Code, Cut, Lame, NoData, Silent};
    use ResponseCode::{BADVERS, NXDomain, Refused, ServFail};
    let absent = |absence| Ok(ConclusiveDnsAnswer::Negative(absence));
    let nobody = |message: &str| Err(format!("no name server answers for m.test.: {message}"));
    let rows = [
        (
            vec![Code(ServFail), Code(NXDomain)],
            absent(NegativeAnswerKind::NxDomain),
        ),
        (
            vec![Silent, Code(NXDomain)],
            absent(NegativeAnswerKind::NxDomain),
        ),
        (vec![Lame, NoData], absent(NegativeAnswerKind::NoData)),
        (vec![Lame, Lame], absent(NegativeAnswerKind::NoData)),
        (
            vec![Lame, Silent],
            nobody("127.0.0.1:1 returned an empty response, 127.0.0.1:2 did not respond"),
        ),
        (
            vec![Code(Refused), Closed, Silent],
            nobody(
                "127.0.0.1:1 returned REFUSED, 127.0.0.1:2 is not a name server: the port is closed, \
                 127.0.0.1:3 did not respond",
            ),
        ),
        (
            vec![Play::WithoutQuestion(Refused)],
            nobody("127.0.0.1:1 returned REFUSED"),
        ),
        (
            vec![Play::WithoutQuestion(NXDomain)],
            nobody("127.0.0.1:1 did not respond"),
        ),
        (
            vec![Play::WithoutQuestion(ResponseCode::NoError)],
            nobody("127.0.0.1:1 did not respond"),
        ),
        (
            vec![Play::RefusalWithWrongId],
            nobody("127.0.0.1:1 did not respond"),
        ),
        (
            vec![Play::WrongQuestion],
            nobody("127.0.0.1:1 did not respond"),
        ),
        (vec![Code(BADVERS)], nobody("127.0.0.1:1 returned BADVERS")),
        (
            vec![Cut],
            nobody(
                "127.0.0.1:1 sent a truncated response and the TCP retry failed (connection refused)",
            ),
        ),
    ];
    let asked = join_all(rows.iter().map(|(behaviours, _)| query_servers(behaviours))).await;
    for ((behaviours, outcome), (answer, asked)) in rows.into_iter().zip(asked) {
        assert_eq!(answer, outcome, "{behaviours:?}, asked {asked:?}");
    }
}

#[tokio::test]
async fn a_malformed_response_is_reported_with_its_server() {
    let error = query_servers(&[Play::Malformed]).await.0.unwrap_err();
    assert!(
        error.contains("127.0.0.1:1 sent an invalid response: "),
        "{error}"
    );
}

/// Checks that a cancelled poll leaves nothing running, whether it was waiting on UDP or on TCP.
#[tokio::test]
async fn a_dropped_query_leaves_no_tasks() {
    let tasks = || Handle::current().metrics().num_alive_tasks();
    for transport in [Transport::Udp, Transport::Tcp] {
        let server = NameServer::start(Play::Silent);
        let servers = NameServerPool::new(
            Arc::new(SocketDnsNetwork),
            transport,
            DEFAULT_TIMEOUTS,
            [server.addr],
        );
        let (before, name) = (tasks(), name());
        tokio::select! {
            answer = servers.query(&name, RecordType::A) => panic!("{transport:?}: {answer:?}"),
            () = until(|| !server.queries().is_empty() && tasks() > before) => {}
        }
        until(|| tasks() == before).await;
        drop(server);
        until(|| tasks() == 0).await;
    }
}

/// Waits for `condition`, for less time than hickory takes to give up on a query.
async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEFAULT_TIMEOUTS.total, wait).await.unwrap();
}

#[tokio::test]
async fn hickory_alone_stops_at_the_first_bad_server() {
    use Play::{Code, Good, Lame};
    use ResponseCode::{Refused, ServFail};
    assert!(ask_hickory(&[Good], 1).await.is_ok());
    assert_only_ours_resolves(
        &[
            &[Code(ServFail), Good],
            &[Code(Refused), Good],
            &[Lame, Good],
        ],
        1,
    )
    .await;
}

#[tokio::test]
async fn hickory_alone_needs_a_prompt_first_server() {
    use Play::{Code, Good, Silent, Slow};
    tokio::join!(
        assert_only_ours_resolves(&[&[Silent, Good]], 1),
        assert_only_ours_resolves(&[&[Slow(1_500), Code(ResponseCode::NXDomain)]], 2),
    );
}

#[tokio::test]
async fn hickory_alone_misses_answers_of_a_single_server() {
    use Play::{EdnsCode, EdnsSilent, Oversized};
    assert_only_ours_resolves(
        &[
            &[EdnsCode(ResponseCode::FormErr)],
            &[EdnsSilent],
            &[Oversized],
        ],
        1,
    )
    .await;
}

/// `returns_negative_answer_or_error_if_no_server_has_records` checks our messages for the same servers.
#[tokio::test]
async fn hickory_alone_loses_the_cause_of_a_failure() {
    let (closed, refused, cut) = tokio::join!(
        ask_hickory(&[Play::Closed], 1),
        ask_hickory(&[Play::WithoutQuestion(ResponseCode::Refused)], 1),
        ask_hickory(&[Play::Cut], 1),
    );
    assert!(matches!(closed, Err(NetError::Timeout)), "{closed:?}");
    assert!(matches!(refused, Err(NetError::Timeout)), "{refused:?}");
    assert!(matches!(cut, Err(NetError::Truncated)), "{cut:?}");
}

#[tokio::test]
async fn hickory_alone_returns_unrelated_records_and_caps_ttls() {
    let ((ours, _), hickory) = tokio::join!(
        query_servers(&[Play::Unrelated]),
        ask_hickory(&[Play::Unrelated], 1)
    );
    let Ok(ConclusiveDnsAnswer::Records(ours)) = ours else {
        panic!("{ours:?}")
    };
    assert_eq!(
        ours.iter().map(|record| record.ttl).collect::<Vec<_>>(),
        [LONG_TTL]
    );
    let hickory = hickory.unwrap();
    assert!(
        hickory.answers().iter().any(|record| record.name != name()),
        "{hickory:?}"
    );
    assert!(
        hickory.answers().iter().all(|record| record.ttl < LONG_TTL),
        "{hickory:?}"
    );
}
