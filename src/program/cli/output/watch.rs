//! Prints an API response once or, with `--watch`, after every change.

use std::time::Duration;

use clap::Args;

use super::{Format, Outcome, Output};
use crate::cli::{
    api_flags::ApiFlags,
    client::{Client, ClientError, RawApiResponse},
    error::CliError,
};

/// The refresh interval on a terminal, which keeps the displayed ages current.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The long-poll duration if the output is not a terminal, so ages need no refreshing.
const LONG_POLL_DURATION: Duration = Duration::from_secs(60);
/// The ECMA-48 sequence that moves the cursor home and clears the terminal.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// The flags shared by commands that support `--watch`.
#[derive(Debug, Args)]
pub(crate) struct WatchFlags {
    #[command(flatten)]
    at: ApiFlags,
    /// Print the output again after every change, until Ctrl-C
    #[arg(long)]
    pub(crate) watch: bool,
}

impl WatchFlags {
    /// Returns the client if the output is printed only once.
    pub(crate) fn single_shot_client(&self) -> Option<Client> {
        let client = self.at.client().ok()?;
        if self.watch { None } else { Some(client) }
    }

    /// Fetches `path` and prints the response as raw JSON or through `show`. With `--watch`, repeats after every
    /// change.
    pub(crate) async fn run(
        &self,
        path: &str,
        format: Format,
        output: &mut Output<'_>,
        show: impl AsyncFn(&Client, &RawApiResponse, &mut Output<'_>) -> Result<Outcome, CliError>,
    ) -> Result<Outcome, CliError> {
        let client = self.at.client()?;
        let mut response = match client.get(path, Duration::ZERO).await {
            // The agent cannot serve this yet, so a watch retries. Any other failure of the first request ends it.
            Err(ClientError::Refused { status: 503, .. }) if self.watch => {
                let nothing = RawApiResponse {
                    index: None,
                    body: bytes::Bytes::new(),
                };
                next_response(&client, path, &nothing, output).await?
            }
            response => response?,
        };

        loop {
            if self.watch && output.terminal {
                write!(output.out, "{CLEAR_SCREEN}")?;
            }

            // For JSON, print the response unchanged, but still call `show` to get the exit code.
            let outcome = match format {
                Format::Json => {
                    output.out.write_all(&response.body)?;
                    let mut discarded = Output {
                        out: &mut std::io::sink(),
                        err: output.err,
                        terminal: false,
                    };
                    show(&client, &response, &mut discarded).await?
                }
                Format::Table => show(&client, &response, output).await?,
            };

            if !self.watch {
                return Ok(outcome);
            }
            output.out.flush()?;
            response = next_response(&client, path, &response, output).await?;
        }
    }
}

/// Waits for the next response to display: after a change or, on a terminal, after the refresh interval. Retries while
/// the agent is unavailable. `path` must be a route whose responses have an index, or this polls without a pause.
pub(crate) async fn next_response(
    client: &Client,
    path: &str,
    last: &RawApiResponse,
    output: &mut Output<'_>,
) -> Result<RawApiResponse, ClientError> {
    let wait = if output.terminal {
        REFRESH_INTERVAL
    } else {
        LONG_POLL_DURATION
    };
    let separator = if path.contains('?') { '&' } else { '?' };
    let mut disconnected = false;

    loop {
        // After a disconnection, fetch the current state without waiting for a change.
        let index = if disconnected { None } else { last.index };
        let poll = match index {
            Some(index) => format!("{path}{separator}index={index}&wait={}s", wait.as_secs()),
            None => path.to_owned(),
        };

        match client.get(&poll, wait).await {
            Ok(response) => {
                let has_changed = disconnected || response.index != last.index;
                if has_changed || output.terminal {
                    return Ok(response);
                }
            }
            // The agent is probably restarting.
            Err(error) if error.is_transient() => {
                if !disconnected {
                    // Keep watching even if standard error is closed.
                    writeln!(output.err, "{error}").ok();
                    disconnected = true;
                }
                tokio::time::sleep(REFRESH_INTERVAL).await;
            }
            Err(error) => return Err(error),
        }
    }
}
