//! Sends the sample requests of the API reference to real agents, and compares the responses with the samples.
//!
//! Ids, times and addresses differ between runs, so JSON is compared by its fields and their types.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{BufRead as _, BufReader, Write as _},
    mem::discriminant,
    net::TcpStream,
    time::Duration,
};

use chronik_node::config::FLAGS;
use serde_json::{Map, Value};

use crate::support::{
    cluster::{addrs, all_list_members, loopback, start, start_trio},
    process::{AgentProcess, RawHttpResponse, TestDir, run},
    wait::poll_until,
};

/// Time for agents to reach the state of a sample, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

const PAGE: &str = include_str!("../../docs/reference/api.md");

/// The sections of the page whose samples the tests below send.
const SECTIONS: [&str; 9] = [
    "Members and quorum",
    "Peers",
    "This agent",
    "Bootstrap",
    "The cluster",
    "Events",
    "Join and leave",
    "Gossip keys",
    "Bootstrap overrides",
];

/// The fields whose values must also be as in the sample.
const EXACT_FIELDS: [&str; 7] = [
    "create",
    "decision",
    "done",
    "event",
    "flag",
    "has_quorum",
    "status",
];

/// A unit test of the router ensures that `api.md` lists every route.
#[test]
fn every_sidecar_route_has_a_sample() {
    let index = between(PAGE, "| Subject | Routes |", "\n\n").unwrap();
    let listed: BTreeSet<_> = index
        .split('`')
        .skip(1)
        .step_by(2)
        .map(str::to_owned)
        .collect();

    // No sample has been sent yet, so `unchecked` holds them all, by route.
    let sampled: BTreeSet<_> = Samples::read(&SECTIONS).unchecked.into_keys().collect();

    assert_eq!(sampled, listed);
    assert_eq!(
        PAGE.matches("\n### `").count(),
        sampled.len(),
        "a route is outside of SECTIONS"
    );
}

/// Every sample request in the two sections is sent to one of three agents, whose response must be as documented.
#[test]
fn cluster_samples_match_three_agents() {
    let samples = Samples::read(&["Members and quorum", "The cluster"]);
    let (addrs, seeds) = addrs(3);
    let start_host = |name: &str, addr: &str, zone: &str| {
        let flags = [
            "--retry-join",
            &seeds,
            "--bootstrap-expect=3",
            "--endpoint=kafka=:9092",
            "--tag",
            zone,
        ];
        start(name, addr, &flags)
    };

    let first = start_host("host-1", &addrs[0], "zone=a");
    let _second = start_host("host-2", &addrs[1], "zone=b");
    let _third = start_host("host-3", &addrs[2], "zone=c");

    samples.send_and_compare_remaining(&first);
}

/// The host that asks first becomes the creator, so an operator may also name it.
#[test]
fn peer_samples_match_the_creator() {
    let mut samples = Samples::read(&["Peers"]);
    let agent = AgentProcess::start(&["--bootstrap-expect", "1"]);

    samples.send_and_compare("GET /v1/peers", &agent);

    samples.send_and_compare_remaining(&agent);
}

/// Every sample request in the section is sent to a real agent, whose response must match the documented one.
#[test]
fn agent_samples_match_a_single_agent() {
    let samples = Samples::read(&["This agent"]);

    let agent = AgentProcess::start(&[]);

    samples.send_and_compare_remaining(&agent);
}

/// The sample shows only one of the settings.
#[test]
fn config_route_has_every_flag() {
    let config = AgentProcess::start(&[]).get("/v1/config").json();

    let settings = config["settings"].as_array().unwrap();
    let shown = Vec::from_iter(settings.iter().map(|it| it["flag"].as_str().unwrap()));

    assert_eq!(shown, Vec::from_iter(FLAGS.iter().map(|flag| flag.name)));
}

