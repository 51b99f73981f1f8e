//! Lists EC2 instances page by page, and extracts their addresses.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    time::{Duration, SystemTime},
};

use aws_sdk_ec2::{
    Client,
    error::ProvideErrorMetadata as _,
    types::{Filter, Instance, InstanceStateName, Reservation},
};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::{
    copy_tags::TagCollector,
    error::{AwsEndpointInfo, AwsPollError},
    spec::{AddrType, Ec2InstanceFilter, STOPPED},
};
use crate::{
    sanitize::one_line_excerpt,
    seeds::{Coverage, FailureKind, Instance as InstanceInfo, Seeds},
};

/// Maximum number of pages per poll. At 1000 instances per page this exceeds what an account can have, so an endpoint
/// that returns more is broken.
const MAX_PAGES: usize = 200;

/// Maximum number of ids in one request, which cannot be paginated.
const MAX_IDS: usize = 500;

/// Timeout for a request by id, so that a zone that hangs leaves time to return the others.
const BY_ID_TIMEOUT: Duration = Duration::from_secs(6);

/// Maximum number of warnings about unparsable addresses.
const MAX_WARNINGS: usize = 16;

/// The accumulated results of the pages read so far.
#[derive(Default)]
struct Ec2InstanceListing {
    ips: BTreeMap<IpAddr, InstanceInfo>,
    /// Number of EC2 instances read so far.
    instances: usize,
    /// Number of instances without an address of the requested type.
    without_address: usize,
    /// Number of instances that lack the requested address type but have an IPv6 address.
    with_only_v6: usize,
    warnings: Vec<String>,
    coverage: Coverage,
    /// When each running instance was first launched, by its id.
    launched: BTreeMap<String, SystemTime>,
    /// The id and first launch of each stopped instance that is no seed.
    stopped: BTreeMap<IpAddr, (String, SystemTime)>,
}

/// Lists the EC2 instances that match `spec`, and returns their addresses as seeds. If any page fails, the whole poll
/// fails: the caller replaces its seed list with the result, so a partial list would lose seeds.
pub(crate) async fn list(
    client: &Client,
    spec: &Ec2InstanceFilter,
    port: u16,
    endpoint: &AwsEndpointInfo,
    tags: &mut TagCollector,
) -> Result<Seeds, AwsPollError> {
    let filters = filters(&spec.including_stopped());
    let request = client.describe_instances().set_filters(Some(filters));
    let mut pages = request.into_paginator().page_size(spec.page_size).send();

    let mut listing = Ec2InstanceListing::default();
    let mut seen_tokens = BTreeSet::new();
    while let Some(page) = pages.next().await {
        let page = page.map_err(|e| AwsPollError::from_sdk_error(&e, endpoint))?;
        for reservation in page.reservations() {
            for instance in reservation.instances() {
                match id_and_state(instance) {
                    Some((id, state))
                        if STOPPED.contains(&state) && !spec.states.contains(&state) =>
                    {
                        listing.add_stopped(id, instance, spec.addr_type);
                    }
                    _ => {
                        collect_tags(instance, tags);
                        listing.add(instance, spec.addr_type);
                    }
                }
            }
        }

        // The paginator stops silently at a repeated token, and does not notice a longer cycle. Unlike a failed page,
        // either case returns the instances read so far.
        if let Some(token) = page.next_token.filter(|token| !token.is_empty()) {
            let is_new = seen_tokens.insert(token);
            if !is_new {
                let warning = "the list is partial: EC2 gave the same page token twice; check the endpoint and any proxy".to_owned();
                // It comes first, because warnings beyond a limit are dropped.
                listing.warnings.insert(0, warning);
                listing.coverage = Coverage::Outage;
                break;
            }
        }

        if seen_tokens.len() == MAX_PAGES {
            let message = format!(
                "EC2 returned too many pages: stopped after {MAX_PAGES}; check that the endpoint \
                 is an EC2 API"
            );
            return Err(AwsPollError::new(FailureKind::Unavailable, &message));
        }
    }

    Ok(listing.into_seeds(spec.addr_type, port))
}

