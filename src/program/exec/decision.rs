//! Gets the bootstrap decision, and renders the server's command from it.

use std::{collections::BTreeMap, ffi::OsString, path::Path, process::Command};

use chronik_core::node::Endpoints;
use chronik_core::seats::DataIdentity;
use chronik_node::api::bootstrap::{
    AddressedVoter, BootstrapResponse, DecisionName, Founder, ReasonWithCause, ServerRequest,
};
use chronik_rules::launch::{Permission, without_agent::Assessment};
use chronik_servers::{
    launch::{
        config_file::RenderedConfigFile,
        data_dir::{DataDir, DataDirInspection},
        seat_file,
        template::TemplateRenderer,
    },
    running_settings::Values,
};
use serde::Deserialize;
use serde_json::Value;

use super::{running_settings, server_config::ServerConfigArgs};
use crate::cli::{
    client::{Client, ClientError, with_query},
    error::CliError,
    output::wait_progress::WaitProgress,
};

#[derive(Clone, Deserialize)]
#[serde(try_from = "Value")]
pub(super) struct Decision {
    pub(super) response: BootstrapResponse,
    /// The same for templates, which may use the fields of a newer agent.
    pub(super) values: Value,
}

/// The data of a server that starts from its seat.
#[derive(Clone, Copy)]
pub(super) struct SeatData<'a> {
    pub(super) dir: &'a Path,
    pub(super) identity: Option<DataIdentity>,
}

/// The fields of `/v1/self` that `exec` needs, which every release has.
#[derive(Deserialize)]
pub(super) struct Node {
    pub(super) epoch: u64,
    pub(super) endpoints: Endpoints,
}

/// What the templates need from the agent, besides the decision.
pub(super) struct NodeSettings {
    pub(super) node: Node,
    /// The response of `/v1/self` from which `node` was parsed.
    pub(super) node_json: Value,
    /// The template variable `running`.
    pub(super) running: Values,
}

/// A rendered command, whose configuration files are written.
pub(super) struct Prepared {
    pub(super) command: Box<Command>,
    /// A setting with which the server may well not work.
    pub(super) warning: Option<String>,
    pub(super) endpoints: Endpoints,
    /// The response of `/v1/self`, as the templates have read it.
    pub(super) node: Value,
}

impl TryFrom<Value> for Decision {
    type Error = serde_json::Error;
    fn try_from(values: Value) -> Result<Self, Self::Error> {
        Ok(Self {
            response: BootstrapResponse::deserialize(&values)?,
            values,
        })
    }
}

