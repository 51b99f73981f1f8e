//! Makes etcd's unit start etcd directly, with settings and certificates of its own.
//!
//! A running etcd is never stopped, so hosts need no coordination. The one file [`EJECTED`] switches both units. It is
//! written last, and until then the other files have no effect.

mod process;
mod unit_files;

use std::{
    fs,
    path::{Path, PathBuf},
};

use chronik_node::storage::ejected_members;
use chronik_os::{
    atomic_file,
    clock::wall_time,
    systemd_unit::{EJECTED, EJECTING, UnitProperties},
};
use chronik_servers::{
    PlainSettings,
    launch::data_dir::EJECTED_FILE,
    pki::{
        authority::Authority,
        certificate::{format_time, unix_seconds},
        export::TlsExport,
    },
};
use zeroize::Zeroizing;

use self::{
    process::EtcdProcess,
    unit_files::{DIR, GROUP},
};
use super::{
    apply::Scratch,
    host::run,
    layout::{AGENT, STATE},
};

const AGENT_DROP_IN: &str = "/etc/systemd/system/chronik-agent.service.d/ejected.conf";

/// A host that has passed the checks.
pub(crate) struct Ejection {
    /// `None` if an earlier run has switched the units. The files then belong to the operator.
    plan: Option<Plan>,
    _lock: Scratch,
}

struct Plan {
    process: EtcdProcess,
    /// The name in [`DIR`], the text and the mode.
    files: Vec<(&'static str, Zeroizing<String>, u32)>,
    drop_in: String,
    data_dir: PathBuf,
    summary: Vec<String>,
}

impl Ejection {
    /// Takes the lock, checks the host and plans the ejection, unless the host is already ejected. `may_start` is
    /// `--start`, which allows the ejection while `exec` has not started etcd.
    pub(crate) fn prepare(ca_file: &Path, may_start: bool) -> Result<Self, String> {
        if !rustix::process::geteuid().is_root() || UnitProperties::read("etcd").is_none() {
            return Err(
                "eject changes etcd.service: run it as root, on a systemd host that has this unit"
                    .into(),
            );
        }

        let lock = Scratch::lock()?;
        let is_ejected = Path::new(EJECTED).exists();
        let plan = if is_ejected {
            None
        } else {
            Some(Plan::new(ca_file, may_start)?)
        };
        Ok(Self { plan, _lock: lock })
    }

    /// Returns what the user must confirm, unless the host is already ejected.
    pub(crate) fn summary(&self) -> Option<&[String]> {
        self.plan.as_ref().map(|plan| &plan.summary[..])
    }

    /// Switches the units unless an earlier run has, stops the agent, and starts etcd if `exec` was still waiting.
    /// Returns the last line for the user. `warn` gets a message if other agents may not know of the ejection.
    pub(crate) fn apply(&self, warn: &mut dyn FnMut(String)) -> Result<&'static str, String> {
        if let Some(plan) = &self.plan {
            let had_agent = plan.switch()?;
            if let Some(warning) = describe_unaware_hosts(had_agent) {
                warn(warning);
            }
        }

        run("systemctl", &["daemon-reload"])?;
        stop_agent()?;

        let Ok(process) = EtcdProcess::find(&etcd_unit()?) else {
            return Ok("ejected, but etcd is not running; see `systemctl status etcd`");
        };
        if !process.is_running {
            // This `exec` would wait for the agent indefinitely.
            run("systemctl", &["restart", "--no-block", "etcd"])?;
            return Ok("ejected; etcd is starting");
        }

        // `exec` always adds arguments, so an etcd without any was started directly by the new drop-in.
        if process.arguments.is_empty() {
            Ok("ejected; etcd runs with its own settings")
        } else {
            Ok("ejected; now restart etcd on one host at a time, as in how-to/eject.md")
        }
    }
}

