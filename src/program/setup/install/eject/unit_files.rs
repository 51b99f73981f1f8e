//! Decides whether a drop-in can free etcd's unit from the agent, and renders the files. This does no I/O.

use std::{collections::BTreeMap, path::Path};

use chronik_os::systemd_unit::{EJECTED, UnitProperties};
use chronik_servers::PlainSettings;

use crate::setup::install::layout::{AGENT, API_GROUP, CA_GROUP};

pub(super) const DIR: &str = "/etc/etcd-plain";
/// Lets a dynamic user read the key. A systemd credential would need a restart for each renewal.
pub(super) const GROUP: &str = "etcd-plain";

/// Refuses what a drop-in cannot override, or would silently drop.
pub(super) fn check(unit: &UnitProperties) -> Result<(), String> {
    let start = unit.get("ExecStart");
    let Some((_, command)) = start.split_once(&format!("{AGENT} exec ")) else {
        return Err(format!(
            "the ExecStart of etcd.service is not `{AGENT} exec`: \
             take that out of any script by hand, and disable the agent"
        ));
    };

    // A drop-in replaces the whole command, and with it any wrapper around the agent or around etcd.
    let program = command
        .split(' ')
        .skip_while(|word| *word != "--")
        .nth(1)
        .unwrap_or_default();
    let first = start
        .split(' ')
        .find_map(|word| word.strip_prefix("path="))
        .unwrap_or_default();
    for (found, wanted) in [(first, AGENT), (program, "etcd")] {
        if !Path::new(found).ends_with(wanted) {
            return Err(format!(
                "etcd.service runs {found:?} in front of {wanted}: remove that from ExecStart"
            ));
        }
    }

    let mut properties = unit.all();
    if let Some((name, _)) =
        properties.find(|(name, value)| is_dependency(name) && value.contains(AGENT))
    {
        return Err(format!(
            "etcd.service names {AGENT} in {name}=: remove that setting"
        ));
    }

    // systemd applies drop-ins in the order of their file names.
    let is_later = |path: &&str| {
        Path::new(path).file_name() > Path::new(EJECTED).file_name()
            && path.contains("/etcd.service.d/")
    };
    match unit.get("DropInPaths").split(' ').find(is_later) {
        Some(path) => Err(format!(
            "{path} would override {EJECTED}: give it a name that sorts earlier"
        )),
        None => Ok(()),
    }
}

/// Returns true for the properties that tie a unit to another unit, or that run a command other than its main one.
fn is_dependency(property: &str) -> bool {
    let is_binding = matches!(
        property,
        "Requires" | "Requisite" | "BindsTo" | "PartOf" | "StopPropagatedFrom"
    );
    let is_main_command = matches!(property, "ExecStart" | "ExecStartEx");
    is_binding || (property.starts_with("Exec") && !is_main_command)
}

/// Returns the drop-in that makes etcd's unit run `program` directly, without the agent's groups and credentials.
/// `source` is the text of the unit with its drop-ins, and `settings` the text of etcd's new settings.
pub(super) fn etcd_drop_in(
    unit: &UnitProperties,
    source: &str,
    program: &str,
    settings: &str,
) -> String {
    let mut groups: Vec<_> = unit.get("SupplementaryGroups").split_whitespace().collect();
    groups.retain(|group| ![API_GROUP, CA_GROUP].contains(group));
    groups.push(GROUP);

    // The forbidden variables are those that could start another cluster: discovery and `force-new-cluster`.
    let mut text = format!(
        "# Written by {AGENT} eject. The settings are in {DIR}/etcd.env.\n\
         [Unit]\nDescription=etcd\n\n[Service]\n\
         ExecStart=\nExecStart={}\n\
         EnvironmentFile={DIR}/etcd.env\n\
         UnsetEnvironment={}\n\
         SupplementaryGroups=\nSupplementaryGroups={}\n\
         # etcd is ready only once it has a quorum and the cluster's data.\nTimeoutStartSec=1h\n",
        program.replace('%', "%%"),
        PlainSettings::forbidden_variables().join(" "),
        groups.join(" "),
    );

    // The agent's credentials are dropped unless the new settings refer to them, because the unit would fail once the
    // source of one is deleted. A drop-in can only reset the whole list, so the others are listed again.
    let is_unused = |credential: &&str| {
        let (id, path) = credential.split_once(':').unwrap_or_default();
        path.contains(AGENT) && !settings.contains(&format!("etcd.service/{id}"))
    };
    let (unused, kept): (Vec<_>, Vec<_>) =
        loaded_credentials(source).into_iter().partition(is_unused);
    if !unused.is_empty() {
        text += "LoadCredential=\n";
        for credential in kept {
            text += &format!("LoadCredential={credential}\n");
        }
    }
    text
}

