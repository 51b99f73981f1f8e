//! Lists all providers, and parses the spec (the value of `--retry-join`) that selects one of them.

use std::{fmt, net::SocketAddr, sync::Arc};

#[cfg(feature = "aws")]
use crate::aws;
#[cfg(feature = "clouds")]
use crate::clouds;
#[cfg(feature = "dns")]
use crate::dns;
#[cfg(feature = "exec")]
use crate::exec;
#[cfg(feature = "file")]
use crate::file;
#[cfg(feature = "k8s")]
use crate::k8s;
#[cfg(feature = "mdns")]
use crate::mdns;
use crate::{
    custom::{CustomProvider, Options},
    discover::Discover,
    registration::{Registration, Source},
    spec::{
        self,
        error::SpecError,
        hints,
        keys::{Keys, Schema},
        pairs::{self, GrammarFault, Pair, SpecSyntaxError},
    },
    static_list,
    suggest::nearest,
    validate_poll_results::{POLL_TIMEOUT, Reach, ValidatingProvider},
};

/// The providers compiled into this build.
const ENABLED_PROVIDERS: &[Registration] = &[
    #[cfg(feature = "aws")]
    aws::REGISTRATION,
    #[cfg(feature = "clouds")]
    clouds::azure::REGISTRATION,
    #[cfg(feature = "clouds")]
    clouds::digitalocean::REGISTRATION,
    #[cfg(feature = "dns")]
    dns::REGISTRATION,
    #[cfg(feature = "exec")]
    exec::REGISTRATION,
    #[cfg(feature = "file")]
    file::REGISTRATION,
    #[cfg(feature = "clouds")]
    clouds::gce::REGISTRATION,
    #[cfg(feature = "clouds")]
    clouds::hcloud::REGISTRATION,
    #[cfg(feature = "clouds")]
    clouds::http_sd::REGISTRATION,
    #[cfg(feature = "k8s")]
    k8s::REGISTRATION,
    #[cfg(feature = "clouds")]
    clouds::linode::REGISTRATION,
    #[cfg(feature = "mdns")]
    mdns::REGISTRATION,
    #[cfg(feature = "dns")]
    dns::SRV_REGISTRATION,
    static_list::REGISTRATION,
];

/// The names of all providers, whether or not this build has them.
const NAMES: [&str; 14] = [
    "aws",
    "azure",
    "digitalocean",
    "dns",
    "exec",
    "file",
    "gce",
    "hcloud",
    "http",
    "k8s",
    "linode",
    "mdns",
    "srv",
    "static",
];

/// go-discover's other providers, each with a command-line client that can list its machines.
const THROUGH_EXEC: [(&str, &str); 8] = [
    ("aliyun", "aliyun"),
    ("os", "openstack"),
    ("packet", "metal"),
    ("scaleway", "scw"),
    ("softlayer", "slcli"),
    ("tencentcloud", "tccli"),
    ("triton", "triton"),
    ("vsphere", "govc"),
];

/// The built-in providers, and those that an embedding program adds. `examples/custom_provider.rs` in the agent's
/// repository shows its use.
#[derive(Clone, Default)]
pub struct Registry {
    custom: Vec<CustomProvider>,
}

impl Registry {
    /// Adds `provider=NAME`, which replaces any provider of that name. Its specs may use `keys`, of which `secrets` are
    /// never printed.
    ///
    /// `connect` creates the provider, may be called more than once, and must not use the network. Its error message
    /// should name the invalid value and the fix. The results are validated like those of a built-in provider.
    pub fn register<D: Discover + 'static>(
        &mut self,
        name: &'static str,
        keys: &'static [&'static str],
        secrets: &'static [&'static str],
        connect: impl Fn(&Options) -> Result<D, String> + Send + Sync + 'static,
    ) {
        let connect =
            Arc::new(move |options: &Options| Ok(Box::new(connect(options)?) as Box<dyn Discover>));
        let schema = Schema {
            provider: name,
            keys,
            secrets,
        };

        // The first provider with a name is the one that is used.
        self.custom.insert(0, CustomProvider { schema, connect });
    }

    /// Parses a spec like [`Spec::parse`], but also accepts the registered providers.
    ///
    /// # Errors
    /// Fails on any mistake that can be detected offline.
    pub fn parse(&self, text: &str) -> Result<Spec, SpecError> {
        Spec::parse_with(&self.custom, text)
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.custom.iter().map(|custom| custom.schema.provider))
            .finish()
    }
}

