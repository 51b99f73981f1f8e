//! Renders templates from the bootstrap decision. A missing or null variable is an error, because a server started with
//! an empty argument could bootstrap the wrong cluster.

mod injection;

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, Ipv6Addr},
    ops::Range,
};

use chronik_core::suggestion::Suggestion;
use minijinja::{
    Environment, Error, ErrorKind, UndefinedBehavior, Value,
    value::{Rest, Serde},
};
use serde_json::{Map, Value as Json};

pub use self::injection::Syntax;
use self::injection::UnsafeTexts;

/// The fields of `GET /v1/peers` that templates get. `exec` asks for them only if a template uses one.
pub const SEAT_VARIABLES: [&str; 4] = ["seat", "ordinal", "create", "peers"];

/// An error from rendering a template.
#[derive(Debug, thiserror::Error)]
pub enum TemplateError {
    /// The template uses an undefined variable.
    #[error(
        "{place}, line {line}: `{name}` is not defined: the decision is `{decision}`, \
         which defines {known}; define other variables with --set"
    )]
    Undefined {
        /// The argument, environment variable or file that contains the template.
        place: String,
        /// The line number within the template.
        line: usize,
        /// The undefined expression.
        name: String,
        /// The bootstrap decision at the time of rendering.
        decision: String,
        /// A comma-separated list of the defined variables.
        known: String,
    },
    /// The template has a syntax error, or a function that it calls failed.
    #[error("{place}, line {line}: {problem}")]
    Wrong {
        /// The argument, environment variable or file that contains the template.
        place: String,
        /// The line number within the template.
        line: usize,
        /// The error message.
        problem: String,
    },
}

/// A template renderer, with variables taken from the bootstrap decision.
#[derive(Debug, Clone)]
pub struct TemplateRenderer {
    environment: Environment<'static>,
    values: Map<String, Json>,
    unsafe_in_configuration: UnsafeTexts,
    unsafe_in_shell: UnsafeTexts,
    variable_names: String,
    decision: String,
    /// True if the local server is already listed as a voter or member.
    is_member: bool,
    /// True if the local server is recovering as the cluster's only member, with its existing data.
    is_recovering: bool,
    /// The founders' node ids, comma-separated as for `--founders`.
    founders: String,
}

impl TemplateRenderer {
    /// Creates a renderer whose variables are the `/v1/bootstrap` response, the `/v1/self` response as `node`, and the
    /// `--set` values.
    pub fn new(bootstrap: Json, node: Json, set: &[(String, String)]) -> Self {
        let decision = bootstrap["decision"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        let is_member = bootstrap["me"]["voter"] == true || bootstrap["members"].is_array();
        let is_recovering = bootstrap["recover"] == true;
        let founders = founder_ids(&bootstrap).join(",");

        let mut bootstrap = without_nulls(bootstrap);
        let node = without_nulls(node);
        substitute_own_founder_id(&mut bootstrap, &node);

        let unsafe_in_configuration = UnsafeTexts::new(Syntax::Configuration, [&bootstrap, &node]);
        let unsafe_in_shell = UnsafeTexts::new(Syntax::Shell, [&bootstrap, &node]);

        let mut values = match bootstrap {
            Json::Object(values) => values,
            Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) | Json::Array(_) => {
                Map::new()
            }
        };
        values.insert("node".to_owned(), node);

        for (key, value) in set {
            values.insert(key.clone(), number_or_text(value));
        }

        // `running` holds the settings of an adopted cluster, and defaults to an empty map so that templates can test
        // its keys. Error messages list the variables without that default.
        let variable_names: Vec<&str> = values.keys().map(String::as_str).collect();
        let mut variable_names = variable_names.join(", ");
        if !SEAT_VARIABLES.iter().all(|name| values.contains_key(*name)) {
            variable_names += &format!("; a seat defines {}", SEAT_VARIABLES.join(", "));
        }
        values.entry("running").or_insert_with(|| Map::new().into());

        Self {
            environment: build_environment(),
            values,
            unsafe_in_configuration,
            unsafe_in_shell,
            variable_names,
            decision,
            is_member,
            is_recovering,
            founders,
        }
    }

    /// Defines a template variable unless the user has set it.
    pub(crate) fn set_default(&mut self, key: &str, value: &str) {
        self.values.entry(key).or_insert_with(|| value.into());
    }

