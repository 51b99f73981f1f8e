//! Implements the subcommands of `secrets`. They change only the file, and read only fingerprints from the agent.

use std::{collections::BTreeSet, fs, os::unix::fs::MetadataExt as _, path::Path, time::Duration};

use chronik_core::{escape::shown, membership::ReservedTag};
use chronik_node::api::{Members, status::ClusterStatus};
use chronik_os::{
    clock::{now, wall_time},
    private_file,
};
use chronik_servers::pki::fingerprints::{Fingerprints, Secret, list_names};

use super::flags::{RotationFlags, SecretsSubcommand};
use crate::{
    cli::{
        client::{Client, ClientError},
        commands::keygen,
        confirm::ask_confirmation,
        error::CliError,
        output::{Outcome, Output},
    },
    setup::install::{
        rotation::{self, Host, Lag, NextStep, ROTATED},
        secrets::Secrets,
    },
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RESTART: &str = "chronik-agent maintenance run -- systemctl restart etcd";

/// Runs one subcommand and prints its result. Returns `Failed` if the operator declines a step of `secrets continue`.
pub(super) async fn run(
    act: &SecretsSubcommand,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let text = match act {
        SecretsSubcommand::Create { file, ca_file } => {
            let secrets =
                Secrets::generate(keygen::generate(), ca_file).map_err(CliError::Usage)?;
            create(&secrets, file)?
        }
        SecretsSubcommand::Export { file } => create(&Secrets::installed()?, file)?,
        SecretsSubcommand::Rotate { flags, only } => begin(flags, only, output).await?,
        SecretsSubcommand::Continue { flags, saved, yes } => {
            let Some(text) = advance(flags, saved, *yes, output).await? else {
                return Ok(Outcome::Failed);
            };
            text
        }
    };

    writeln!(output.out, "{text}").ok();
    Ok(Outcome::Done)
}

fn create(secrets: &Secrets, file: &Path) -> Result<String, String> {
    secrets.create(file)?;
    Ok(format!(
        "wrote {}; keep a copy outside the cluster, because every restore needs it",
        file.display()
    ))
}

/// Implements `secrets rotate`, and returns the text to print. The file changes only once the hosts match it.
async fn begin(
    flags: &RotationFlags,
    only: &[Secret],
    output: &mut Output<'_>,
) -> Result<String, CliError> {
    let file = read(&flags.file)?;
    let scope: BTreeSet<Secret> = if only.is_empty() {
        ROTATED.into()
    } else {
        only.iter().copied().collect()
    };

    if rotation::next_step(&file).is_some() {
        let current = rotation::scope(&file);
        let state = format!("a rotation of the {} is already under way", names(&current));
        if current != scope {
            return Err(format!("{state}: finish it first, with `secrets continue`").into());
        }
        return Ok(format!(
            "Nothing was changed: {state}.\n{}",
            instructions(&file, &scope, flags)
        ));
    }

    let next = rotation::begin(&file, &scope, keygen::generate(), wall_time())?;
    wait_for_hosts(&file, &scope, flags, output).await?;
    next.replace(&flags.file, &file)?;
    Ok(format!(
        "Added a new {} to the file.\n{}",
        names(&scope),
        instructions(&next, &scope, flags)
    ))
}

/// Implements `secrets continue`, and returns the text to print. Returns `None` if the operator declines.
async fn advance(
    flags: &RotationFlags,
    saved: &Path,
    yes: bool,
    output: &mut Output<'_>,
) -> Result<Option<String>, CliError> {
    let file = read(&flags.file)?;
    check_saved(&file, &flags.file, saved)?;
    let scope = rotation::scope(&file);
    let (hosts, is_partial) = wait_for_hosts(&file, &scope, flags, output).await?;

    // The instructions leave out the secrets that no host has.
    let scope: BTreeSet<Secret> = scope
        .into_iter()
        .filter(|secret| is_used(*secret, &hosts))
        .collect();
    let Some(step) = rotation::next_step(&file) else {
        return Ok(Some(describe_finished(&file, &scope, &hosts, is_partial)));
    };

    if step == NextStep::Retire && scope.contains(&Secret::Ca) {
        writeln!(
            output.err,
            "This step locks out every client whose certificate is from before the rotation."
        )
        .ok();
        if !ask_confirmation(yes, output).map_err(|error| error.to_string())? {
            return Ok(None);
        }
    }

    let next = rotation::advance(&file, step)?;
    next.replace(&flags.file, &file)?;
    let done = match step {
        NextStep::Switch => "Switched the file to the new keys",
        NextStep::Retire => "Retired the old secrets in the file",
    };
    Ok(Some(format!(
        "{done}.\n{}",
        instructions(&next, &scope, flags)
    )))
}

fn is_used(secret: Secret, hosts: &[Host]) -> bool {
    let mut fingerprints = hosts.iter().flat_map(|host| &host.ids);
    fingerprints.any(|ids| !ids.of(secret).is_empty())
}

/// Describes the state after the last step. `is_partial` is true if some hosts were skipped.
fn describe_finished(
    file: &Secrets,
    scope: &BTreeSet<Secret>,
    hosts: &[Host],
    is_partial: bool,
) -> String {
    let which = if is_partial {
        "the other hosts"
    } else {
        "all hosts"
    };
    let mut text = format!("No step is left: {which} and the saved copy match the file.");

    // A file at revision 0 records no rotation. No rotation drops a backup key or changes the admin key.
    if file.fingerprints().revision > 0 && scope.contains(&Secret::Backup) {
        text += "\nEarlier backups can still be read with the old backup key.";
    }
    if is_used(Secret::Admin, hosts) {
        text += "\nChronik's admin API key is unchanged: \
                 after a leak, see \"Chronik\" in how-to/tls.md.";
    }
    text
}

fn read(path: &Path) -> Result<Secrets, CliError> {
    private_file::require_file(path).map_err(CliError::Usage)?;
    if fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
        return Err(CliError::Usage(format!(
            "{} cannot be rewritten: name a regular file",
            path.display()
        )));
    }
    Secrets::read("the secrets file", path).map_err(CliError::Usage)
}

