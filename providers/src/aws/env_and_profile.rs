//! Reads this process's AWS settings from the environment and from the profile in the shared configuration files.

use std::path::PathBuf;

use aws_runtime::env_config::{
    file::{Builder, EnvConfigFileKind, EnvConfigFiles},
    section::{EnvConfigSections, Profile},
    source,
};
use aws_types::os_shim_internal::{Env, Fs};

use crate::{environment::env_var, error_chain::format_error_chain};

/// The profile used if none is named.
const DEFAULT_PROFILE: &str = "default";

/// Returns true if a variable is set but is empty or only whitespace.
#[expect(
    clippy::disallowed_methods,
    reason = "standard AWS variables, not agent settings"
)]
fn is_empty(name: &str) -> bool {
    std::env::var(name).is_ok_and(|value| value.trim().is_empty())
}

/// The name of the AWS profile to use, and whether it was chosen explicitly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProfileName {
    /// A profile named in the spec or in `AWS_PROFILE`.
    Named(String),
    /// No profile was named, so `default` is used.
    Default,
}

impl ProfileName {
    /// Returns the profile named in the spec, or else in the environment.
    pub(crate) fn resolve(spec: Option<&str>) -> Self {
        let named = spec.map(str::to_owned).or_else(|| env_var("AWS_PROFILE"));
        named.map_or(Self::Default, Self::Named)
    }

    /// Returns the profile's name.
    pub(crate) fn as_str(&self) -> &str {
        match self {
            Self::Named(name) => name,
            Self::Default => DEFAULT_PROFILE,
        }
    }
}

/// The AWS settings. They are reloaded whenever credentials are resolved.
pub(crate) struct Settings {
    /// The selected profile.
    pub(crate) profile: ProfileName,
    /// All profiles, or the error from loading the files, with path and line.
    pub(crate) profiles: Result<EnvConfigSections, String>,
}

/// The kind of standard endpoint to use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EndpointVariant {
    pub(crate) dual_stack: bool,
    pub(crate) fips: bool,
}

impl Settings {
    /// Loads the shared configuration and credentials files.
    pub(crate) async fn read(spec_profile: Option<&str>) -> Self {
        let profile = ProfileName::resolve(spec_profile);
        let files = files().build();
        let profiles = match source::load(&Env::real(), &Fs::real(), &files).await {
            Ok(mut source) => {
                source.profile = profile.as_str().to_owned().into();
                EnvConfigSections::parse(source).map_err(|e| format_error_chain(&e))
            }
            Err(e) => Err(format_error_chain(&e)),
        };
        Self { profile, profiles }
    }

    /// Returns a setting of the selected profile, unless it is missing or empty.
    pub(crate) fn value(&self, key: &str) -> Option<&str> {
        self.get(self.profile.as_str())?
            .get(key)
            .filter(|value| !value.trim().is_empty())
    }

    /// Returns the value of the variable `AWS_NAME`, or else of the profile's setting `name`.
    pub(crate) fn setting(&self, variable: &str) -> Option<String> {
        env_var(variable).or_else(|| {
            self.value(&variable.trim_start_matches("AWS_").to_lowercase())
                .map(str::to_owned)
        })
    }

    /// Returns a service's endpoint from the `AWS_ENDPOINT_URL*` variables. The SDK reads the same variables, but
    /// mistakes an empty one for an endpoint.
    pub(crate) fn endpoint_variable(service: &str) -> Option<String> {
        let own = format!(
            "AWS_ENDPOINT_URL_{}",
            service.to_uppercase().replace(' ', "_")
        );
        env_var(&own).or_else(|| env_var("AWS_ENDPOINT_URL"))
    }

    /// Returns the selected kind of standard endpoint. It does not apply to a custom endpoint, and the SDK would fail
    /// if it were given both.
    pub(crate) fn endpoint_variant(&self, is_custom: bool) -> EndpointVariant {
        let is_standard = !is_custom && self.value("endpoint_url").is_none();
        EndpointVariant {
            dual_stack: is_standard && self.is_enabled("AWS_USE_DUALSTACK_ENDPOINT"),
            fips: is_standard && self.is_enabled("AWS_USE_FIPS_ENDPOINT"),
        }
    }