/// Lists the instances that match `spec` among the ids in `zones`. While a zone is disrupted, EC2 answers only requests
/// that name instances in other zones.
pub(crate) async fn list_by_zone(
    client: &Client,
    spec: &Ec2InstanceFilter,
    port: u16,
    zones: &BTreeMap<String, Vec<String>>,
    endpoint: &AwsEndpointInfo,
    tags: &mut TagCollector,
) -> Seeds {
    let mut requests = Vec::new();
    let mut request_zones = Vec::new();
    for (zone, ids) in zones {
        for batch in ids.chunks(MAX_IDS) {
            let request = by_id(client, batch.to_vec(), Some(filters(spec)), endpoint);
            requests.push(timeout(BY_ID_TIMEOUT, request));
            request_zones.push(one_line_excerpt(zone));
        }
    }
    let results = join_all(requests).await;

    let mut listing = Ec2InstanceListing {
        coverage: Coverage::Outage,
        ..Ec2InstanceListing::default()
    };
    listing.warnings.push("the list is partial: EC2 cannot list the whole region, so only instances in Auto Scaling groups are found".to_owned());
    for (zone, result) in request_zones.into_iter().zip(results) {
        let Ok(Ok(instances)) = result else {
            listing
                .warnings
                .push(format!("EC2 cannot list the instances in {zone}"));
            continue;
        };
        for instance in &instances {
            collect_tags(instance, tags);
            listing.add(instance, spec.addr_type);
        }
    }

    listing.into_seeds(spec.addr_type, port)
}

fn collect_tags(instance: &Instance, collector: &mut TagCollector) {
    let tags = instance.tags().iter().map(|tag| (tag.key(), tag.value()));
    collector.add(describe_instance(instance).id, tags);
}

/// Describes the instances in `ids`, without those that EC2 does not know yet or any more.
pub(super) async fn by_id(
    client: &Client,
    mut ids: Vec<String>,
    filters: Option<Vec<Filter>>,
    endpoint: &AwsEndpointInfo,
) -> Result<Vec<Instance>, AwsPollError> {
    while !ids.is_empty() {
        let request = client
            .describe_instances()
            .set_instance_ids(Some(ids.clone()))
            .set_filters(filters.clone());
        let error = match Box::pin(request.send()).await {
            Ok(page) => return Ok(instances_of(page.reservations)),
            Err(error) => error,
        };

        // One unknown id fails the whole request, so repeat it without the ids that the error names.
        let count_before = ids.len();
        if error.code() == Some("InvalidInstanceID.NotFound")
            && let Some(message) = error.message()
        {
            ids.retain(|id| !message.contains(id.as_str()));
        }
        if ids.len() == count_before {
            return Err(AwsPollError::from_sdk_error(&error, endpoint));
        }
    }
    Ok(Vec::new())
}

fn instances_of(reservations: Option<Vec<Reservation>>) -> Vec<Instance> {
    reservations
        .into_iter()
        .flatten()
        .filter_map(|reservation| reservation.instances)
        .flatten()
        .collect()
}

/// Returns the state of each instance in `ids` that EC2 knows. During an outage, it also omits those that cannot be
/// described, and fails if none can.
pub(crate) async fn states(
    client: &Client,
    ids: &[String],
    endpoint: &AwsEndpointInfo,
) -> Result<BTreeMap<String, InstanceStateName>, AwsPollError> {
    // Unlike the parameter `InstanceId`, a filter does not fail for an unknown id.
    let filter = Filter::builder()
        .name("instance-id")
        .set_values(Some(ids.to_vec()))
        .build();
    let page = client.describe_instances().filters(filter).send().await;

    let instances = match page.map_err(|e| AwsPollError::from_sdk_error(&e, endpoint)) {
        Ok(page) => instances_of(page.reservations),
        // One instance in a disrupted zone must not hide the others.
        Err(error) if error.is_outage => {
            let instances = describe_separately(client, ids, endpoint).await;
            if instances.is_empty() {
                return Err(error);
            }
            instances
        }
        Err(error) => return Err(error),
    };

    Ok(instances.iter().filter_map(id_and_state).collect())
}

/// Describes each instance in a request of its own, and omits those whose request fails or times out.
async fn describe_separately(
    client: &Client,
    ids: &[String],
    endpoint: &AwsEndpointInfo,
) -> Vec<Instance> {
    let requests = ids.iter().map(|id| {
        let request = by_id(client, vec![id.clone()], None, endpoint);
        timeout(BY_ID_TIMEOUT, request)
    });

    let mut instances = Vec::new();
    for result in join_all(requests).await {
        if let Ok(Ok(found)) = result {
            instances.extend(found);
        }
    }
    instances
}

