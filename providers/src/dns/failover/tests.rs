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
    fixture::{Behaviour, LONG_TTL, NameServer},
    *,
};
use crate::dns::single_query::SocketDnsNetwork;

/// How many servers hickory queries in parallel.
const ONE_AT_A_TIME: usize = 1;
const TWO_AT_A_TIME: usize = 2;

fn name() -> Name {
    Name::from_ascii("m.test.").unwrap()
}

/// Starts simulated servers with these behaviours, and returns a client for them.
fn client_and_servers(behaviours: &[Behaviour]) -> (NameServerPool, Vec<NameServer>) {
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
/// Errors show each server's position instead of its address.
async fn query_servers(
    behaviours: &[Behaviour],
) -> (Result<ConclusiveDnsAnswer, String>, Vec<usize>) {
    let (servers, running) = client_and_servers(behaviours);
    let answer = servers
        .query(&name(), RecordType::A)
        .await
        .map_err(|error| {
            running
                .iter()
                .zip(1..)
                .fold(error, |error, (server, position)| {
                    error.replace(&format!("{} ", server.addr), &format!("server {position} "))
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
async fn ask_hickory(behaviours: &[Behaviour], parallel: usize) -> Result<Lookup, NetError> {
    let (_, running) = client_and_servers(behaviours);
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

/// Returns the result of one query through our failover.
async fn ask_our_client(behaviours: &[Behaviour]) -> Result<ConclusiveDnsAnswer, String> {
    let (answer, _) = query_servers(behaviours).await;
    answer
}

/// Checks that the name resolves in each of these server combinations, in which the C library would also resolve it,
/// possibly later (resolv.conf(5), multiple name servers).
#[tokio::test]
async fn resolves_if_any_server_works() {
    use Behaviour::{
        Closed, Code, DelayMs, EdnsCode, EdnsSilent, Good, Lame, LoseDatagrams, NoData, Silent,
        TruncatedOverUdp, TruncatedWithoutTcp,
    };
    use ResponseCode::{BADVERS, FormErr, NXDomain, NotImp, Refused, ServFail};

    // Each row lists the behaviours of the servers, in the configured order.
    let rows: &[&[Behaviour]] = &[
        &[Good],
        &[Code(ServFail), Good],
        &[Code(Refused), Good],
        &[Code(NotImp), Good],
        &[Code(FormErr), Good],
        // A lame server returns an empty response that proves nothing.
        &[Lame, Good],
        &[Closed, Good],
        &[TruncatedWithoutTcp, Good],
        &[TruncatedOverUdp],
        &[Behaviour::CutOverUdp],
        &[Silent, Good],
        &[Silent, Silent, Good],
        &[Code(ServFail), Code(ServFail), Good],
        &[Silent, Code(ServFail), Good],
        &[Closed, Code(Refused), Good],
        &[Good, Code(ServFail)],
        &[Good, Code(NXDomain)],
        &[DelayMs(10), Code(ServFail)],
        &[DelayMs(10), Code(NXDomain)],
        &[DelayMs(300), Code(NXDomain)],
        &[DelayMs(300), NoData],
        // The first server is slow enough for the next to be queried, but the second's answer must not override the
        // first's.
        &[DelayMs(1_500), Code(NXDomain)],
        &[DelayMs(1_500), Code(ServFail)],
        &[DelayMs(1_500)],
        &[DelayMs(4_500)],
        &[LoseDatagrams(1)],
        &[LoseDatagrams(4)],
        &[LoseDatagrams(1), Code(NXDomain)],
        // The `Edns` servers fail or ignore a query with EDNS, but answer a plain one.
        &[EdnsCode(FormErr)],
        &[EdnsCode(NotImp)],
        &[EdnsCode(BADVERS)],
        &[EdnsCode(ServFail)],
        &[EdnsSilent],
        &[Behaviour::Malformed, Good],
    ];

    let results = join_all(rows.iter().map(|behaviours| query_servers(behaviours))).await;

    for (behaviours, (answer, asked)) in rows.iter().zip(results) {
        assert!(
            matches!(answer, Ok(ConclusiveDnsAnswer::Records(_))),
            "{behaviours:?}: {answer:?}, asked {asked:?}"
        );
    }
}

#[tokio::test]
async fn queries_servers_in_order_until_one_answers() {
    use Behaviour::{Code, EdnsCode, Good, NoData, Silent};
    use ResponseCode::{FormErr, NXDomain, ServFail};

    // Each row has the servers' behaviours and the number of queries that each receives. A negative answer is final. A
    // server that fails or is silent gets a second query, without EDNS.
    let rows = [
        (vec![Good, Good], vec![1, 0]),
        (vec![Code(ServFail), Good, Good], vec![2, 1, 0]),
        (vec![Code(NXDomain), Good], vec![1, 0]),
        (vec![NoData, Good], vec![1, 0]),
        (vec![Behaviour::NoDataWithoutSoa, Good], vec![1, 0]),
        (vec![Code(ServFail), Code(NXDomain)], vec![2, 1]),
        (vec![Code(ServFail); 2], vec![2, 2]),
        (vec![EdnsCode(FormErr)], vec![2]),
        (vec![Silent, Code(NXDomain)], vec![2, 1]),
    ];

    let results = join_all(rows.iter().map(|(behaviours, _)| query_servers(behaviours))).await;

    for ((behaviours, expected_counts), (answer, query_counts)) in rows.into_iter().zip(results) {
        assert_eq!(query_counts, expected_counts, "{behaviours:?}: {answer:?}");
    }
}

/// Checks that once the first query of a poll has found a server unresponsive, later queries do not wait for it.
#[tokio::test]
async fn unresponsive_server_is_tried_last_in_later_queries() {
    let (client, servers) = client_and_servers(&[Behaviour::Silent, Behaviour::Good]);
    let silent = &servers[0];
    let working = &servers[1];

    let names = resolve_twenty_names_in_turn(&client).await;

    // The silent server is configured first, but is asked only for the first name. For the other 19, the working server
    // answers before the silent one has its turn.
    assert!(!silent.queries().is_empty());
    for query in silent.queries() {
        assert_eq!(query.name, names[0], "{query:?}");
    }
    assert_eq!(working.queries().len(), names.len());
}

/// The server drops queries with EDNS, and answers plain ones. The client learns this from the first name.
#[tokio::test]
async fn edns_is_not_used_again_with_a_server_that_ignores_it() {
    let (client, servers) = client_and_servers(&[Behaviour::EdnsSilent]);

    let names = resolve_twenty_names_in_turn(&client).await;

    let received = servers[0].queries();
    let with_edns: Vec<_> = received.iter().filter(|query| query.has_edns).collect();
    assert_eq!(with_edns.len(), 1, "{with_edns:?}");
    assert_eq!(with_edns[0].name, names[0]);
}

#[tokio::test]
async fn edns_stays_in_use_with_a_server_that_supports_it() {
    // A retry without EDNS would otherwise follow if a busy host delays a response.
    let timeouts = DnsQueryTimeouts {
        failover_delay: Duration::from_secs(60),
        ..DEFAULT_TIMEOUTS
    };
    let server = NameServer::start(Behaviour::Good);
    let client = NameServerPool::new(
        Arc::new(SocketDnsNetwork),
        Transport::Udp,
        timeouts,
        [server.addr],
    );

    let names = resolve_twenty_names_in_turn(&client).await;

    let uses_edns = Vec::from_iter(server.queries().iter().map(|query| query.has_edns));
    assert_eq!(uses_edns, vec![true; names.len()]);
}

async fn resolve_twenty_names_in_turn(servers: &NameServerPool) -> Vec<Name> {
    let names: Vec<_> = (0..20)
        .map(|n| Name::from_ascii(format!("m{n}.test.")).unwrap())
        .collect();
    for name in &names {
        let answer = servers.query(name, RecordType::A).await;
        assert!(
            matches!(answer, Ok(ConclusiveDnsAnswer::Records(_))),
            "{name}: {answer:?}"
        );
    }
    names
}

#[tokio::test]
async fn returns_negative_answer_or_error_if_no_server_has_records() {
    use Behaviour::{Closed, Code, Lame, NoData, Silent, TruncatedWithoutTcp};
    use ResponseCode::{BADVERS, NXDomain, Refused, ServFail};
    let negative = |absence| Ok(ConclusiveDnsAnswer::Negative(absence));
    let failure = |message: &str| Err(format!("no name server answers for m.test.: {message}"));

    // Each row has the servers' behaviours and the outcome. In an error, `server N` replaces the Nth address. A
    // lame server returns an empty response that proves nothing.
    let rows = [
        (
            vec![Code(ServFail), Code(NXDomain)],
            negative(NegativeAnswerKind::NxDomain),
        ),
        (
            vec![Silent, Code(NXDomain)],
            negative(NegativeAnswerKind::NxDomain),
        ),
        (vec![Lame, NoData], negative(NegativeAnswerKind::NoData)),
        (vec![Lame, Lame], negative(NegativeAnswerKind::NoData)),
        (
            vec![Lame, Silent],
            failure("server 1 returned an empty response, server 2 did not respond"),
        ),
        (
            vec![Code(Refused), Closed, Silent],
            failure(
                "server 1 returned REFUSED, server 2 is not a name server: the port is closed, \
                 server 3 did not respond",
            ),
        ),
        (
            vec![Behaviour::WithoutQuestion(Refused)],
            failure("server 1 returned REFUSED"),
        ),
        // A response that cannot be matched to the query is ignored.
        (
            vec![Behaviour::WithoutQuestion(NXDomain)],
            failure("server 1 did not respond"),
        ),
        (
            vec![Behaviour::WithoutQuestion(ResponseCode::NoError)],
            failure("server 1 did not respond"),
        ),
        (
            vec![Behaviour::RefusalWithWrongId],
            failure("server 1 did not respond"),
        ),
        (
            vec![Behaviour::WrongQuestion],
            failure("server 1 did not respond"),
        ),
        (vec![Code(BADVERS)], failure("server 1 returned BADVERS")),
        (
            vec![TruncatedWithoutTcp],
            failure(
                "server 1 sent a truncated response and the TCP retry failed (connection refused)",
            ),
        ),
    ];

    let results = join_all(rows.iter().map(|(behaviours, _)| query_servers(behaviours))).await;

    for ((behaviours, outcome), (answer, asked)) in rows.into_iter().zip(results) {
        assert_eq!(answer, outcome, "{behaviours:?}, asked {asked:?}");
    }
}

/// hickory ignores such a datagram, which anybody could have forged, and waits for a valid one.
#[tokio::test]
async fn a_malformed_response_counts_as_none() {
    let (client, servers) = client_and_servers(&[Behaviour::Malformed]);

    let error = client.query(&name(), RecordType::A).await.unwrap_err();

    let expected = format!("{} did not respond", servers[0].addr);
    assert!(error.contains(&expected), "{error}");

    let answer = ask_our_client(&[Behaviour::Malformed, Behaviour::Good]).await;

    assert!(
        matches!(answer, Ok(ConclusiveDnsAnswer::Records(_))),
        "{answer:?}"
    );
}

/// Checks that a cancelled poll leaves nothing running, whether it was waiting on UDP or on TCP.
#[tokio::test]
async fn a_dropped_query_leaves_no_tasks() {
    let tasks = || Handle::current().metrics().num_alive_tasks();

    for transport in [Transport::Udp, Transport::Tcp] {
        let server = NameServer::start(Behaviour::Silent);
        let servers = NameServerPool::new(
            Arc::new(SocketDnsNetwork),
            transport,
            DEFAULT_TIMEOUTS,
            [server.addr],
        );
        let before = tasks();
        let name = name();

        // `select!` drops the query once it has reached the server and spawned a task.
        let is_in_flight = || !server.queries().is_empty() && tasks() > before;
        tokio::select! {
            answer = servers.query(&name, RecordType::A) => panic!("{transport:?}: {answer:?}"),
            was_in_flight = becomes_true(is_in_flight) => assert!(was_in_flight, "{transport:?}"),
        }

        // This wait ends before the query's tasks would time out on their own.
        assert!(becomes_true(|| tasks() == before).await, "{transport:?}");

        // The server's own tasks must end before the next round counts them.
        drop(server);
        assert!(becomes_true(|| tasks() == 0).await, "{transport:?}");
    }
}

/// Waits for `condition`, for less time than hickory takes to give up on a query.
async fn becomes_true(condition: impl Fn() -> bool) -> bool {
    let wait = async {
        while !condition() {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEFAULT_TIMEOUTS.total, wait).await.is_ok()
}

/// Shows why the provider has its own failover: the hickory library's resolver never reaches the working server.
#[tokio::test]
async fn hickory_alone_stops_at_the_first_bad_server() {
    use Behaviour::{Code, Good, Lame};
    use ResponseCode::Refused;

    assert!(ask_hickory(&[Good], ONE_AT_A_TIME).await.is_ok());

    // A lame server returns an empty response that proves nothing.
    let cases = [[Code(Refused), Good], [Lame, Good]];

    let checks = cases.map(async |name_servers| {
        let (ours, hickory) = tokio::join!(
            ask_our_client(&name_servers),
            ask_hickory(&name_servers, ONE_AT_A_TIME)
        );

        assert!(
            matches!(ours, Ok(ConclusiveDnsAnswer::Records(_))),
            "{name_servers:?}: {ours:?}"
        );
        assert!(hickory.is_err(), "{name_servers:?}: {hickory:?}");
    });
    join_all(checks).await;
}

/// Unlike our failover, the hickory library's resolver times out on a silent first server. With parallel queries, it
/// lets the second server's NXDOMAIN override the first server's slow answer.
#[tokio::test]
async fn hickory_alone_needs_a_prompt_first_server() {
    use Behaviour::{Code, DelayMs, Good, Silent};

    let cases = [
        ([Silent, Good], ONE_AT_A_TIME),
        (
            [DelayMs(1_500), Code(ResponseCode::NXDomain)],
            TWO_AT_A_TIME,
        ),
    ];

    let checks = cases.map(async |(name_servers, parallelism)| {
        let (ours, hickory) = tokio::join!(
            ask_our_client(&name_servers),
            ask_hickory(&name_servers, parallelism)
        );

        assert!(
            matches!(ours, Ok(ConclusiveDnsAnswer::Records(_))),
            "{name_servers:?}: {ours:?}"
        );
        assert!(hickory.is_err(), "{name_servers:?}: {hickory:?}");
    });
    join_all(checks).await;
}

/// Unlike our client, the hickory library's resolver fails if the server rejects or ignores EDNS, or exceeds the
/// advertised UDP payload size.
#[tokio::test]
async fn hickory_alone_misses_answers_of_a_single_server() {
    use Behaviour::{CutOverUdp, EdnsCode, EdnsSilent, Oversized};

    let cases = [
        [EdnsCode(ResponseCode::FormErr)],
        [EdnsSilent],
        [Oversized],
        [CutOverUdp],
    ];

    let checks = cases.map(async |name_servers| {
        let (ours, hickory) = tokio::join!(
            ask_our_client(&name_servers),
            ask_hickory(&name_servers, ONE_AT_A_TIME)
        );

        assert!(
            matches!(ours, Ok(ConclusiveDnsAnswer::Records(_))),
            "{name_servers:?}: {ours:?}"
        );
        assert!(hickory.is_err(), "{name_servers:?}: {hickory:?}");
    });
    join_all(checks).await;
}

/// The hickory library's resolver reports a closed port and a refusal as timeouts, and hides a failed TCP retry.
/// `returns_negative_answer_or_error_if_no_server_has_records` checks our messages for the same servers.
#[tokio::test]
async fn hickory_alone_loses_the_cause_of_a_failure() {
    let (closed, refused, truncated) = tokio::join!(
        ask_hickory(&[Behaviour::Closed], ONE_AT_A_TIME),
        ask_hickory(
            &[Behaviour::WithoutQuestion(ResponseCode::Refused)],
            ONE_AT_A_TIME
        ),
        ask_hickory(&[Behaviour::TruncatedWithoutTcp], ONE_AT_A_TIME),
    );

    assert!(matches!(closed, Err(NetError::Timeout)), "{closed:?}");
    assert!(matches!(refused, Err(NetError::Timeout)), "{refused:?}");
    assert!(
        matches!(truncated, Err(NetError::Truncated)),
        "{truncated:?}"
    );
}

/// The server returns the requested record and one for another name, both with `LONG_TTL`. Our client keeps only the
/// first, unchanged, unlike the hickory library's resolver.
#[tokio::test]
async fn hickory_alone_returns_unrelated_records_and_caps_ttls() {
    let (ours, hickory) = tokio::join!(
        ask_our_client(&[Behaviour::Unrelated]),
        ask_hickory(&[Behaviour::Unrelated], ONE_AT_A_TIME)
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
