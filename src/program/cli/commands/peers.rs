//! Implements `peers`, which waits for this host's seat, and keeps the data's identity in the server's directory.

mod data_watch;

use std::{
    io,
    num::NonZeroU16,
    path::{Path, PathBuf},
    time::Duration,
};

use chronik_core::seats::DataIdentity;
use chronik_node::api::peers::{Peers, PeersRequest};
use chronik_servers::launch::{data_dir::DataDir, seat_file};
use clap::Args;

use self::data_watch::report_of_data;
use crate::cli::{
    api_flags::ApiFlags,
    client::{Client, ClientError},
    error::CliError,
    output::{Outcome, Output, wait_progress::WaitProgress},
};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const UNIDENTIFIED_DATA: &str = "warning: the directory has files but no .chronik-seat.json, so they count as this host's \
                                 data of an existing cluster, and no host is told to create one";
/// The prefix of the server id that the directory gets. Only `exec` reads that id.
const SERVER_NAME: &str = "server";

/// The flags of `peers`.
#[derive(Debug, Args)]
pub(crate) struct PeersArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// The server's existing data directory, in which any file or subdirectory counts as data [default: only look]
    ///
    /// The cluster id and the ordinal are kept there, in `.chronik-seat.json`. For a server that joins, the command leaves a process behind, which reports the data once the directory has some. Without this flag, the agent records nothing, and no server may start on the answer.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Print the peers as HOST:PORT,… instead of JSON
    #[arg(long)]
    port: Option<NonZeroU16>,
    /// How long to wait [default: no limit with --data-dir, and otherwise not at all]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    timeout: Option<Duration>,
}

/// The result of one round of requests.
enum Attempt {
    Answered(Answer),
    /// The seat or the creator has changed since the answer, as this message says, so the command must ask again.
    Outdated(String),
}

struct Answer {
    peers: Peers,
    /// True if the directory had files, but no identity.
    has_unidentified_data: bool,
}

pub(crate) async fn run(args: &PeersArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    if let Some(dir) = &args.data_dir
        && let Some(start) = data_watch::start_to_watch()
    {
        data_watch::report_first_data(&args.at, dir, start).await?;
        return Ok(Outcome::Done);
    }

    let client = args.at.client()?;
    let mut waiting = WaitProgress::new(args.timeout, output);

    if let Some(dir) = &args.data_dir {
        check_directory(dir)?;
    }

    let Answer {
        peers,
        has_unidentified_data,
    } = loop {
        let attempt = match &args.data_dir {
            Some(dir) => waiting.report_if_overdue(take_seat(&client, dir)).await,
            None => waiting.report_if_overdue(look(&client)).await,
        };
        match attempt {
            Ok(Attempt::Answered(answer)) => break answer,
            Ok(Attempt::Outdated(detail)) => waiting.set_reason(detail),
            Err(error) if args.data_dir.is_none() && args.timeout.is_none() => return Err(error),
            Err(CliError::Client(ClientError::Refused {
                status: 503,
                detail,
                ..
            })) => waiting.set_reason(detail),
            Err(CliError::Client(error)) if error.is_transient() => {
                waiting.set_reason(error.to_string())
            }
            Err(CliError::Client(ClientError::Refused {
                status: 410,
                detail,
                ..
            })) => {
                waiting.note(&detail);
                return Ok(Outcome::NothingMatched);
            }
            Err(error) => return Err(error),
        }

        if waiting.is_expired() {
            return Ok(waiting.report_timeout()?);
        }
        waiting
            .report_during(tokio::time::sleep(RETRY_INTERVAL))
            .await;
    };

    if has_unidentified_data {
        waiting.note(UNIDENTIFIED_DATA);
    }
    let text = match args.port {
        Some(port) => peers.with_port(port),
        None => serde_json::to_string(&peers).map_err(io::Error::other)?,
    };
    writeln!(output.out, "{text}")?;
    Ok(Outcome::Done)
}

fn check_directory(dir: &Path) -> Result<(), CliError> {
    let path = dir.display();
    let problem = match dir.metadata() {
        Ok(found) if found.is_dir() => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            format!("cannot use --data-dir {path}: {error}: run the command as the server's user")
        }
        Ok(_) | Err(_) => format!(
            "--data-dir {path} is not a directory: give the one in which the server keeps its data, \
             and create it before the first start"
        ),
    };
    Err(CliError::Usage(problem))
}

async fn look(client: &Client) -> Result<Attempt, CliError> {
    let mut peers: Peers = client.get_json("/v1/peers?look=true").await?;
    peers.create = false;
    Ok(Attempt::Answered(Answer {
        peers,
        has_unidentified_data: false,
    }))
}

/// Reports what is in `dir` now, because its volume may be mounted at any time, and prepares the server's start.
async fn take_seat(client: &Client, dir: &Path) -> Result<Attempt, CliError> {
    let data = DataDir::generic(None, dir, &[], SERVER_NAME)?;
    let found = data.inspect()?;
    let request = if found.has_state {
        report_of_data(dir, seat_file::read(dir)?)
    } else {
        PeersRequest {
            unwritten: found.unwritten,
            data_dir: seat_file::name_of_dir(dir),
            ..PeersRequest::default()
        }
    };
    let peers: Peers = client.post_slow("/v1/peers", &request).await?;

    let identity = DataIdentity {
        cluster_id: peers.cluster_id,
        ordinal: peers.ordinal,
    };
    seat_file::write(dir, identity)?;

    // The server may write at any time from here on. The recorded start lets the next run see whether it has.
    if !found.has_state {
        let start = data.record_start()?.starts;
        // The creator's seat must be full before any data exists.
        let report = PeersRequest {
            has_state: peers.create,
            joining: !peers.create,
            ..report_of_data(dir, Some(identity))
        };
        let recorded: Result<Peers, _> = client.post_slow("/v1/peers", &report).await;
        if let Err(ClientError::Refused {
            status: 409,
            detail,
            ..
        }) = recorded
        {
            return Ok(Attempt::Outdated(detail));
        }
        recorded?;

        if let Some(start) = start
            && report.joining
        {
            data_watch::spawn(start)?;
        }
    }
    Ok(Attempt::Answered(Answer {
        peers,
        has_unidentified_data: request.has_state && request.ordinal.is_none(),
    }))
}