impl Decision {
    /// Reports the local server's state to the agent and returns its decision.
    ///
    /// If `begun` is true, the request announces that the server is about to start, which the agent records before it
    /// responds.
    pub(super) async fn request(
        client: &Client,
        found: &DataDirInspection,
        seat: Option<SeatData<'_>>,
        begun: bool,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Result<Self, CliError> {
        Ok(waiting
            .retry(async || Self::request_once(client, found, seat, begun).await)
            .await?)
    }

    /// Like [`Self::request`], without retries.
    pub(super) async fn request_once(
        client: &Client,
        found: &DataDirInspection,
        seat: Option<SeatData<'_>>,
        begun: bool,
    ) -> Result<Self, ClientError> {
        let request = ServerRequest {
            server_id: found.server_id.clone(),
            has_state: found.has_state,
            cluster_id: None,
            group: found.group.clone(),
            // No heartbeats follow, so the agent must not take their absence for a server that is down.
            once: true,
            begun,
            starts: found.starts,
            unwritten: found.unwritten,
        };

        // A launcher announces each start itself, so the agent does not take a mere read of the decision for one.
        let mut query = vec![("launcher", "true".to_owned())];
        // This is the cluster id in the server's previous configuration. It only guides `bootstrap adopt`.
        if let Some(id) = found.configured_cluster {
            query.push(("configured_cluster", id.to_string()));
        }
        if let Some(dir) = seat.and_then(|seat| seat_file::name_of_dir(seat.dir)) {
            query.push(("data_dir", dir));
        }
        if let Some(identity) = seat.and_then(|seat| seat.identity) {
            query.push(("data_cluster", identity.cluster_id.to_string()));
            query.push(("data_ordinal", identity.ordinal.to_string()));
        }

        client.put(&with_query("/v1/server", query), &request).await
    }

    pub(super) fn permission(&self) -> Permission {
        match self.response.decision {
            DecisionName::Bootstrap | DecisionName::Join => Permission::Start,
            DecisionName::Resume => Permission::Resume,
            DecisionName::Wait | DecisionName::Conflict => {
                let first_reason = self.response.reasons.first();
                Permission::of_wait(first_reason.map(|reason| &*reason.code))
            }
        }
    }

    /// Returns what this decision means for the resume record, the file from which a voter can restart without its
    /// agent. Only a `resume` in an established cluster confirms the record, and not with `recover`, which makes the
    /// server the only voter. A `wait` is judged by its causes, and any other decision rejects the record.
    pub(super) fn assessment(&self) -> Assessment {
        let BootstrapResponse {
            decision,
            established,
            recover,
            cluster_id,
            ..
        } = self.response;
        let reasons = self.response.reasons.iter();
        let causes: Vec<&str> = reasons.map(ReasonWithCause::cause_or_code).collect();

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
        let one = &self.response;
        let other = &other.response;
        one.decision == other.decision
            && one.cluster_id == other.cluster_id
            && one.me == other.me
            && one.founders == other.founders
            && one.voters == other.voters
            && one.members == other.members
    }

    pub(super) fn founders(&self) -> &[Founder] {
        self.response.founders.as_deref().unwrap_or_default()
    }

    pub(super) fn voter_endpoints(&self) -> Vec<Endpoints> {
        match &self.response.voters {
            Some(voters) => voters.iter().map(|voter| voter.endpoints.clone()).collect(),
            None => self
                .founders()
                .iter()
                .map(|founder| founder.endpoints.clone())
                .collect(),
        }
    }

    /// Returns the endpoints of the voters, or of the founders if none are known yet, keyed by member number.
    pub(super) fn numbered_voters(&self) -> BTreeMap<u16, Endpoints> {
        match &self.response.voters {
            Some(voters) => voters
                .iter()
                .filter_map(|voter| Some((voter.ordinal?, voter.endpoints.clone())))
                .collect(),
            None => self.numbered_founders(),
        }
    }

    pub(super) fn numbered_founders(&self) -> BTreeMap<u16, Endpoints> {
        self.founders()
            .iter()
            .map(|founder| (founder.ordinal, founder.endpoints.clone()))
            .collect()
    }

    /// Returns the endpoints of the servers that should already be running when the local server starts. In a new
    /// cluster, these are the founders with a lower member number. In an existing cluster, they are its members.
    pub(super) fn predecessors(&self) -> Vec<Endpoints> {
        let response = &self.response;
        if response.decision == DecisionName::Bootstrap {
            let Some(own_ordinal) = response.me.and_then(|me| me.ordinal) else {
                return Vec::new();
            };
            return self
                .founders()
                .iter()
                .filter(|founder| founder.ordinal < own_ordinal)
                .map(|founder| founder.endpoints.clone())
                .collect();
        }

        let Some(members) = response.members.as_ref().or(response.voters.as_ref()) else {
            return Vec::new();
        };
        // The server's member list has one endpoint for each member. The list of voters has the others.
        let all_endpoints = |member: &AddressedVoter| {
            let mut voters = response.voters.iter().flatten();
            let voter = voters.find(|voter| voter.id.is_some() && voter.id == member.id);
            let mut endpoints = voter.unwrap_or(member).endpoints.clone();
            endpoints.extend(member.endpoints.clone());
            endpoints
        };
        members.iter().map(all_endpoints).collect()
    }

    /// Returns the endpoints of all voters and of the local server, keyed by member number, such as ZooKeeper's `myid`.
    pub(super) fn endpoints_by_ordinal(&self, node: &Node) -> BTreeMap<u16, Endpoints> {
        let mut endpoints = BTreeMap::new();
        for voter in self.response.voters.iter().flatten() {
            if let Some(ordinal) = voter.ordinal {
                endpoints.insert(ordinal, voter.endpoints.clone());
            }
        }

        if let Some(own_ordinal) = self.response.me.and_then(|me| me.ordinal) {
            endpoints.insert(own_ordinal, node.endpoints.clone());
        }
        endpoints
    }

    /// Renders the server's command, and writes its configuration files. Pass `data` if the server already has data.
    /// Files that the server itself maintains are then kept, unless `--rewrite` or a recovery replaces them, and only
    /// the peer addresses in them are updated.
    pub(super) async fn prepare(
        &self,
        client: &Client,
        configuration: &ServerConfigArgs,
        words: &[OsString],
        variables: &[(&str, Value)],
        data: Option<&DataDir>,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Result<Prepared, CliError> {
        let has_peers =
            self.response.decision == DecisionName::Join || self.voter_endpoints().len() > 1;
        let has_data = data.is_some() || self.response.decision == DecisionName::Resume;
        // A server with peers must not start as a cluster of its own. A command without cluster settings is an error,
        // or only a warning if the server may still find its peers.
        if has_peers
            && let Some(warning) = configuration.require_cluster_settings(words, has_data)?
        {
            waiting.note(&format!("warning: {warning}"));
        }

        let node_json: Value = waiting
            .retry(async || client.get_json("/v1/self").await)
            .await?;
        let node = Node::deserialize(&node_json)
            .map_err(|error| client.invalid_response("/v1/self", error.to_string()))?;

        let previous_files = if data.is_some() {
            Some(configuration.outputs())
        } else {
            None
        };
        // These are the settings with which an adopted cluster already runs. They are empty for any other cluster.
        let running =
            running_settings::collect(client, &self.response, previous_files, waiting).await?;

        let settings = NodeSettings {
            node,
            node_json,
            running,
        };
        self.render(configuration, words, settings, variables, data, waiting)
    }

    /// The part of [`Self::prepare`] that needs no agent.
    pub(super) fn render(
        &self,
        configuration: &ServerConfigArgs,
        words: &[OsString],
        settings: NodeSettings,
        variables: &[(&str, Value)],
        data: Option<&DataDir>,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Result<Prepared, CliError> {
        let mut values = self.values.clone();
        values["running"] = settings.running.into_iter().collect();
        let mut renderer =
            TemplateRenderer::new(values, settings.node_json.clone(), configuration.set());
        for (key, value) in variables {
            renderer.set(key, value.clone());
        }

        let (command, warning) =
            configuration.apply(&renderer, words, data.is_some(), waiting.output)?;

        // Some servers keep the members' addresses in files of their own. Those that are outdated are rewritten.
        if let Some(data) = data {
            let endpoints = self.endpoints_by_ordinal(&settings.node);
            for (path, text) in data.updated_peer_configs(configuration.outputs(), &endpoints)? {
                let file = RenderedConfigFile {
                    path,
                    text,
                    is_private: false,
                };
                file.write()?;
            }
        }

        let decision = self.response.decision;
        // This tells systemd of the start and extends its start timeout, with a separate limit for a server that joins.
        waiting.notify_starting(decision.as_str(), decision == DecisionName::Join);
        Ok(Prepared {
            command: command.into(),
            warning,
            endpoints: settings.node.endpoints,
            node: settings.node_json,
        })
    }
}
