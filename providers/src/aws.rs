//! Implements `provider=aws`, which discovers EC2 instances and ECS tasks by tag.

mod auto_scaling;
mod ca_bundle;
mod copy_tags;
mod credential_process;
mod credentials;
mod ecs_tasks;
mod env_and_profile;
mod error;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod gzip;
mod instances;
mod lifecycle;
mod metadata;
mod proxy;
mod region;
mod s3_access;
mod sdk_config;
pub(crate) mod spec;
mod volumes;

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use aws_sdk_ec2::types::InstanceStateName;
use tokio::{sync::watch, time::timeout};

use self::{
    auto_scaling::AutoScaling,
    copy_tags::{TagCollector, TagsByInstance},
    ecs_tasks::KnownClusters,
    env_and_profile::Settings,
    error::{AwsEndpointInfo, AwsPollError, AwsSessionAction},
    gzip::AcceptGzip,
    sdk_config::ResolvedConfig,
    spec::{
        AwsQueryTarget, Credentials, Ec2InstanceFilter, EcsTaskFilter, NAME, Query, SCHEMA, Service,
    },
};
pub use self::{
    auto_scaling::{GroupInstance, GroupState},
    lifecycle::Ec2Lifecycle,
    s3_access::S3Access,
};
use crate::{
    discover::{Cadence, Discover, InstanceState, ListKind, Presence},
    host_state::HostState,
    registration::{Registration, Source},
    seeds::{DiscoverError, FailureKind, Seeds},
    spec::error::SpecError,
};

/// This provider's entry in the registry.
pub(crate) const REGISTRATION: Registration = Registration {
    schema: &SCHEMA,
    read: |keys| Ok(Arc::new(Query::read(keys)?)),
};

/// Timeout for a whole poll: finding the region and credentials, and fetching all pages. It does not exceed the minimum
/// poll interval.
const POLL_TIMEOUT: Duration = Duration::from_secs(15);

/// How long before their expiry credentials are renewed. This is longer than a poll can take.
const RENEW_BEFORE: Duration = Duration::from_secs(60);

/// The poll intervals of the AWS provider: at least 15 s, and 5 min for all agents on standby together.
///
/// EC2 allows an account a burst of 100 calls and then 20 per second in each region, shared with all its other API
/// users. 1000 agents polling every 15 s would need three times that rate, so a few agents poll for the rest.
const CADENCE: Cadence = Cadence {
    floor: Duration::from_secs(15),
    settled: Duration::from_secs(300),
    rationed: true,
};

impl Source for Query {
    /// Creates the provider. Reads the secrets once, so that a missing one is reported at startup.
    fn connect(&self, default_port: u16) -> Result<Box<dyn Discover>, SpecError> {
        if let Credentials::Keys(keys) = &self.credentials {
            credentials::read(keys)?;
        }
        Ok(Box::new(Provider {
            spec: self.clone(),
            default_port,
            session: watch::Sender::new(None),
            copied_tags: watch::Sender::default(),
            ecs_clusters: watch::Sender::default(),
        }))
    }
}

/// The AWS provider, ready to be polled.
struct Provider {
    spec: Query,
    default_port: u16,
    /// The AWS client, created on the first poll and then reused, because it holds connections and creating one costs
    /// four requests to instance metadata. Concurrent polls may each create one, which is harmless.
    session: watch::Sender<Option<Session>>,
    /// The tags that `copy_tags` has selected in the last successful poll.
    copied_tags: watch::Sender<TagsByInstance>,
    /// The ECS clusters as of the last successful poll.
    ecs_clusters: watch::Sender<KnownClusters>,
}

/// An EC2 or ECS client, with the filter for the machines to list.
#[derive(Clone)]
enum Client {
    Ec2(aws_sdk_ec2::Client, Ec2InstanceFilter),
    Ecs(aws_sdk_ecs::Client, EcsTaskFilter),
}

/// An AWS client whose region and credentials have been resolved.
#[derive(Clone)]
struct Session {
    client: Client,
    endpoint_info: AwsEndpointInfo,
    /// Expiry time of the credentials; `None` if they do not expire.
    expiry: Option<SystemTime>,
}

impl Session {
    /// Returns true if the credentials will remain valid for longer than a poll.
    fn has_valid_credentials(&self) -> bool {
        self.expiry
            .is_none_or(|expiry| now() + RENEW_BEFORE < expiry)
    }

    /// Resolves the region and credentials, and builds a client from them.
    async fn open(spec: &Query) -> Result<Self, AwsPollError> {
        let ResolvedConfig {
            sdk,
            endpoint: custom_endpoint,
            endpoint_info,
            expiry,
        } = sdk_config::resolve(
            spec.target.service(),
            &spec.credentials,
            spec.region.as_deref(),
            spec.endpoint.as_deref(),
        )
        .await?;

        let client = match &spec.target {
            AwsQueryTarget::Instances(filter) => {
                let mut config = aws_sdk_ec2::config::Builder::from(&sdk).interceptor(AcceptGzip);
                if let Some(url) = custom_endpoint {
                    config = config.endpoint_url(url);
                }
                let client = aws_sdk_ec2::Client::from_conf(config.build());
                Client::Ec2(client, filter.clone())
            }
            AwsQueryTarget::Tasks(filter) => {
                let mut config = aws_sdk_ecs::config::Builder::from(&sdk);
                if let Some(url) = custom_endpoint {
                    config = config.endpoint_url(url);
                }
                let client = aws_sdk_ecs::Client::from_conf(config.build());
                Client::Ecs(client, filter.clone())
            }
        };

        Ok(Self {
            client,
            endpoint_info,
            expiry,
        })
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "credentials expire by the wall clock"
)]
fn now() -> SystemTime {
    SystemTime::now()
}

