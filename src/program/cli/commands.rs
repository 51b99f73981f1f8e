//! Defines the command line and runs its subcommands. Those of the sidecar have their modules here.

pub(crate) mod backup;
pub(crate) mod bootstrap;
pub(crate) mod clone;
pub(crate) mod completions_and_man;
pub(crate) mod config_and_tags;
pub(crate) mod copy_binary;
pub(crate) mod debug;
pub(crate) mod demo;
pub(crate) mod discover;
mod drain;
pub(crate) mod event;
pub(crate) mod forget;
mod health;
pub(crate) mod join_leave;
pub(crate) mod keygen;
pub(crate) mod keys;
pub(crate) mod maintenance;
pub(crate) mod members;
pub(crate) mod monitor;
mod peers;
pub(crate) mod reachability;
pub(crate) mod rtt;
pub(crate) mod servers;
pub(crate) mod show_endpoint;
pub(crate) mod status;
pub(crate) mod tls;
pub(crate) mod voters;
pub(crate) mod wait;

use std::{ffi::OsString, io, path::Path};

use chronik_node::config::{self, Options};
use chronik_os::environment_file::{self, EnvironmentFile};
use clap::{ArgMatches, Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use self::{
    backup::BackupArgs, clone::CloneArgs, copy_binary::CopyBinaryArgs,
    maintenance::MaintenanceArgs, servers::ServersArgs, status::StatusArgs,
};
use super::{
    error::CliError,
    flag_compat, help,
    output::{Completion, Output},
};
use crate::setup;

const NAME: &str = "chronik-agent";
const VERSION: &str = env!("VERSION_WITH_COMMIT");

/// Discovery and bootstrap sidecar for clustered servers that also repairs the cluster.
#[derive(Debug, Parser)]
#[command(
    name = NAME,
    version = VERSION,
    args_conflicts_with_subcommands = true,
    after_help = "Every flag has an environment variable (CHRONIK_AGENT_ and its name in \
                  capitals, with _ for -) and a key of the same name in the --config file. \
                  Flags override the environment, which overrides the file.\n\n\
                  Exit codes: 0 done, 1 failed, 2 nothing matched, 3 timed out, \
                  4 a provider failed, 5 degraded, 64 invalid usage or configuration."
)]
struct Cli {
    /// The subcommand to run instead of the agent.
    #[command(subcommand)]
    command: Option<Command>,
    /// The agent's own flags.
    #[command(flatten)]
    options: Options,
}

