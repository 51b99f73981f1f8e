//! Implements `monitor`, which streams the agent's events.

use std::time::Duration;

use chronik_core::escape::shown;
use clap::Args;

use crate::{
    api::notices::{Event, Events},
    cli::{
        api_flags::ApiFlags,
        error::CliError,
        output::{
            Outcome, Output,
            relative_time::{self, ago},
            watch,
        },
    },
};

const PATH: &str = "/v1/notices";

/// The flags of `monitor`.
#[derive(Debug, Args)]
pub struct MonitorArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// First show past events from this period, such as 10m, if the agent still has them [default: new events only]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    since: Option<Duration>,
}

pub(crate) async fn run(args: &MonitorArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let mut response = client.get(PATH, Duration::ZERO).await?;
    let mut last = match args.since {
        Some(_) => 0,
        None => client.parse::<Events>(PATH, &response)?.index,
    };
    let mut since = args.since;
    loop {
        let Events { index, notices } = client.parse(PATH, &response)?;
        // Up to release 0.5.0, a restarted agent numbers its events from 1 again.
        last = if index < last { 0 } else { last };
        let is_old = |event: &Event| {
            since.map_or(event.past, |since| {
                relative_time::since(event.notice.at) > since
            })
        };
        for event in notices
            .iter()
            .filter(|event| event.notice.number > last && !is_old(event))
        {
            let notice = &event.notice;
            if output.terminal {
                let remedy = notice
                    .remedy
                    .as_ref()
                    .map(|remedy| format!(": {remedy}"))
                    .unwrap_or_default();
                let text = notice.text.clone() + &remedy;
                writeln!(
                    output.out,
                    "{:<10} {:<5} {}",
                    ago(notice.at),
                    notice.level,
                    shown(&text)
                )?;
            } else {
                let line = serde_json::to_string(event)
                    .expect("a notice contains only strings and numbers");
                writeln!(output.out, "{line}")?;
            }
        }
        (last, since) = (index, None);
        output.out.flush()?;
        response = watch::next_response(&client, PATH, &response, output).await?;
    }
}
