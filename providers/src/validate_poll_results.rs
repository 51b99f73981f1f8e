//! Validates the results of every provider: limits the poll duration, the number of addresses and the length of
//! messages, and drops addresses that cannot be seeds.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use async_trait::async_trait;
use tokio::time::timeout;

use crate::{
    discover::{Cadence, Discover, InstanceState, ListKind, Presence},
    sanitize::one_line,
    seeds::{Coverage, DiscoverError, FailureKind, Seeds},
};

/// Timeout for any poll. It exceeds the longest timeout that a provider applies itself: 10 s for a command plus 16 s to
/// resolve the names that it prints. A later result is discarded.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of addresses in a result. No cluster has more members.
pub(crate) const MAX_ADDRS: usize = 16_384;

/// Maximum number of warnings shown per result. Further warnings are only counted.
const MAX_WARNINGS: usize = 16;

/// Maximum length of a warning or error, in characters. An AWS access denial includes about a thousand characters of
/// encoded text that only AWS can decode.
const MAX_CHARS: usize = 600;

/// The address families that the caller's socket can send to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Both IPv4 and IPv6.
    All,
    /// IPv4 only.
    V4,
    /// IPv6 only.
    V6,
}

impl Reach {
    /// Returns the address families reachable from a socket bound to `bound`. A socket bound to `[::]` also reaches
    /// IPv4.
    #[must_use]
    pub fn of(bound: SocketAddr) -> Self {
        match bound.ip() {
            IpAddr::V4(_) => Self::V4,
            IpAddr::V6(ip) if ip.is_unspecified() => Self::All,
            IpAddr::V6(_) => Self::V6,
        }
    }

    fn contains(self, ip: IpAddr) -> bool {
        match self {
            Self::All => true,
            Self::V4 => ip.is_ipv4(),
            Self::V6 => ip.is_ipv6(),
        }
    }
}

/// Returns the reason why `ip` cannot be a seed, if any. The text is meant to follow the address in a message.
pub(crate) fn invalid_seed_reason(ip: IpAddr) -> Option<&'static str> {
    match ip {
        IpAddr::V4(ip) if ip.octets()[0] == 0 => {
            Some("is not a host address (DNS filters return it for blocked names)")
        }
        IpAddr::V4(ip) if ip.is_broadcast() => Some("is the broadcast address"),
        IpAddr::V6(ip) if ip.is_unspecified() => Some("is not a host address"),
        IpAddr::V6(ip) if ip.is_unicast_link_local() => {
            Some("is a link-local address without an interface")
        }
        ip if ip.is_multicast() => Some("is a multicast address"),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    }
}

/// A wrapper that applies a timeout to a provider and validates its results.
pub(crate) struct ValidatingProvider {
    /// The provider's name, as in `provider=NAME`.
    pub(crate) name: &'static str,
    /// The wrapped provider.
    pub(crate) provider: Box<dyn Discover>,
    /// The address families that the caller can reach.
    pub(crate) reach: Reach,
    /// Timeout for one poll.
    pub(crate) timeout: Duration,
}

impl ValidatingProvider {
    fn failure(&self, kind: FailureKind, message: &str) -> DiscoverError {
        DiscoverError {
            provider: self.name,
            kind,
            message: truncate_message(message),
        }
    }

    /// Applies the timeout to a poll, and filters its result.
    async fn validate(
        &self,
        poll: impl Future<Output = Result<Seeds, DiscoverError>>,
    ) -> Result<Seeds, DiscoverError> {
        let polled = self.limit(poll).await?;
        check(polled, self.reach)
            .map_err(|problem| self.failure(FailureKind::Unavailable, &problem))
    }

    /// Applies the timeout to a request, and limits the length of its error.
    async fn limit<T>(
        &self,
        request: impl Future<Output = Result<T, DiscoverError>>,
    ) -> Result<T, DiscoverError> {
        let Ok(result) = timeout(self.timeout, request).await else {
            let message = format!("no answer within {:?}", self.timeout);
            return Err(self.failure(FailureKind::Unavailable, &message));
        };
        result.map_err(|error| self.failure(error.kind, &error.message))
    }
}