/// A subcommand, which runs instead of the agent.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the agents, which are the members of the gossip cluster
    ///
    /// Exits with code 2 if no member matches.
    Members(members::MembersArgs),
    /// Show the round-trip time between two members
    ///
    /// The time is measured or estimated from network coordinates. Exits with code 2 if it is not known.
    Rtt(rtt::RttArgs),
    /// Stream the agent's events
    ///
    /// Runs until Ctrl-C. If the output is not a terminal, prints each event as one line of JSON.
    Monitor(monitor::MonitorArgs),
    /// Show UDP and TCP connectivity between agents
    ///
    /// Each agent reports its own view. Exits with code 1 if any agent has trouble reaching another.
    Reachability(reachability::ReachabilityArgs),
    /// Show whether a majority of the voters is alive
    ///
    /// The result is this agent's view. Exits with code 2 if there is no quorum.
    Quorum(show_endpoint::ShowArgs),
    /// Show or change the bootstrap decision
    ///
    /// The decision tells the local server to wait, bootstrap a new cluster, resume or join. The subcommands let an
    /// operator change it.
    Bootstrap(bootstrap::BootstrapArgs),
    /// Show what the running agent's seed providers last found
    ///
    /// Also shows the time of each provider's next poll. To try out a provider without an agent, use `discover`.
    Discovery(show_endpoint::ShowArgs),
    /// Show the identity and state of this agent
    #[command(name = "self")]
    Myself(show_endpoint::ShowArgs),
    /// Show the agent's version, configuration, limits and counters
    Info(show_endpoint::ShowArgs),
    /// Wait until a condition is met
    ///
    /// Prints a summary on a terminal, and otherwise the JSON response that met the condition.
    /// Exits with code 3 on timeout.
    Wait(wait::WaitArgs),
    /// Wait for this host's seat, and print the peers of its server
    ///
    /// Run it before each start of your own server. Exits with code 2 if the data belongs to a member that has been replaced, with code 1 if it is refused for another reason, and with code 3 on timeout.
    Peers(peers::PeersArgs),
    /// Wait for the bootstrap decision, then start the server
    ///
    /// Renders the server's arguments, environment and configuration files from the decision, then runs it. etcd
    /// runs as a child process; most other servers replace this one.
    Exec(crate::exec::ExecArgs),
    /// Tell the agent to join other agents now
    ///
    /// Exits with code 1 if none of the addresses can be joined.
    Join(join_leave::JoinArgs),
    /// List, add, remove or replace members of the server cluster
    ///
    /// In a cluster without a server, it lists or replaces the agents that vote. Everything else requires an agent that
    /// was started with --server.
    Voters(voters::VotersArgs),
    /// Leave the gossip cluster gracefully and stop the agent
    ///
    /// With --for-good, the local server is first removed from the server cluster.
    Leave(join_leave::LeaveArgs),
    /// Remove a failed or left member from the member list
    ///
    /// The member reappears if it turns out to be alive.
    Forget(forget::ForgetArgs),
    /// Try out a seed provider, without an agent
    ///
    /// Queries the provider once. To see what a running agent has found, use `discovery`.
    ///
    /// Exits with code 2 if no address is found, and with code 4 if the provider fails.
    Discover(discover::DiscoverArgs),
    /// Check that the agent is responding
    ///
    /// Intended for container health checks. Exits with code 0 if healthy, and with code 1 otherwise.
    Health(health::HealthArgs),
    /// Run a demo cluster on this host
    ///
    /// Starts a few agents and shows how they discover each other. Runs until Ctrl-C.
    Demo(demo::DemoArgs),
    /// Show, reload or change the agent's configuration
    Config(config_and_tags::ConfigArgs),
    /// Set or remove tags on the running agent
    Tags(config_and_tags::TagsArgs),
    /// Generate a gossip encryption key for --encrypt-key-file
    Keygen,
    /// Manage gossip encryption keys across the cluster
    ///
    /// Exits with code 1 if any member does not respond or fails to apply the change.
    Keys(keys::KeysArgs),
    /// Collect diagnostics for troubleshooting
    Debug(debug::DebugArgs),
    /// Print a shell completion script
    Completions(completions_and_man::CompletionsArgs),
    /// Print the manual page
    Man(completions_and_man::ManArgs),
    // clap takes the help of the following commands from their flags' types.
    Secrets(setup::command::SecretsArgs),
    Setup(setup::command::SetupArgs),
    Eject(setup::eject_command::EjectArgs),
    Event(event::EventArgs),
    Status(StatusArgs),
    Servers(ServersArgs),
    Drain(drain::DrainArgs),
    Tls(tls::TlsArgs),
    Maintenance(MaintenanceArgs),
    Backup(BackupArgs),
    Clone(CloneArgs),
    CopyBinary(CopyBinaryArgs),
}

/// A parsed command line.
#[derive(Debug)]
pub(crate) enum Invocation {
    /// Run the agent with these flags.
    Agent(Box<Options>),
    /// Run a subcommand.
    Command(Box<Command>),
}

/// Returns the definition of the whole command line.
pub(super) fn program() -> clap::Command {
    Cli::command().mut_subcommand("setup", setup::command::adapt)
}

fn parse(program: clap::Command, words: Vec<OsString>) -> Result<ArgMatches, clap::Error> {
    let level = help::HelpLevel::requested_by(&words);
    let program = flag_compat::with_expanded_paths(help::with_grouped_help(program, level));
    program
        .try_get_matches_from(&words)
        .map_err(|error| flag_compat::with_advice(error, &words))
}

/// Parses the `words` of one subcommand, which begin with its name.
fn parse_flags<A: Args>(words: &[OsString]) -> Option<A> {
    let command = flag_compat::with_expanded_paths(A::augment_args(clap::Command::new("command")));
    let matches = command.try_get_matches_from(words).ok()?;
    A::from_arg_matches(&matches).ok()
}