    /// Defines a template variable, even if the user has set it.
    pub fn set(&mut self, key: &str, value: Json) {
        self.values.insert(key.to_owned(), value);
    }

    /// Returns a variable with fields, which `--set` cannot define.
    pub(crate) fn object(&self, key: &str) -> Option<&Json> {
        self.values.get(key).filter(|value| value.is_object())
    }

    /// Returns a setting of the adopted cluster, or of the local server in it.
    pub(crate) fn running(&self, key: &str) -> Option<&str> {
        self.values.get("running")?[key].as_str()
    }

    /// Returns true if the agents did not bootstrap the cluster.
    pub(crate) fn is_adopted(&self) -> bool {
        self.founders.is_empty()
    }

    /// Returns true if the decision is `join` and the local server has not been added to the cluster yet.
    pub fn needs_admission(&self) -> bool {
        self.decision == "join" && !self.is_member
    }

    /// Returns true if the local server is recovering from quorum loss as the cluster's only member.
    pub fn is_recovering(&self) -> bool {
        self.is_recovering
    }

    /// Renders the template `text`. `place` names its origin in error messages.
    pub fn render(&self, place: &str, text: &str) -> Result<String, TemplateError> {
        self.render_as(Syntax::Configuration, place, text)
    }

    /// Like [`Self::render`], for an output in the given `syntax`.
    pub fn render_as(
        &self,
        syntax: Syntax,
        place: &str,
        text: &str,
    ) -> Result<String, TemplateError> {
        let rendered = self
            .environment
            .render_str(text, Value::from(Serde(&self.values)))
            .map_err(|error| self.convert_error(place, text, &error))?;

        let values = Json::Object(self.values.clone());
        let unsafe_texts = match syntax {
            Syntax::Configuration => &self.unsafe_in_configuration,
            Syntax::Shell => &self.unsafe_in_shell,
        };
        let injection = unsafe_texts.find_injection(&self.environment, text, &values);
        match injection {
            Some(error) => Err(self.convert_error(place, text, &error)),
            None => Ok(rendered),
        }
    }

    /// Converts the template engine's `error` about the template `text`, which comes from `place`, into a message for
    /// the user. An undefined variable is named together with those that are defined.
    fn convert_error(&self, place: &str, text: &str, error: &Error) -> TemplateError {
        let place = place.to_owned();
        let line = error.line().unwrap_or(1);

        if error.kind() == ErrorKind::UndefinedError {
            let name = error
                .range()
                .and_then(|range| full_expression(text, range))
                .unwrap_or("something")
                .to_owned();
            return TemplateError::Undefined {
                place,
                line,
                name,
                decision: self.decision.clone(),
                known: self.variable_names.clone(),
            };
        }

        let mut problem = match error.detail() {
            Some(detail) => detail.to_owned(),
            None => error.kind().to_string(),
        };
        let lacks_endpoint =
            std::error::Error::source(error).is_some_and(|cause| cause.is::<MissingEndpoint>());
        if lacks_endpoint && self.decision == "bootstrap" {
            // The founders' endpoints are fixed when the bootstrap is agreed, so adding one needs an override.
            problem.push_str(&format!(
                ", and then repeat the bootstrap with {}",
                Suggestion::Override(&self.founders)
            ));
        }
        TemplateError::Wrong {
            place,
            line,
            problem,
        }
    }
}

/// Returns the variables that the template `text` reads without defining them.
pub fn variables(text: &str) -> BTreeSet<String> {
    match Environment::new().template_from_str(text) {
        Ok(template) => template.undeclared_variables(false).into_iter().collect(),
        Err(_) => BTreeSet::new(),
    }
}

/// Returns the template expression at `range` in `text`, for an error message. If the range covers only a suffix such
/// as `.field` or `[0]`, the variable name before it is included.
fn full_expression(text: &str, range: Range<usize>) -> Option<&str> {
    let is_suffix = text.get(range.clone())?.starts_with(['[', '.']);
    let start = if is_suffix {
        let before = text.get(..range.start)?;
        let separator = before.rfind(|char: char| !char.is_ascii_alphanumeric() && char != '_');
        separator.map_or(0, |at| at + 1)
    } else {
        range.start
    };
    text.get(start..range.end).map(str::trim)
}

