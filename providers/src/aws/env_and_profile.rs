//! Reads this process's AWS settings from the environment and from the profile in the shared configuration files.

use std::path::PathBuf;

use aws_runtime::env_config::{
    file::{EnvConfigFileKind, EnvConfigFiles},
    section::{EnvConfigSections, Profile},
    source,
};
use aws_types::os_shim_internal::{Env, Fs};

use crate::{environment::env_var, error_chain::format_error_chain};

/// The profile used if none is named.
const DEFAULT_PROFILE: &str = "default";

/// Maximum number of profiles followed in a `source_profile` chain.
const MAX_SOURCES: usize = 8;

/// Returns true if a variable is set but is empty or only whitespace.
#[expect(
    clippy::disallowed_methods,
    reason = "standard AWS variables, not agent settings"
)]
fn is_blank(name: &str) -> bool {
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
    /// The shared configuration and credentials files.
    pub(crate) files: EnvConfigFiles,
    /// All profiles, or the error from loading the files, with path and line.
    pub(crate) profiles: Result<EnvConfigSections, String>,
}

/// A source of a profile's credentials that this crate handles itself instead of leaving it to the SDK.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProfileCredentialSource {
    /// A `credential_process` command, and the roles to assume in turn with its credentials.
    Process {
        /// The command line.
        command: String,
        /// The profile that defines the command.
        profile: String,
        /// The roles to assume, in order.
        roles: Vec<Role>,
    },
    /// An interactive login such as SSO, which an agent cannot use.
    Login {
        /// The profile that requires the login.
        profile: String,
    },
}

/// The kind of standard endpoint to use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EndpointVariant {
    pub(crate) dual_stack: bool,
    pub(crate) fips: bool,
}

/// A role to assume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Role {
    /// The profile's `role_arn` setting.
    pub(crate) arn: String,
    /// The profile's `role_session_name` setting.
    pub(crate) session_name: Option<String>,
    /// The profile's `external_id` setting.
    pub(crate) external_id: Option<String>,
}

impl Settings {
    /// Loads the shared configuration and credentials files.
    pub(crate) async fn read(spec_profile: Option<&str>) -> Self {
        let profile = ProfileName::resolve(spec_profile);
        let files = files();
        let profiles = match source::load(&Env::real(), &Fs::real(), &files).await {
            Ok(mut source) => {
                source.profile = profile.as_str().to_owned().into();
                EnvConfigSections::parse(source).map_err(|e| format_error_chain(&e))
            }
            Err(e) => Err(format_error_chain(&e)),
        };
        Self {
            profile,
            files,
            profiles,
        }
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

    /// Follows the profile's `source_profile` chain, and returns the credential source if it is one that the SDK
    /// handles badly or not at all. `None` leaves the profile to the SDK, also if a profile is missing or the chain is
    /// circular or too long.
    pub(crate) fn credential_source(&self) -> Option<ProfileCredentialSource> {
        let mut roles = Vec::new();
        let mut name = self.profile.as_str();
        for _ in 0..MAX_SOURCES {
            let profile = self.get(name)?;

            // This profile assumes a role with the credentials of another.
            if let Some(arn) = profile.get("role_arn")
                && let Some(source_profile) = profile.get("source_profile")
                && source_profile != name
            {
                roles.push(Role {
                    arn: arn.to_owned(),
                    session_name: profile.get("role_session_name").map(str::to_owned),
                    external_id: profile.get("external_id").map(str::to_owned),
                });
                name = source_profile;
                continue;
            }

            // The chain ends here. These two sources are left to the SDK, and take precedence over a login and a
            // command. Unlike in the SDK, those in turn take precedence over a source profile's access keys, and a
            // `role_arn` in this last profile is not assumed after a command.
            let has_key = |key: &str| profile.get(key).is_some();
            if has_key("web_identity_token_file") || has_key("credential_source") {
                return None;
            }
            if has_key("sso_start_url") || has_key("sso_session") || has_key("login_session") {
                return Some(ProfileCredentialSource::Login {
                    profile: name.to_owned(),
                });
            }
            let command = profile.get("credential_process")?.to_owned();

            // The role nearest to the command is assumed first.
            roles.reverse();
            return Some(ProfileCredentialSource::Process {
                command,
                profile: name.to_owned(),
                roles,
            });
        }
        None
    }

    fn get(&self, name: &str) -> Option<&Profile> {
        self.profiles.as_ref().ok()?.get_profile(name)
    }
}

/// Returns the shared configuration files named in the environment, or else the default ones.
fn files() -> EnvConfigFiles {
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
        if !is_blank(variable) {
            return Self::Default;
        }
        existing_home_file(name).map_or(Self::Missing, Self::At)
    }
}

