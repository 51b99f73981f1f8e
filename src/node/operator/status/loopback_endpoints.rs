//! Reports the endpoints whose address would lead a client on another host to itself.

use std::collections::BTreeSet;

use chronik_core::membership::Membership;
use chronik_os::spelling::ip_and_port;
use chronik_rules::status::{Code, Problem, list, only_host};

/// Returns one problem for all such endpoints of the live members, or `None` if all members are on one host.
pub(super) fn problem(membership: &Membership) -> Option<Problem> {
    if !spans_hosts(membership) {
        return None;
    }

    let mut hosts = BTreeSet::new();
    let mut given = BTreeSet::new();
    let mut corrected = BTreeSet::new();
    for member in membership.active() {
        for (name, address) in &member.endpoints {
            if let Some(port) = port_if_local(address) {
                hosts.insert(member.name.to_string());
                given.insert(format!("{name}={address}"));
                corrected.insert(format!("{name}=:{port}"));
            }
        }
    }
    let example = corrected.first()?;

    let hosts = Vec::from_iter(hosts);
    let names = list(&hosts);
    let message = format!(
        "clients on other hosts cannot use --endpoint {} of {names}",
        list(&Vec::from_iter(given))
    );
    let fix = format!(
        "on {names}, give only the port, as in --endpoint {example}, let the service listen on the advertised \
         address, and restart the agent"
    );
    Some(Problem::new(Code::EndpointLoopback, only_host(&hosts), message).with_fix(fix))
}

/// Returns true if the live members gossip at more than one address outside of loopback.
fn spans_hosts(membership: &Membership) -> bool {
    let addrs = membership.active().map(|member| member.addr.ip());
    let mut ips = addrs.filter(|ip| !ip.is_loopback());
    ips.next().is_some_and(|first| ips.any(|ip| ip != first))
}

/// Returns the port of `HOST:PORT` if the host stands for whichever machine dials it.
fn port_if_local(address: &str) -> Option<u16> {
    let (ip, port) = ip_and_port(address)?;
    let ip = ip.to_canonical();
    if ip.is_loopback() || ip.is_unspecified() {
        port
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chronik_rules::status::Platform;

    use super::*;
    use crate::http::fixture;

    #[test]
    fn local_address_is_a_problem_only_among_several_hosts() {
        let two_hosts = ["10.0.0.1", "10.0.0.3"];
        for (endpoint, ips, is_reported) in [
            ("127.0.0.1:80", two_hosts, true),
            ("[::1]:80", two_hosts, true),
            ("localhost:80", two_hosts, true),
            ("0.0.0.0:80", two_hosts, true),
            ("10.0.0.1:80", two_hosts, false),
            ("db.example.com:80", two_hosts, false),
            ("127.0.0.1:80", ["127.0.0.1", "127.0.0.3"], false),
            ("127.0.0.1:80", ["10.0.0.1", "10.0.0.1"], false),
        ] {
            let found = problem(&membership(endpoint, ips));

            assert_eq!(found.is_some(), is_reported, "{endpoint} among {ips:?}");
        }
    }

    #[test]
    fn problem_degrades_and_names_the_host_the_value_and_the_fix() {
        let problem = problem(&membership("127.0.0.1:80", ["10.0.0.1", "10.0.0.3"])).unwrap();

        assert!(problem.degrades);
        assert_eq!(problem.node.as_deref(), Some("node-1"));
        assert_eq!(
            problem.message,
            "clients on other hosts cannot use --endpoint web=127.0.0.1:80 of node-1"
        );
        let fix = Platform::Host.describe(&problem.advice).unwrap();
        assert!(
            fix.starts_with("on node-1, give only the port, as in --endpoint web=:80,"),
            "{fix}"
        );
    }

    /// Returns two live members at `ips`, of which the first has the endpoint `web`, and a failed one elsewhere.
    fn membership(endpoint: &str, ips: [&str; 2]) -> Membership {
        let mut membership = Arc::unwrap_or_clone(fixture::snapshot(1).membership);
        for (number, ip) in [1, 3].into_iter().zip(ips) {
            let member = membership.members.get_mut(&fixture::id(number)).unwrap();
            member.addr.set_ip(ip.parse().unwrap());
        }

        let first = membership.members.get_mut(&fixture::id(1)).unwrap();
        Arc::make_mut(&mut first.metadata).endpoints =
            [("web".parse().unwrap(), endpoint.to_owned())].into();
        membership
    }
}