impl Invocation {
    /// Parses this process's command line.
    ///
    /// # Errors
    /// Fails on invalid usage. clap also returns the output of `--help` and `--version` as errors.
    pub(crate) fn read() -> Result<Self, clap::Error> {
        // Other spellings, such as Consul's `agent` command and long flags with one dash, are rewritten for clap.
        let words = flag_compat::normalized(std::env::args_os());

        if words.get(1).is_some_and(|first| first == "--version") {
            let without_flags = clap::Command::new(NAME).version(VERSION);
            without_flags.try_get_matches_from(&words)?;
        }

        // Parse the agent's flags without building the subcommands, which would permanently fragment the agent's heap.
        // If that fails, as it does for `--help`, the full parser below produces the message.
        let is_agent = words
            .get(1)
            .is_none_or(|first| first.as_encoded_bytes().starts_with(b"-"));
        if is_agent
            && let Ok(matches) =
                Options::augment_args(clap::Command::new("agent")).try_get_matches_from(&words)
        {
            return Ok(Self::Agent(Options::from_arg_matches(&matches)?.into()));
        }

        if let Some(command) = words.get(1..).and_then(Command::parse_alone) {
            return Ok(Self::Command(command.into()));
        }

        let cli = Cli::from_arg_matches(&parse(program(), words)?)?;
        Ok(match cli.command {
            Some(command) => Self::Command(command.into()),
            None => Self::Agent(cli.options.into()),
        })
    }

    /// Restarts this process with the systemd unit's variables, if it checks that unit or may need its credentials for the
    /// store.
    pub(crate) fn load_unit_environment(&self, warn: impl Fn(&str)) -> io::Result<()> {
        let reads_store = match self {
            Self::Agent(options) => options.check && is_of_system_unit(options),
            Self::Command(command) => matches!(**command, Command::Backup(_)),
        };

        if reads_store {
            environment_file::restart_with_system_file(warn)
        } else {
            Ok(())
        }
    }

    /// Returns the warnings about the environment file, if this starts the agent of the systemd unit.
    pub(crate) fn unit_environment_warnings(&self) -> Vec<String> {
        match self {
            Self::Agent(options) if !options.check && is_of_system_unit(options) => {
                match EnvironmentFile::read_system_file() {
                    Ok(file) => file.warnings,
                    Err(error) => vec![error.to_string()],
                }
            }
            Self::Agent(_) | Self::Command(_) => Vec::new(),
        }
    }
}

fn is_of_system_unit(options: &Options) -> bool {
    options.config.as_deref() == Some(Path::new(config::SYSTEM_FILE))
}

impl Command {
    /// Parses a subcommand without building the others, which would cost more than running it. `words` begin with its
    /// name. Returns `None` if the full parser is needed: for the help, an error, or a command that is run only once.
    ///
    /// clap's `defer` cannot do this, because the help and the path arguments are adapted before a command is built.
    fn parse_alone(words: &[OsString]) -> Option<Self> {
        match words.first()?.to_str()? {
            "members" => parse_flags(words).map(Self::Members),
            "rtt" => parse_flags(words).map(Self::Rtt),
            "monitor" => parse_flags(words).map(Self::Monitor),
            "reachability" => parse_flags(words).map(Self::Reachability),
            "quorum" => parse_flags(words).map(Self::Quorum),
            "bootstrap" => parse_flags(words).map(Self::Bootstrap),
            "discovery" => parse_flags(words).map(Self::Discovery),
            "self" => parse_flags(words).map(Self::Myself),
            "info" => parse_flags(words).map(Self::Info),
            "wait" => parse_flags(words).map(Self::Wait),
            "peers" => parse_flags(words).map(Self::Peers),
            "exec" => parse_flags(words).map(Self::Exec),
            "join" => parse_flags(words).map(Self::Join),
            "voters" => parse_flags(words).map(Self::Voters),
            "leave" => parse_flags(words).map(Self::Leave),
            "forget" => parse_flags(words).map(Self::Forget),
            "discover" => parse_flags(words).map(Self::Discover),
            "health" => parse_flags(words).map(Self::Health),
            "config" => parse_flags(words).map(Self::Config),
            "tags" => parse_flags(words).map(Self::Tags),
            "keygen" if words.len() == 1 => Some(Self::Keygen),
            "keys" => parse_flags(words).map(Self::Keys),
            "debug" => parse_flags(words).map(Self::Debug),
            "event" => parse_flags(words).map(Self::Event),
            "status" => parse_flags(words).map(Self::Status),
            "servers" => parse_flags(words).map(Self::Servers),
            "drain" => parse_flags(words).map(Self::Drain),
            "tls" => parse_flags(words).map(Self::Tls),
            "maintenance" => parse_flags(words).map(Self::Maintenance),
            "backup" => parse_flags(words).map(Self::Backup),
            "clone" => parse_flags(words).map(Self::Clone),
            "copy-binary" => parse_flags(words).map(Self::CopyBinary),
            _ => None,
        }
    }

