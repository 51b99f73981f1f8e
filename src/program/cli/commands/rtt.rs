//! Implements `rtt`, which shows the round-trip time between two members.

use std::time::Duration;

use chronik_node::api::rtt::{Rtt, RttBasis};
use clap::{Args, ValueEnum};

use crate::cli::{
    api_flags::ApiFlags,
    client::{ClientError, with_query},
    error::CliError,
    output::{Outcome, Output},
};

/// The flags of `rtt`.
#[derive(Debug, Args)]
pub(crate) struct RttArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Name or id of the first member
    #[arg(value_name = "A")]
    one: String,
    /// Name or id of the second member [default: this agent]
    #[arg(value_name = "B")]
    other: Option<String>,
    /// Output format
    #[arg(long, value_enum, default_value = "text")]
    format: RttFormat,
}

/// The output format of `rtt`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum RttFormat {
    /// The API's JSON response.
    Json,
    /// One human-readable line.
    Text,
}

/// Prints the round-trip time between two members, or from this agent to one. The outcome is `NothingMatched` if a
/// member is unknown, which the agent answers with 404, or if the time is not known yet.
pub(crate) async fn run(args: RttArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let pairs = match args.other {
        Some(other) => vec![("from", args.one), ("to", other)],
        None => vec![("to", args.one)],
    };
    let path = with_query("/v1/rtt", pairs);

    let response = match client.get(&path, Duration::ZERO).await {
        Err(ClientError::Refused {
            status: 404,
            detail,
            ..
        }) => {
            writeln!(output.err, "{detail}")?;
            return Ok(Outcome::NothingMatched);
        }
        response => response?,
    };

    let rtt: Rtt = client.parse(&path, &response)?;
    if args.format == RttFormat::Json {
        output.out.write_all(&response.body)?;
    }

    let from = &rtt.from.name;
    let to = &rtt.to.name;
    let Rtt {
        rtt_s: Some(seconds),
        basis: Some(basis),
        ..
    } = rtt
    else {
        writeln!(
            output.err,
            "the round trip between {from} and {to} is not known yet: \
             their network coordinates are available only after they have been probed"
        )?;
        return Ok(Outcome::NothingMatched);
    };

    if args.format == RttFormat::Text {
        let ms = seconds * 1e3;
        match basis {
            RttBasis::Measured => writeln!(output.out, "{from} <-> {to}: {ms:.3} ms, measured")?,
            RttBasis::Estimated => {
                // An estimate comes from network coordinates. Its error is a fraction of the time, and 100 % if not
                // given.
                let error = rtt.relative_error.unwrap_or(1.0) * 100.0;
                writeln!(
                    output.out,
                    "{from} <-> {to}: {ms:.3} ms, estimated, within about {error:.0} %"
                )?;
            }
        }
    }
    Ok(Outcome::Done)
}