/// A parsed and validated provider spec: the provider and its settings.
///
/// Parsing rejects every mistake that can be detected offline. `Display` prints the canonical form: `provider` first,
/// the other keys sorted, and `<redacted>` in place of secrets. For a spec without secrets, that form parses back to an
/// equal spec.
#[derive(Clone)]
pub struct Spec {
    schema: Schema,
    /// All key-value pairs except `provider`, sorted by key. They determine equality, and may contain secrets.
    pairs: Vec<Pair>,
    source: Arc<dyn Source>,
}

// A spec and its source are immutable, so a panic cannot leave them inconsistent.
impl std::panic::UnwindSafe for Spec {}
impl std::panic::RefUnwindSafe for Spec {}

impl Spec {
    /// Parses a spec: either `provider=NAME KEY=VALUE…`, or a plain list of addresses if the text contains no `=`.
    ///
    /// # Errors
    /// Fails on any mistake that can be detected offline.
    pub fn parse(text: &str) -> Result<Self, SpecError> {
        Self::parse_with(&[], text)
    }

    /// Parses and validates a spec. Text without `=` is taken as the address list of the `static` provider.
    fn parse_with(custom: &[CustomProvider], text: &str) -> Result<Self, SpecError> {
        if text.trim().is_empty() {
            return Err(SpecError::Empty);
        }

        if !text.contains('=') {
            let pair = Pair {
                key: static_list::ADDRS.to_owned(),
                value: text.trim().to_owned(),
            };
            return Self::read(&static_list::REGISTRATION, vec![pair]);
        }

        let mut pairs = pairs::parse_spec(text).map_err(|error| syntax_error(custom, error))?;
        let Some(index) = pairs.iter().position(|pair| pair.key == "provider") else {
            return Err(SpecError::NoProvider { known: &NAMES });
        };
        let provider = pairs.remove(index).value;

        // A registered provider replaces a built-in one of the same name.
        if let Some(custom) = custom
            .iter()
            .find(|custom| custom.schema.provider == provider)
        {
            return Self::from_pairs(custom.schema, pairs, |keys| custom.read(keys));
        }
        let registration = ENABLED_PROVIDERS
            .iter()
            .find(|built| built.schema.provider == provider);
        match registration {
            Some(registration) => Self::read(registration, pairs),
            None => Err(unavailable(provider)),
        }
    }

    /// Creates a `provider=static` spec with these addresses.
    ///
    /// # Errors
    /// Fails if an address cannot be a seed (for example, it has port 0), or if there are too many addresses.
    pub fn of_addrs(addrs: &[SocketAddr]) -> Result<Self, SpecError> {
        let source = static_list::from_addrs(addrs)?;

        let value = addrs
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(",");
        let pairs = vec![Pair {
            key: static_list::ADDRS.to_owned(),
            value,
        }];
        Ok(Self {
            schema: *static_list::REGISTRATION.schema,
            pairs,
            source,
        })
    }

    fn read(registration: &Registration, pairs: Vec<Pair>) -> Result<Self, SpecError> {
        Self::from_pairs(*registration.schema, pairs, registration.read)
    }

    fn from_pairs(
        schema: Schema,
        mut pairs: Vec<Pair>,
        read: impl FnOnce(Keys) -> Result<Arc<dyn Source>, SpecError>,
    ) -> Result<Self, SpecError> {
        let source = read(Keys::new(&schema, pairs.clone())?)?;
        pairs.sort();
        Ok(Self {
            schema,
            pairs,
            source,
        })
    }

