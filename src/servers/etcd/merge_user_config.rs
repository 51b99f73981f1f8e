//! etcd's effective configuration. A configuration file disables all flags and variables. Without one, the last flag
//! wins, and etcd exits if a variable names the same setting as a flag (`etcdmain/config.go`, `pkg/flags`).

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use super::{auto_tls, yaml::EtcdYamlDocument};
use crate::servers::{
    client::tls::TlsFiles,
    driver::ServerDataDirs,
    launch::{
        built_in_template::Directories,
        config_file::{RenderedConfigFile, read},
        config_merge::ConfigMergeContext,
        error::ExecError,
        setting_origin::{Setting, config_error, is_loopback, resolve, split_address},
        template::TemplateRenderer,
        wrapped_command::ServerCommandLine,
    },
};

/// The name of the merged copy of the user's configuration file, which is written to the data directory.
pub(super) const MERGED_FILE_NAME: &str = ".chronik-etcd.yml";
/// Other ways to find the initial members, which etcd rejects together with `initial-cluster`.
pub(super) const DISCOVERY_KEYS: &[&str] = &[
    "discovery",
    "discovery-srv",
    "discovery-endpoints",
    "discovery-token",
    "discovery-config",
];
const PEER_ENDPOINT_EXPR: &str = "endpoint(node, 'etcd-peer', 'peer')";

/// The settings that etcd would use without `exec`.
struct EtcdSettings {
    launch: ServerCommandLine,
    file: Option<(Setting, EtcdYamlDocument)>,
}

impl EtcdSettings {
    fn load(launch: &ServerCommandLine, pending: &[RenderedConfigFile]) -> Result<Self, ExecError> {
        let flag = launch
            .flag(&["config-file"])
            .filter(|flag| !flag.value.is_empty());
        let named = flag.or_else(|| launch.variable("ETCD_CONFIG_FILE"));
        let load = |named: Setting| {
            let document = EtcdYamlDocument::parse(&read(Path::new(&named.value), pending)?)
                .map_err(|error| {
                    config_error(
                        format!("{named}, which is not valid YAML for etcd ({error})"),
                        "correct the file",
                    )
                })?;
            Ok::<_, ExecError>((named, document))
        };
        let readable =
            named.filter(|named| named.is_literal() && !has_inaccessible_config_file(launch));
        Ok(Self {
            launch: launch.clone(),
            file: readable.map(load).transpose()?,
        })
    }

    fn get(&self, key: &str) -> Option<Setting> {
        if let Some((file, document)) = &self.file {
            return Some(Setting::in_file(
                Path::new(&file.value),
                key,
                document.get(key)?,
            ));
        }
        let setting = self
            .launch
            .flag(&[key])
            .or_else(|| self.launch.variable(&env_variable_name(key)));
        setting.filter(|setting| !setting.value.is_empty())
    }

    fn path(&self, key: &str) -> Option<PathBuf> {
        self.get(key).and_then(Setting::into_path)
    }

    /// Returns the URL scheme of the peer listener, preferring the listener on the advertised port.
    fn peer_scheme(&self, renderer: &TemplateRenderer) -> Option<String> {
        let port = renderer
            .render(
                "the peer endpoint",
                &format!("{{{{ port({PEER_ENDPOINT_EXPR}) }}}}"),
            )
            .ok()?;
        self.listener_scheme(&port)
    }

    fn listener_scheme(&self, port: &str) -> Option<String> {
        let listen = self.get("listen-peer-urls")?;
        Some(
            urls(&listen.value)
                .min_by_key(|url| url.port != port)?
                .scheme
                .to_owned(),
        )
    }

    fn enabled(&self, key: &str) -> Option<Setting> {
        self.get(key).filter(|it| {
            !["false", "f", "0", "no", "n", "off"].contains(&&*it.value.to_lowercase())
        })
    }
}

/// Returns the data and log directories that etcd would use.
pub(super) fn read_directories(
    launch: &ServerCommandLine,
    pending: &[RenderedConfigFile],
) -> Result<Directories, ExecError> {
    let settings = EtcdSettings::load(launch, pending)?;
    Ok(Directories {
        data: settings.get("data-dir"),
        log: settings.get("wal-dir"),
    })
}

