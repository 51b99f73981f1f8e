//! Expands a name with the DNS search list, in the same order as the C library (resolv.conf(5), `search` and `ndots`).
//!
//! hickory applies a search list only inside its `Resolver`, which has no usable failover (see `failover.rs`).

use hickory_resolver::proto::rr::Name;

use super::{
    lookup::{DnsLookupError, DnsLookupResult},
    resolv_conf::{PATH, ResolvConf},
    spec::DnsSearchMode,
};

/// Returns the candidate names to query, in order. The list is never empty.
pub(crate) fn candidate_names(
    name: &Name,
    search_mode: DnsSearchMode,
    conf: &ResolvConf,
) -> Vec<Name> {
    if search_mode != DnsSearchMode::Search {
        return vec![name.clone()];
    }

    let mut relative = name.clone();
    relative.set_fqdn(false);
    // Skip domains that would make the name too long.
    let mut names: Vec<Name> = conf
        .search
        .iter()
        .filter_map(|domain| relative.clone().append_domain(domain).ok())
        .collect();

    if is_below_ndots(name, conf) {
        names.push(name.clone());
    } else {
        names.insert(0, name.clone());
    }
    names
}

/// Returns true if the C library would try the search list before the name itself.
fn is_below_ndots(name: &Name, conf: &ResolvConf) -> bool {
    name.num_labels().saturating_sub(1) < conf.ndots
}

/// Combines the errors from looking up a name under each search domain into one error. The result is `NotFound` only if
/// every lookup confirmed that there are no records, and `Failed` otherwise.
pub(crate) fn combine_errors(
    errors: Vec<DnsLookupError>,
) -> Result<DnsLookupResult, DnsLookupError> {
    let has_failure = errors.iter().any(|error| !error.is_absence());
    let message = errors
        .iter()
        .map(DnsLookupError::message)
        .collect::<Vec<_>>()
        .join("; ");

    Err(if has_failure {
        DnsLookupError::Failed(message)
    } else {
        DnsLookupError::NotFound(message)
    })
}

/// Adds a hint to a "not found" message if the system resolver would have tried the search list but this provider did
/// not.
pub(crate) fn add_search_hint(
    message: String,
    name: &Name,
    search_mode: DnsSearchMode,
    conf: &ResolvConf,
) -> String {
    let system_would_search = !conf.search.is_empty() && is_below_ndots(name, conf);
    if search_mode != DnsSearchMode::NoSearch || !system_would_search {
        return message;
    }

    format!(
        "{message}; the search list of {PATH} is not tried: write the complete name, or add \
         search=yes"
    )
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::dns::single_query::Transport;

    fn resolv_conf_with_search_list(search: &[&str], ndots: u8) -> ResolvConf {
        let name = |text: &&str| Name::from_ascii(text).unwrap();
        let servers: Vec<SocketAddr> = vec![];
        ResolvConf {
            servers,
            search: search.iter().map(name).collect(),
            ndots,
            transport: Transport::Udp,
        }
    }

    fn candidate_strings(name: &str, search_mode: DnsSearchMode, conf: &ResolvConf) -> Vec<String> {
        let mut name = Name::from_ascii(name).unwrap();
        name.set_fqdn(true);
        candidate_names(&name, search_mode, conf)
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn candidate_order_matches_libc() {
        let ndots = 2;
        let conf = resolv_conf_with_search_list(&["ns.svc.", "svc."], ndots);

        // A name with fewer than `ndots` dots between its labels is tried as written last.
        assert_eq!(
            candidate_strings("a", DnsSearchMode::Search, &conf),
            ["a.ns.svc.", "a.svc.", "a."]
        );
        assert_eq!(
            candidate_strings("a.b", DnsSearchMode::Search, &conf),
            ["a.b.ns.svc.", "a.b.svc.", "a.b."]
        );

        // With enough dots, it is tried first.
        assert_eq!(
            candidate_strings("a.b.c", DnsSearchMode::Search, &conf),
            ["a.b.c.", "a.b.c.ns.svc.", "a.b.c.svc."]
        );
    }

    #[test]
    fn name_is_tried_only_as_written_unless_search_is_enabled() {
        let ndots = 2;
        let conf = resolv_conf_with_search_list(&["ns.svc.", "svc."], ndots);

        for search_mode in [DnsSearchMode::FullyQualified, DnsSearchMode::NoSearch] {
            assert_eq!(
                candidate_strings("a", search_mode, &conf),
                ["a."],
                "{search_mode:?}"
            );
        }
    }

    #[test]
    fn search_domain_is_skipped_if_the_name_would_be_too_long() {
        // Four labels of 60 letters fit the limit of 253 characters for a name, but not with the search domain.
        let long = format!("{}.", ["a".repeat(60).as_str(); 4].join("."));
        let ndots = 1;
        let conf = resolv_conf_with_search_list(&["example.com."], ndots);

        let candidates = candidate_strings(&long, DnsSearchMode::Search, &conf);

        assert_eq!(candidates, [long]);
    }

    /// A name is short if it has fewer than `ndots` dots. The mode records how the user wrote it: `FullyQualified` with
    /// a final dot, and `NoSearch` with neither that nor `search=yes`.
    #[test]
    fn error_for_short_name_suggests_search_list() {
        use DnsSearchMode::{FullyQualified, NoSearch};
        let ndots = 5;
        let with_domains = resolv_conf_with_search_list(&["ns.svc."], ndots);
        let without_domains = resolv_conf_with_search_list(&[], ndots);

        for (case, name, mode, resolv_conf, expects_hint) in [
            ("short name", "a.b.svc", NoSearch, &with_domains, true),
            (
                "final dot",
                "a.b.svc.",
                FullyQualified,
                &with_domains,
                false,
            ),
            ("long name", "a.b.c.d.e.f", NoSearch, &with_domains, false),
            ("no search list", "a", NoSearch, &without_domains, false),
        ] {
            let mut name = Name::from_ascii(name).unwrap();
            name.set_fqdn(true);

            let error = add_search_hint("not found".to_owned(), &name, mode, resolv_conf);

            assert_eq!(error.contains("search=yes"), expects_hint, "{case}");
        }
    }
}