#[async_trait]
impl Discover for ValidatingProvider {
    async fn discover(&self) -> Result<Seeds, DiscoverError> {
        self.validate(self.provider.discover()).await
    }

    async fn refresh(&self) -> Result<Seeds, DiscoverError> {
        self.validate(self.provider.refresh()).await
    }

    fn list_kind(&self) -> ListKind {
        self.provider.list_kind()
    }

    fn cadence(&self) -> Cadence {
        self.provider.cadence()
    }

    fn copied_tag_keys(&self) -> Vec<String> {
        self.provider.copied_tag_keys()
    }

    fn copied_tags(&self, id: &str) -> Option<BTreeMap<String, String>> {
        self.provider.copied_tags(id)
    }

    fn confirms_termination(&self) -> bool {
        self.provider.confirms_termination()
    }

    async fn implied_place(&self) -> Option<String> {
        self.provider.implied_place().await
    }

    async fn presence(&self, ids: &[String]) -> Result<BTreeMap<String, Presence>, DiscoverError> {
        self.limit(self.provider.presence(ids)).await
    }

    async fn instance_states(
        &self,
        ids: &[String],
    ) -> Result<BTreeMap<String, InstanceState>, DiscoverError> {
        self.limit(self.provider.instance_states(ids)).await
    }

    async fn volumes(
        &self,
        ids: &[String],
    ) -> Result<BTreeMap<String, Vec<String>>, DiscoverError> {
        self.limit(self.provider.volumes(ids)).await
    }

    async fn remains(&self, id: &str, volumes: &[String]) -> Result<Option<String>, DiscoverError> {
        let remains = self.limit(self.provider.remains(id, volumes)).await?;
        Ok(remains.as_deref().map(truncate_message))
    }

    async fn inventory(&self) -> Result<Seeds, DiscoverError> {
        let unavailable = |problem: String| self.failure(FailureKind::Unavailable, &problem);
        let seeds = self.limit(self.provider.inventory()).await?;
        let seeds = check(seeds, self.reach).map_err(unavailable)?;

        match seeds.warnings.first() {
            Some(warning) => Err(unavailable(format!(
                "the list may be incomplete: {warning}"
            ))),
            None => Ok(seeds),
        }
    }
}

/// Filters a provider's result, dropping duplicates and addresses that are invalid or in an unreachable address family.
/// Invalid addresses produce warnings. Fails if the provider listed addresses but none is left, because an empty result
/// would make the caller forget the seeds that it knows.
fn check(seeds: Seeds, reach: Reach) -> Result<Seeds, String> {
    let Seeds {
        addrs,
        valid_for,
        mut warnings,
        instances,
        mut coverage,
        launched,
        stopped,
        lacks_ipv6,
        same_host,
    } = seeds;
    let listed = addrs.len();

    let mut seen = BTreeSet::new();
    let mut usable = Vec::new();
    let mut other_family = BTreeSet::new();
    for addr in addrs.into_iter().map(to_canonical_addr) {
        let is_new = seen.insert(addr);
        if !is_new {
            continue;
        }

        if let Some(reason) = invalid_seed_reason(addr.ip()) {
            warnings.push(format!("{} {reason}: ignored", addr.ip()));
        } else if addr.port() == 0 {
            warnings.push(format!("{addr} has the invalid port 0: ignored"));
        } else if reach.contains(addr.ip()) {
            usable.push(addr);
        } else {
            other_family.insert(addr);
        }
    }

    if usable.len() > MAX_ADDRS {
        let count = usable.len();
        warnings.push(format!(
            "{count} addresses: only the first {MAX_ADDRS} are used"
        ));
        usable.truncate(MAX_ADDRS);
        coverage = coverage.max(Coverage::Unresolved);
    }
    if lacks_ipv6 && reach != Reach::V4 {
        coverage = coverage.max(Coverage::Unresolved);
    }
    limit_warnings(&mut warnings);

    if listed > 0 && usable.is_empty() {
        return Err(no_usable_address_message(
            listed,
            other_family.first(),
            reach,
            &warnings,
        ));
    }
    if !other_family.is_empty() {
        tracing::debug!(
            elsewhere = ?other_family,
            "ignoring addresses of an IP family that the socket cannot reach"
        );
    }

    // An instance is kept if its address was listed, even if that address was then dropped as a seed.
    let instances = instances
        .into_iter()
        .map(|(addr, instance)| (to_canonical_addr(addr), instance))
        .filter(|(addr, _)| seen.contains(addr))
        .collect();
    Ok(Seeds {
        addrs: usable,
        valid_for,
        warnings,
        instances,
        coverage,
        launched,
        stopped,
        lacks_ipv6,
        same_host,
    })
}