/// Returns the URL scheme of etcd's peer listener, preferring the one on `port`.
pub(super) fn listener_scheme(launch: &ServerCommandLine, port: &str) -> Option<String> {
    EtcdSettings::load(launch, &[]).ok()?.listener_scheme(port)
}

/// Returns the files with which etcd connects to its peers.
pub(super) fn peer_tls_files(launch: &ServerCommandLine) -> Option<TlsFiles> {
    let settings = EtcdSettings::load(launch, &[]).ok()?;
    let path = |key: &str| match &settings.file {
        Some((_, document)) => document
            .get_nested("peer-transport-security", key)
            .map(PathBuf::from),
        None => settings.path(&format!("peer-{key}")),
    };
    let own = |key: &str| path(&format!("client-{key}")).or_else(|| path(key));
    Some(TlsFiles {
        ca: path("trusted-ca-file"),
        cert: Some(own("cert-file")?),
        key: own("key-file"),
        secret: None,
    })
}

/// Returns true if etcd's visible settings have client TLS, but take no user from client certificates.
pub(super) fn ignores_certificate_names(launch: &ServerCommandLine) -> bool {
    // A configuration file has this setting in a nested mapping, which is not read.
    EtcdSettings::load(launch, &[]).is_ok_and(|settings| {
        settings.file.is_none()
            && settings.get("cert-file").is_some()
            && settings.enabled("client-cert-auth").is_none()
    })
}

/// Sets the default of the template variable `scheme` to `http` or `https`, whichever etcd's `listen-peer-urls` setting
/// uses.
pub(super) fn set_default_scheme(
    launch: &ServerCommandLine,
    pending: &[RenderedConfigFile],
    renderer: &mut TemplateRenderer,
) -> Result<(), ExecError> {
    if let Some(scheme) = EtcdSettings::load(launch, pending)?.peer_scheme(renderer) {
        renderer.set_default("scheme", &scheme);
    }
    Ok(())
}

/// Passes the cluster settings rendered from the template to etcd, after checking them against the user's own settings.
/// They are added as command-line flags or, if etcd uses a configuration file, merged into a copy of that file.
pub(super) fn configure(context: &mut ConfigMergeContext<'_>) -> Result<(), ExecError> {
    apply_auto_tls(context)?;
    let settings = EtcdSettings::load(context.launch, context.files)?;
    check_wrapper(context, &settings)?;
    check_membership(context, &settings)?;
    check_peer_scheme(context, &settings)?;
    *context.warning = loopback_peer_listener(context, &settings);
    let mut flags: Vec<String> = context.text.lines().map(str::to_owned).collect();
    flags.extend(
        missing_data_dir(context, &settings)?.map(|dir| format!("--data-dir={}", dir.display())),
    );
    flags.extend(
        missing_client_url(context, &settings).map(|url| format!("--advertise-client-urls={url}")),
    );
    for (key, value) in flags.iter().map(|flag| split_flag(flag)) {
        if let Some(own) = settings
            .get(key)
            .filter(|own| Some(own.value.as_str()) != value)
        {
            context.note_replaced(&own);
        }
    }
    if let Some((named, document)) = settings.file {
        return merge(context, &named, document, &flags);
    }
    for key in DISCOVERY_KEYS {
        context.launch.unset(&env_variable_name(key));
        context.launch.remove_flag(key);
        // A flag inside a script can only be cleared, which etcd does not accept for `discovery-endpoints`.
        flags.extend(context.launch.flag(&[key]).map(|_| format!("--{key}=")));
    }
    append_flags(context.launch, flags);
    Ok(())
}

fn append_flags(launch: &mut ServerCommandLine, flags: Vec<String>) {
    for flag in flags {
        launch.unset(&env_variable_name(split_flag(&flag).0));
        launch.append(flag);
    }
}

fn apply_auto_tls(context: &mut ConfigMergeContext<'_>) -> Result<(), ExecError> {
    let Some(tls) = context.renderer.object("auto_tls") else {
        return Ok(());
    };
    let settings = EtcdSettings {
        launch: context.launch.clone(),
        file: None,
    };
    let is_hidden = !context.launch.is_direct() && settings.get("listen-client-urls").is_none();
    if is_hidden || has_inaccessible_config_file(context.launch) {
        return Err(config_error(
            "the agent has --tls-ca-file, but a script or container hides etcd's listen URLs",
            "give them to the command that `exec` runs, as flags or variables",
        ));
    }
    context.launch.require_forwarding("peer-cert-allowed-cn")?;
    let flags = auto_tls::flags(|key| settings.get(key), tls, &context.evaluate("scheme")?)?;
    // The process list must not show plain URLs that are no longer in effect.
    for (key, _) in flags
        .iter()
        .map(|flag| split_flag(flag))
        .filter(|(key, _)| key.ends_with("-urls"))
    {
        context.launch.remove_flag(key);
    }
    append_flags(context.launch, flags);
    Ok(())
}