fn id_and_state(instance: &Instance) -> Option<(String, InstanceStateName)> {
    let id = instance.instance_id()?;
    let state = instance.state()?.name()?;
    Some((id.to_owned(), state.clone()))
}

/// Returns the EC2 filters that select the tags and states in `spec`.
pub(super) fn filters(spec: &Ec2InstanceFilter) -> Vec<Filter> {
    let mut filters = Vec::new();
    for (key, value) in &spec.tags {
        let tag_filter = Filter::builder().name(format!("tag:{key}")).values(value);
        filters.push(tag_filter.build());
    }

    let states = spec.states.iter().map(|state| state.as_str().to_owned());
    let state_filter = Filter::builder()
        .name("instance-state-name")
        .set_values(Some(states.collect()));
    filters.push(state_filter.build());
    filters
}

impl Ec2InstanceListing {
    /// Records the instance's addresses of type `addr_type`, or counts it as having none. An address that another
    /// instance has too is kept without a description.
    fn add(&mut self, instance: &Instance, addr_type: AddrType) {
        self.instances += 1;
        if let Some((id, InstanceStateName::Running)) = id_and_state(instance)
            && let Some(time) = first_launch(instance)
        {
            self.launched.insert(id, time);
        }

        let mut has_address = false;
        for text in addrs(instance, addr_type) {
            let Ok(ip) = text.parse() else {
                let id = one_line_excerpt(instance.instance_id().unwrap_or("an instance"));
                let text = one_line_excerpt(text);
                self.warn(format!("{id} has the address `{text}`, which is invalid"));
                continue;
            };
            // Both IPv6 types get all IPv6 addresses from `addrs`, but `private_v6` accepts only unique local ones.
            if addr_type.matches(ip) {
                has_address = true;
                self.insert(ip, describe_instance(instance));
            }
        }

        if !has_address {
            self.without_address += 1;
            if !addrs(instance, AddrType::PublicV6).is_empty() {
                self.with_only_v6 += 1;
            }
        }
    }

    /// Records a stopped instance under one address. It has no public IPv4 address, so the private one may stand in.
    fn add_stopped(&mut self, id: String, instance: &Instance, addr_type: AddrType) {
        let mut addrs = addrs(instance, addr_type)
            .into_iter()
            .chain(instance.private_ip_address());
        if let Some(ip) = addrs.find_map(|text| text.parse().ok())
            && let Some(launched) = first_launch(instance)
        {
            self.stopped.insert(ip, (one_line_excerpt(&id), launched));
        }
    }

    /// Records the instance at `ip`. VPCs can overlap, and an address that several instances have identifies none.
    fn insert(&mut self, ip: IpAddr, info: InstanceInfo) {
        let known = self.ips.entry(ip).or_insert_with(|| info.clone());
        if known.id == info.id {
            return;
        }

        // The address stays a seed, with an empty description, which also shows that the warning has been given.
        let is_first_conflict = !known.id.is_empty();
        *known = InstanceInfo::default();
        if is_first_conflict {
            self.warn(format!(
                "several instances have the address {ip}, so its instance and zone are unknown: \
                 use another tag in each VPC"
            ));
        }
    }

    /// Adds a warning, unless there are [`MAX_WARNINGS`] already.
    fn warn(&mut self, warning: String) {
        if self.warnings.len() < MAX_WARNINGS {
            self.warnings.push(warning);
        }
    }

    fn into_seeds(mut self, addr_type: AddrType, port: u16) -> Seeds {
        if self.without_address > 0 {
            // Instances in an IPv6-only subnet have no address in a private range: EC2 treats all their addresses as
            // public.
            let hint = match self.with_only_v6 {
                0 => String::new(),
                count => format!(
                    "; {count} of them have an IPv6 address: addr_type=public_v6 selects those"
                ),
            };
            self.warnings.push(format!(
                "{} of {} instances have no {} address{hint}",
                self.without_address,
                self.instances,
                addr_type.name()
            ));
        }

        let instances = self
            .ips
            .into_iter()
            .map(|(ip, instance)| (SocketAddr::new(ip, port), instance));
        let instances: BTreeMap<_, _> = instances.collect();
        let addrs = instances.keys().copied().collect();
        let launched = instances
            .iter()
            .filter_map(|(addr, instance)| Some((*addr, *self.launched.get(&instance.id)?)))
            .collect();

        let stopped = self
            .stopped
            .into_iter()
            .map(|(ip, instance)| (SocketAddr::new(ip, port), instance))
            .collect();

        Seeds {
            addrs,
            valid_for: None,
            warnings: self.warnings,
            instances,
            coverage: self.coverage,
            launched,
            stopped,
            ..Seeds::default()
        }
    }
}

