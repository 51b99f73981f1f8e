//! Asks other agents for their member lists, without joining them.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use chronik_core::gossip::{DialError, MemberQuery, QueryAnswer};
use chronik_os::clock::now;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::timeout;

use super::transport::{self, Frame, TransportQuotas};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Asks all `addrs` at once, with connections from `source`, and returns what is at each.
pub(crate) async fn ask(
    query: &mut MemberQuery,
    addrs: impl IntoIterator<Item = SocketAddr>,
    source: IpAddr,
) -> BTreeMap<SocketAddr, QueryAnswer> {
    for addr in addrs {
        query.ask(addr);
    }

    let quotas = TransportQuotas::new(query.gate());
    let mut in_flight = FuturesUnordered::new();
    let mut answers = BTreeMap::new();
    loop {
        // A reply may lead to another request, so look for new ones after each.
        while let Some(dial) = query.poll_dial() {
            let exchange = dial.exchange;
            let request = transport::dial(dial, source, quotas.clone());
            in_flight.push(async move { (exchange, timeout(ANSWER_TIMEOUT, request).await) });
        }

        let Some((exchange, result)) = in_flight.next().await else {
            return answers;
        };
        let mut frame = match result {
            Ok(completed) => completed.answer,
            Err(_) => Err(DialError::Unreached(ANSWER_TIMEOUT)),
        };
        let reply = frame
            .as_mut()
            .map(Frame::bytes)
            .map_err(|error| error.clone());

        // There is no answer yet if the exchange continues with another request.
        answers.extend(query.handle_reply(exchange, reply, now()));
    }
}