fn merge(
    context: &mut ConfigMergeContext<'_>,
    named: &Setting,
    mut document: EtcdYamlDocument,
    flags: &[String],
) -> Result<(), ExecError> {
    let no_data_dir = || {
        config_error(
            format!(
                "{named}; the cluster settings go into a copy of that file in the data directory, but no data \
                 directory is known"
            ),
            "add --attest DIR",
        )
    };
    let path = resolve(&context.reported_dir.ok_or_else(no_data_dir)?.dir).join(MERGED_FILE_NAME);
    DISCOVERY_KEYS.iter().for_each(|key| document.remove(key));
    flags
        .iter()
        .map(|flag| split_flag(flag))
        .for_each(|(key, value)| document.set(key, value));
    for word in context
        .launch
        .arguments()
        .iter()
        .filter(|word| word.starts_with('-'))
    {
        let (key, _) = split_flag(word);
        if key != "config-file" {
            context.notes.push(format!(
                "etcd ignores --{key} because {named}; move the setting into that file"
            ));
        }
    }
    if named.origin.starts_with('-') {
        context.launch.replace_path(&named.value, &path)?;
    } else {
        context
            .launch
            .append(format!("--config-file={}", path.display()));
    }
    context
        .files
        .push(RenderedConfigFile::private(path, document.render()));
    Ok(())
}

/// Returns true if etcd is given a configuration file that `exec` cannot read or replace.
fn has_inaccessible_config_file(launch: &ServerCommandLine) -> bool {
    let names_file =
        |text: &str| text.contains("-config-file") || text.contains("ETCD_CONFIG_FILE=");
    launch.script().is_some_and(|script| names_file(&script))
        || launch.is_in_container()
            && launch
                .argv
                .iter()
                .any(|word| names_file(&word.to_string_lossy()))
}

fn check_wrapper(
    context: &ConfigMergeContext<'_>,
    settings: &EtcdSettings,
) -> Result<(), ExecError> {
    // A member with data reads the membership from its data directory, so it does not need the flags.
    if context.has_data && !context.renderer.is_recovering() {
        return Ok(());
    }
    let named = settings
        .get("config-file")
        .filter(|_| settings.file.is_none());
    if has_inaccessible_config_file(context.launch) || named.is_some() {
        return Err(config_error(
            "--config-file or ETCD_CONFIG_FILE is set or expanded in a script or container, so etcd would ignore the cluster settings",
            "give --config-file directly to the command that `exec` runs, on the same file system",
        ));
    }
    // A script may fill in the flags itself, from `{{ }}` in its text or its variables.
    let cluster_id = context.evaluate("cluster_id")?;
    let has_id = context
        .launch
        .env
        .values()
        .any(|value| *value == *cluster_id);
    let substitute = if has_id {
        "initial-cluster-token"
    } else {
        &cluster_id
    };
    context
        .launch
        .require_forwarding(if context.renderer.is_recovering() {
            "force-new-cluster"
        } else {
            substitute
        })
}