impl Provider {
    /// Returns the current session, or opens one if its credentials are about to expire.
    async fn session(&self) -> Result<Session, AwsPollError> {
        let cached = self
            .session
            .borrow()
            .clone()
            .filter(Session::has_valid_credentials);
        if let Some(session) = cached {
            return Ok(session);
        }

        let session = Session::open(&self.spec).await?;
        self.session.send_replace(Some(session.clone()));
        Ok(session)
    }

    fn port(&self) -> u16 {
        self.spec.port.map_or(self.default_port, u16::from)
    }

    /// Lists the matching EC2 instances or ECS tasks as seeds. Opens a session first if there is no usable one.
    async fn poll(&self, mut clusters: KnownClusters) -> Result<Seeds, AwsPollError> {
        let Session {
            client,
            endpoint_info,
            ..
        } = self.session().await?;
        let port = self.port();

        let mut tags = self.spec.copy_tags.collector();
        let lookup = match &client {
            Client::Ec2(client, filter) => {
                instances::list(client, filter, port, &endpoint_info, &mut tags).await?
            }
            Client::Ecs(client, filter) => {
                ecs_tasks::list(
                    client,
                    filter,
                    port,
                    &endpoint_info,
                    &mut tags,
                    &mut clusters,
                )
                .await?
            }
        };

        self.ecs_clusters.send_replace(clusters);
        self.copied_tags.send_replace(tags.finish());
        Ok(lookup)
    }

    /// Returns true if a failed listing can be repeated zone by zone. A custom endpoint for EC2 alone says nothing about
    /// where Auto Scaling is.
    fn can_poll_by_zone(&self) -> bool {
        if self.spec.target.service() != Service::Ec2 {
            return false;
        }

        let has_variable = |service: Service| Settings::endpoint_variable(service.name()).is_some();
        let uses_standard_endpoint = self.spec.endpoint.is_none() && !has_variable(Service::Ec2);
        uses_standard_endpoint || has_variable(Service::AutoScaling)
    }

    /// Lists the matching instances among those that Auto Scaling knows, as a fallback when EC2 cannot list the region.
    /// Auto Scaling supplies the ids, so that EC2 can be asked about each zone separately.
    async fn poll_by_zone(&self) -> Result<Seeds, AwsPollError> {
        let Session {
            client: Client::Ec2(client, filter),
            endpoint_info,
            ..
        } = self.session().await?
        else {
            // This is not reached, because `can_poll_by_zone` rules out ECS.
            return Ok(Seeds::default());
        };

        let auto_scaling =
            AutoScaling::open(&self.spec.credentials, self.spec.region.as_deref()).await?;
        let mut ids_by_zone = BTreeMap::<_, Vec<_>>::new();
        for (id, instance) in auto_scaling.instances(None).await? {
            ids_by_zone.entry(instance.zone).or_default().push(id);
        }

        let port = self.port();
        let mut tags = self.spec.copy_tags.collector();
        let lookup = instances::list_by_zone(
            &client,
            &filter,
            port,
            &ids_by_zone,
            &endpoint_info,
            &mut tags,
        )
        .await;

        self.copied_tags.send_replace(tags.finish());
        Ok(lookup)
    }

    /// Returns the state of each instance in `ids` that EC2 knows. ECS tasks are not looked up.
    async fn state_names(
        &self,
        ids: &[String],
    ) -> Result<BTreeMap<String, InstanceStateName>, AwsPollError> {
        let Session {
            client,
            endpoint_info,
            ..
        } = self.session().await?;
        match &client {
            Client::Ec2(client, _) => instances::states(client, ids, &endpoint_info).await,
            Client::Ecs(..) => Ok(BTreeMap::new()),
        }
    }

    /// Runs a request with the timeout for a poll, and discards the session if the failure calls for that.
    async fn run<T>(
        &self,
        request: impl Future<Output = Result<T, AwsPollError>>,
    ) -> Result<T, AwsPollError> {
        let Ok(result) = timeout(POLL_TIMEOUT, request).await else {
            let message =
                format!("timed out: not all result pages were received within {POLL_TIMEOUT:?}");
            return Err(AwsPollError::new(FailureKind::Unavailable, &message));
        };

        if let Err(error) = &result
            && error.session == AwsSessionAction::Renew
        {
            self.session.send_replace(None);
        }
        result
    }
}