impl Plan {
    /// Checks etcd's unit and process, and prepares the files that replace what `exec` provides. Changes nothing.
    fn new(ca_file: &Path, may_start: bool) -> Result<Self, String> {
        let unit = etcd_unit()?;
        if unit.get("NeedDaemonReload") == "yes" {
            return Err("etcd.service has changed on disk: run `systemctl daemon-reload`".into());
        }
        unit_files::check(&unit)?;

        let process = EtcdProcess::find(&unit)?;
        let mut settings = PlainSettings::load(&process.arguments, &process.environment)?;
        if !process.is_running && !may_start {
            let message = "`exec` has not started etcd, and its data may be outdated: \
                           see why in `journalctl -u etcd`; \
                           if only the agent is at fault, add --start";
            return Err(message.into());
        }

        let program = process.locate()?;
        let effect_on_etcd = if process.is_running {
            "The running etcd is not restarted."
        } else {
            "etcd will start on its data."
        };
        let effect_on_agent = "The agent will stop: \
            this host gets no more repairs, backups, defragmentation or renewals.";
        let summary = vec![
            format!("etcd.service will run {program} directly, with its settings in {DIR}."),
            effect_on_etcd.into(),
            effect_on_agent.into(),
        ];
        let mut plan = Self {
            process,
            files: Vec::new(),
            drop_in: String::new(),
            data_dir: settings.data_dir()?,
            summary,
        };

        let tls_files = ["ca.crt", "server.crt", "server.key"].map(|name| format!("{DIR}/{name}"));
        // With automatic TLS, this points the settings at the new files. Otherwise it leaves them as they are.
        let has_auto_tls = settings.replace_auto_tls(tls_files, plan.process.is_running)?;
        if has_auto_tls {
            plan.add_certificates(ca_file, &settings)?;
        }

        // If etcd uses a configuration file, `file` has the settings, and the variables only name that file.
        let (variables, file) = settings.render(format!("{DIR}/etcd.yml"));
        let environment = unit_files::environment(&variables);
        let source = run("systemctl", &["cat", "etcd"])?;
        plan.drop_in = unit_files::etcd_drop_in(
            &unit,
            &source,
            &program,
            file.as_ref().unwrap_or(&environment),
        );

        plan.files.push(("etcd.env", environment.into(), 0o640));
        if let Some(text) = file {
            plan.files.push(("etcd.yml", text.into(), 0o640));
        }
        Ok(plan)
    }

    /// Adds certificates that last as long as the CA, and etcdctl's settings for them.
    fn add_certificates(&mut self, ca_file: &Path, settings: &PlainSettings) -> Result<(), String> {
        let authority = Authority::read(ca_file).map_err(|error| {
            format!("{error}; give the CA file or the secrets file with --ca-file")
        })?;
        let peer_addresses = settings.tls_addresses("initial-advertise-peer-urls");
        let peers: Vec<_> = peer_addresses.iter().map(|(host, _port)| *host).collect();
        let tls = TlsExport::new(&authority, &settings.data_dir()?, &peers, wall_time())?;

        let end = format_time(unix_seconds(tls.server.expires));
        self.summary.push(format!(
            "The new certificates expire with the CA, at {end}."
        ));
        if tls.has_retired_ca {
            let warning = "Warning: etcd will go on trusting a retired CA, \
                           because a voter that was running at its last start still used it. \
                           To prevent that, restart etcd here first, \
                           once every host has the current secrets.";
            self.summary.push(warning.into());
        } else if authority.certificates().len() > 1 {
            let warning = "Warning: etcd will go on trusting every CA in the file; \
                           if you are rotating it, finish that first.";
            self.summary.push(warning.into());
        }

        let etcdctl = etcdctl_environment(settings);
        self.files.extend([
            ("ca.crt", tls.trusted.into(), 0o644),
            ("chain.crt", tls.chain.into(), 0o644),
            ("issuer.pem", tls.issuer, 0o600),
            ("server.crt", tls.server.cert.into(), 0o644),
            ("server.key", tls.server.key, 0o640),
            ("root.crt", tls.root.cert.into(), 0o644),
            ("root.key", tls.root.key, 0o600),
            ("etcdctl.env", etcdctl.into(), 0o644),
        ]);
        Ok(())
    }