fn founder_ids(bootstrap: &Json) -> Vec<&str> {
    let founders = bootstrap["founders"].as_array().into_iter().flatten();
    founders
        .filter_map(|founder| founder["id"].as_str())
        .collect()
}

/// Converts a `--set` value. Numbers are stored as numbers, so that templates can sort ids and do arithmetic. A
/// password such as `007` stays text.
fn number_or_text(value: &str) -> Json {
    let number = value.parse::<u64>().ok();
    match number.filter(|number| number.to_string() == value) {
        Some(number) => Json::from(number),
        None => Json::from(value),
    }
}

/// If the local server is a founder, overwrites the node id in its entry of the `founders` list with this agent's
/// current id. The list holds the ids from bootstrap time, which are out of date if a new agent has since taken over a
/// founder's data. Templates tell the local server from the others by comparing these ids with `node.id`.
fn substitute_own_founder_id(bootstrap: &mut Json, node: &Json) {
    let me = bootstrap["me"].clone();
    let is_founder = me["founder"] == true;
    if !is_founder {
        return;
    }
    let Some(founders) = bootstrap.get_mut("founders").and_then(Json::as_array_mut) else {
        return;
    };

    let own_entry = founders
        .iter_mut()
        .find(|founder| founder["ordinal"] == me["ordinal"]);
    if let Some(own_entry) = own_entry {
        own_entry["id"] = node["id"].clone();
    }
}

/// Removes null fields recursively, so that templates treat them as undefined.
fn without_nulls(value: Json) -> Json {
    match value {
        Json::Object(fields) => {
            let non_null = fields
                .into_iter()
                .filter(|(_, value)| !value.is_null())
                .map(|(key, value)| (key, without_nulls(value)));
            Json::Object(non_null.collect())
        }
        Json::Array(items) => items.into_iter().map(without_nulls).collect(),
        value @ (Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_)) => value,
    }
}

fn build_environment() -> Environment<'static> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_debug(true);

    environment.add_function("fail", |message: String| {
        Err::<Value, Error>(invalid_operation(message))
    });

    environment.add_function("endpoint", endpoint);
    environment.add_function("host", |address: String| {
        split_host_port(&address).map(|(host, _)| host.to_owned())
    });
    environment.add_function("port", |address: String| {
        split_host_port(&address).map(|(_, port)| port.to_owned())
    });
    environment.add_function("wildcard", wildcard);
    environment.add_function("bracketed", |host: String| {
        if host.parse::<Ipv6Addr>().is_ok() {
            format!("[{host}]")
        } else {
            host
        }
    });

    environment.add_function("hex", |number: u64| format!("{number:x}"));
    environment.add_function("unique_names", unique_names);
    environment.add_function("own_name", own_name);
    environment
}

fn invalid_operation(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidOperation, message.into())
}

fn split_host_port(address: &str) -> Result<(&str, &str), Error> {
    address
        .rsplit_once(':')
        .ok_or_else(|| invalid_operation(format!("{address:?} is not a valid HOST:PORT")))
}

/// Returns the wildcard host, IPv4 or IPv6, on which `node` listens to be reachable at `address`. A name has the family
/// of the node's own address.
fn wildcard(node: Value, address: String) -> Result<&'static str, Error> {
    let (host, _) = split_host_port(&address)?;
    let is_node_ipv6 = node
        .get_attr("addr")?
        .as_str()
        .is_some_and(|addr| addr.starts_with('['));

    let is_host_ipv6 = host.starts_with('[');
    let is_host_ipv4 = host.parse::<Ipv4Addr>().is_ok();
    let is_ipv6 = is_host_ipv6 || (is_node_ipv6 && !is_host_ipv4);
    Ok(if is_ipv6 { "[::]" } else { "0.0.0.0" })
}

/// Returns the server's address for the first of the endpoint `names` that it has.
fn endpoint(server: Value, names: Rest<String>) -> Result<Value, Error> {
    let endpoints = server.get_attr("endpoints")?;
    for name in names.iter() {
        let found = endpoints.get_attr(name)?;
        if !found.is_undefined() {
            return Ok(found);
        }
    }

    let name = label(&server)?;
    let wanted = names.join("` or `");
    let flag = names.first().map_or("raft", String::as_str);
    Err(invalid_operation(format!(
        "{name} has no endpoint `{wanted}`: start its agent with --endpoint {flag}=[HOST]:PORT"
    ))
    .with_source(MissingEndpoint))
}