fn check_membership(
    context: &ConfigMergeContext<'_>,
    settings: &EtcdSettings,
) -> Result<(), ExecError> {
    let members = rendered_flag_value(context, "initial-cluster");
    if let Some(force) = settings
        .enabled("force-new-cluster")
        .filter(|_| members.contains(',') && !context.renderer.is_recovering())
    {
        let cause = format!(
            "{force}, so etcd would drop the other members and run as a separate one-member cluster"
        );
        return Err(config_error(
            cause,
            "remove the setting; if the majority is lost, use `chronik-agent voters recover`",
        ));
    }
    if let Some(proxy) = settings.enabled("proxy") {
        return Err(proxy.overrides_membership());
    }
    if context.has_data {
        return Ok(());
    }
    if let Some(discovery) = DISCOVERY_KEYS.iter().find_map(|key| settings.get(key)) {
        return Err(discovery.overrides_membership());
    }
    // Flags are overridden by the appended ones. A file or variable that describes another cluster suggests that one
    // exists.
    let own = |key| settings.get(key).filter(|own| !own.origin.starts_with('-'));
    let remote = |list| {
        urls(list)
            .filter(|url| !is_loopback(url.host))
            .collect::<BTreeSet<_>>()
    };
    let listed = own("initial-cluster");
    let others = listed
        .as_ref()
        .filter(|own| !remote(&own.value).is_subset(&remote(members)));
    match own("initial-cluster-state")
        .as_ref()
        .filter(|own| own.value == "existing")
        .or(others)
    {
        Some(own) if rendered_flag_value(context, "initial-cluster-state") == "new" => {
            Err(config_error(
                format!(
                    "{own}, which refers to another cluster, but the agents decided to bootstrap a new cluster of {members}"
                ),
                "remove the setting, or take over an existing cluster with `chronik-agent bootstrap adopt`",
            ))
        }
        _ => Ok(()),
    }
}

/// Refuses to start etcd if its peer listener uses a different URL scheme (`http` or `https`) from the one that the
/// other members use to reach it.
///
/// The mistake would otherwise go unnoticed. One such member still works over its outgoing connections, so health
/// checks pass and a rolling restart continues until quorum is lost.
fn check_peer_scheme(
    context: &ConfigMergeContext<'_>,
    settings: &EtcdSettings,
) -> Result<(), ExecError> {
    let advertised = rendered_flag_value(context, "initial-advertise-peer-urls");
    if let Some(scheme) = context
        .renderer
        .running("peer_scheme")
        .filter(|_| !context.has_data)
        && urls(advertised).any(|url| url.scheme != scheme)
    {
        let cause = format!(
            "the adopted cluster has {scheme} peer URLs, but this member would have {advertised}"
        );
        return Err(config_error(
            cause,
            &format!("use {scheme} in listen-peer-urls"),
        ));
    }
    let (Some(listen), Some(own)) = (settings.get("listen-peer-urls"), urls(advertised).next())
    else {
        return Ok(());
    };
    // A listener on another address may be behind a proxy that terminates TLS.
    let conflict = |url: Url<'_>| {
        let is_same_host = |host: &str| host == url.host || !is_loopback(host);
        let same: Vec<_> = urls(&listen.value)
            .filter(|it| it.port == url.port && is_same_host(it.host))
            .collect();
        same.first()
            .map(|it| it.scheme)
            .filter(|_| same.iter().all(|it| it.scheme != url.scheme))
    };
    if !context.has_data && conflict(own).is_some() {
        return Err(config_error(
            format!("{listen}, but --set scheme is {}", own.scheme),
            "remove --set scheme",
        ));
    }
    let is_exempt = !rendered_flag_value(context, "initial-cluster").contains(',')
        || context.evaluate("peer_url_updated | default")? == "true";
    let dir = settings
        .path("data-dir")
        .filter(|_| !context.launch.is_in_container());
    let dir = dir.or_else(|| context.reported_dir.map(|attested| attested.dir.clone()));
    let Some(dir) = dir.filter(|_| context.has_data && !is_exempt) else {
        return Ok(());
    };
    let dirs = ServerDataDirs {
        dir,
        log_dir: settings.path("wal-dir"),
    };
    let Some((id, registered)) = dirs.etcd_peer_urls()? else {
        return Ok(());
    };
    let registered = registered.join(",");
    let changed = urls(&registered)
        .map(|url| Some(format!("{}://{}:{}", conflict(url)?, url.host, url.port)));
    let Some(changed) = changed
        .collect::<Option<Vec<_>>>()
        .filter(|urls| !urls.is_empty())
    else {
        return Ok(());
    };
    let fix = format!(
        "start it with its previous settings, run `etcdctl member update {id:x} --peer-urls={}`, then change the scheme \
         (if the peer URL was already updated while this member was stopped, add --set peer_url_updated=true)",
        changed.join(",")
    );
    Err(config_error(
        format!(
            "{listen}, but the other members connect to {registered}, which has a different scheme"
        ),
        &fix,
    ))
}