    /// Returns the provider's name, as in `provider=NAME`.
    #[must_use]
    pub fn provider(&self) -> &'static str {
        self.schema.provider
    }

    /// Returns the keys that a built-in provider accepts.
    #[must_use]
    pub fn keys_of(provider: &str) -> &'static [&'static str] {
        schema_of(&[], provider).map_or(&[], |schema| schema.keys)
    }

    /// Returns warnings about values that are valid, but probably do not mean what was intended.
    #[must_use]
    pub fn doubts(&self) -> Vec<String> {
        let public = self
            .pairs
            .iter()
            .filter(|pair| !self.schema.secrets.contains(&pair.key.as_str()));
        let doubt = |pair: &Pair| match self.provider() {
            static_list::NAME => static_list::doubt(&pair.value, &NAMES),
            provider => hints::doubt(provider, pair),
        };
        public.filter_map(doubt).collect()
    }

    /// Reads the local files that a poll would read, and returns warnings about their content. Runs no command and does
    /// not use the network.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn check_files(&self) -> Result<Vec<String>, String> {
        self.source.check_files()
    }

    /// Creates a provider that is ready to be polled. Reads the secrets that the spec refers to, but does not use the
    /// network.
    ///
    /// `default_port` is used for seeds that have no port.
    ///
    /// # Errors
    /// Fails if a secret cannot be read.
    pub fn connect(&self, default_port: u16) -> Result<Box<dyn Discover>, SpecError> {
        self.connect_within(Reach::All, default_port)
    }

    /// Creates a provider for a caller that can reach only the address families in `reach`. Whichever provider it is,
    /// polls have a timeout and return only addresses that can be seeds.
    ///
    /// # Errors
    /// Fails if a secret cannot be read.
    pub fn connect_within(
        &self,
        reach: Reach,
        default_port: u16,
    ) -> Result<Box<dyn Discover>, SpecError> {
        let provider = self.source.connect(default_port)?;
        Ok(Box::new(ValidatingProvider {
            name: self.provider(),
            provider,
            reach,
            timeout: POLL_TIMEOUT,
        }))
    }
}

impl PartialEq for Spec {
    fn eq(&self, other: &Self) -> bool {
        self.schema.provider == other.schema.provider && self.pairs == other.pairs
    }
}

impl Eq for Spec {}

impl fmt::Display for Spec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        spec::print(f, &self.schema, &self.pairs)
    }
}

impl fmt::Debug for Spec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Spec({self})")
    }
}

impl std::str::FromStr for Spec {
    type Err = SpecError;

    fn from_str(text: &str) -> Result<Self, SpecError> {
        Self::parse(text)
    }
}

fn schema_of(custom: &[CustomProvider], provider: &str) -> Option<Schema> {
    let built_in = ENABLED_PROVIDERS
        .iter()
        .map(|registration| *registration.schema);
    custom
        .iter()
        .map(|custom| custom.schema)
        .chain(built_in)
        .find(|schema| schema.provider == provider)
}

/// Builds the error for a spec that cannot be parsed. If the key at fault is unknown, correcting its syntax is no use.
fn syntax_error(custom: &[CustomProvider], error: SpecSyntaxError) -> SpecError {
    let SpecSyntaxError {
        column,
        fault,
        before,
    } = error;

    if let GrammarFault::EqualsInValue { key } | GrammarFault::DuplicateKey { key } = &fault
        && key != "provider"
        && let Some(provider) = before.iter().find(|pair| pair.key == "provider")
        && let Some(schema) = schema_of(custom, &provider.value)
        && let Err(unknown_key) = schema.check(key, &before)
    {
        return unknown_key;
    }
    SpecError::Grammar { column, fault }
}

/// Builds the error for a provider that is unknown or not in this build.
fn unavailable(provider: String) -> SpecError {
    if let Some((provider, client)) = THROUGH_EXEC.into_iter().find(|(name, _)| *name == provider) {
        let problem = format!(
            "this go-discover provider is not built in: use provider=exec \
             command=\"{client} …\", with arguments that print the servers' addresses"
        );
        return SpecError::Conflict { provider, problem };
    }

    if let Some(provider) = NAMES.into_iter().find(|name| *name == provider) {
        return SpecError::NotBuilt {
            provider,
            feature: feature(provider),
        };
    }

    let hint = hints::for_provider(&provider).or_else(|| nearest(&provider, NAMES));
    SpecError::UnknownProvider {
        hint,
        provider,
        known: &NAMES,
    }
}

/// Returns the cargo feature that enables an optional provider.
fn feature(provider: &'static str) -> &'static str {
    match provider {
        "azure" | "digitalocean" | "gce" | "hcloud" | "http" | "linode" => "clouds",
        "srv" => "dns",
        _ => provider,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_enabled_provider_is_in_the_list_of_names() {
        for enabled in ENABLED_PROVIDERS {
            let name = enabled.schema.provider;
            assert!(NAMES.contains(&name), "{name}");
        }
    }

    #[test]
    fn every_provider_except_static_has_a_cargo_feature() {
        let manifest = include_str!("../Cargo.toml");

        for name in NAMES.into_iter().filter(|name| *name != "static") {
            let feature_name = feature(name);
            let feature_definition = format!("\n{feature_name} = [");

            assert!(manifest.contains(&feature_definition), "{name}");
        }
    }
}
