//! Runs a fleet whose agent another program measures.
//!
//! The first line of output describes the agent. Each line of input is a command, and is answered with a line of JSON.
//! The fleet stops at the end of the input.
//!
//! | Command | Effect |
//! |---|---|
//! | `ping` | Pings the agent until the next line, and answers with the longest wait for an ack |
//! | `lose-zone` | Silences a third of the peers, and answers with the number that the agent then lists as failed |

use std::{io, pin::pin, time::Duration};

use serde_json::json;
use tokio::task::spawn_blocking;

use super::{
    fleet::{AgentRole, Fleet},
    meter::count_members,
};
use crate::{lose_zone, pause, support::cluster::loopback};

/// Short enough to find a stall, and long enough that the pings add little to the agent's CPU time.
const PING_INTERVAL: Duration = Duration::from_millis(25);

/// Starts a fleet of `size` members, and runs the commands.
pub(crate) async fn serve(size: usize) {
    let dns = format!("{}:8600", loopback());
    let (agent, fleet) = Fleet::start(size, AgentRole::Voter, &["--dns", &dns]).await;
    fleet.join().await;
    println!(
        "{}",
        json!({"pid": agent.pid(), "http": agent.http, "dns": dns})
    );

    while let Some(command) = read_line().await {
        let answer = match command.as_str() {
            "ping" => json!({"longest_s": longest_round_trip(&fleet).await.as_secs_f64()}),
            "lose-zone" => {
                lose_zone(&agent, &fleet).await;
                json!({"failed": count_members(&agent, "failed").await})
            }
            _ => panic!("unknown command `{command}`"),
        };
        println!("{answer}");
    }
}

/// Pings the agent until the next line of input.
async fn longest_round_trip(fleet: &Fleet) -> Duration {
    let mut line = pin!(read_line());
    let mut longest = Duration::ZERO;
    loop {
        longest = longest.max(fleet.round_trip().await);
        tokio::select! {
            _ = &mut line => return longest,
            () = pause(PING_INTERVAL) => {}
        }
    }
}

async fn read_line() -> Option<String> {
    let read = || io::stdin().lines().next().map(Result::unwrap);
    spawn_blocking(read).await.unwrap()
}