/// Each documented request is sent to a real agent, whose response must match the documented one.
#[test]
fn samples_join_a_member_and_forget_it_after_it_leaves() {
    let mut samples = Samples::read(&["Join and leave"]);
    let staying = start("staying", &loopback().to_string(), &[]);
    let leaving = start("leaving", &loopback().to_string(), &[]);
    let identity = leaving.get("/v1/self").json();
    samples.replace_placeholder("ADDR", &identity["addr"]);
    samples.replace_placeholder("NODE_ID", &identity["id"]);

    samples.send_and_compare("POST /v1/join", &staying);
    poll_until(TIMEOUT, || {
        all_list_members(
            [&staying, &leaving],
            &[("staying", "alive"), ("leaving", "alive")],
        )
    });

    samples.send_and_compare("POST /v1/leave", &leaving);
    poll_until(TIMEOUT, || {
        all_list_members([&staying], &[("staying", "alive"), ("leaving", "left")])
    });

    samples.send_and_compare("DELETE /v1/members/{id}", &staying);

    let [voter, _second, _third] = start_trio(&[]);
    poll_until(TIMEOUT, || {
        let quorum = voter.get("/v1/quorum").json();
        (quorum["has_quorum"] == true)
            .then_some(())
            .ok_or(quorum.to_string())
    });
    samples.send_and_compare("POST /v1/leave/for-good", &voter);

    // Any other sample in the section is checked too.
    samples.send_and_compare_remaining(&staying);
}

/// Each documented request is sent to a real agent, whose response must match the documented one.
#[test]
fn samples_stream_send_and_list_events() {
    let mut samples = Samples::read(&["Events"]);
    let agent = AgentProcess::start(&[]);

    let stream = samples.take("GET /v1/events");
    poll_until(TIMEOUT, || stream.compare_stream(&agent));

    // The sample of the notices includes the event that is sent here.
    samples.send_and_compare("POST /v1/events", &agent);
    samples.send_and_compare("GET /v1/notices", &agent);
    // Any other sample in the section is checked too.
    samples.send_and_compare_remaining(&agent);
}

/// Each documented request is sent to a real agent, whose response must match the documented one.
#[test]
fn samples_establish_a_cluster_and_withdraw_it() {
    let mut samples = Samples::read(&["Bootstrap"]);
    let (founder, cluster_id) = start_sole_founder();
    samples.replace_placeholder("CLUSTER_ID", &cluster_id);

    samples.send_and_compare("PUT /v1/server", &founder);
    samples.send_and_compare("GET /v1/bootstrap", &founder);

    samples.send_and_compare("PUT /v1/bootstrap/established", &founder);
    samples.send_and_compare("GET /v1/health", &founder);

    samples.send_and_compare("DELETE /v1/bootstrap/established", &founder);
    // Any other sample in the section is checked too.
    samples.send_and_compare_remaining(&founder);
}

/// Each documented request is sent to a real agent, whose response must match the documented one.
#[test]
fn samples_force_a_stalled_bootstrap_and_reset_a_founder() {
    let mut samples = Samples::read(&["Bootstrap overrides"]);
    // One agent cannot bootstrap, because it expects three servers and its seed is dead. The other has bootstrapped
    // alone.
    let dead_seed = format!("{}:7946", loopback());
    let stalled = AgentProcess::start(&["--bootstrap-expect=3", "--join", &dead_seed]);
    let (founder, cluster_id) = start_sole_founder();
    samples.replace_placeholder("ADDR", &Value::from(dead_seed));
    samples.replace_placeholder("NODE_ID", &stalled.get("/v1/self").json()["id"]);
    samples.replace_placeholder("CLUSTER_ID", &cluster_id);

    // These requests force the stalled bootstrap.
    samples.send_and_compare("POST /v1/bootstrap/vouch", &stalled);
    samples.send_and_compare("POST /v1/bootstrap/override", &stalled);

    // These need an agent that already has a cluster.
    samples.send_and_compare("POST /v1/bootstrap/resolve", &founder);
    samples.send_and_compare("POST /v1/bootstrap/reset", &founder);
    // Any other sample in the section is checked too.
    samples.send_and_compare_remaining(&founder);
}