fn file_set(config: SharedFile, credentials: SharedFile) -> EnvConfigFiles {
    let files = EnvConfigFiles::builder();
    let files = match config {
        SharedFile::Default => files.include_default_config_file(true),
        SharedFile::At(path) => files.with_file(EnvConfigFileKind::Config, path),
        // The SDK panics if the set has no file at all.
        SharedFile::Missing => files.with_contents(EnvConfigFileKind::Config, ""),
    };
    let files = match credentials {
        SharedFile::Default => files.include_default_credentials_file(true),
        SharedFile::At(path) => files.with_file(EnvConfigFileKind::Credentials, path),
        SharedFile::Missing => files,
    };

    files.build()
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
        let files = file_set(SharedFile::Missing, SharedFile::Missing);
        let env = Env::from_slice(&[]);
        let fs = Fs::from_slice(&[]);

        let loaded = futures_util::FutureExt::now_or_never(source::load(&env, &fs, &files));
        let profiles = EnvConfigSections::parse(loaded.unwrap().unwrap()).unwrap();
        assert!(profiles.is_empty());
    }

    fn settings(config: &str, profile: &str) -> Settings {
        let files = EnvConfigFiles::builder()
            .with_contents(EnvConfigFileKind::Config, config)
            .build();
        let (env, fs) = (Env::from_slice(&[]), Fs::from_slice(&[]));
        let loaded = source::load(&env, &fs, &files);
        let source = futures_util::FutureExt::now_or_never(loaded)
            .unwrap()
            .unwrap();
        let profiles = EnvConfigSections::parse(source).map_err(|e| format_error_chain(&e));
        Settings {
            profile: ProfileName::Named(profile.to_owned()),
            files,
            profiles,
        }
    }

    fn process(command: &str, profile: &str, arns: &[&str]) -> Option<ProfileCredentialSource> {
        let role = |arn: &&str| Role {
            arn: String::from(*arn),
            session_name: None,
            external_id: None,
        };
        let roles = arns.iter().map(role).collect();
        Some(ProfileCredentialSource::Process {
            command: command.to_owned(),
            profile: profile.to_owned(),
            roles,
        })
    }

    #[test]
    fn follows_source_profile_chain() {
        let config = "[profile p]\ncredential_process = cmd a\n\
            [profile r]\nrole_arn = arn:r\nsource_profile = p\n\
            [profile q]\nrole_arn = arn:q\nsource_profile = r\n\
            [profile s]\nsso_session = x\n[profile l]\nrole_arn = arn:l\nsource_profile = l\n\
            [profile c]\nrole_arn = arn:c\nsource_profile = d\n[profile d]\nrole_arn = arn:d\nsource_profile = c\n\
            [profile k]\naws_access_key_id = a\naws_secret_access_key = b\n";
        let origin = |profile| settings(config, profile).credential_source();
        assert_eq!(origin("p"), process("cmd a", "p", &[]));
        assert_eq!(origin("r"), process("cmd a", "p", &["arn:r"]));
        assert_eq!(
            origin("q"),
            process("cmd a", "p", &["arn:r", "arn:q"]),
            "roles are assumed outwards from the command"
        );
        assert_eq!(
            origin("s"),
            Some(ProfileCredentialSource::Login {
                profile: "s".to_owned()
            })
        );
        for other in ["l", "c", "k", "nope"] {
            assert_eq!(origin(other), None, "{other}");
        }
    }

    #[test]
    fn parse_error_names_the_line() {
        let error = settings("[profile x\n", "x").profiles.unwrap_err();
        assert!(error.contains("line 1"), "{error}");
    }
}
