//! Gets the bootstrap decision, and renders the server's command from it.

use std::{collections::BTreeMap, ffi::OsString, process::Command};

use chronik_core::{
    launch::{Permission, without_agent::Assessment},
    node::Endpoints,
};
use serde::Deserialize;
use serde_json::Value;

use super::{running_settings, server_config::ServerConfigArgs};
use crate::{
    api::bootstrap::{Bootstrap, DecisionName, Founder, ServerRequest},
    cli::{client::Client, error::CliError, output::wait_progress::WaitProgress},
    servers::launch::{
        config_file::RenderedConfigFile,
        data_dir::{DataDir, DataDirInspection},
        template::TemplateRenderer,
    },
    servers::running_settings::Values,
};

#[derive(Clone, Deserialize)]
#[serde(try_from = "Value")]
pub(super) struct Decision {
    pub(super) response: Bootstrap,
    /// The same for templates, which may use the fields of a newer agent.
    pub(super) values: Value,
}

/// The fields of `/v1/self` that `exec` needs, which every release has.
#[derive(Deserialize)]
pub(super) struct Node {
    pub(super) epoch: u64,
    pub(super) endpoints: Endpoints,
}

/// A rendered command, whose configuration files are written.
pub(super) struct Prepared {
    pub(super) command: Box<Command>,
    /// A setting with which the server may well not work.
    pub(super) warning: Option<String>,
    pub(super) endpoints: Endpoints,
}

impl TryFrom<Value> for Decision {
    type Error = serde_json::Error;
    fn try_from(values: Value) -> Result<Self, Self::Error> {
        Ok(Self {
            response: Bootstrap::deserialize(&values)?,
            values,
        })
    }
}