/// Checks that `saved` is a separate copy of the secrets `file`, which is at `path`.
fn check_saved(file: &Secrets, path: &Path, saved: &Path) -> Result<(), CliError> {
    let name = path.display();
    let copy = saved.display();

    let inode = |path: &Path| {
        fs::metadata(path)
            .ok()
            .map(|metadata| (metadata.dev(), metadata.ino()))
    };
    if inode(path) == inode(saved) {
        return Err(CliError::Usage(format!(
            "--saved {copy} is the file itself: name the copy that you keep outside the cluster, \
             or pipe it to /dev/stdin"
        )));
    }

    let saved = Secrets::read("--saved", saved).map_err(CliError::Usage)?;
    let ours = file.fingerprints();
    let theirs = saved.fingerprints();
    if theirs.revision > ours.revision {
        return Err(CliError::Failed(format!(
            "{name} is older than --saved {copy}: continue with a copy of that file"
        )));
    }

    // The fingerprints cover the revision, but of the backup keys only the one in use, so all ids are compared too.
    let is_identical = ours == theirs && file.all_ids().eq(saved.all_ids());
    if !is_identical {
        return Err(CliError::Failed(format!(
            "nothing was changed, because --saved {copy} differs from {name}: save that file first"
        )));
    }
    Ok(())
}

fn names(scope: &BTreeSet<Secret>) -> String {
    match &Vec::from_iter(scope.iter().map(|secret| secret.name()))[..] {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        names => names.concat(),
    }
}

/// Returns the numbered steps that the operator must take now that the file has changed.
fn instructions(file: &Secrets, scope: &BTreeSet<Secret>, flags: &RotationFlags) -> String {
    let name = flags.file.to_string_lossy();
    let path = shlex::try_quote(&name).unwrap_or_default();
    let mut steps = vec![
        "Save the file outside the cluster.".to_owned(),
        format!("Copy it to every host, and run there: chronik-agent setup --secrets {path}"),
    ];

    if scope.contains(&Secret::Ca) {
        // This is the step that the next `secrets continue` takes. Clients need certificates from the new CA only
        // before `Retire`. `None` means that the old CA is retired, but a running etcd trusts it until it restarts.
        match rotation::next_step(file) {
            Some(NextStep::Switch) => {}
            Some(NextStep::Retire) => steps.push(format!(
                "Give every client new files from: chronik-agent tls issue NAME --ca-file {path}"
            )),
            None => {
                steps.push(format!("Then run on every host: {RESTART}"));
                // The files from the previous step still trust the old CA, and so any server with a leaked certificate.
                steps.push(format!(
                    "Give every client new files again, so that it stops trusting the old CA: \
                     chronik-agent tls issue NAME --ca-file {path}"
                ));
                // etcd's Go client reads its CA only once, and the servers' chain spans only one rotation.
                steps.push(
                    "Restart every client. Until then, it trusts the old CA, and the next rotation \
                     locks it out."
                        .to_owned(),
                );
            }
        }
    }
    steps.push(format!(
        "Run here: chronik-agent secrets continue {path} --saved COPY"
    ));

    let numbered: Vec<_> = steps
        .iter()
        .zip(1..)
        .map(|(step, number)| format!("{number}. {step}"))
        .collect();
    numbered.join("\n")
}