/// EC2's launch time is that of the last start. The primary network interface has been attached since the first.
fn first_launch(instance: &Instance) -> Option<SystemTime> {
    let interfaces = instance.network_interfaces().iter();
    let attached = interfaces
        .filter_map(|interface| interface.attachment())
        .filter(|attachment| attachment.device_index() == Some(0))
        .filter_map(|attachment| attachment.attach_time);

    let times = attached.chain(instance.launch_time);
    times.filter_map(|time| time.try_into().ok()).min()
}

/// Returns the id, state and availability zone of an instance.
fn describe_instance(instance: &Instance) -> InstanceInfo {
    let state = instance
        .state()
        .and_then(|state| state.name())
        .map_or("", |name| name.as_str());
    let zone = instance
        .placement()
        .and_then(|placement| placement.availability_zone());
    InstanceInfo {
        id: one_line_excerpt(instance.instance_id().unwrap_or_default()),
        state: one_line_excerpt(state),
        zone: zone.filter(|zone| !zone.is_empty()).map(one_line_excerpt),
    }
}

fn addrs(instance: &Instance, addr_type: AddrType) -> Vec<&str> {
    match addr_type {
        AddrType::PrivateV4 => instance.private_ip_address().into_iter().collect(),
        AddrType::PublicV4 => instance.public_ip_address().into_iter().collect(),
        AddrType::PrivateV6 | AddrType::PublicV6 => {
            let interfaces = instance.network_interfaces().iter();
            interfaces
                .flat_map(|interface| interface.ipv6_addresses())
                .filter_map(|addr| addr.ipv6_address())
                .collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use aws_sdk_ec2::types::{
        InstanceIpv6Address, InstanceNetworkInterface, InstanceState, InstanceStateName, Placement,
    };

    use super::*;

    fn instance_with_ips(id: &str, private_v4: &str, v6: &[&str]) -> Instance {
        let v6 = v6
            .iter()
            .map(|ip| InstanceIpv6Address::builder().ipv6_address(*ip).build());
        let interface = InstanceNetworkInterface::builder()
            .set_ipv6_addresses(Some(v6.collect()))
            .build();
        Instance::builder()
            .instance_id(id)
            .private_ip_address(private_v4)
            .network_interfaces(interface)
            .build()
    }

    #[test]
    fn launch_time_is_reported_only_for_a_running_instance() {
        let time = SystemTime::UNIX_EPOCH;

        for (name, expected) in [
            (InstanceStateName::Running, Some(time)),
            (InstanceStateName::Stopped, None),
        ] {
            let state = InstanceState::builder().name(name);
            let instance = Instance::builder()
                .instance_id("i-1")
                .private_ip_address("10.0.0.1")
                .state(state.build())
                .launch_time(time.into());
            let mut listing = Ec2InstanceListing::default();
            listing.add(&instance.build(), AddrType::PrivateV4);

            let lookup = listing.into_seeds(AddrType::PrivateV4, 7946);
            assert_eq!(lookup.launched.into_values().next(), expected);
        }
    }

    #[test]
    fn age_survives_a_stop_and_start() {
        use aws_sdk_ec2::types::InstanceNetworkInterfaceAttachment;

        let first_start = SystemTime::UNIX_EPOCH;
        let last_start = first_start + Duration::from_secs(86_400);
        let attachment = InstanceNetworkInterfaceAttachment::builder()
            .device_index(0)
            .attach_time(first_start.into());
        let interface = InstanceNetworkInterface::builder().attachment(attachment.build());
        let instance = Instance::builder()
            .launch_time(last_start.into())
            .network_interfaces(interface.build());

        assert_eq!(first_launch(&instance.build()), Some(first_start));
    }

    /// Returns the addresses and the warnings of a poll that finds these instances.
    fn addrs_and_warnings(
        instances: &[Instance],
        addr_type: AddrType,
    ) -> (Vec<String>, Vec<String>) {
        let mut listing = Ec2InstanceListing::default();
        for instance in instances {
            listing.add(instance, addr_type);
        }

        let seeds = listing.into_seeds(addr_type, 7946);
        (
            seeds.addrs.iter().map(ToString::to_string).collect(),
            seeds.warnings,
        )
    }

    #[test]
    fn private_v6_selects_unique_local_and_public_v6_selects_all() {
        let unique_local = "fd00::1";
        let private_v4 = "10.0.0.1";
        let instances = [
            instance_with_ips(
                "i-1",
                private_v4,
                &["2001:db8::1", unique_local, unique_local],
            ),
            instance_with_ips("i-2", private_v4, &["2001:db8::2", "junk"]),
        ];
        let invalid = "i-2 has the address `junk`, which is invalid";
        let missing = "1 of 2 instances have no private_v6 address; 1 of them have an IPv6 address: \
            addr_type=public_v6 selects those";

        let (addrs, warnings) = addrs_and_warnings(&instances, AddrType::PrivateV6);
        assert_eq!(addrs, ["[fd00::1]:7946"]);
        assert_eq!(warnings, [invalid, missing]);

        let (addrs, warnings) = addrs_and_warnings(&instances, AddrType::PublicV6);
        assert_eq!(
            addrs,
            ["[2001:db8::1]:7946", "[2001:db8::2]:7946", "[fd00::1]:7946"]
        );
        assert_eq!(warnings, [invalid]);
    }

    #[test]
    fn maps_each_address_to_its_instance() {
        let state = InstanceState::builder()
            .name(InstanceStateName::Running)
            .build();
        let placement = Placement::builder()
            .availability_zone("eu-central-1a")
            .build();
        let known = Instance::builder()
            .instance_id("i-1")
            .private_ip_address("10.0.0.1")
            .state(state)
            .placement(placement);
        let bare = Instance::builder().private_ip_address("10.0.0.2");
        let port = 1;

        let mut listing = Ec2InstanceListing::default();
        listing.add(&known.build(), AddrType::PrivateV4);
        listing.add(&bare.build(), AddrType::PrivateV4);
        let seeds = listing.into_seeds(AddrType::PrivateV4, port);

        let zone = Some("eu-central-1a".to_owned());
        let known = InstanceInfo {
            id: "i-1".to_owned(),
            state: "running".to_owned(),
            zone,
        };
        let instances = [
            ("10.0.0.1:1", known),
            ("10.0.0.2:1", InstanceInfo::default()),
        ];
        assert_eq!(
            seeds.instances,
            instances
                .map(|(addr, facts)| (addr.parse().unwrap(), facts))
                .into()
        );
    }

    #[test]
    fn instance_that_is_listed_twice_gives_one_private_v4_address() {
        // IPv6 addresses are not selected, so even an invalid one causes no warning.
        let private_v4 = "10.0.0.1";
        let instances = [
            instance_with_ips("i-1", private_v4, &["2001:db8::1", "fd00::1", "fd00::1"]),
            instance_with_ips("i-1", private_v4, &["2001:db8::2", "junk"]),
        ];

        let (addrs, warnings) = addrs_and_warnings(&instances, AddrType::PrivateV4);
        assert_eq!(addrs, ["10.0.0.1:7946"]);
        assert!(warnings.is_empty(), "{warnings:?}");
    }

    #[test]
    fn warning_about_missing_public_v4_addresses_suggests_ipv6() {
        let private_v4 = "10.0.0.1";
        let without_public_v4 = [
            instance_with_ips("i-1", private_v4, &["2001:db8::1", "fd00::1", "fd00::1"]),
            instance_with_ips("i-2", private_v4, &["2001:db8::2", "junk"]),
        ];

        let (addrs, warnings) = addrs_and_warnings(&without_public_v4, AddrType::PublicV4);

        let missing = "2 of 2 instances have no public_v4 address; 2 of them have an IPv6 address: \
            addr_type=public_v6 selects those";
        assert!(addrs.is_empty(), "{addrs:?}");
        assert_eq!(warnings, [missing]);
    }
}
