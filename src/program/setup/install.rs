//! Sets up a systemd host for a server: `host` inspects it, `plan` decides, and `apply` checks and carries out the steps.
//!
//! Nothing records the progress. Each step follows from the state of the host, so a second run completes the first.

mod apply;
pub(crate) mod eject;
mod host;
mod layout;
mod plan;
pub(crate) mod rotation;
pub(crate) mod secrets;
mod server;

use std::{io::Write, path::Path};

use chronik_backup::keys;
use chronik_node::config::{Config, FLAGS, Host, Options, file_settings, secret_sources};

use self::{apply::Scratch, plan::Request, secrets::Secrets, server::Server};
use crate::cli::error::CliError;

/// Inspects the host, plans the steps of `setup`, and prints each one before it runs. Every refusal comes before the
/// first change. `new_token` becomes the API token unless the host already has one.
pub(crate) fn run(
    secrets_file: &Path,
    new_token: &str,
    options: &Options,
    is_dry_run: bool,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let secrets = &Secrets::read("--secrets", secrets_file).map_err(CliError::Usage)?;
    if let Some(flag) = secret_sources::find_variable(options) {
        return Err(CliError::Usage(format!(
            "--{flag}: the units do not get setup's environment: name a file"
        )));
    }

    let given = file_settings::from_options(options);
    let server = Server::given(&given)
        .map_err(CliError::Usage)?
        .unwrap_or_else(host::installed_server);
    let settings = plan::settings(server, &given).map_err(CliError::Usage)?;
    let config = Config::resolve(&file_settings::to_options(&settings), &Host::here())
        .map_err(|error| CliError::Usage(error.to_string()))?;

    if !rustix::process::geteuid().is_root() || !Path::new("/run/systemd/system").is_dir() {
        return Err(CliError::Failed(
            "setup installs systemd units: run it as root, on a host that runs systemd".into(),
        ));
    }
    // This waits for any other `setup` or `eject` on the host.
    let scratch = Scratch::lock()?;
    eject::check_not_ejected()?;

    let host = host::inspect(server, &config)?;
    // Only an etcd host gets a client certificate for root, which etcdctl uses.
    let client = if server == Server::Etcd {
        secrets.root_credential()?
    } else {
        String::new().into()
    };
    let request = Request {
        given: &given,
        secrets,
        client: &client,
        token: new_token,
    };
    let steps = plan::plan(&request, &host)?;

    // The settings, including the backup store, are tried out only on a host that is not configured yet. A later run,
    // such as for a rotation of the secrets, must not depend on the store.
    if !host.is_configured() {
        let has_passed = scratch
            .check(
                settings.clone(),
                &request,
                &host,
                options.skips_store,
                secrets_file,
            )
            .map_err(|error| format!("cannot check the settings: {error}"))?;
        if !has_passed {
            return Err(CliError::Failed(format!(
                "nothing was changed: fix the error above; \
                 the check ran as the agent's user, with any credentials in {}",
                layout::ENVIRONMENT
            )));
        }
    }

    // A closed pipe must not interrupt the steps.
    let mut print = |line: &str| writeln!(out, "{line}").unwrap_or_default();
    for step in &steps {
        print(&format!("{}{step}", if is_dry_run { "would " } else { "" }));
        if !is_dry_run {
            apply::step(step)
                .map_err(|why| format!("cannot {step}: {why}; fix that, and run setup again"))?;
        } else if step.writes(layout::CONFIG) {
            for line in masked_config(&settings, &config).lines() {
                print(&format!("    {line}"));
            }
        }
    }

    if let Some(key) = changed_backup_key(&host, secrets) {
        print(&format!(
            "new backups need the key {key}…: \
             check your saved copy with `backup verify --secrets COPY`"
        ));
    }
    if steps.is_empty() {
        print("nothing to change");
    } else if !is_dry_run {
        print("done; `chronik-agent status` shows the cluster's progress");
    }
    Ok(())
}

/// Returns the text of the config file, with its secrets masked.
fn masked_config(settings: &file_settings::FileSettings, config: &Config) -> String {
    let masked = FLAGS
        .iter()
        .filter(|flag| settings.contains_key(flag.name))
        .map(|flag| (flag.name, flag.show(&config.flags)))
        .collect();
    file_settings::to_toml(&masked)
}

/// Returns the id of the key that now encrypts the backups, if the host has used another so far.
fn changed_backup_key(host: &host::HostState, secrets: &Secrets) -> Option<String> {
    let old_ids = keys::ids(host.text(layout::BACKUP_KEY).unwrap_or_default());
    let new_ids = keys::ids(&secrets.backup_keys);

    let old = old_ids.first()?;
    let new = new_ids.first()?;
    (old != new).then(|| new.clone())
}
