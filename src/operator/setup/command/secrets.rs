//! Implements the subcommands of `secrets`. They change only the file, and read only fingerprints from the agent.

use std::{collections::BTreeSet, fs, os::unix::fs::MetadataExt as _, path::Path, time::Duration};

use chronik_core::{escape::shown, membership::ReservedTag};

use super::flags::{RotationFlags, SecretsSubcommand};
use crate::{
    api::{Members, status::ClusterStatus},
    cli::{
        client::{Client, ClientError},
        commands::keygen,
        confirm::ask_confirmation,
        output::{Outcome, Output},
    },
    fingerprints::{Fingerprints, Secret, list_names},
    operator::setup::install::{
        Error,
        rotation::{self, Host, Lag, NextStep, ROTATED},
        secrets::Secrets,
    },
    os::{
        clock::{now, wall_time},
        private_file,
    },
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RESTART: &str = "chronik-agent maintenance run -- systemctl restart etcd";

pub(super) async fn run(
    act: &SecretsSubcommand,
    output: &mut Output<'_>,
) -> Result<Outcome, Error> {
    let text = match act {
        SecretsSubcommand::Create { file, ca_file } => create(
            &Secrets::generate(keygen::generate(), ca_file).map_err(Error::Usage)?,
            file,
        )?,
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

async fn begin(
    flags: &RotationFlags,
    only: &[Secret],
    output: &mut Output<'_>,
) -> Result<String, Error> {
    let file = read(&flags.file)?;
    let scope = BTreeSet::from_iter(
        if only.is_empty() { &ROTATED[..] } else { only }
            .iter()
            .copied(),
    );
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

/// Returns `None` if the operator declines.
async fn advance(
    flags: &RotationFlags,
    saved: &Path,
    yes: bool,
    output: &mut Output<'_>,
) -> Result<Option<String>, Error> {
    let file = read(&flags.file)?;
    check_saved(&file, &flags.file, saved)?;
    let scope = rotation::scope(&file);
    let (hosts, is_partial) = wait_for_hosts(&file, &scope, flags, output).await?;
    let is_used = |secret| {
        hosts
            .iter()
            .flat_map(|it| &it.ids)
            .any(|it| !it.of(secret).is_empty())
    };
    let scope = BTreeSet::from_iter(scope.into_iter().filter(|it| is_used(*it)));
    let Some(step) = rotation::next_step(&file) else {
        let which = if is_partial {
            "the other hosts"
        } else {
            "all hosts"
        };
        let mut text = format!("No step is left: {which} and the saved copy match the file.");
        if file.fingerprints().revision > 0 && scope.contains(&Secret::Backup) {
            text += "\nEarlier backups can still be read with the old backup key.";
        }
        if is_used(Secret::Admin) {
            text += "\nChronik's admin API key is unchanged: after a leak, see \"Chronik\" in how-to/secrets.md.";
        }
        return Ok(Some(text));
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

fn read(path: &Path) -> Result<Secrets, Error> {
    private_file::require_file(path).map_err(Error::Usage)?;
    if fs::metadata(path).is_ok_and(|it| !it.is_file()) {
        return Err(Error::Usage(format!(
            "{} cannot be rewritten: name a regular file",
            path.display()
        )));
    }
    Secrets::read("the secrets file", path).map_err(Error::Usage)
}

fn check_saved(file: &Secrets, path: &Path, saved: &Path) -> Result<(), Error> {
    let [own, other] = [path, saved].map(|it| fs::metadata(it).ok().map(|it| (it.dev(), it.ino())));
    let [name, copy] = [path, saved].map(Path::display);
    if own == other {
        return Err(Error::Usage(format!(
            "--saved {copy} is the file itself: name the copy that you keep outside the cluster, or pipe it to /dev/stdin"
        )));
    }
    let saved = Secrets::read("--saved", saved).map_err(Error::Usage)?;
    let (ours, theirs) = (file.fingerprints(), saved.fingerprints());
    if theirs.revision > ours.revision {
        Err(
            format!("{name} is older than --saved {copy}: continue with a copy of that file")
                .into(),
        )
    } else if ours == theirs && file.all_ids().eq(saved.all_ids()) {
        Ok(())
    } else {
        Err(format!(
            "nothing was changed, because --saved {copy} differs from {name}: save that file first"
        )
        .into())
    }
}

fn names(scope: &BTreeSet<Secret>) -> String {
    match &Vec::from_iter(scope.iter().map(|it| it.name()))[..] {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        names => names.concat(),
    }
}

fn instructions(file: &Secrets, scope: &BTreeSet<Secret>, flags: &RotationFlags) -> String {
    let name = flags.file.to_string_lossy();
    let path = shlex::try_quote(&name).unwrap_or_default();
    let for_ca = match rotation::next_step(file) {
        Some(NextStep::Switch) => None,
        Some(NextStep::Retire) => Some(format!(
            "Give every client new files from: chronik-agent tls issue NAME --ca-file {path}"
        )),
        None => Some(format!("Then run on every host: {RESTART}")),
    };
    // The files from the previous step still trust the old CA, and so any server with a leaked certificate.
    let is_retired = rotation::next_step(file).is_none() && scope.contains(&Secret::Ca);
    let for_clients = is_retired.then(|| {
        format!("Give every client new files again, so that it stops trusting the old CA: chronik-agent tls issue NAME --ca-file {path}")
    });
    let steps = [
        Some("Save the file outside the cluster.".to_owned()),
        Some(format!(
            "Copy it to every host, and run there: chronik-agent setup --secrets {path}"
        )),
        for_ca.filter(|_| scope.contains(&Secret::Ca)),
        for_clients,
        Some(format!(
            "Run here: chronik-agent secrets continue {path} --saved COPY"
        )),
    ];
    Vec::from_iter(
        steps
            .into_iter()
            .flatten()
            .zip(1..)
            .map(|(step, number)| format!("{number}. {step}")),
    )
    .join("\n")
}

/// Waits until the hosts match the file. Returns them, and whether any was skipped.
async fn wait_for_hosts(
    file: &Secrets,
    scope: &BTreeSet<Secret>,
    flags: &RotationFlags,
    output: &mut Output<'_>,
) -> Result<(Vec<Host>, bool), Error> {
    let (client, start) = (flags.at.client().map_err(|error| error.to_string())?, now());
    loop {
        let hosts = hosts(&client)
            .await
            .map_err(|error| format!("cannot check the hosts: {error}"))?;
        if let Some(name) = flags
            .without
            .iter()
            .find(|name| hosts.iter().all(|it| it.name != **name))
        {
            return Err(Error::Usage(format!(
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
            for group in survey.blocking.chunk_by(|one, other| one.0 == other.0) {
                let names = list_names(&Vec::from_iter(group.iter().map(|it| it.1.as_str())));
                writeln!(output.err, "{}: {}", shown(&names), explain(group[0].0)).ok();
            }
            return Err(format!(
                "nothing was changed, because not every host matches {}",
                flags.file.display()
            )
            .into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn explain(lag: Lag) -> String {
    match lag {
        Lag::Ahead => {
            "has a later revision of the file: use that one, or `secrets export` it there".to_owned()
        }
        Lag::Foreign(secret) => format!(
            "has a {} that the file lacks: use the current file, or see \"Wrong secrets\" in reference/setup.md",
            secret.name()
        ),
        Lag::Behind => "lacks this revision: install the file there, with `setup --secrets`".to_owned(),
        Lag::Restart => format!("its server still trusts a retired CA: run `{RESTART}` there"),
        Lag::Unknown => {
            "does not report all of its secrets: upgrade its agent and see its `status`, or check it \
                         yourself and add --without NAME"
                .to_owned()
        }
        Lag::Down => "is down: start it or, while most voters are up, add --without NAME".to_owned(),
    }
}

/// Returns the members, and any voters that this agent has not heard of.
async fn hosts(client: &Client) -> Result<Vec<Host>, ClientError> {
    let Members { members, .. } = client.get_json("/v1/members").await?;
    let ClusterStatus { voters, .. } = client.get_json("/v1/status").await?;
    let mut hosts = Vec::from_iter(members.iter().map(|member| {
        Host {
            name: member.name.to_string(),
            is_up: member.status.is_active(),
            is_voter: voters.iter().any(|it| it.id == Some(member.id)),
            ids: ReservedTag::Secrets
                .of(&member.tags)
                .map(Fingerprints::decode),
        }
    }));
    let unheard = voters
        .into_iter()
        .filter(|voter| members.iter().all(|it| Some(it.id) != voter.id));
    hosts.extend(unheard.map(|it| Host {
        name: it.name,
        is_up: false,
        is_voter: true,
        ids: None,
    }));
    Ok(hosts)
}
