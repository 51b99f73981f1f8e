//! Keeps a list of pods up to date with a watch, and lists them again after the watch expires or fails.
//!
//! `kube::runtime::watcher` is not used, because it does not signal that a failed watch has resumed. An outage would
//! then be reported until the next change to a pod.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::StreamExt as _;
use kube::{
    Api, Client, ResourceExt as _,
    api::{ApiResource, DynamicObject, GroupVersionKind, ListParams, WatchEvent, WatchParams},
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout_at},
};

use super::{
    client::{self, Access},
    node_zones::NodeZones,
    pod::Pod,
};
use crate::seeds::{DiscoverError, FailureKind};

/// Duration of one watch request, after which the API server ends it.
const WATCH_SECONDS: u32 = 60;
/// Time after which a watch that the API server has not ended counts as a dead connection.
const WATCH_TIMEOUT: Duration = Duration::from_secs(75);
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);
/// Number of pods in one response when a whole namespace is read.
const PAGE_SIZE: u32 = 250;

/// The pods to watch, and the credentials to use.
#[derive(Debug, Clone)]
pub(super) struct PodQuery {
    pub(super) kubeconfig: Option<PathBuf>,
    /// `None` means the namespace of the credentials.
    pub(super) namespace: Option<String>,
    pub(super) labels: Option<String>,
    pub(super) fields: Option<String>,
    pub(super) node_zones: bool,
}

impl PodQuery {
    /// Lists the pods with a consistent read. A watch can lag behind, or hang unnoticed.
    pub(super) async fn list(&self) -> Result<BTreeMap<String, Pod>, DiscoverError> {
        let client = client::connect(self.kubeconfig.as_deref()).await?;
        let (api, namespace, params) = self.request(&client);
        let list = pod_access("list", &namespace)
            .request(api.list(&params))
            .await?;
        Ok(by_name(&list.items))
    }

    /// Returns the UIDs of all pods in the namespace, including any that no longer match the selectors.
    pub(super) async fn all_uids(&self) -> Result<BTreeSet<String>, DiscoverError> {
        let client = client::connect(self.kubeconfig.as_deref()).await?;
        let (api, namespace, _) = self.request(&client);
        let mut params = ListParams::default().limit(PAGE_SIZE);
        let mut uids = BTreeSet::new();

        loop {
            let page = pod_access("list", &namespace)
                .request(api.list_metadata(&params))
                .await?;
            uids.extend(page.items.into_iter().filter_map(|pod| pod.metadata.uid));

            params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                return Ok(uids);
            }
        }
    }

    /// Returns the API for the pods, their namespace and their selectors.
    fn request(&self, client: &Client) -> (Api<DynamicObject>, String, ListParams) {
        let namespace = self
            .namespace
            .clone()
            .unwrap_or_else(|| client.default_namespace().to_owned());
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("", "v1", "Pod"));
        let api = Api::namespaced_with(client.clone(), &namespace, &resource);

        let params = ListParams {
            label_selector: self.labels.clone(),
            field_selector: self.fields.clone(),
            ..ListParams::default()
        };
        (api, namespace, params)
    }
}

fn pod_access<'a>(verb: &'static str, namespace: &'a str) -> Access<'a> {
    Access {
        verb,
        resource: "pods",
        namespace,
    }
}

fn by_name(pods: &[DynamicObject]) -> BTreeMap<String, Pod> {
    pods.iter()
        .map(|pod| (pod.name_any(), Pod::from(pod)))
        .collect()
}

/// The pods by name, or the reason why they are not known.
type PodList = Result<Arc<BTreeMap<String, Pod>>, DiscoverError>;

/// A running watch. Dropping it stops the watch.
pub(super) struct PodWatch {
    latest: watch::Receiver<Option<PodList>>,
    _task: JoinSet<!>,
}