/// Returns the values of `LoadCredential=` that are in effect. An empty one resets the list.
fn loaded_credentials(source: &str) -> Vec<&str> {
    let mut credentials = Vec::new();
    for line in source.lines() {
        match line.trim().strip_prefix("LoadCredential=") {
            Some("") => credentials.clear(),
            Some(credential) => credentials.push(credential),
            None => {}
        }
    }
    credentials
}

/// Disabling the agent would not do, because etcd's unit wants it, and a drop-in cannot remove a dependency.
pub(super) fn agent_drop_in() -> String {
    format!("# Written by {AGENT} eject.\n[Unit]\nConditionPathExists=!{EJECTED}\n")
}

/// Returns the text of the unit's `EnvironmentFile`.
pub(super) fn environment(variables: &BTreeMap<String, String>) -> String {
    let mut text = String::from(
        "# These override the unit's variables. Keep the initial cluster `existing` and \
         without peers, so that etcd does not start without its data.\n",
    );

    for (name, value) in variables {
        // The backslash comes first, so that those added for the others are not escaped again.
        let mut escaped = value.clone();
        for special in ['\\', '"', '$', '`'] {
            escaped = escaped.replace(special, &format!("\\{special}"));
        }
        text += &format!("{name}=\"{escaped}\"\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use chronik_os::environment_file::EnvironmentFile;

    use super::*;

    const START: &str = "ExecStart={ path=/usr/bin/chronik-agent ; argv[]=/usr/bin/chronik-agent exec -- /usr/bin/etcd ; pid=0 }";

    #[test]
    fn unit_that_would_still_need_the_agent_is_refused() {
        assert_eq!(
            check(&UnitProperties(format!(
                "{START}\nWants=chronik-agent.service"
            ))),
            Ok(())
        );
        for (unit, expected) in [
            (
                START.replace("chronik-agent exec", "script"),
                "is not `chronik-agent exec`",
            ),
            (
                START.replace("-- ", "-- nice "),
                "\"nice\" in front of etcd",
            ),
            (
                START.replace("path=/usr/bin/chronik-agent", "path=/bin/sh"),
                "\"/bin/sh\" in front of",
            ),
            (
                format!("{START}\nRequires=a.mount chronik-agent.service"),
                "in Requires=",
            ),
            (
                format!("{START}\nExecStartPre=true\nExecStartPre=chronik-agent wait"),
                "in ExecStartPre=",
            ),
            (
                format!("{START}\nDropInPaths=/run/etcd.service.d/zzz.conf"),
                "zzz.conf would override",
            ),
        ] {
            let error = check(&UnitProperties(unit)).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn only_the_agents_groups_and_credentials_are_dropped() {
        let unit =
            UnitProperties("SupplementaryGroups=chronik-agent-api ssl chronik-agent-ca".to_owned());
        let lines = |all: &[&str]| {
            Vec::from_iter(all.iter().map(|it| format!("LoadCredential={it}\n"))).concat()
        };
        let source = lines(&[
            "old:/a",
            "",
            "token:/etc/chronik-agent/token",
            "own:/b",
            "key:/etc/chronik-agent/c",
        ]);
        let text = etcd_drop_in(
            &unit,
            &source,
            "/bin/etcd",
            "/run/credentials/etcd.service/key",
        );
        assert!(
            text.contains("\nSupplementaryGroups=ssl etcd-plain\n"),
            "{text}"
        );
        assert!(
            text.ends_with(&lines(&["", "own:/b", "key:/etc/chronik-agent/c"])),
            "{text}"
        );
    }

    #[test]
    fn values_survive_the_environment_file() {
        let variables = [("ETCD_NAME".to_owned(), " a\\\"b' $c `d` %h\n#".to_owned())].into();
        let file = EnvironmentFile::parse(environment(&variables).as_bytes());
        assert_eq!(file.variables, variables);
    }
}