    /// Runs the subcommand. `interrupt` completes when the user asks a long-running command to stop.
    pub(crate) async fn run(
        self,
        output: &mut Output<'_>,
        interrupt: impl Future<Output = ()>,
    ) -> Result<Completion, CliError> {
        let outcome = match self {
            // These two also have exit codes of their own.
            Self::Status(args) => return status::run(&args, output).await,
            Self::Maintenance(args) => {
                return Box::pin(maintenance::run(&args, output, interrupt)).await;
            }

            Self::Members(args) => members::run(args, output).await,
            Self::Monitor(args) => monitor::run(&args, output).await,
            Self::Reachability(args) => reachability::run(&args, output).await,
            Self::Rtt(args) => rtt::run(args, output).await,
            Self::Quorum(args) => show_endpoint::quorum(&args, output).await,
            Self::Bootstrap(args) => bootstrap::run(args, output).await,
            Self::Discovery(args) => {
                show_endpoint::run(&args, show_endpoint::Endpoint::Discovery, output).await
            }
            Self::Myself(args) => {
                show_endpoint::run(&args, show_endpoint::Endpoint::Myself, output).await
            }
            Self::Info(args) => {
                show_endpoint::run(&args, show_endpoint::Endpoint::Info, output).await
            }
            Self::Wait(args) => wait::run(&args, output).await,
            Self::Peers(args) => Box::pin(peers::run(&args, output)).await,
            Self::Exec(args) => Box::pin(crate::exec::run(args, output)).await,
            Self::Join(args) => join_leave::join(args, output).await,
            Self::Voters(args) => voters::run(args, output).await,
            Self::Leave(args) => join_leave::leave(args, voters::remove_local_server, output).await,
            Self::Forget(args) => forget::run(args, output).await,
            Self::Discover(args) => discover::run(&args, output).await,
            Self::Health(args) => health::run(args, output).await,
            Self::Demo(args) => demo::run(&args, output, interrupt).await,
            Self::Config(args) => config_and_tags::config(args, output).await,
            Self::Tags(args) => config_and_tags::tags(args, output).await,
            Self::Keygen => keygen::run(output),
            Self::Keys(args) => keys::run(args, output).await,
            Self::Debug(args) => debug::run(args, output).await,
            Self::Completions(args) => completions_and_man::completions(&args, program(), output),
            Self::Man(args) => completions_and_man::man(args, program(), output),
            Self::Secrets(args) => setup::command::secrets(&args, output).await,
            Self::Setup(args) => setup::command::run(&args, output),
            Self::Eject(args) => setup::eject_command::run(&args, output),
            Self::Event(args) => event::run(args, output).await,
            Self::Drain(args) => Box::pin(drain::run(&args, output)).await,
            Self::Tls(args) => tls::run(&args, output),
            Self::Servers(args) => servers::run(&args, output).await,
            Self::Backup(args) => Box::pin(backup::run(&args, output, interrupt)).await,
            Self::Clone(args) => clone::run(&args, output).await,
            Self::CopyBinary(args) => copy_binary::run(&args, output),
        };
        outcome.map(Completion::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The commands that only the full parser knows.
    const RUN_ONCE: [&str; 6] = ["completions", "demo", "eject", "man", "secrets", "setup"];

    /// Command lines for the commands that need arguments, and have no example in the help.
    const FURTHER_LINES: [&str; 4] = [
        "rtt host-1",
        "join host-1",
        "copy-binary ~/agent",
        "peers --data-dir=~/data",
    ];

    #[test]
    fn command_alone_is_parsed_as_by_the_full_parser() {
        let definition = program();
        let names = Vec::from_iter(definition.get_subcommands().map(clap::Command::get_name));
        let examples = help::EXAMPLES.iter().map(|(_, line, _)| *line);
        let mut unparsed = names.clone();

        for line in names.into_iter().chain(examples).chain(FURTHER_LINES) {
            let words = shlex::split(&format!("chronik-agent {line}")).unwrap();
            let words = Vec::from_iter(words.into_iter().map(OsString::from));
            let Some(alone) = Command::parse_alone(&words[1..]) else {
                continue;
            };

            unparsed.retain(|name| words[1] != **name);
            let full = Cli::from_arg_matches(&parse(program(), words).unwrap()).unwrap();
            assert_eq!(
                format!("{alone:?}"),
                format!("{:?}", full.command.unwrap()),
                "{line}"
            );
        }

        unparsed.sort_unstable();
        assert_eq!(unparsed, RUN_ONCE);
    }
}