#[derive(Debug, thiserror::Error)]
#[error("missing endpoint")]
struct MissingEndpoint;

/// Returns a server's name, or its id if it has no name.
fn label(server: &Value) -> Result<String, Error> {
    let name = server.get_attr("name")?;
    let named = if name.is_undefined() {
        server.get_attr("id")?
    } else {
        name
    };
    Ok(named
        .as_str()
        .unwrap_or("a server without a name")
        .to_owned())
}

/// Sanitises a name for use in a `NAME=URL,…` list by replacing special characters with `-`.
pub fn sanitize_name(name: &str) -> String {
    let keep = |char: char| {
        if char.is_ascii_alphanumeric() || "-_.".contains(char) {
            char
        } else {
            '-'
        }
    };
    name.chars().map(keep).collect()
}

/// Returns the servers with sanitised, unique names, and with only their ids and endpoints besides. If any names
/// collide, every name gets its server's position as a suffix. All nodes have the same list, so they get the same
/// result.
fn unique_names(servers: Vec<Value>) -> Result<Vec<Value>, Error> {
    let mut names = Vec::new();
    for server in &servers {
        names.push(sanitize_name(&label(server)?));
    }
    let are_unique = BTreeSet::from_iter(&names).len() == names.len();

    let mut renamed = Vec::new();
    for (index, (server, mut name)) in servers.iter().zip(names).enumerate() {
        if !are_unique {
            let number = index + 1;
            name = format!("{name}-{number}");
        }
        let id = server.get_attr("id")?;
        let endpoints = server.get_attr("endpoints")?;
        renamed.push(minijinja::context! { name, id, endpoints });
    }
    Ok(renamed)
}

