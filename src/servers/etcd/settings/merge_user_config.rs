//! etcd's effective configuration. A configuration file disables all flags and variables. Without one, the last flag
//! wins, and etcd exits if a variable names the same setting as a flag (`etcdmain/config.go`, `pkg/flags`).

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use crate::{
    client::tls::TlsFiles,
    driver::ServerDataDirs,
    etcd::{security::auto_tls, settings::yaml::EtcdYamlDocument},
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
pub(crate) const MERGED_FILE_NAME: &str = ".chronik-etcd.yml";
/// Other ways to find the initial members, which etcd rejects together with `initial-cluster`.
pub(crate) const DISCOVERY_KEYS: &[&str] = &[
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
    /// The flag or variable that names etcd's configuration file, and the content of that file.
    file: Option<(Setting, EtcdYamlDocument)>,
}

impl EtcdSettings {
    /// Reads the settings of `launch`, including its configuration file, which may be one of the `pending` files that
    /// are not written yet. The file is left unread if its path has yet to be expanded, or a script or container hides
    /// it.
    fn load(launch: &ServerCommandLine, pending: &[RenderedConfigFile]) -> Result<Self, ExecError> {
        let file_setting = launch
            .flag(&["config-file"])
            .filter(|flag| !flag.value.is_empty())
            .or_else(|| launch.variable("ETCD_CONFIG_FILE"));

        let mut file = None;
        if let Some(named) = file_setting
            && named.is_literal()
            && !has_inaccessible_config_file(launch)
        {
            let text = read(Path::new(&named.value), pending)?;
            let document = EtcdYamlDocument::parse(&text).map_err(|error| {
                let cause = format!("{named}, which is not valid YAML for etcd ({error})");
                config_error(cause, "correct the file")
            })?;
            file = Some((named, document));
        }

        Ok(Self {
            launch: launch.clone(),
            file,
        })
    }

    fn get(&self, key: &str) -> Option<Setting> {
        if let Some((file, document)) = &self.file {
            let value = document.get(key)?;
            return Some(Setting::in_file(Path::new(&file.value), key, value));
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
        let listeners: Vec<_> = urls(&listen.value).collect();
        scheme_preferring_port(&listeners, port).map(str::to_owned)
    }

    /// Returns a setting unless its value means false.
    fn enabled(&self, key: &str) -> Option<Setting> {
        let setting = self.get(key)?;
        let value = setting.value.to_lowercase();
        if ["false", "f", "0", "no", "n", "off"].contains(&value.as_str()) {
            return None;
        }
        Some(setting)
    }
}

/// Returns the data and log directories that etcd would use.
pub(crate) fn read_directories(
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
pub(crate) fn listener_scheme(launch: &ServerCommandLine, port: &str) -> Option<String> {
    EtcdSettings::load(launch, &[]).ok()?.listener_scheme(port)
}

/// Returns the files with which etcd connects to its peers, or `None` if its settings cannot be read or name no peer
/// certificate.
pub(crate) fn peer_tls_files(launch: &ServerCommandLine) -> Option<TlsFiles> {
    let settings = EtcdSettings::load(launch, &[]).ok()?;
    let path = |key: &str| match &settings.file {
        Some((_, document)) => document
            .get_nested("peer-transport-security", key)
            .map(PathBuf::from),
        None => settings.path(&format!("peer-{key}")),
    };

    // etcd can have a separate certificate for its outgoing connections.
    let ca = path("trusted-ca-file");
    let cert = path("client-cert-file").or_else(|| path("cert-file"))?;
    let key = path("client-key-file").or_else(|| path("key-file"));
    Some(TlsFiles {
        ca,
        cert: Some(cert),
        key,
        secret: None,
    })
}

/// Returns true if etcd's visible settings have client TLS, but take no user from client certificates.
pub(crate) fn ignores_certificate_names(launch: &ServerCommandLine) -> bool {
    // A configuration file has this setting in a nested mapping, which is not read.
    EtcdSettings::load(launch, &[]).is_ok_and(|settings| {
        settings.file.is_none()
            && settings.get("cert-file").is_some()
            && settings.enabled("client-cert-auth").is_none()
    })
}

/// Sets the default of the template variable `scheme` to `http` or `https`, whichever etcd's `listen-peer-urls` setting
/// uses.
pub(crate) fn set_default_scheme(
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
pub(crate) fn configure(context: &mut ConfigMergeContext<'_>) -> Result<(), ExecError> {
    apply_auto_tls(context)?;

    let settings = EtcdSettings::load(context.launch, context.files)?;
    check_wrapper(context, &settings)?;
    check_membership(context, &settings)?;
    check_peer_scheme(context, &settings)?;
    // `status` shows this warning if the server then does not respond.
    *context.warning = loopback_peer_listener(context, &settings);

    let mut flags: Vec<String> = context.text.lines().map(str::to_owned).collect();
    if let Some(dir) = missing_data_dir(context, &settings)? {
        flags.push(format!("--data-dir={}", dir.display()));
    }
    if let Some(url) = missing_client_url(context, &settings) {
        flags.push(format!("--advertise-client-urls={url}"));
    }

    for flag in &flags {
        let (key, value) = split_flag(flag);
        if let Some(user_setting) = settings.get(key)
            && Some(user_setting.value.as_str()) != value
        {
            context.note_replaced(&user_setting);
        }
    }

    if let Some((named, document)) = settings.file {
        return merge(context, &named, document, &flags);
    }

    // etcd rejects the discovery settings together with `initial-cluster`. Only a member with data can still have them
    // here.
    for key in DISCOVERY_KEYS {
        context.launch.unset(&env_variable_name(key));
        context.launch.remove_flag(key);
        // A flag inside a script cannot be removed, so it is overridden with an empty value. This is only a last
        // resort, because etcd refuses an empty `discovery-endpoints`.
        if context.launch.flag(&[key]).is_some() {
            flags.push(format!("--{key}="));
        }
    }
    append_flags(context.launch, flags);
    Ok(())
}

fn append_flags(launch: &mut ServerCommandLine, flags: Vec<String>) {
    for flag in flags {
        // etcd exits if a variable names the same setting as a flag.
        let (key, _) = split_flag(&flag);
        launch.unset(&env_variable_name(key));
        launch.append(flag);
    }
}

/// If the agent manages TLS, adds the flags that give etcd its certificates and convert its URLs. Fails if a script or
/// container hides the URLs, or the user's settings conflict with automatic TLS.
fn apply_auto_tls(context: &mut ConfigMergeContext<'_>) -> Result<(), ExecError> {
    let Some(tls) = context.renderer.object("auto_tls") else {
        return Ok(());
    };
    // No configuration file is read: `auto_tls::flags` refuses one, because etcd would then ignore the flags.
    let settings = EtcdSettings {
        launch: context.launch.clone(),
        file: None,
    };

    let are_urls_hidden =
        !context.launch.is_direct() && settings.get("listen-client-urls").is_none();
    if are_urls_hidden || has_inaccessible_config_file(context.launch) {
        return Err(config_error(
            "the agent has --tls-ca-file, but a script or container hides etcd's listen URLs",
            "give them to the command that `exec` runs, as flags or variables",
        ));
    }
    // This fails for a script that would drop the appended flags, unless it sets the named flag itself.
    context.launch.require_forwarding("peer-cert-allowed-cn")?;

    let peer_scheme = context.evaluate("scheme")?;
    let flags = auto_tls::flags(|key| settings.get(key), tls, &peer_scheme)?;

    // The process list must not show plain URLs that are no longer in effect.
    for flag in &flags {
        let (key, _) = split_flag(flag);
        if key.ends_with("-urls") {
            context.launch.remove_flag(key);
        }
    }
    append_flags(context.launch, flags);
    Ok(())
}

/// Makes etcd use a copy of the configuration file `named`, whose content is `document`, with `flags` merged into it.
fn merge(
    context: &mut ConfigMergeContext<'_>,
    named: &Setting,
    mut document: EtcdYamlDocument,
    flags: &[String],
) -> Result<(), ExecError> {
    let Some(reported_dir) = context.reported_dir else {
        let cause = format!(
            "{named}; the cluster settings go into a copy of that file in the data directory, but \
             no data directory is known"
        );
        return Err(config_error(cause, "add --attest DIR"));
    };
    let path = resolve(&reported_dir.dir).join(MERGED_FILE_NAME);

    for key in DISCOVERY_KEYS {
        document.remove(key);
    }
    for flag in flags {
        let (key, value) = split_flag(flag);
        document.set(key, value);
    }

    // With a configuration file, etcd ignores all other flags, so the user gets a note about each.
    for word in context.launch.arguments() {
        let (key, _) = split_flag(&word);
        if word.starts_with('-') && key != "config-file" {
            context.notes.push(format!(
                "etcd ignores --{key} because {named}; move the setting into that file"
            ));
        }
    }

    // An appended flag takes precedence over `ETCD_CONFIG_FILE`. The copy is only queued here, and is written later.
    if is_from_flag(named) {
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

fn is_from_flag(setting: &Setting) -> bool {
    setting.origin.starts_with('-')
}

/// Returns true if etcd is given a configuration file that `exec` cannot read or replace, because a script or a
/// container's command line names it.
fn has_inaccessible_config_file(launch: &ServerCommandLine) -> bool {
    let names_file =
        |text: &str| text.contains("-config-file") || text.contains("ETCD_CONFIG_FILE=");
    if launch.script().is_some_and(|script| names_file(&script)) {
        return true;
    }

    launch.is_in_container()
        && launch
            .argv
            .iter()
            .any(|word| names_file(&word.to_string_lossy()))
}

/// Fails if a script or container would keep the cluster settings from reaching etcd.
fn check_wrapper(
    context: &ConfigMergeContext<'_>,
    settings: &EtcdSettings,
) -> Result<(), ExecError> {
    // A member with data reads the membership from its data directory, so it needs the flags only for a recovery.
    if context.has_data && !context.renderer.is_recovering() {
        return Ok(());
    }

    let has_unread_file = settings.get("config-file").is_some() && settings.file.is_none();
    if has_inaccessible_config_file(context.launch) || has_unread_file {
        return Err(config_error(
            "--config-file or ETCD_CONFIG_FILE is set or expanded in a script or container, so \
             etcd would ignore the cluster settings",
            "give --config-file directly to the command that `exec` runs, on the same file system",
        ));
    }

    // A script that does not forward its arguments may fill in the flags itself, from `{{ }}` in its text or its
    // variables. `substitute` is the text whose presence in the script shows that it does. That is the recovery flag
    // during a recovery. Otherwise it is the cluster id, or the flag that takes the id if the id comes in a variable.
    let cluster_id = context.evaluate("cluster_id")?;
    let is_id_in_variable = context
        .launch
        .env
        .values()
        .any(|value| *value == *cluster_id);
    let substitute = if context.renderer.is_recovering() {
        "force-new-cluster"
    } else if is_id_in_variable {
        "initial-cluster-token"
    } else {
        &cluster_id
    };
    context.launch.require_forwarding(substitute)
}

/// Fails if the user's settings would override the membership that the agents decided.
fn check_membership(
    context: &ConfigMergeContext<'_>,
    settings: &EtcdSettings,
) -> Result<(), ExecError> {
    if let Some(force) = settings.enabled("force-new-cluster")
        && has_other_members(context)
        && !context.renderer.is_recovering()
    {
        let cause = format!(
            "{force}, so etcd would drop the other members and run as a separate one-member cluster"
        );
        return Err(config_error(
            cause,
            "remove the setting; if the majority is lost, use `chronik-agent voters recover`",
        ));
    }
    // In proxy mode, etcd does not run as a member.
    if let Some(proxy) = settings.enabled("proxy") {
        return Err(proxy.overrides_membership());
    }

    // The remaining settings apply only to a member without data.
    if context.has_data {
        return Ok(());
    }
    if let Some(discovery) = DISCOVERY_KEYS.iter().find_map(|key| settings.get(key)) {
        return Err(discovery.overrides_membership());
    }

    let members = rendered_flag_value(context, "initial-cluster");
    let is_bootstrap = rendered_flag_value(context, "initial-cluster-state") == "new";
    if is_bootstrap && let Some(setting) = reference_to_other_cluster(settings, members) {
        let cause = format!(
            "{setting}, which refers to another cluster, but the agents decided to bootstrap a new \
             cluster of {members}"
        );
        return Err(config_error(
            cause,
            "remove the setting, or take over an existing cluster with \
             `chronik-agent bootstrap adopt`",
        ));
    }
    Ok(())
}

/// Returns a user's setting that describes another cluster than a new one of `members`.
fn reference_to_other_cluster(settings: &EtcdSettings, members: &str) -> Option<Setting> {
    // Flags are overridden by the appended ones. A file or variable that describes another cluster suggests that one
    // exists.
    let from_file_or_variable = |key| settings.get(key).filter(|setting| !is_from_flag(setting));

    if let Some(state) = from_file_or_variable("initial-cluster-state")
        && state.value == "existing"
    {
        return Some(state);
    }

    let listed = from_file_or_variable("initial-cluster")?;
    let decided: BTreeSet<_> = remote_urls(members).collect();
    if remote_urls(&listed.value).all(|url| decided.contains(&url)) {
        return None;
    }
    Some(listed)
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
    // Without data, the advertised scheme must match that of the running cluster, if the agents adopted one.
    if !context.has_data {
        check_adopted_peer_scheme(context, advertised)?;
    }

    let Some(listen) = settings.get("listen-peer-urls") else {
        return Ok(());
    };
    let Some(own_url) = urls(advertised).next() else {
        return Ok(());
    };

    // A new member is reached at the URL that it advertises.
    if !context.has_data && conflicting_scheme(&listen, own_url).is_some() {
        return Err(config_error(
            format!("{listen}, but --set scheme is {}", own_url.scheme),
            "remove --set scheme",
        ));
    }

    // No other member connects to the peer port of a one-member cluster.
    if !has_other_members(context) {
        return Ok(());
    }

    // An existing member is reached at the URL in its data, unless that was updated while the member was stopped.
    let is_stored_url_outdated = context.evaluate("peer_url_updated | default")? == "true";
    if context.has_data && !is_stored_url_outdated {
        check_stored_peer_scheme(context, settings, &listen)?;
    }
    Ok(())
}

/// Fails if one of the `advertised` peer URLs has another scheme than those of the adopted cluster.
fn check_adopted_peer_scheme(
    context: &ConfigMergeContext<'_>,
    advertised: &str,
) -> Result<(), ExecError> {
    if let Some(scheme) = context.renderer.running("peer_scheme")
        && urls(advertised).any(|url| url.scheme != scheme)
    {
        let cause = format!(
            "the adopted cluster has {scheme} peer URLs, but this member would have {advertised}"
        );
        let fix = format!("use {scheme} in listen-peer-urls");
        return Err(config_error(cause, &fix));
    }
    Ok(())
}

/// Fails if the peer listeners in `listen` conflict with every peer URL that the member's data records for it.
///
/// The check passes if the data directory is unknown, or the data records no peer URL.
fn check_stored_peer_scheme(
    context: &ConfigMergeContext<'_>,
    settings: &EtcdSettings,
    listen: &Setting,
) -> Result<(), ExecError> {
    // In a container, etcd's path differs from the one that `exec` sees, so the reported directory is read instead.
    let dir = if let Some(dir) = settings.path("data-dir")
        && !context.launch.is_in_container()
    {
        dir
    } else if let Some(reported_dir) = context.reported_dir {
        reported_dir.dir.clone()
    } else {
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

    let mut corrected_urls = Vec::new();
    for url in urls(&registered) {
        let Some(scheme) = conflicting_scheme(listen, url) else {
            return Ok(());
        };
        corrected_urls.push(format!("{scheme}://{}:{}", url.host, url.port));
    }
    if corrected_urls.is_empty() {
        return Ok(());
    }

    let cause = format!(
        "{listen}, but the other members connect to {registered}, which has a different scheme"
    );
    let fix = format!(
        "start it with its previous settings, run `etcdctl member update {id:x} --peer-urls={}`, \
         then change the scheme (if the peer URL was already updated while this member was \
         stopped, add --set peer_url_updated=true)",
        corrected_urls.join(",")
    );
    Err(config_error(cause, &fix))
}

/// Returns the scheme of the listeners that would receive connections to `url`, if none of them has its scheme.
fn conflicting_scheme(listen: &Setting, url: Url<'_>) -> Option<&'static str> {
    let mut conflict = None;
    for listener in urls(&listen.value) {
        // A listener on another address may be behind a proxy that terminates TLS.
        let is_same_host = listener.host == url.host || !is_loopback(listener.host);
        if listener.port != url.port || !is_same_host {
            continue;
        }

        if listener.scheme == url.scheme {
            return None;
        }
        conflict = Some(listener.scheme);
    }
    conflict
}

/// Describes a peer listener that the other members cannot reach. It is not refused, because a proxy may forward to it.
fn loopback_peer_listener(
    context: &ConfigMergeContext<'_>,
    settings: &EtcdSettings,
) -> Option<String> {
    let advertised = rendered_flag_value(context, "initial-advertise-peer-urls");
    let Url { scheme, host, port } = urls(advertised).next()?;

    // Without the setting, etcd's default applies only if no script or container could be hiding another value.
    let is_only_on_loopback = match settings.get("listen-peer-urls") {
        Some(listen) => listen.is_literal() && urls(&listen.value).all(|url| is_loopback(url.host)),
        // etcd's default is http://localhost:2380.
        None => settings.file.is_some() || context.launch.is_direct(),
    };
    if !is_only_on_loopback || !has_other_members(context) || is_loopback(host) {
        return None;
    }

    Some(format!(
        "etcd listens for peers only on loopback, but the other members connect to {host}:{port}: \
         set listen-peer-urls to {scheme}://0.0.0.0:{port}"
    ))
}

/// Returns the directory to pass to etcd as `--data-dir`, or `None` if no flag should be added, as when etcd's own
/// settings name one. Fails if etcd would use a different directory from the one that `exec` reports to the agent.
fn missing_data_dir(
    context: &ConfigMergeContext<'_>,
    settings: &EtcdSettings,
) -> Result<Option<PathBuf>, ExecError> {
    if let Some(dir) = settings.get("data-dir") {
        context.check_data_dir(&dir)?;
        return Ok(None);
    }

    // A script or container may set the directory unseen, and an appended flag would override it.
    let may_have_hidden_settings = settings.file.is_none() && !context.launch.is_direct();
    if may_have_hidden_settings {
        return Ok(None);
    }

    // etcd defaults to NAME.etcd in the working directory. Data there must not be left behind.
    let user_name = match settings.get("name") {
        Some(name) => name.value,
        None => "default".to_owned(),
    };
    for name in [rendered_flag_value(context, "name"), &user_name] {
        let default = Setting {
            origin: "etcd's default data-dir".to_owned(),
            value: format!("{name}.etcd"),
        };
        if Path::new(&default.value).is_dir() {
            context.check_data_dir(&default)?;
            return Ok(Some(default.value.into()));
        }
    }

    Ok(context.reported_dir.map(|reported| reported.dir.clone()))
}

/// Returns the client URL to advertise, if etcd accepts remote clients but has no advertised URL configured.
fn missing_client_url(context: &ConfigMergeContext<'_>, settings: &EtcdSettings) -> Option<String> {
    if settings.get("advertise-client-urls").is_some() {
        return None;
    }
    if let Some(script) = context.launch.script() {
        // The script may name it as a flag or as a variable.
        let normalized = script.to_lowercase().replace('_', "-");
        if normalized.contains("advertise-client-urls") {
            return None;
        }
    }

    let endpoint = context
        .evaluate("endpoint(node, 'etcd-client', 'client')")
        .ok()?;
    let (_, port) = split_address(&endpoint);

    let listen = settings.get("listen-client-urls")?;
    let remote_listeners: Vec<_> = remote_urls(&listen.value).collect();
    let scheme = scheme_preferring_port(&remote_listeners, port)?;
    Some(format!("{scheme}://{endpoint}"))
}

/// Returns the value that the rendered template assigns to the flag `key`.
fn rendered_flag_value<'a>(context: &'a ConfigMergeContext<'_>, key: &str) -> &'a str {
    for flag in context.text.lines() {
        if let (name, Some(value)) = split_flag(flag)
            && name == key
        {
            return value;
        }
    }
    ""
}

/// Returns true if the rendered template lists more than one member.
fn has_other_members(context: &ConfigMergeContext<'_>) -> bool {
    rendered_flag_value(context, "initial-cluster").contains(',')
}

pub(crate) fn split_flag(flag: &str) -> (&str, Option<&str>) {
    let flag = flag.trim_start_matches('-');
    flag.split_once('=')
        .map_or((flag, None), |(key, value)| (key, Some(value)))
}

pub(crate) fn env_variable_name(key: &str) -> String {
    format!("ETCD_{}", key.to_uppercase().replace('-', "_"))
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Url<'a> {
    scheme: &'static str,
    host: &'a str,
    port: &'a str,
}

/// Returns the scheme of the first listener on `port`, or else that of the first listener.
fn scheme_preferring_port(listeners: &[Url<'_>], port: &str) -> Option<&'static str> {
    let on_port = listeners.iter().find(|listener| listener.port == port);
    Some(on_port.or(listeners.first())?.scheme)
}

/// Like [`urls`], without those of a loopback address.
fn remote_urls(list: &str) -> impl Iterator<Item = Url<'_>> {
    urls(list).filter(|url| !is_loopback(url.host))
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
