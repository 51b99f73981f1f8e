//! Implements `discover`, which queries one seed provider once, without an agent.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant},
};

use chronik_node::{
    api::{Instance, seconds},
    config::DEFAULT_GOSSIP_PORT,
};
use chronik_providers::{Seeds, Spec};
use clap::Args;
use serde::Serialize;

use crate::cli::{
    error::CliError,
    output::{Format, Outcome, Output, table},
};

/// The help text that summarises the provider spec syntax. `docs/reference/providers.md` has the details.
const SPEC_HELP: &str = "\
Specs:
  HOST[:PORT],…                       a list of addresses, short for provider=static addrs=…
  provider=dns name=NAME              SRV records of _SERVICE._PROTOCOL.DOMAIN, or else A and AAAA
                                      records; port=, resolver=HOST[:PORT], search=yes
  provider=aws tag_key=K tag_value=V  EC2 instances by tag; tag.KEY=, states=, addr_type=, port=,
                                      region=, profile=, endpoint=
  provider=gce tag_value=TAG          Compute Engine instances by network tag; label_key=,
                                      label_value=, zone_pattern=
  provider=azure subscription_id=ID   Azure machines by tag_name= and tag_value=, or by
                                      resource_group= and vm_scale_set=
  provider=digitalocean tag_name=TAG  Droplets by tag; api_token=, region=
  provider=linode                     Linodes; tag_name=, api_token=, region=
  provider=hcloud                     Hetzner Cloud servers; label_selector=, api_token=, location=
  provider=k8s                        Kubernetes pods; label_selector=, namespace=
  provider=srv service=S domain=D     SRV records, with go-discover's keys; proto=
  provider=mdns service=NAME          a service announced on the local network
  provider=http url=URL               a list of addresses to download; bearer_token=, port=
  provider=file path=PATH             a file that lists addresses, one per line or as JSON; port=
  provider=exec command=\"COMMAND\"     a command that prints such a list; port=
Each error starts with its source: a name server, a file, a variable, STS, a proxy, the clock.";

/// The flags of `discover`.
#[derive(Debug, Args)]
#[command(after_help = SPEC_HELP)]
pub(crate) struct DiscoverArgs {
    /// Provider spec (`provider=NAME key=value…`) or list of addresses, as for --retry-join
    spec: String,
    /// Output format [default: a table on a terminal, otherwise one address per line with no header]
    #[arg(long, value_enum)]
    format: Option<Format>,
}

/// The JSON output of `discover`.
#[derive(Serialize)]
struct DiscoverJsonOutput {
    provider: &'static str,
    spec: String,
    addrs: Vec<SocketAddr>,
    took_s: f64,
    valid_for_s: Option<f64>,
    warnings: Vec<String>,
    /// The cloud instance behind each address; omitted if the provider has no instance details.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    instances: BTreeMap<SocketAddr, Instance>,
}

impl DiscoverJsonOutput {
    fn json(&self) -> String {
        serde_json::to_string(self).expect("all map keys serialise as strings")
    }
}

/// Polls one provider once, without an agent, and prints the addresses or the failure.
pub(crate) async fn run(args: &DiscoverArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let spec = Spec::parse(&args.spec)?;
    // These are values that are valid, but probably not what was meant.
    for doubt in spec.doubts() {
        writeln!(output.err, "warning: {doubt}")?;
    }
    let provider = spec.connect(DEFAULT_GOSSIP_PORT)?;

    #[expect(
        clippy::disallowed_methods,
        reason = "the CLI is outside the sans-IO core"
    )]
    let started = Instant::now();
    let seeds = provider.discover().await;
    let took = started.elapsed();

    match seeds {
        Ok(seeds) => show(&spec, seeds, took, args.format, output),
        Err(error) => {
            writeln!(output.err, "{error}; after {:.3} s", seconds(took))?;
            Ok(Outcome::ProviderFailed)
        }
    }
}

/// Prints the addresses as JSON, as a table or, by default in a pipe, as tab-separated lines. Except with JSON, the
/// warnings and a summary go to standard error. The outcome is `NothingMatched` if there is no address.
fn show(
    spec: &Spec,
    seeds: Seeds,
    took: Duration,
    format: Option<Format>,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let outcome = if seeds.addrs.is_empty() {
        Outcome::NothingMatched
    } else {
        Outcome::Done
    };

    if format == Some(Format::Json) {
        let result = DiscoverJsonOutput {
            provider: spec.provider(),
            spec: spec.to_string(),
            addrs: seeds.addrs,
            took_s: seconds(took),
            valid_for_s: seeds.valid_for.map(seconds),
            warnings: seeds.warnings,
            instances: seeds
                .instances
                .iter()
                .map(|(addr, instance)| (*addr, instance.into()))
                .collect(),
        };
        writeln!(output.out, "{}", result.json())?;
        return Ok(outcome);
    }

    let rows = seeds.addrs.iter().map(|addr| row(spec, &seeds, addr));
    if format == Some(Format::Table) || output.terminal {
        let mut heading = vec!["ADDR".to_owned(), "SOURCE".to_owned()];
        if !seeds.instances.is_empty() {
            heading.extend(["INSTANCE", "STATE", "ZONE"].map(str::to_owned));
        }
        let rows: Vec<Vec<String>> = std::iter::once(heading).chain(rows).collect();
        table::show_sorted(output, rows, 0)?;
    } else {
        for row in rows {
            writeln!(output.out, "{}", row.join("\t"))?;
        }
    }

    for warning in &seeds.warnings {
        writeln!(output.err, "warning: {warning}")?;
    }

    let count = match seeds.addrs.len() {
        1 => "1 address".to_owned(),
        count => format!("{count} addresses"),
    };
    let validity = seeds.valid_for.map_or_else(String::new, |valid| {
        format!(", valid for {} s", seconds(valid))
    });
    writeln!(
        output.err,
        "{count} from {spec} in {:.3} s{validity}",
        seconds(took)
    )?;
    Ok(outcome)
}

/// Returns the cells for one address. The columns about its instance exist only if the provider describes instances.
fn row(spec: &Spec, seeds: &Seeds, addr: &SocketAddr) -> Vec<String> {
    let mut row = vec![addr.to_string(), spec.provider().to_owned()];
    if seeds.instances.is_empty() {
        return row;
    }

    match seeds.instances.get(addr) {
        Some(instance) => {
            row.push(instance.id.clone());
            row.push(instance.state.clone());
            row.push(instance.zone.clone().unwrap_or_default());
        }
        None => row.extend([String::new(), String::new(), String::new()]),
    }
    row
}