impl Decision {
    /// Reports the local server's state to the agent and returns its decision.
    pub(super) async fn request(
        client: &Client,
        found: &DataDirInspection,
        begun: bool,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Result<Self, CliError> {
        let request = ServerRequest {
            server_id: found.server_id.clone(),
            has_state: found.has_state,
            cluster_id: None,
            group: found.group.clone(),
            once: true,
            begun,
            starts: found.starts,
            unwritten: found.unwritten,
        };
        let configured = found
            .configured_cluster
            .map(|id| format!("&configured_cluster={id}"));
        let path = format!("/v1/server?launcher=true{}", configured.unwrap_or_default());
        Ok(waiting
            .retry(async || client.put(&path, &request).await)
            .await?)
    }

    pub(super) fn permission(&self) -> Permission {
        match self.response.decision {
            DecisionName::Bootstrap | DecisionName::Join => Permission::Start,
            DecisionName::Resume => Permission::Resume,
            DecisionName::Wait | DecisionName::Conflict => {
                Permission::of_wait(self.response.reasons.first().map(|it| &*it.code))
            }
        }
    }

    pub(super) fn assessment(&self) -> Assessment {
        let Bootstrap {
            decision,
            established,
            recover,
            cluster_id,
            ..
        } = self.response;
        let reasons = self.values["reasons"].as_array().into_iter().flatten();
        let causes =
            Vec::from_iter(reasons.filter_map(|it| it["cause"].as_str().or(it["code"].as_str())));
        match decision {
            DecisionName::Resume if established && !recover => Assessment::Confirmed,
            DecisionName::Wait => Assessment::of_wait(&causes, cluster_id.is_some()),
            DecisionName::Resume
            | DecisionName::Bootstrap
            | DecisionName::Join
            | DecisionName::Conflict => Assessment::Rejected,
        }
    }

    pub(super) fn allows_start(&self) -> bool {
        matches!(self.permission(), Permission::Start | Permission::Resume)
    }

    /// Returns true if both have the same decision, cluster and membership.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        let [one, other] = [&self.response, &other.response].map(|it| {
            (
                it.decision,
                it.cluster_id,
                it.me,
                &it.founders,
                &it.voters,
                &it.members,
            )
        });
        one == other
    }

    pub(super) fn founders(&self) -> &[Founder] {
        self.response.founders.as_deref().unwrap_or_default()
    }

    pub(super) fn voter_endpoints(&self) -> Vec<Endpoints> {
        match &self.response.voters {
            Some(voters) => voters.iter().map(|it| it.endpoints.clone()).collect(),
            None => self
                .founders()
                .iter()
                .map(|it| it.endpoints.clone())
                .collect(),
        }
    }

    /// Returns the endpoints of the voters, or of the founders if none are known yet, keyed by member number.
    pub(super) fn numbered_voters(&self) -> BTreeMap<u16, Endpoints> {
        match &self.response.voters {
            Some(voters) => voters
                .iter()
                .filter_map(|it| Some((it.ordinal?, it.endpoints.clone())))
                .collect(),
            None => self
                .founders()
                .iter()
                .map(|it| (it.ordinal, it.endpoints.clone()))
                .collect(),
        }
    }

    /// Returns the endpoints of the servers that should already be running when the local server starts. In a new
    /// cluster, these are the founders with a lower member number. In an existing cluster, they are its members.
    pub(super) fn predecessors(&self) -> Vec<Endpoints> {
        let Bootstrap {
            decision,
            me,
            members,
            voters,
            ..
        } = &self.response;
        if *decision == DecisionName::Bootstrap {
            let earlier = self
                .founders()
                .iter()
                .filter(|it| Some(it.ordinal) < me.and_then(|me| me.ordinal));
            return earlier.map(|it| it.endpoints.clone()).collect();
        }
        members
            .as_ref()
            .or(voters.as_ref())
            .into_iter()
            .flatten()
            .map(|it| it.endpoints.clone())
            .collect()
    }

    /// Returns the endpoints of all voters and of the local server, keyed by member number, such as ZooKeeper's `myid`.
    pub(super) fn endpoints_by_ordinal(&self, node: &Node) -> BTreeMap<u16, Endpoints> {
        let voters = self
            .response
            .voters
            .iter()
            .flatten()
            .map(|it| (it.ordinal, &it.endpoints));
        let all = voters.chain(self.response.me.map(|me| (me.ordinal, &node.endpoints)));
        all.filter_map(|(number, endpoints)| Some((number?, endpoints.clone())))
            .collect()
    }

    /// Renders the server's command, and writes its configuration files. Pass `data` if the server already has data.
    /// Files that the server itself maintains are then not overwritten; only the peer addresses in them are updated.
    pub(super) async fn prepare(
        &self,
        client: &Client,
        (configuration, words): (&ServerConfigArgs, &[OsString]),
        variables: &[(&str, Value)],
        data: Option<&DataDir>,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Result<Prepared, CliError> {
        let has_peers =
            self.response.decision == DecisionName::Join || self.voter_endpoints().len() > 1;
        let has_data = data.is_some() || self.response.decision == DecisionName::Resume;
        if has_peers
            && let Some(warning) = configuration.require_cluster_settings(words, has_data)?
        {
            waiting.note(&format!("warning: {warning}"));
        }
        let own: Value = waiting
            .retry(async || client.get_json("/v1/self").await)
            .await?;
        let node = Node::deserialize(&own)
            .map_err(|it| client.invalid_response("/v1/self", it.to_string()))?;
        let previous = data.and(Some(configuration.outputs()));
        let running = running_settings::collect(client, &self.response, previous, waiting).await?;
        self.render(
            (configuration, words),
            (node, own, running),
            variables,
            data,
            waiting,
        )
    }

    /// The part of [`Self::prepare`] that needs no agent. `own` is the response from which `node` was parsed.
    pub(super) fn render(
        &self,
        (configuration, words): (&ServerConfigArgs, &[OsString]),
        (node, own, running): (Node, Value, Values),
        variables: &[(&str, Value)],
        data: Option<&DataDir>,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Result<Prepared, CliError> {
        let (mut values, outputs) = (self.values.clone(), configuration.outputs());
        values["running"] = running.into_iter().collect();
        let mut renderer = TemplateRenderer::new(values, own, configuration.set());
        variables
            .iter()
            .for_each(|(key, value)| renderer.set(key, value.clone()));
        let (command, warning) =
            configuration.apply(&renderer, words, data.is_some(), waiting.output)?;
        if let Some(data) = data {
            for (path, text) in
                data.updated_peer_configs(outputs, &self.endpoints_by_ordinal(&node))?
            {
                RenderedConfigFile {
                    path,
                    text,
                    is_private: false,
                }
                .write()?;
            }
        }
        let decision = self.response.decision;
        waiting.notify_starting(decision.as_str(), decision == DecisionName::Join);
        Ok(Prepared {
            command: command.into(),
            warning,
            endpoints: node.endpoints,
        })
    }
}