/// Builds the error message for a list in which no address is usable.
fn no_usable_address_message(
    listed: usize,
    other_family: Option<&SocketAddr>,
    reach: Reach,
    warnings: &[String],
) -> String {
    let mut reasons = warnings.to_vec();
    if let Some(first) = other_family {
        let (this, other) = if reach == Reach::V4 {
            ("IPv4", "IPv6")
        } else {
            ("IPv6", "IPv4")
        };
        reasons.push(format!(
            "this agent listens only on {this}, but {first} is {other}: choose a --bind of \
             that family, or [::] for both"
        ));
    }

    format!(
        "none of the {listed} addresses listed can be a seed: {}",
        reasons.join("; ")
    )
}

/// Converts an IPv4-mapped IPv6 address (`::ffff:10.0.0.1`) to plain IPv4.
fn to_canonical_addr(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

fn limit_warnings(warnings: &mut Vec<String>) {
    let more = warnings.len().saturating_sub(MAX_WARNINGS);
    warnings.truncate(MAX_WARNINGS);
    for warning in warnings.iter_mut() {
        *warning = truncate_message(warning);
    }
    if more > 0 {
        warnings.push(format!("{more} more warnings"));
    }
}

/// Collapses `text` to one line and truncates it to a readable length.
fn truncate_message(text: &str) -> String {
    let mut text = one_line(text);
    if let Some((end, _)) = text.char_indices().nth(MAX_CHARS) {
        text.truncate(end);
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seeds(addrs: &[&str]) -> Seeds {
        let addrs = addrs.iter().map(|addr| addr.parse().unwrap()).collect();
        Seeds {
            addrs,
            valid_for: Some(Duration::from_secs(1)),
            ..Seeds::default()
        }
    }

    fn addr_strings(seeds: &Seeds) -> Vec<String> {
        seeds.addrs.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn drops_invalid_seed_addresses_with_warning() {
        let bad = [
            (
                "0.0.0.0:1",
                "0.0.0.0 is not a host address (DNS filters return it for blocked names): ignored",
            ),
            (
                "255.255.255.255:1",
                "255.255.255.255 is the broadcast address: ignored",
            ),
            ("224.0.0.1:1", "224.0.0.1 is a multicast address: ignored"),
            ("[::]:1", ":: is not a host address: ignored"),
            ("[ff02::1]:1", "ff02::1 is a multicast address: ignored"),
            (
                "[fe80::1]:1",
                "fe80::1 is a link-local address without an interface: ignored",
            ),
            ("10.0.0.1:0", "10.0.0.1:0 has the invalid port 0: ignored"),
        ];

        for (addr, warning) in bad {
            let answer = check(seeds(&[addr, "10.0.0.2:1"]), Reach::All).unwrap();
            assert_eq!(addr_strings(&answer), ["10.0.0.2:1"], "{addr}");
            assert_eq!(answer.warnings, [warning], "{addr}");

            // If it is the only address, the poll fails.
            let alone = check(seeds(&[addr]), Reach::All).unwrap_err();
            assert_eq!(
                alone,
                format!("none of the 1 addresses listed can be a seed: {warning}"),
                "{addr}"
            );
        }
    }

    #[test]
    fn valid_seeds_keep_order_and_are_deduplicated() {
        let listed = [
            "[fd00::1]:1",
            "10.0.0.2:1",
            // The previous address again, mapped to IPv6.
            "[::ffff:10.0.0.2]:1",
            "169.254.1.1:1",
            "127.0.0.1:2",
            "[::1]:2",
        ];
        let valid_for = Some(Duration::from_secs(1));
        let polled = Seeds {
            valid_for,
            ..seeds(&listed)
        };

        let answer = check(polled, Reach::All).unwrap();

        assert_eq!(
            addr_strings(&answer),
            [
                "[fd00::1]:1",
                "10.0.0.2:1",
                "169.254.1.1:1",
                "127.0.0.1:2",
                "[::1]:2"
            ]
        );
        assert!(answer.warnings.is_empty(), "{answer:?}");
        assert_eq!(answer.valid_for, valid_for);
    }

    #[test]
    fn empty_list_is_not_an_error() {
        assert_eq!(check(Seeds::default(), Reach::V4), Ok(Seeds::default()));
    }

    #[test]
    fn keeps_only_families_reachable_from_bind_address() {
        let reach = |bound: &str| Reach::of(bound.parse().unwrap());
        let both = || seeds(&["10.0.0.1:1", "[fd00::1]:1"]);

        for (bound, reachable) in [
            ("0.0.0.0:7946", vec!["10.0.0.1:1"]),
            ("10.0.0.9:7946", vec!["10.0.0.1:1"]),
            ("[fd00::9]:7946", vec!["[fd00::1]:1"]),
            ("[::]:7946", vec!["10.0.0.1:1", "[fd00::1]:1"]),
        ] {
            let answer = check(both(), reach(bound)).unwrap();

            assert_eq!(addr_strings(&answer), reachable, "{bound}");
            assert!(answer.warnings.is_empty(), "{bound}: {answer:?}");
        }
    }

    #[test]
    fn fails_if_no_seed_is_of_a_reachable_family() {
        assert_eq!(
            check(seeds(&["[fd00::1]:1"]), Reach::V4).unwrap_err(),
            "none of the 1 addresses listed can be a seed: this agent listens only on IPv4, but [fd00::1]:1 is IPv6: \
             choose a --bind of that family, or [::] for both"
        );
    }

    #[test]
    fn limits_addresses_and_warnings() {
        let mut polled = Seeds::default();
        let one_too_many = u16::try_from(MAX_ADDRS + 1).unwrap();
        for host in 0..one_too_many {
            let [high, low] = host.to_be_bytes();
            polled.addrs.push(SocketAddr::from(([10, 0, high, low], 1)));
        }
        let provider_warnings: usize = 100;
        let overlong_text = "long ".repeat(1_000);
        for number in 0..provider_warnings {
            polled.warnings.push(format!("{number} {overlong_text}\n"));
        }

        let limited = check(polled, Reach::All).unwrap();

        assert_eq!(limited.addrs.len(), MAX_ADDRS);

        // The dropped address adds a warning. A last line counts the warnings over the limit.
        let all_warnings = provider_warnings + 1;
        let warning_limit: usize = 16;
        let omitted = all_warnings - warning_limit;
        assert_eq!(
            limited.warnings[warning_limit..],
            [format!("{omitted} more warnings")]
        );

        let max_chars_with_ellipsis = MAX_CHARS + 1;
        for warning in &limited.warnings {
            assert!(
                warning.chars().count() <= max_chars_with_ellipsis,
                "{warning}"
            );
        }
    }

    /// A provider that never answers.
    struct HangingProvider;

    #[async_trait]
    impl Discover for HangingProvider {
        async fn discover(&self) -> Result<Seeds, DiscoverError> {
            std::future::pending().await
        }

        fn cadence(&self) -> Cadence {
            Cadence {
                floor: Duration::ZERO,
                settled: Duration::ZERO,
                rationed: false,
            }
        }
    }

    #[tokio::test]
    async fn hanging_poll_times_out() {
        let checked = ValidatingProvider {
            name: "mute",
            provider: Box::new(HangingProvider),
            reach: Reach::All,
            timeout: Duration::from_millis(1),
        };

        let error = checked.discover().await.unwrap_err();

        assert_eq!(error.to_string(), "mute: no answer within 1ms");
    }

    /// A provider that returns this result, and overrides every default about its instances.
    struct CloudProvider(Seeds);

    #[async_trait]
    impl Discover for CloudProvider {
        async fn discover(&self) -> Result<Seeds, DiscoverError> {
            Ok(self.0.clone())
        }

        fn cadence(&self) -> Cadence {
            HangingProvider.cadence()
        }

        fn copied_tag_keys(&self) -> Vec<String> {
            vec!["owner".to_owned()]
        }

        fn copied_tags(&self, id: &str) -> Option<BTreeMap<String, String>> {
            Some([("owner".to_owned(), id.to_owned())].into())
        }

        fn confirms_termination(&self) -> bool {
            true
        }

        async fn presence(
            &self,
            ids: &[String],
        ) -> Result<BTreeMap<String, Presence>, DiscoverError> {
            Ok([(ids[0].clone(), Presence::Gone)].into())
        }

        async fn instance_states(
            &self,
            ids: &[String],
        ) -> Result<BTreeMap<String, InstanceState>, DiscoverError> {
            Ok([(ids[0].clone(), InstanceState::Running)].into())
        }

        async fn volumes(
            &self,
            ids: &[String],
        ) -> Result<BTreeMap<String, Vec<String>>, DiscoverError> {
            Ok([(ids[0].clone(), vec!["vol-1".to_owned()])].into())
        }

        async fn remains(&self, id: &str, _: &[String]) -> Result<Option<String>, DiscoverError> {
            Ok(Some(format!("{id}\nexists")))
        }
    }

    fn validating(lookup: Seeds, reach: Reach) -> ValidatingProvider {
        ValidatingProvider {
            name: "cloud",
            provider: Box::new(CloudProvider(lookup)),
            reach,
            timeout: POLL_TIMEOUT,
        }
    }

    #[tokio::test]
    async fn answers_about_instances_are_passed_on() {
        let checked = validating(Seeds::default(), Reach::All);
        let id = "i-1".to_owned();
        let ids = [id.clone()];

        assert!(checked.confirms_termination());
        assert_eq!(checked.copied_tag_keys(), ["owner"]);
        assert_eq!(checked.copied_tags(&id).unwrap()["owner"], id);
        assert_eq!(checked.presence(&ids).await.unwrap()[&id], Presence::Gone);
        let states = checked.instance_states(&ids).await.unwrap();
        assert_eq!(states[&ids[0]], InstanceState::Running);
        assert_eq!(checked.volumes(&ids).await.unwrap()[&id], ["vol-1"]);
        assert_eq!(
            checked.remains(&id, &[]).await.unwrap().unwrap(),
            "i-1 exists"
        );
    }

    #[tokio::test]
    async fn result_is_incomplete_only_if_it_lacks_addresses_that_the_caller_could_use() {
        for (distinct, duplicates, lacks_ipv6, reach, coverage, warnings) in [
            (MAX_ADDRS, 0, false, Reach::All, Coverage::Complete, 0),
            (MAX_ADDRS + 1, 0, false, Reach::All, Coverage::Unresolved, 1),
            (1, MAX_ADDRS, false, Reach::All, Coverage::Complete, 0),
            (1, 0, true, Reach::All, Coverage::Unresolved, 0),
            (1, 0, true, Reach::V4, Coverage::Complete, 0),
        ] {
            let mut polled = Seeds {
                lacks_ipv6,
                ..Seeds::default()
            };
            let ports = (1..).take(distinct).chain(vec![1; duplicates]);
            polled.addrs = ports.map(|port| ([10, 0, 0, 1], port).into()).collect();

            let lookup = validating(polled, reach).refresh().await.unwrap();

            let case = format!("{distinct}, {duplicates}, {lacks_ipv6}, {reach:?}");
            assert_eq!(lookup.coverage, coverage, "{case}");
            assert_eq!(lookup.warnings.len(), warnings, "{case}");
        }
    }

    #[tokio::test]
    async fn inventory_fails_if_any_address_is_dropped_with_a_warning() {
        let valid = seeds(&["10.0.0.1:1"]);
        let checked = validating(valid.clone(), Reach::All);
        assert_eq!(checked.inventory().await, Ok(valid));

        let with_invalid = seeds(&["10.0.0.1:1", "10.0.0.2:0"]);
        let checked = validating(with_invalid, Reach::All);
        assert_eq!(
            checked.inventory().await.unwrap_err().message,
            "the list may be incomplete: 10.0.0.2:0 has the invalid port 0: ignored"
        );
    }
}