/// Returns a name for a joining server that differs from the names of `peers`.
fn own_name(peers: Vec<Value>, node: Value) -> Result<String, Error> {
    let name = sanitize_name(&label(&node)?);
    let is_in_use = peers.iter().any(|peer| {
        peer.get_attr("name")
            .is_ok_and(|other| other.as_str() == Some(&name))
    });
    if !is_in_use {
        return Ok(name);
    }

    // Use the end of the node id, which is random. Its beginning encodes the time of the node's first start.
    let id = node.get_attr("id")?.to_string();
    let tail = id.get(id.len().saturating_sub(8)..).unwrap_or(&id);
    Ok(format!("{name}-{tail}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn server(ordinal: u16, name: &str) -> Json {
        let endpoint = |port: u16| format!("10.0.0.{ordinal}:{port}");
        json!({"ordinal": ordinal, "id": format!("id-{ordinal}"), "name": name,
               "endpoints": {"peer": endpoint(2380), "kafka": endpoint(9092), "wal": endpoint(9291), "raft": endpoint(5001)}})
    }

    fn filler(decision: &str, me: u16, set: &[(&str, &str)]) -> TemplateRenderer {
        let servers = json!([server(1, "box"), server(2, "box"), server(3, "b,c=d")]);
        let ordinal = (me < 4).then_some(me);
        let bootstrap = json!({"decision": decision, "cluster_id": "c1", "established": false,
            "me": {"founder": me < 4, "voter": me < 4, "ordinal": ordinal}, "founders": servers, "voters": servers});
        let set: Vec<_> = set
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        TemplateRenderer::new(bootstrap, server(me, "box"), &set)
    }

    #[test]
    fn etcd_template_lists_members_under_unique_names() {
        let text = include_str!("../etcd/templates/etcd.args");
        assert_eq!(
            filler("bootstrap", 2, &[]).render("etcd", text).unwrap(),
            "--name=box-2\n--initial-advertise-peer-urls=http://10.0.0.2:2380\n\
             --initial-cluster=box-1=http://10.0.0.1:2380,box-2=http://10.0.0.2:2380,b-c-d-3=http://10.0.0.3:2380\n\
             --initial-cluster-token=c1\n--initial-cluster-state=new"
        );
        let mut bootstrap = json!({"decision": "resume", "cluster_id": "c1", "established": true, "recover": true,
            "me": {"founder": true, "voter": true}, "founders": [], "voters": [server(1, "box")]});
        let fill = |bootstrap: &Json| {
            TemplateRenderer::new(bootstrap.clone(), server(1, "box"), &[])
                .render("etcd", text)
                .unwrap()
        };
        assert!(
            fill(&bootstrap).ends_with("--initial-cluster-state=existing\n--force-new-cluster")
        );
        bootstrap["recover"] = false.into();
        assert!(fill(&bootstrap).ends_with("--initial-cluster-state=existing"));
        let joined = filler("join", 4, &[("scheme", "https")])
            .render("etcd", text)
            .unwrap();
        assert!(joined.starts_with("--name=box\n"), "{joined}");
        assert!(
            joined.contains("b-c-d-3=https://10.0.0.3:2380,box=https://10.0.0.4:2380\n"),
            "{joined}"
        );
        assert!(
            joined.ends_with("--initial-cluster-state=existing"),
            "{joined}"
        );
    }

    /// Without the id substitution, the server's own entry would appear twice or not at all.
    #[test]
    fn new_agent_with_founder_data_renders_as_that_founder() {
        let mut new_agent = server(2, "b");
        new_agent["id"] = "id-9".into();
        let servers = json!([server(1, "a"), server(2, "b"), server(3, "c")]);
        let bootstrap = json!({"decision": "bootstrap", "cluster_id": "c1", "founders": servers, "voters": servers,
            "me": {"founder": true, "voter": true, "ordinal": 2}});
        let set = [("data_dir".to_owned(), "/data".to_owned())];
        let fill = |node: &Json, text| {
            TemplateRenderer::new(bootstrap.clone(), node.clone(), &set).render("a template", text)
        };
        for text in [
            include_str!("../etcd/templates/etcd.args"),
            include_str!("../chronik/templates/chronik.toml"),
        ] {
            assert_eq!(
                fill(&new_agent, text).unwrap(),
                fill(&server(2, "b"), text).unwrap()
            );
        }
    }

    #[test]
    fn chronik_template_renders_expected_config() {
        let text = include_str!("../chronik/templates/chronik.toml");
        let file = filler("bootstrap", 2, &[("data_dir", "/data")])
            .render("chronik", text)
            .unwrap();
        let file: toml::Table = file.parse().unwrap();
        let peer = |number: u16| {
            format!(
                "id = {number}\nkafka = '10.0.0.{number}:9092'\nwal = '10.0.0.{number}:9291'\nraft = '10.0.0.{number}:5001'\n"
            )
        };
        let expected = format!(
            "enabled = true\nnode_id = 2\ndata_dir = '/data'\nreplication_factor = 3\nmin_insync_replicas = 2\nauto_recover = false\n\
             bind = {{ kafka = '0.0.0.0:9092', wal = '0.0.0.0:9291', raft = '0.0.0.0:5001' }}\n\
             advertise = {{ kafka = '10.0.0.2:9092', wal = '10.0.0.2:9291', raft = '10.0.0.2:5001' }}\n\
             [[peers]]\n{}[[peers]]\n{}[[peers]]\n{}",
            peer(1),
            peer(2),
            peer(3)
        );
        assert_eq!(file, expected.parse().unwrap());
    }

    #[test]
    fn nats_template_has_all_routes_and_agent_user() {
        let text = include_str!("../nats/templates/nats.conf");
        let server = |number: u16| {
            let addr = |port: u16| format!("10.0.0.{number}:{port}");
            json!({"id": number, "name": "box", "endpoints": {"nats": addr(4222), "nats-route": addr(6222)},
                "server": {"server_id": "box-1"}, "driver": {"user": "UABC"}})
        };
        let fill = |decision: &str, me: u16, servers: &[u16]| {
            let servers: Vec<Json> = servers.iter().copied().map(server).collect();
            let bootstrap = json!({"decision": decision, "cluster_id": "c1", "founders": servers, "voters": servers});
            let set = [("data_dir".to_owned(), "/data".to_owned())];
            TemplateRenderer::new(bootstrap, server(me), &set).render("nats", text)
        };
        let file = fill("bootstrap", 2, &[1, 2]).unwrap();
        for line in [
            "server_name: \"box-1\"",
            "listen: \"0.0.0.0:4222\"",
            "jetstream {\n  store_dir: \"/data\"",
            "CHRONIK_AGENT_USER: \"UABC\"",
            "accounts {\n  \"$SYS\": { users: [ { nkey: $CHRONIK_AGENT_USER } ] }\n}",
            "  name: \"c1\"",
            "    \"nats://10.0.0.1:6222\"\n    \"nats://10.0.0.2:6222\"\n  ]",
        ] {
            assert!(
                file.contains(&format!("\n{line}\n")),
                "{line} is not in {file}"
            );
        }
        let alone = fill("join", 4, &[]).unwrap_err().to_string();
        assert!(
            alone.contains("cannot join the cluster because no voter is known"),
            "{alone}"
        );
    }

    #[test]
    fn joining_chronik_server_requires_node_id() {
        let text = include_str!("../chronik/templates/chronik.toml");
        let error = filler("join", 4, &[])
            .render("chronik", text)
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("they add it and assign one, or pass --set node_id=N"),
            "{error}"
        );
        let file = filler("join", 4, &[("node_id", "4")])
            .render("chronik", text)
            .unwrap();
        assert!(
            file.contains("node_id = 4\n") && file.contains("[[peers]]\nid = 4\n"),
            "{file}"
        );
        let remark = include_str!("../chronik/templates/chronik.join");
        let remark = filler("join", 4, &[("node_id", "4")])
            .render("chronik", remark)
            .unwrap();
        assert!(
            remark.contains("10.0.0.1:10001, 10.0.0.2:10002, 10.0.0.3:10003"),
            "{remark}"
        );
        assert!(
            remark.contains(r#"-d '{"node_id":4,"kafka_addr":"10.0.0.4:9092","#),
            "{remark}"
        );
    }

    /// With only itself in the member list, a joining server would form a separate cluster.
    #[test]
    fn joining_server_requires_known_voter() {
        let bootstrap = json!({"decision": "join", "cluster_id": "c1", "established": true,
            "me": {"founder": false, "voter": false, "ordinal": null}, "founders": [], "voters": []});
        let filler = TemplateRenderer::new(
            bootstrap,
            server(4, "box"),
            &[("node_id".to_owned(), "4".to_owned())],
        );
        for template in [
            include_str!("../etcd/templates/etcd.args"),
            include_str!("../chronik/templates/chronik.toml"),
        ] {
            let error = filler
                .render("a template", template)
                .unwrap_err()
                .to_string();
            assert!(
                error.contains("no voter is known: report the voters with"),
                "{error}"
            );
        }
    }

    #[test]
    fn unsafe_name_is_refused_after_joining_or_filtering() {
        let filler = filler("bootstrap", 1, &[("own", "b,c=d;")]);
        for text in [
            "{{ 'name=' ~ founders[2].name }}",
            "{{ founders | map(attribute='name') | join(' ') }}",
            "{{ founders | map(attribute='name') | list }}",
            "{{ founders }}",
            "{{ founders[2].name | upper }}",
            "{{ founders[2].name[1:] }}",
            "{{ founders[2].name[:2] }}",
            "{{ founders[2].name[3:4] }}",
            "{{ founders[2].name | reverse }}",
            "{{ founders[2].name | split(',') | last }}",
            "{{ founders[2].name[:2] | replace(',', ';') }}",
            "{{ '$' | replace('$', founders[2].name) }}",
            "{{ founders | map(attribute='name') | join(',') }}",
            "{{ founders | map(attribute='name') | select('eq', 'b,c=d') | join | upper }}",
            "{{ node | tojson(indent=2) }}{{ 1 | replace(1, 2) }}{{ founders[2].name }}",
            "{{ founders[2].name | replace(',', '-') }}",
        ] {
            let error = filler.render("argument 1", text).unwrap_err().to_string();
            assert!(error.contains("append `| tojson`"), "{text}: {error}");
        }

        for (text, expected) in [
            ("{{ ('n' ~ founders[2].name) | tojson }}", "\"nb,c=d\""),
            ("{{ 'n=' ~ (founders[2].name | tojson) }}", "n=\"b,c=d\""),
            ("{{ ('n' ~ founders[2].name) | safe }}", "nb,c=d"),
            (
                "{{ founders[2].name | replace(',', '-') | replace('=', '-') }}",
                "b-c-d",
            ),
            (
                "{{ founders | map(attribute='id') | join(',') }}",
                "id-1,id-2,id-3",
            ),
            ("{{ own }}", "b,c=d;"),
            ("{{ founders[2].name[2:3] }}", "c"),
            ("{{ founders[2].name | split(',') | first }}", "b"),
            (r"{{ founders[2].name[:3] | replace(',', '\\,') }}", r"b\,c"),
            (
                "{{ founders | map(attribute='name') | reject('eq', 'b,c=d') | join(',') }}",
                "box,box",
            ),
        ] {
            assert_eq!(filler.render("argument 1", text).unwrap(), expected);
        }
    }

    #[test]
    fn no_filter_lets_a_shell_interpret_a_name() {
        let expressions = [
            "voters[1].name",
            "voters[1].name | tojson",
            "voters[1].name | safe",
            "voters[1] | tojson",
            "voters | map(attribute='name') | join(',') | tojson",
            "voters | map(attribute='name') | join(' ')",
            r"voters[1].name | replace('$', '\\$')",
        ];
        for name in [
            "$(id)", "`id`", "a;b", "a'b", "a\"b", "a&b", "a --b", "*", "~",
        ] {
            let bootstrap = json!({"voters": [server(1, "a"), server(2, name)]});
            let renderer = TemplateRenderer::new(bootstrap, server(1, "a"), &[]);

            for expression in expressions {
                let script = format!("echo {{{{ {expression} }}}}");
                let result = renderer.render_as(Syntax::Shell, "argument 2", &script);

                let error = result.unwrap_err().to_string();
                assert!(
                    error.contains("the shell would interpret"),
                    "{name}, {script}: {error}"
                );
            }
        }
    }

    #[test]
    fn script_prints_plain_texts_beside_an_unusual_name() {
        let renderer = filler("bootstrap", 1, &[("own", "$(id) x")]);
        for (text, expected) in [
            (
                "{{ founders | map(attribute='id') | join(' ') }}",
                "id-1 id-2 id-3",
            ),
            ("{{ founders[0].name | tojson }} $(id)", "\"box\" $(id)"),
            ("{{ founders[2].endpoints.raft }}", "10.0.0.3:5001"),
            ("{{ own }}", "$(id) x"),
        ] {
            let rendered = renderer.render_as(Syntax::Shell, "argument 2", text);
            assert_eq!(rendered.unwrap(), expected);
        }
    }

    #[test]
    fn name_that_is_filtered_out_does_not_hide_another() {
        let bootstrap = json!({"voters": [server(1, "a"), server(2, "b,c"), server(3, "d,e")]});
        let renderer = TemplateRenderer::new(bootstrap, server(1, "a"), &[]);
        let text = "{{ voters | map(attribute='name') | reject('eq', 'b,c') | join(',') | upper }}";

        let error = renderer.render("argument 1", text).unwrap_err().to_string();

        assert!(error.contains("append `| tojson`"), "{error}");
    }

    #[test]
    fn error_lists_the_variables_of_a_seat() {
        let error = filler("join", 4, &[]).render("argument 1", "{{ peer }}");

        let error = error.unwrap_err().to_string();
        let seat_variables = "; a seat defines seat, ordinal, create, peers; ";
        assert!(error.contains(seat_variables), "{error}");
    }

    #[test]
    fn error_names_undefined_variable_or_endpoint() {
        let filler = filler("join", 4, &[]);
        for (text, expected) in [
            (
                "{{ founder }}",
                "argument 1, line 1: `founder` is not defined: the decision is `join`, which defines ",
            ),
            (
                "a\n{{ me.ordinal }}",
                "argument 1, line 2: `me.ordinal` is not defined",
            ),
            (
                "{{ founders[7].name }}",
                "argument 1, line 1: `founders[7].name` is not defined",
            ),
            (
                "{{ endpoint(founders[0], \"sql\") }}",
                "argument 1, line 1: box has no endpoint `sql`: start its agent with --endpoint sql=[HOST]:PORT",
            ),
            ("{{ decision", "argument 1, line 1: "),
        ] {
            let error = filler.render("argument 1", text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
