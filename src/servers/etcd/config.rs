//! etcd's effective configuration. A configuration file disables all flags and variables. Without one, the last flag wins, and
//! etcd exits if a variable names the same setting as a flag (`etcdmain/config.go`, `pkg/flags`).

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use super::yaml::Document;
use crate::servers::{
    driver::DataPlace,
    launch::{
        built_in::Directories,
        command::Launch,
        error::ExecError,
        file::{Rendered, read},
        setting::{Setting, is_loopback, refuse, resolve, split_address},
        start::Start,
        template::Filler,
    },
};

/// The name of the merged copy of the user's configuration file, which is written to the data directory.
pub(super) const MERGED: &str = ".chronik-etcd.yml";
/// Other ways to find the initial members, which etcd rejects together with `initial-cluster`.
const DISCOVERY: &[&str] =
    &["discovery", "discovery-srv", "discovery-endpoints", "discovery-token", "discovery-config"];
const PEER: &str = "endpoint(node, 'etcd-peer', 'peer')";

/// The settings that etcd would use without `exec`.
struct Settings {
    launch: Launch,
    file: Option<(Setting, Document)>,
}

impl Settings {
    fn load(launch: &Launch, pending: &[Rendered]) -> Result<Self, ExecError> {
        let flag = launch.flag(&["config-file"]).filter(|flag| !flag.value.is_empty());
        let named = flag.or_else(|| launch.variable("ETCD_CONFIG_FILE"));
        let load = |named: Setting| {
            let document = Document::parse(&read(Path::new(&named.value), pending)?).map_err(|error| {
                refuse(format!("{named}, which is not valid YAML for etcd ({error})"), "correct the file")
            })?;
            Ok::<_, ExecError>((named, document))
        };
        let readable = named.filter(|named| named.is_literal() && !hides_file(launch));
        Ok(Self { launch: launch.clone(), file: readable.map(load).transpose()? })
    }

    fn get(&self, key: &str) -> Option<Setting> {
        if let Some((file, document)) = &self.file {
            return Some(Setting::in_file(Path::new(&file.value), key, document.get(key)?));
        }
        let setting = self.launch.flag(&[key]).or_else(|| self.launch.variable(&variable(key)));
        setting.filter(|setting| !setting.value.is_empty())
    }

    fn path(&self, key: &str) -> Option<PathBuf> {
        self.get(key).and_then(Setting::into_path)
    }

    /// Returns the URL scheme of the peer listener, preferring the listener on the advertised port.
    fn peer_scheme(&self, filler: &Filler) -> Option<String> {
        let port = filler.fill("the peer endpoint", &format!("{{{{ port({PEER}) }}}}")).ok()?;
        let listen = self.get("listen-peer-urls")?;
        Some(urls(&listen.value).min_by_key(|url| url.port != port)?.scheme.to_owned())
    }

    fn enabled(&self, key: &str) -> Option<Setting> {
        self.get(key).filter(|it| !["false", "f", "0", "no", "n", "off"].contains(&&*it.value.to_lowercase()))
    }
}

/// Returns the data and log directories that etcd would use.
pub(super) fn read_directories(launch: &Launch, pending: &[Rendered]) -> Result<Directories, ExecError> {
    let settings = Settings::load(launch, pending)?;
    Ok(Directories { data: settings.get("data-dir"), log: settings.get("wal-dir") })
}

/// Makes the template's `scheme` default to the scheme of etcd's peer listener.
pub(super) fn set_default_scheme(
    launch: &Launch,
    pending: &[Rendered],
    filler: &mut Filler,
) -> Result<(), ExecError> {
    if let Some(scheme) = Settings::load(launch, pending)?.peer_scheme(filler) {
        filler.set_default("scheme", &scheme);
    }
    Ok(())
}

/// Applies the template's flags, as flags or in a merged copy of the configuration file.
pub(super) fn configure(start: &mut Start<'_>) -> Result<(), ExecError> {
    let settings = Settings::load(start.launch, start.files)?;
    check_wrapper(start, &settings)?;
    check_membership(start, &settings)?;
    check_peer_scheme(start, &settings)?;
    let mut flags: Vec<String> = start.text.lines().map(str::to_owned).collect();
    flags.extend(missing_data_dir(start, &settings)?.map(|dir| format!("--data-dir={}", dir.display())));
    flags.extend(missing_client_url(start, &settings).map(|url| format!("--advertise-client-urls={url}")));
    for (key, value) in flags.iter().map(|flag| split_flag(flag)) {
        if let Some(own) = settings.get(key).filter(|own| Some(own.value.as_str()) != value) {
            start.note_replaced(&own);
        }
    }
    if let Some((named, document)) = settings.file {
        return merge(start, &named, document, &flags);
    }
    for key in DISCOVERY {
        start.launch.unset(&variable(key));
        flags.extend(start.launch.flag(&[key]).map(|_| format!("--{key}=")));
    }
    for flag in flags {
        start.launch.unset(&variable(split_flag(&flag).0));
        start.launch.append(flag);
    }
    Ok(())
}