/// Each documented request is sent to a real agent, whose response must match the documented one.
#[test]
fn samples_rotate_the_gossip_key() {
    let mut samples = Samples::read(&["Gossip keys"]);
    let dir = TestDir::new();
    let agent = AgentProcess::start(&["--encrypt-key-file", &dir.gossip_key_file()]);
    samples.replace_placeholder("NEW_KEY", &Value::from(run(["keygen"]).stdout.trim()));

    samples.send_and_compare("GET /v1/keys", &agent);
    let installed = samples
        .send_and_compare("POST /v1/keys/install", &agent)
        .json();

    // The key in use is listed first.
    let key_ids = &installed["members"][0]["keys"];
    samples.replace_placeholder("OLD_ID", &key_ids[0]);
    samples.replace_placeholder("NEW_ID", &key_ids[1]);

    samples.send_and_compare("POST /v1/keys/use", &agent);
    samples.send_and_compare("POST /v1/keys/remove", &agent);
    // Any other sample in the section is checked too.
    samples.send_and_compare_remaining(&agent);
}

/// Starts an agent that bootstraps alone, and returns it with its cluster's id.
fn start_sole_founder() -> (AgentProcess, Value) {
    let agent = AgentProcess::start(&["--bootstrap-expect=1", "--endpoint=raft=:5001"]);
    let (cluster_id, _) = poll_until(TIMEOUT, || {
        let response = agent.get("/v1/bootstrap?look=true").json();
        if response["decision"] == "bootstrap" {
            Ok(response["cluster_id"].clone())
        } else {
            Err(response.to_string())
        }
    });
    (agent, cluster_id)
}

/// The samples of some sections, by route.
struct Samples {
    unchecked: BTreeMap<String, Sample>,
}

impl Samples {
    fn read(titles: &[&str]) -> Self {
        let mut unchecked = BTreeMap::new();
        for title in titles {
            let section = between(PAGE, &format!("\n## {title}\n"), "\n## ").unwrap();
            for subsection in section.split("\n### `").skip(1) {
                let (route, text) = subsection.split_once('`').unwrap();
                let sample = Sample::parse(text).unwrap_or_else(|| panic!("{route} has no sample"));
                assert_eq!(sample.route(), route, "the sample is for another route");
                unchecked.insert(route.to_owned(), sample);
            }
        }
        Self { unchecked }
    }

    /// Replaces a placeholder in the requests with a JSON string's text.
    fn replace_placeholder(&mut self, placeholder: &str, value: &Value) {
        let text = value.as_str().unwrap();
        for sample in self.unchecked.values_mut() {
            sample.target = sample.target.replace(placeholder, text);
            sample.body = sample.body.replace(placeholder, text);
        }
    }

    fn take(&mut self, route: &str) -> Sample {
        self.unchecked.remove(route).unwrap()
    }

    fn send_and_compare(&mut self, route: &str, agent: &AgentProcess) -> RawHttpResponse {
        self.take(route).send_and_compare(agent)
    }

    /// Checks every remaining sample, in the alphabetical order of the routes.
    fn send_and_compare_remaining(self, agent: &AgentProcess) {
        for sample in self.unchecked.values() {
            sample.send_and_compare(agent);
        }
    }
}

/// A `curl` command, and the response that the page shows below it.
struct Sample {
    method: String,
    target: String,
    header: Option<String>,
    body: String,
    response: String,
}

impl Sample {
    fn parse(section: &str) -> Option<Self> {
        let command = between(section, "```sh\n", "```")?;
        let (_, after_host) = command.split_once("localhost:7947")?;

        Some(Self {
            method: between(command, "-X ", " ").unwrap_or("GET").to_owned(),
            target: after_host.split([' ', '\'', '\n']).next()?.to_owned(),
            header: between(command, "-H '", "'").map(str::to_owned),
            body: between(command, "-d '", "'").unwrap_or_default().to_owned(),
            response: documented_response(section)?,
        })
    }

    fn route(&self) -> String {
        let path = self.target.split('?').next().unwrap();
        format!("{} {}", self.method, path.replace("NODE_ID", "{id}"))
    }