#[async_trait]
impl Discover for Provider {
    async fn discover(&self) -> Result<Seeds, DiscoverError> {
        let poll = Box::pin(self.poll(KnownClusters::default()));
        let error = match self.run(poll).await {
            Ok(lookup) => return Ok(lookup),
            Err(error) => error,
        };
        // An outage is a server error with an AWS error code, or a request that the SDK timed out. A failure to connect
        // and the timeout of the whole poll do not count.
        if !error.is_outage || !self.can_poll_by_zone() {
            return into_discover_result(Err(error));
        }

        // While a zone is disrupted, EC2 may fail to list the region but still describe the instances in other zones.
        let result = match self.run(Box::pin(self.poll_by_zone())).await {
            // The fallback sees only some instances, so an empty result does not show that there are no seeds.
            Ok(lookup) if lookup.addrs.is_empty() => Err(error),
            Ok(lookup) => Ok(lookup),
            Err(fallback_error) => {
                let message = format!(
                    "{}; listing through Auto Scaling failed too: {}",
                    error.message, fallback_error.message
                );
                Err(AwsPollError::new(error.kind, &message))
            }
        };
        into_discover_result(result)
    }

    async fn refresh(&self) -> Result<Seeds, DiscoverError> {
        if self.spec.target.service() != Service::Ecs {
            return self.discover().await;
        }

        let clusters = self.ecs_clusters.borrow().clone();
        into_discover_result(self.run(Box::pin(self.poll(clusters))).await)
    }

    fn list_kind(&self) -> ListKind {
        ListKind::Instances
    }

    fn cadence(&self) -> Cadence {
        CADENCE
    }

    fn copied_tag_keys(&self) -> Vec<String> {
        self.spec.copy_tags.member_keys()
    }

    fn copied_tags(&self, id: &str) -> Option<BTreeMap<String, String>> {
        self.copied_tags.borrow().get(id).cloned()
    }

    fn confirms_termination(&self) -> bool {
        matches!(self.spec.target, AwsQueryTarget::Instances(_))
    }

    /// Only `terminated` means gone: EC2 also omits an instance that is very new, or in another account or region.
    async fn presence(&self, ids: &[String]) -> Result<BTreeMap<String, Presence>, DiscoverError> {
        let mut presences = BTreeMap::new();
        for (id, state) in self.instance_states(ids).await? {
            let presence = if state == InstanceState::Terminated {
                Presence::Gone
            } else {
                Presence::Exists
            };
            presences.insert(id, presence);
        }
        Ok(presences)
    }

    async fn instance_states(
        &self,
        ids: &[String],
    ) -> Result<BTreeMap<String, InstanceState>, DiscoverError> {
        let names = into_discover_result(self.run(Box::pin(self.state_names(ids))).await)?;

        let mut states = BTreeMap::new();
        for (id, name) in names {
            let state = match HostState::of(NAME, name.as_str()) {
                _ if name == InstanceStateName::ShuttingDown => InstanceState::ShuttingDown,
                HostState::Running => InstanceState::Running,
                HostState::Terminated => InstanceState::Terminated,
                HostState::NotRunning | HostState::Unknown => InstanceState::Exists,
            };
            states.insert(id, state);
        }
        Ok(states)
    }

    /// Returns references to each instance in `ids` and to its EBS volumes. The result is empty for ECS.
    async fn volumes(
        &self,
        ids: &[String],
    ) -> Result<BTreeMap<String, Vec<String>>, DiscoverError> {
        let request = Box::pin(async {
            let Session {
                client: Client::Ec2(client, _),
                endpoint_info,
                ..
            } = self.session().await?
            else {
                return Ok(BTreeMap::new());
            };
            volumes::list(&client, ids, &endpoint_info).await
        });
        into_discover_result(self.run(request).await)
    }

    /// Says what is left of an instance and its recorded `volumes`, or returns `None` if all are provably gone.
    async fn remains(&self, id: &str, volumes: &[String]) -> Result<Option<String>, DiscoverError> {
        let request = Box::pin(async {
            let Session {
                client: Client::Ec2(client, filter),
                endpoint_info,
                ..
            } = self.session().await?
            else {
                return Ok(Some(
                    "ECS cannot confirm that its task and volumes are gone".to_owned(),
                ));
            };
            volumes::remains(&client, &filter, id, volumes, &endpoint_info).await
        });
        into_discover_result(self.run(request).await)
    }

    /// Lists the matching EC2 instances in every state but `terminated`. For ECS, this is an ordinary poll.
    async fn inventory(&self) -> Result<Seeds, DiscoverError> {
        let request = Box::pin(async {
            let Session {
                client: Client::Ec2(client, filter),
                endpoint_info,
                ..
            } = self.session().await?
            else {
                return self.poll(KnownClusters::default()).await;
            };

            let filter = filter.unless_terminated();
            let mut no_tags = TagCollector::default();
            instances::list(&client, &filter, self.port(), &endpoint_info, &mut no_tags).await
        });
        into_discover_result(self.run(request).await)
    }
}

/// Converts the result of a request to the provider's public result type.
fn into_discover_result<T>(result: Result<T, AwsPollError>) -> Result<T, DiscoverError> {
    result.map_err(|e| DiscoverError {
        provider: NAME,
        kind: e.kind,
        message: e.message,
    })
}