    /// Writes the files, stops the agent and switches etcd's unit. If that fails, a running agent is started again.
    /// Returns true if the agent was running.
    fn switch(&self) -> Result<bool, String> {
        run("groupadd", &["--system", "--force", GROUP])?;
        // New files inherit the group, including those of a renewal.
        run("install", &["-d", "-m", "2750", "-g", GROUP, DIR])?;
        for (name, text, mode) in &self.files {
            write(&format!("{DIR}/{name}"), text, *mode)?;
        }
        write(AGENT_DROP_IN, &unit_files::agent_drop_in(), 0o644)?;

        let agent_unit = UnitProperties::read(AGENT);
        let was_active = agent_unit.is_some_and(|unit| unit.get("ActiveState") == "active");
        // While this file exists, the stopping agent tells the other agents of the ejection.
        write(EJECTING, "", 0o644)?;
        let stopped = stop_agent();
        fs::remove_file(EJECTING).ok();

        let switched = stopped.and_then(|()| self.commit());
        if switched.is_err() && was_active {
            run("systemctl", &["start", "--no-block", AGENT]).ok();
        }
        switched.map(|()| was_active)
    }

    /// Marks the data as ejected and writes the drop-in, unless etcd's process has changed since the plan was made.
    fn commit(&self) -> Result<(), String> {
        // Until it stopped, the agent could begin a recovery or have the data moved aside.
        if EtcdProcess::find(&etcd_unit()?)? != self.process {
            return Err("etcd has just started or stopped".to_owned());
        }

        let marker = self.data_dir.join(EJECTED_FILE);
        write(&marker.to_string_lossy(), "", 0o644)?;
        write(EJECTED, &self.drop_in, 0o644)
    }
}

/// Returns the shell commands that point etcdctl at the local server, with root's certificate.
fn etcdctl_environment(settings: &PlainSettings) -> String {
    let addresses = settings.tls_addresses("listen-client-urls");
    let (host, port) = addresses.first().copied().unwrap_or_default();
    let host = match host.trim_matches(['[', ']']) {
        "0.0.0.0" | "::" => "127.0.0.1".to_owned(),
        ip if ip.contains(':') => format!("[{ip}]"),
        host => host.to_owned(),
    };

    format!(
        "export ETCDCTL_ENDPOINTS=https://{host}:{port}\nexport ETCDCTL_CACERT={DIR}/ca.crt\n\
         export ETCDCTL_CERT={DIR}/root.crt\nexport ETCDCTL_KEY={DIR}/root.key\n"
    )
}

/// Reads what the agent has recorded as it stopped.
fn describe_unaware_hosts(had_agent: bool) -> Option<String> {
    let recorded = ejected_members::load(Path::new(STATE)).unaware_hosts;
    let who = match recorded {
        Some(hosts) if had_agent && hosts.is_empty() => return None,
        Some(hosts) if had_agent => format!("the agents of {} have not stored", hosts.join(", ")),
        Some(_) | None => "the other agents may not know of".to_owned(),
    };
    Some(format!(
        "{who} this ejection, so before any recovery there, \
         run `systemctl disable --now etcd` on this host"
    ))
}

/// Keeps `setup` from reporting changes that would have no effect.
pub(super) fn check_not_ejected() -> Result<(), String> {
    if Path::new(EJECTED).exists() {
        return Err(
            "this host was ejected: see \"Return to the agents\" in how-to/eject.md".to_owned(),
        );
    }
    Ok(())
}

fn etcd_unit() -> Result<UnitProperties, String> {
    UnitProperties::read("etcd").ok_or_else(|| "systemd cannot load etcd.service".to_owned())
}

fn stop_agent() -> Result<(), String> {
    if UnitProperties::read(AGENT).is_some() {
        run("systemctl", &["stop", AGENT])?;
    }
    Ok(())
}

/// A new directory must survive a power failure too.
fn write(path: &str, text: &str, mode: u32) -> Result<(), String> {
    let dir = Path::new(path).with_file_name("");
    fs::create_dir_all(&dir)
        .and_then(|()| atomic_file::sync_dir(&dir.join("..")))
        .and_then(|()| atomic_file::replace(Path::new(path), text.as_bytes(), mode))
        .map_err(|error| format!("cannot write {path}: {error}"))
}