fn merge(
    start: &mut Start<'_>,
    named: &Setting,
    mut document: Document,
    flags: &[String],
) -> Result<(), ExecError> {
    let no_place =
        || refuse(format!("{named}, and its merged copy needs a data directory"), "add --attest DIR");
    let path = resolve(&start.attested.ok_or_else(no_place)?.dir).join(MERGED);
    DISCOVERY.iter().for_each(|key| document.remove(key));
    flags.iter().map(|flag| split_flag(flag)).for_each(|(key, value)| document.set(key, value));
    for word in start.launch.arguments().iter().filter(|word| word.starts_with('-')) {
        let (key, _) = split_flag(word);
        if key != "config-file" {
            start
                .notes
                .push(format!("etcd ignores --{key} because {named}; move the setting into that file"));
        }
    }
    if named.origin.starts_with('-') {
        start.launch.redirect(&named.value, &path)?;
    } else {
        start.launch.append(format!("--config-file={}", path.display()));
    }
    start.files.push(Rendered::private(path, document.render()));
    Ok(())
}

/// Returns true if etcd is given a configuration file that `exec` cannot read or replace.
fn hides_file(launch: &Launch) -> bool {
    let names_file = |text: &str| text.contains("-config-file") || text.contains("ETCD_CONFIG_FILE=");
    launch.script().is_some_and(|script| names_file(&script))
        || launch.is_in_container() && launch.words.iter().any(|word| names_file(&word.to_string_lossy()))
}

fn check_wrapper(start: &Start<'_>, settings: &Settings) -> Result<(), ExecError> {
    // A member with data reads the membership from its data directory, so it does not need the flags.
    if start.has_data && !start.filler.recovers() {
        return Ok(());
    }
    let named = settings.get("config-file").filter(|_| settings.file.is_none());
    if hides_file(start.launch) || named.is_some() {
        return Err(refuse(
            "--config-file or ETCD_CONFIG_FILE is set or expanded in a script or container, so etcd would ignore the cluster settings",
            "give --config-file directly to the command that `exec` runs, on the same file system",
        ));
    }
    // A script may fill in the flags itself, from `{{ }}` in its text or its variables.
    let cluster_id = start.value("cluster_id")?;
    let has_id = start.launch.env.values().any(|value| *value == *cluster_id);
    let substitute = if has_id { "initial-cluster-token" } else { &cluster_id };
    start.launch.require_forwarding(if start.filler.recovers() { "force-new-cluster" } else { substitute })
}

fn check_membership(start: &Start<'_>, settings: &Settings) -> Result<(), ExecError> {
    let members = decided(start, "initial-cluster");
    if let Some(force) =
        settings.enabled("force-new-cluster").filter(|_| members.contains(',') && !start.filler.recovers())
    {
        let cause = format!("{force}, which would split this member from its cluster");
        return Err(refuse(cause, "remove it; if the majority is lost, use `chronik-agent voters recover`"));
    }
    if let Some(proxy) = settings.enabled("proxy") {
        return Err(proxy.overrides_membership());
    }
    if start.has_data {
        return Ok(());
    }
    if let Some(discovery) = DISCOVERY.iter().find_map(|key| settings.get(key)) {
        return Err(discovery.overrides_membership());
    }
    // Flags are overridden by the appended ones. A file or variable that describes another cluster suggests that one exists.
    let own = |key| settings.get(key).filter(|own| !own.origin.starts_with('-'));
    let remote = |list| urls(list).filter(|url| !is_loopback(url.host)).collect::<BTreeSet<_>>();
    let listed = own("initial-cluster");
    let others = listed.as_ref().filter(|own| !remote(&own.value).is_subset(&remote(members)));
    match own("initial-cluster-state").as_ref().filter(|own| own.value == "existing").or(others) {
        Some(own) if decided(start, "initial-cluster-state") == "new" => Err(refuse(
            format!("{own}, but the agents decided to bootstrap a new cluster of {members}"),
            "remove the setting, or take over an existing cluster with `chronik-agent bootstrap adopt`",
        )),
        _ => Ok(()),
    }
}