impl PodWatch {
    pub(super) fn start(query: PodQuery) -> Self {
        let (sender, latest) = watch::channel(None);
        let mut task = JoinSet::new();
        task.spawn(run(query, sender));
        Self {
            latest,
            _task: task,
        }
    }

    /// Returns the current pods. The first call waits for the initial list.
    pub(super) async fn pods(&self) -> PodList {
        let mut receiver = self.latest.clone();
        if let Ok(latest) = receiver.wait_for(Option::is_some).await
            && let Some(pods) = &*latest
        {
            return pods.clone();
        }

        let message = "the watch has stopped: restart the agent, and please report this bug";
        Err(client::failure(
            FailureKind::Unavailable,
            message.to_owned(),
        ))
    }
}

/// Publishes the pods or the last error in `latest`, and starts again with backoff whenever the watch ends.
async fn run(query: PodQuery, latest: watch::Sender<Option<PodList>>) -> ! {
    let mut delay = MIN_RETRY_DELAY;
    loop {
        let result = Box::pin(list_and_watch(&query, &latest)).await;

        // An error is published only below, so pods in `latest` mean that no attempt has failed since a watch was last
        // opened. The delay grows only while attempts fail before that point.
        let was_working = matches!(*latest.borrow(), Some(Ok(_)));
        delay = if was_working {
            MIN_RETRY_DELAY
        } else {
            (delay * 2).min(MAX_RETRY_DELAY)
        };

        if let Err(error) = result {
            latest.send_replace(Some(Err(error)));
        }
        sleep(delay).await;
    }
}

/// Lists the pods and follows their changes. Returns `Ok` if the watch reports an error event, such as its expiry, or
/// outlasts its deadline. The pods must then be listed again.
async fn list_and_watch(
    query: &PodQuery,
    latest: &watch::Sender<Option<PodList>>,
) -> Result<(), DiscoverError> {
    // A new client picks up a changed kubeconfig.
    let client = client::connect(query.kubeconfig.as_deref()).await?;
    let (api, namespace, list_params) = query.request(&client);

    let list = pod_access("list", &namespace)
        .request(api.list(&list_params))
        .await?;
    let mut version = list.metadata.resource_version.unwrap_or_default();
    let mut pods = by_name(&list.items);

    let access = pod_access("watch", &namespace);
    let params = WatchParams {
        label_selector: list_params.label_selector,
        field_selector: list_params.field_selector,
        ..WatchParams::default().timeout(WATCH_SECONDS)
    };

    // Each round is one watch request, which resumes after the last version seen.
    loop {
        let min_interval = sleep(MIN_RETRY_DELAY);
        let deadline = sleep(WATCH_TIMEOUT).deadline();
        let mut events = pin!(access.request(api.watch(&params, &version)).await?);
        // Each watch request retries the nodes that could not be read.
        let mut zones = query.node_zones.then(|| NodeZones::new(client.clone()));

        loop {
            if let Some(zones) = &mut zones {
                zones.fill(&mut pods).await;
            }
            latest.send_replace(Some(Ok(Arc::new(pods.clone()))));

            let event = match timeout_at(deadline, events.next()).await {
                Ok(Some(event)) => event.map_err(|error| access.explain(&error))?,
                // The API server has ended this request.
                Ok(None) => break,
                // The connection is dead.
                Err(_) => return Ok(()),
            };
            match event {
                WatchEvent::Added(pod) | WatchEvent::Modified(pod) => {
                    version = pod.resource_version().unwrap_or(version);
                    pods.insert(pod.name_any(), Pod::from(&pod));
                }
                WatchEvent::Deleted(pod) => {
                    version = pod.resource_version().unwrap_or(version);
                    pods.remove(&pod.name_any());
                }
                WatchEvent::Bookmark(bookmark) => version = bookmark.metadata.resource_version,
                WatchEvent::Error(_) => return Ok(()),
            }
        }

        // A proxy may end each watch at once.
        min_interval.await;
    }
}