/// Waits until the hosts match the file, and fails after `--timeout`. Returns all hosts, and whether any that differs
/// was skipped, as a stopped non-voter is, and in some cases a host that `--without` names.
async fn wait_for_hosts(
    file: &Secrets,
    scope: &BTreeSet<Secret>,
    flags: &RotationFlags,
    output: &mut Output<'_>,
) -> Result<(Vec<Host>, bool), CliError> {
    let client = flags.at.client().map_err(|error| error.to_string())?;
    let start = now();

    loop {
        let hosts = hosts(&client)
            .await
            .map_err(|error| format!("cannot check the hosts: {error}"))?;
        let is_unknown = |name: &&String| hosts.iter().all(|host| host.name != **name);
        if let Some(name) = flags.without.iter().find(is_unknown) {
            return Err(CliError::Usage(format!(
                "--without {name}: no member has this name: correct it, or leave it out"
            )));
        }

        let survey = rotation::survey(file, scope, &hosts, &flags.without);
        if survey.blocking.is_empty() {
            if !survey.skipped.is_empty() {
                let names = list_names(&Vec::from_iter(survey.skipped.iter().map(String::as_str)));
                let warning =
                    "which may accept the old secrets until you install the current file there";
                writeln!(output.err, "Skipped {}, {warning}.", shown(&names)).ok();
            }
            return Ok((hosts, !survey.skipped.is_empty()));
        }

        if now().duration_since(start) >= flags.timeout {
            print_blocking_hosts(&survey.blocking, output);
            return Err(format!(
                "nothing was changed, because not every host matches {}",
                flags.file.display()
            )
            .into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Prints one line for each kind of lag, with its hosts. `blocking` is sorted.
fn print_blocking_hosts(blocking: &[(Lag, String)], output: &mut Output<'_>) {
    for group in blocking.chunk_by(|(one, _), (other, _)| one == other) {
        let (lag, _) = group[0];
        let names: Vec<_> = group.iter().map(|(_, name)| name.as_str()).collect();
        writeln!(
            output.err,
            "{}: {}",
            shown(&list_names(&names)),
            explain(lag)
        )
        .ok();
    }
}

fn explain(lag: Lag) -> String {
    match lag {
        Lag::Ahead => {
            "has a later revision of the file: use that one, or `secrets export` it there"
                .to_owned()
        }
        Lag::Foreign(secret) => format!(
            "has a {} that the file lacks: use the current file, \
             or see \"Wrong secrets\" in how-to/tls.md",
            secret.name()
        ),
        Lag::Behind => {
            "lacks this revision: install the file there, with `setup --secrets`".to_owned()
        }
        Lag::Restart => format!("its server still trusts a retired CA: run `{RESTART}` there"),
        Lag::Unknown => "does not report all of its secrets: upgrade its agent and see its \
                         `status`, or check it yourself and add --without NAME"
            .to_owned(),
        Lag::Down => {
            "is down: start it or, while most voters are up, add --without NAME".to_owned()
        }
    }
}

/// Returns the members, and any voters that this agent has not heard of.
async fn hosts(client: &Client) -> Result<Vec<Host>, ClientError> {
    let Members { members, .. } = client.get_json("/v1/members").await?;
    let ClusterStatus { voters, .. } = client.get_json("/v1/status").await?;

    let mut hosts = Vec::new();
    for member in &members {
        hosts.push(Host {
            name: member.name.to_string(),
            is_up: member.status.is_active(),
            is_voter: voters.iter().any(|voter| voter.id == Some(member.id)),
            ids: ReservedTag::Secrets
                .of(&member.tags)
                .map(Fingerprints::decode),
        });
    }

    for voter in voters {
        let is_member = members.iter().any(|member| Some(member.id) == voter.id);
        if !is_member {
            hosts.push(Host {
                name: voter.name,
                is_up: false,
                is_voter: true,
                ids: None,
            });
        }
    }
    Ok(hosts)
}