/// Rejects a peer URL scheme that differs from the one the other members use. A single mismatched member still works
/// over its outgoing connections, so health checks pass and a rolling restart continues until quorum is lost.
fn check_peer_scheme(start: &Start<'_>, settings: &Settings) -> Result<(), ExecError> {
    let advertised = decided(start, "initial-advertise-peer-urls");
    let (Some(listen), Some(own)) = (settings.get("listen-peer-urls"), urls(advertised).next()) else {
        return Ok(());
    };
    // A listener on another address may be behind a proxy that terminates TLS.
    let conflict = |url: Url<'_>| {
        let is_same_host = |host: &str| host == url.host || !is_loopback(host);
        let same: Vec<_> =
            urls(&listen.value).filter(|it| it.port == url.port && is_same_host(it.host)).collect();
        same.first().map(|it| it.scheme).filter(|_| same.iter().all(|it| it.scheme != url.scheme))
    };
    if !start.has_data && conflict(own).is_some() {
        return Err(refuse(format!("{listen}, but --set scheme is {}", own.scheme), "remove --set scheme"));
    }
    let is_exempt = !decided(start, "initial-cluster").contains(',')
        || start.value("peer_url_updated | default")? == "true";
    let dir = settings.path("data-dir").filter(|_| !start.launch.is_in_container());
    let dir = dir.or_else(|| start.attested.map(|attested| attested.dir.clone()));
    let Some(dir) = dir.filter(|_| start.has_data && !is_exempt) else { return Ok(()) };
    let place = DataPlace { dir, log_dir: settings.path("wal-dir") };
    let Some((id, registered)) = place.etcd_peer_urls()? else { return Ok(()) };
    let registered = registered.join(",");
    let changed =
        urls(&registered).map(|url| Some(format!("{}://{}:{}", conflict(url)?, url.host, url.port)));
    let Some(changed) = changed.collect::<Option<Vec<_>>>().filter(|urls| !urls.is_empty()) else {
        return Ok(());
    };
    let fix = format!(
        "start it with its previous settings, run `etcdctl member update {id:x} --peer-urls={}`, then change the scheme \
         (if that was done while it was stopped, add --set peer_url_updated=true)",
        changed.join(",")
    );
    Err(refuse(format!("{listen}, but the other members connect to {registered}"), &fix))
}

/// Checks the data directory, and returns the one to set if etcd has none.
fn missing_data_dir(start: &Start<'_>, settings: &Settings) -> Result<Option<PathBuf>, ExecError> {
    if let Some(dir) = settings.get("data-dir") {
        return start.check_data_dir(&dir).map(|()| None);
    }
    if settings.file.is_none() && !start.launch.is_direct() {
        return Ok(None);
    }
    // etcd defaults to NAME.etcd in the working directory. Data there must not be left behind.
    let own = settings.get("name").map_or_else(|| "default".to_owned(), |name| name.value);
    let defaults = [decided(start, "name"), &own].map(|name| format!("{name}.etcd"));
    let Some(value) = defaults.into_iter().find(|dir| Path::new(dir).is_dir()) else {
        return Ok(start.attested.map(|attested| attested.dir.clone()));
    };
    let default = Setting { origin: "etcd's default data-dir".to_owned(), value };
    start.check_data_dir(&default).map(|()| Some(default.value.into()))
}

/// Returns the client URL to advertise, if etcd accepts remote clients but has no advertised URL configured.
fn missing_client_url(start: &Start<'_>, settings: &Settings) -> Option<String> {
    let is_in_script =
        |script: String| script.to_lowercase().replace('_', "-").contains("advertise-client-urls");
    if settings.get("advertise-client-urls").is_some() || start.launch.script().is_some_and(is_in_script) {
        return None;
    }
    let endpoint = start.value("endpoint(node, 'etcd-client', 'client')").ok()?;
    let listen = settings.get("listen-client-urls")?;
    let remote = urls(&listen.value).filter(|url| !is_loopback(url.host));
    let url = remote.min_by_key(|url| url.port != split_address(&endpoint).1)?;
    Some(format!("{}://{endpoint}", url.scheme))
}

/// Returns the value that the rendered template assigns to the flag `key`.
fn decided<'a>(start: &'a Start<'_>, key: &str) -> &'a str {
    start
        .text
        .lines()
        .map(split_flag)
        .find_map(|(name, value)| value.filter(|_| name == key))
        .unwrap_or_default()
}

fn split_flag(flag: &str) -> (&str, Option<&str>) {
    let flag = flag.trim_start_matches('-');
    flag.split_once('=').map_or((flag, None), |(key, value)| (key, Some(value)))
}

fn variable(key: &str) -> String {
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
        let scheme = ["http", "https"].into_iter().find(|known| known.eq_ignore_ascii_case(scheme))?;
        let (host, port) = split_address(address);
        Some(Url { scheme, host, port })
    })
}
