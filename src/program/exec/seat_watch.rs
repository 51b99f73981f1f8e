//! Keeps a running server and its seat in step: reports its data, and notices when the seats would change its command.

use chronik_servers::launch::template::{Syntax, TemplateRenderer};
use serde_json::Value;

use super::{
    decision::{Decision, SeatData},
    local_server::LocalServer,
    seat,
};
use crate::cli::client::{Client, ClientError};

/// What a server's templates were rendered from.
pub(super) struct SeatWatch {
    /// The decision's values, and the response of `/v1/self`.
    values: Value,
    node: Value,
    /// The response of `/v1/peers`.
    answer: Value,
    templates: Vec<(Syntax, String)>,
    /// True once the agent has accepted a report of the server's data.
    has_reported: bool,
}

impl SeatWatch {
    pub(super) fn new(
        server: &LocalServer,
        values: Value,
        node: Value,
        answer: Value,
        has_data: bool,
    ) -> Self {
        let mut templates = server
            .configuration
            .templates_of_each_start(&server.command);
        templates.retain(|(_, text)| text.contains('{'));
        Self {
            values,
            node,
            answer,
            templates,
            has_reported: has_data,
        }
    }

    /// Makes the seat of a server that has started empty full, once its directory has data.
    pub(super) async fn report_first_data(&mut self, server: &LocalServer, client: &Client) {
        if !self.has_reported {
            self.has_reported = self.present_data(server, client).await;
        }
    }

    /// Returns true if the present seats render differently. An agent that does not answer changes nothing.
    pub(super) async fn has_new_command(&self, server: &LocalServer, client: &Client) -> bool {
        let answer = match client.get_json("/v1/peers?look=true").await {
            Ok(answer) => answer,
            // An agent without a seat may have lost its state.
            Err(ClientError::Refused { status: 503, .. }) => {
                Box::pin(self.present_data(server, client)).await;
                return false;
            }
            Err(_) => return false,
        };

        // The data would be refused on this seat, so a server that stopped for it could not start again.
        if seat::identity(&answer) != seat::identity(&self.answer) {
            Box::pin(self.present_data(server, client)).await;
            return false;
        }

        let [then, now] = [self.answer.clone(), answer].map(without_passing_state);
        then != now && is_new_command(&self.render(server, &then), &self.render(server, &now))
    }

    /// Reports the data, if there is any, and returns true if the agent has accepted that.
    async fn present_data(&self, server: &LocalServer, client: &Client) -> bool {
        let data = SeatData {
            dir: &server.dirs.dir,
            identity: seat::identity(&self.answer),
        };

        let Some(found) = server.data.inspect().ok().filter(|found| found.has_state) else {
            return false;
        };

        let begun = false;
        Decision::request_once(client, &found, Some(data), begun)
            .await
            .is_ok()
    }

    fn render(&self, server: &LocalServer, answer: &Value) -> Vec<Option<String>> {
        let mut values = self.values.clone();
        seat::add_variables(answer, &mut values);

        let renderer = TemplateRenderer::new(values, self.node.clone(), server.configuration.set());
        let rendered = self
            .templates
            .iter()
            .map(|(syntax, text)| renderer.render_as(*syntax, "the command", text).ok());
        rendered.collect()
    }
}

/// A template that no longer renders, as with a new peer's unusual name, would keep the server from starting again.
fn is_new_command(then: &[Option<String>], now: &[Option<String>]) -> bool {
    let mut pairs = then.iter().zip(now);
    let would_fail = pairs.any(|(then, now)| then.is_some() && now.is_none());
    then != now && !would_fail
}

/// Returns `answer` as it is once the cluster exists and all its servers run. The rest is no reason for a restart.
fn without_passing_state(mut answer: Value) -> Value {
    answer["create"] = false.into();
    for peer in answer["peers"].as_array_mut().into_iter().flatten() {
        peer["status"] = "alive".into();
        peer["has_data"] = true.into();
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_does_not_stop_for_a_command_that_would_be_refused() {
        let [old, new] = ["a,b", "a,c"].map(|text| Some(text.to_owned()));
        let then = [old.clone(), old.clone()];

        assert!(is_new_command(&then, &[old, new.clone()]));
        assert!(!is_new_command(&then, &then));
        assert!(!is_new_command(&then, &[None, new]));
    }
}