/// Describes a peer listener that the other members cannot reach. It is not refused, because a proxy may forward to it.
fn loopback_peer_listener(
    context: &ConfigMergeContext<'_>,
    settings: &EtcdSettings,
) -> Option<String> {
    let Url { scheme, host, port } =
        urls(rendered_flag_value(context, "initial-advertise-peer-urls")).next()?;
    let is_local = match settings.get("listen-peer-urls") {
        Some(listen) => listen.is_literal() && urls(&listen.value).all(|url| is_loopback(url.host)),
        // etcd's default is http://localhost:2380.
        None => settings.file.is_some() || context.launch.is_direct(),
    };
    let has_peers = rendered_flag_value(context, "initial-cluster").contains(',');
    (is_local && has_peers && !is_loopback(host)).then(|| {
        format!(
            "etcd listens for peers only on loopback, but the other members connect to {host}:{port}: set \
             listen-peer-urls to {scheme}://0.0.0.0:{port}"
        )
    })
}

/// Returns the directory to pass to etcd as `--data-dir`, or `None` if no flag should be added, as when etcd's own
/// settings name one. Fails if etcd would use a different directory from the one that `exec` reports to the agent.
fn missing_data_dir(
    context: &ConfigMergeContext<'_>,
    settings: &EtcdSettings,
) -> Result<Option<PathBuf>, ExecError> {
    if let Some(dir) = settings.get("data-dir") {
        return context.check_data_dir(&dir).map(|()| None);
    }
    if settings.file.is_none() && !context.launch.is_direct() {
        return Ok(None);
    }
    // etcd defaults to NAME.etcd in the working directory. Data there must not be left behind.
    let own = settings
        .get("name")
        .map_or_else(|| "default".to_owned(), |name| name.value);
    let defaults = [rendered_flag_value(context, "name"), &own].map(|name| format!("{name}.etcd"));
    let Some(value) = defaults.into_iter().find(|dir| Path::new(dir).is_dir()) else {
        return Ok(context.reported_dir.map(|attested| attested.dir.clone()));
    };
    let default = Setting {
        origin: "etcd's default data-dir".to_owned(),
        value,
    };
    context
        .check_data_dir(&default)
        .map(|()| Some(default.value.into()))
}

/// Returns the client URL to advertise, if etcd accepts remote clients but has no advertised URL configured.
fn missing_client_url(context: &ConfigMergeContext<'_>, settings: &EtcdSettings) -> Option<String> {
    let is_in_script = |script: String| {
        script
            .to_lowercase()
            .replace('_', "-")
            .contains("advertise-client-urls")
    };
    if settings.get("advertise-client-urls").is_some()
        || context.launch.script().is_some_and(is_in_script)
    {
        return None;
    }
    let endpoint = context
        .evaluate("endpoint(node, 'etcd-client', 'client')")
        .ok()?;
    let listen = settings.get("listen-client-urls")?;
    let remote = urls(&listen.value).filter(|url| !is_loopback(url.host));
    let url = remote.min_by_key(|url| url.port != split_address(&endpoint).1)?;
    Some(format!("{}://{endpoint}", url.scheme))
}

/// Returns the value that the rendered template assigns to the flag `key`.
fn rendered_flag_value<'a>(context: &'a ConfigMergeContext<'_>, key: &str) -> &'a str {
    context
        .text
        .lines()
        .map(split_flag)
        .find_map(|(name, value)| value.filter(|_| name == key))
        .unwrap_or_default()
}

pub(super) fn split_flag(flag: &str) -> (&str, Option<&str>) {
    let flag = flag.trim_start_matches('-');
    flag.split_once('=')
        .map_or((flag, None), |(key, value)| (key, Some(value)))
}

pub(super) fn env_variable_name(key: &str) -> String {
    format!("ETCD_{}", key.to_uppercase().replace('-', "_"))
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Url<'a> {
    scheme: &'static str,
    host: &'a str,
    port: &'a str,
}

/// Parses the HTTP and HTTPS URLs in a list of the form `[NAME=]URL,...`.
fn urls(list: &str) -> impl Iterator<Item = Url<'_>> {
    list.split(',').filter_map(|item| {
        let (scheme, address) = item.rsplit('=').next()?.trim().split_once("://")?;
        let scheme = ["http", "https"]
            .into_iter()
            .find(|known| known.eq_ignore_ascii_case(scheme))?;
        let (host, port) = split_address(address);
        Some(Url { scheme, host, port })
    })
}
