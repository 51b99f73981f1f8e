//! Reads the desired number of replicas of a StatefulSet.

use std::fmt;

use kube::{
    Api, Client,
    api::{ApiResource, DynamicObject, GroupVersionKind},
};

use super::client::{self, Access, is_object_name};
use crate::provider_trait::{DiscoverError, FailureKind};

/// A StatefulSet in the namespace of the default credentials, which in a pod is the pod's own.
pub struct StatefulSet {
    name: String,
    /// The client of the last successful request.
    client: Option<Client>,
}

impl StatefulSet {
    /// Creates a reader for the StatefulSet with this name. It does not use the network yet.
    #[must_use]
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), client: None }
    }

    /// Asks the API server for the desired number of replicas.
    ///
    /// # Errors
    /// Returns a one-line message that says what failed and how to fix it.
    pub async fn replicas(&mut self) -> Result<u32, DiscoverError> {
        if !is_object_name(&self.name) {
            let message = format!("{:?} is not the name of a StatefulSet", self.name);
            return Err(client::failure(FailureKind::Rejected, message));
        }
        let client = match self.client.take() {
            Some(client) => client,
            None => client::connect(None).await?,
        };
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("apps", "v1", "StatefulSet"));
        let api: Api<DynamicObject> = Api::default_namespaced_with(client.clone(), &resource);
        let access =
            Access { verb: "get", resource: "statefulsets/scale", namespace: client.default_namespace() };
        let scale = access.request(api.get_scale(&self.name)).await?;
        self.client = Some(client);
        // The API server omits a value of zero.
        Ok(scale.spec.and_then(|spec| spec.replicas?.try_into().ok()).unwrap_or(0))
    }
}

impl fmt::Debug for StatefulSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("StatefulSet").field(&self.name).finish()
    }
}
