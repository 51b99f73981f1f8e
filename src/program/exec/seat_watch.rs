//! Notices when the seats would give a running server another command.

use chronik_servers::launch::template::{Syntax, TemplateRenderer};
use serde_json::Value;

use super::{local_server::LocalServer, seat};
use crate::cli::client::Client;

/// What a server's templates were rendered from.
pub(super) struct SeatWatch {
    /// The decision's values, and the response of `/v1/self`.
    values: Value,
    node: Value,
    /// The response of `/v1/peers`.
    answer: Value,
    templates: Vec<(Syntax, String)>,
}

impl SeatWatch {
    pub(super) fn new(server: &LocalServer, values: Value, node: Value, answer: Value) -> Self {
        let mut templates = server
            .configuration
            .templates_of_each_start(&server.command);
        templates.retain(|(_, text)| text.contains('{'));
        Self {
            values,
            node,
            answer,
            templates,
        }
    }

    /// Returns true if the present seats render differently. An agent that does not answer changes nothing.
    pub(super) async fn has_new_command(&self, server: &LocalServer, client: &Client) -> bool {
        let Ok(answer) = client.get_json("/v1/peers?look=true").await else {
            return false;
        };

        let [then, now] = [self.answer.clone(), answer].map(without_passing_state);
        then != now && is_new_command(&self.render(server, &then), &self.render(server, &now))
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