    /// Asserts that the agent responds as shown. A read is repeated until it matches, and a change is sent once.
    fn send_and_compare(&self, agent: &AgentProcess) -> RawHttpResponse {
        let mut head = format!(
            "{} {} HTTP/1.1\r\nHost: localhost\r\n",
            self.method, self.target
        );
        if let Some(header) = &self.header {
            head += header;
            head += "\r\n";
        }

        let attempt = || {
            let response = agent.send(&head, &self.body);
            if response.status() == 200 && text_matches(&self.response, &response.body) {
                return Ok(response);
            }
            Err(format!(
                "the sample of {} is\n{}but the agent sent\n{}",
                self.route(),
                self.response,
                response.body
            ))
        };
        if self.method == "GET" {
            poll_until(TIMEOUT, attempt).0
        } else {
            attempt().unwrap_or_else(|difference| panic!("{difference}"))
        }
    }

    /// Compares the start of a stream of Server-Sent Events with the sample, line by line.
    fn compare_stream(&self, agent: &AgentProcess) -> Result<(), String> {
        let lines = open_stream(agent, &self.target).lines().map(Result::unwrap);
        let mut body = lines.skip_while(|line| !line.is_empty()).skip(1);

        for shown in self.response.lines() {
            let sent = body.next().ok_or("the stream has ended")?;
            let is_match = if shown.starts_with("id: ") {
                sent.starts_with("id: ")
            } else {
                text_matches(
                    shown.trim_start_matches("data: "),
                    sent.trim_start_matches("data: "),
                )
            };
            if !is_match {
                return Err(format!(
                    "the sample has\n{shown}\nbut the agent sent\n{sent}"
                ));
            }
        }
        Ok(())
    }
}

/// Sends a request with HTTP/1.0, so that the response is not chunked.
fn open_stream(agent: &AgentProcess, target: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(agent.http).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(stream, "GET {target} HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
    BufReader::new(stream)
}

/// Compares JSON by its shape, and other text exactly, up to a final `…`.
fn text_matches(shown: &str, sent: &str) -> bool {
    if let Some(beginning) = shown.strip_suffix("…\n") {
        return sent.starts_with(beginning);
    }
    match (
        serde_json::from_str::<Value>(shown),
        serde_json::from_str::<Value>(sent),
    ) {
        (Ok(shown), Ok(sent)) => shape_matches(&shown, &sent),
        _ => shown == sent,
    }
}

/// Returns whether both values have the same fields with the same types, at every depth.
fn shape_matches(shown: &Value, sent: &Value) -> bool {
    match (shown, sent) {
        // Whether an optional value, such as a round-trip time, is known yet depends on timing.
        (Value::Null, _) | (_, Value::Null) => true,
        (Value::Object(shown), Value::Object(sent)) => {
            shown.len() == sent.len()
                && shown.iter().all(|(name, value)| match sent.get(name) {
                    Some(other) if EXACT_FIELDS.contains(&name.as_str()) => value == other,
                    Some(other) => shape_matches(value, other),
                    None => false,
                })
        }
        // A list of words, such as the build's features, may be empty.
        (Value::Array(shown), Value::Array(sent)) if sent.is_empty() => {
            shown.iter().all(Value::is_string)
        }
        (Value::Array(shown), Value::Array(sent)) => shown
            .iter()
            .all(|item| sent.iter().any(|other| shape_matches(item, other))),
        _ => discriminant(shown) == discriminant(sent),
    }
}

/// Returns the response that a route's section shows. A section may instead refer to another route's response, and
/// show only the fields that differ.
fn documented_response(section: &str) -> Option<String> {
    let json = between(section, "```json\n", "```");
    let Some(other_route) = between(section, "The response is like that of [`", "`") else {
        let shown = json.or_else(|| between(section, "```text\n", "```"))?;
        return Some(shown.to_owned());
    };

    let other_section = between(PAGE, &format!("\n### `{other_route}`"), "\n##")?;
    let parse = |text: &str| serde_json::from_str::<Map<String, Value>>(text).unwrap();
    let mut fields = parse(&documented_response(other_section)?);
    if let Some(differences) = json {
        fields.extend(parse(differences));
    }
    Some(format!("{:#}\n", Value::Object(fields)))
}

/// Returns the text between the first `opening` and the next `closing`.
fn between<'a>(text: &'a str, opening: &str, closing: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(opening)?;
    let (inside, _) = rest.split_once(closing)?;
    Some(inside)
}
