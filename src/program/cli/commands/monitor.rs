//! Implements `monitor`, which streams the agent's events.

use std::{io, time::Duration};

use chronik_core::escape::shown;
use chronik_node::api::notices::{Event, Events};
use clap::Args;

use crate::cli::{
    api_flags::ApiFlags,
    error::CliError,
    output::{
        Outcome, Output,
        relative_time::{self, ago},
        watch,
    },
};

const PATH: &str = "/v1/notices";

/// The flags of `monitor`.
#[derive(Debug, Args)]
pub(crate) struct MonitorArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// First show past events from this period, such as 10m, if the agent still has them [default: new events only]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    since: Option<Duration>,
}

/// Prints the agent's events as they occur, and returns only on an error. Past events are shown only with `--since`.
pub(crate) async fn run(args: &MonitorArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let mut response = client.get(PATH, Duration::ZERO).await?;
    let mut last_seen = match args.since {
        Some(_) => 0,
        None => client.parse::<Events>(PATH, &response)?.index,
    };
    // `--since` applies only to the first response.
    let mut max_age = args.since;

    loop {
        let Events { index, notices } = client.parse(PATH, &response)?;
        // The numbers start lower if the agent was replaced by one whose clock is behind.
        if index < last_seen {
            last_seen = 0;
        }

        for event in &notices {
            if event.number > last_seen && !is_too_old(event, max_age) {
                print_event(event, output)?;
            }
        }
        last_seen = index;
        max_age = None;

        output.out.flush()?;
        // This waits for a change, and retries while the agent is unavailable. On a terminal it also returns every
        // second.
        response = watch::next_response(&client, PATH, &response, output).await?;
    }
}

/// Returns true if the event is older than `max_age` or, without one, happened before the agent started.
fn is_too_old(event: &Event, max_age: Option<Duration>) -> bool {
    match max_age {
        Some(max_age) => relative_time::since(event.at) > max_age,
        None => event.past,
    }
}

/// Prints a sentence on a terminal, and a line of JSON otherwise.
fn print_event(event: &Event, output: &mut Output<'_>) -> io::Result<()> {
    if !output.terminal {
        return writeln!(output.out, "{}", to_json(event));
    }

    let mut text = event.text.clone();
    if let Some(remedy) = &event.remedy {
        text += &format!(": {remedy}");
    }
    writeln!(
        output.out,
        "{:<10} {:<5} {}",
        ago(event.at),
        event.level,
        shown(&text)
    )
}

fn to_json(event: &Event) -> String {
    serde_json::to_string(event).expect("a notice contains only strings and numbers")
}