    /// Returns true if a variable, or else the profile's setting for it, is `true`.
    fn is_enabled(&self, variable: &str) -> bool {
        self.setting(variable)
            .is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
    }

    /// Returns the kind of endpoint for the Security Token Service.
    pub(crate) fn sts_variant(&self) -> EndpointVariant {
        self.endpoint_variant(Self::endpoint_variable("STS").is_some())
    }

    /// Returns the name of the Security Token Service for error messages, with its endpoint if one is configured.
    pub(crate) fn describe_sts(&self) -> String {
        Self::endpoint_variable("STS")
            .map_or_else(|| "STS".to_owned(), |url| format!("STS at {url}"))
    }

    /// Returns true if the profile assumes a role through STS.
    pub(crate) fn has_role(&self) -> bool {
        self.value("role_arn").is_some()
    }

    fn get(&self, name: &str) -> Option<&Profile> {
        self.profiles.as_ref().ok()?.get_profile(name)
    }
}

/// Returns the shared configuration files named in the environment, or else the default ones.
pub(super) fn files() -> Builder {
    let config = SharedFile::find("AWS_CONFIG_FILE", "config");
    let credentials = SharedFile::find("AWS_SHARED_CREDENTIALS_FILE", "credentials");
    file_set(config, credentials)
}

/// Where one of the two shared configuration files is.
enum SharedFile {
    /// The SDK finds it: through the variable if that is set, and otherwise in `~/.aws`.
    Default,
    /// In `~/.aws`. A blank variable counts as unset here but not for the SDK, which therefore needs the path.
    At(PathBuf),
    /// The variable is blank, and `~/.aws` has no such file.
    Missing,
}

impl SharedFile {
    fn find(variable: &str, name: &str) -> Self {
        if !is_empty(variable) {
            return Self::Default;
        }
        existing_home_file(name).map_or(Self::Missing, Self::At)
    }
}

fn file_set(config: SharedFile, credentials: SharedFile) -> Builder {
    let files = EnvConfigFiles::builder();
    let files = match config {
        SharedFile::Default => files.include_default_config_file(true),
        SharedFile::At(path) => files.with_file(EnvConfigFileKind::Config, path),
        // The SDK panics if the set has no file at all.
        SharedFile::Missing => files.with_contents(EnvConfigFileKind::Config, ""),
    };
    match credentials {
        SharedFile::Default => files.include_default_credentials_file(true),
        SharedFile::At(path) => files.with_file(EnvConfigFileKind::Credentials, path),
        SharedFile::Missing => files,
    }
}

/// Returns the path of a file in `~/.aws`, if it exists.
fn existing_home_file(name: &str) -> Option<PathBuf> {
    let path = PathBuf::from(env_var("HOME")?).join(".aws").join(name);
    path.exists().then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_missing_files_give_no_profile() {
        let config_file = SharedFile::Missing;
        let credentials_file = SharedFile::Missing;
        let files = file_set(config_file, credentials_file).build();
        let env = Env::from_slice(&[]);
        let fs = Fs::from_slice(&[]);

        // The AWS SDK's loader is asynchronous, but finishes at once on this in-memory file system.
        let loaded = futures_util::FutureExt::now_or_never(source::load(&env, &fs, &files));
        let contents = loaded.unwrap().expect("missing files are not an error");
        let profiles = EnvConfigSections::parse(contents).unwrap();

        assert!(profiles.is_empty());
    }

    fn settings(config: &str, profile: &str) -> Settings {
        let files = EnvConfigFiles::builder()
            .with_contents(EnvConfigFileKind::Config, config)
            .build();
        let env = Env::from_slice(&[]);
        let fs = Fs::from_slice(&[]);

        let loaded = source::load(&env, &fs, &files);
        let source = futures_util::FutureExt::now_or_never(loaded)
            .unwrap()
            .unwrap();
        let profiles = EnvConfigSections::parse(source).map_err(|e| format_error_chain(&e));
        Settings {
            profile: ProfileName::Named(profile.to_owned()),
            profiles,
        }
    }

    #[test]
    fn parse_error_names_the_line() {
        let unclosed_header = "[profile x\n";
        let profile_name = "x";

        let error = settings(unclosed_header, profile_name)
            .profiles
            .unwrap_err();

        assert!(error.contains("line 1"), "{error}");
    }
}
