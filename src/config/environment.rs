//! Detects environment variables that have the agent's prefix but match no flag. They cause a warning, or an error if
//! they look like a typo that would leave the agent unprotected.

use strsim::levenshtein;

use super::{
    error::ConfigError,
    flag::{Flag, variable},
    flags::FLAGS,
    options::Options,
};

const PREFIX: &str = "CHRONIK_AGENT_";
/// Maximum edit distance that still counts as a typo.
const SLIP: usize = 2;

/// Rejects an unknown variable that looks like a typo of a safety-critical setting.
pub(super) fn check(variables: &[String], options: &Options) -> Result<(), ConfigError> {
    let flags = FLAGS.iter().map(|flag| flag.name).chain(["config"]);
    let critical: Vec<_> = flags.filter(|flag| is_unsafe_to_miss(flag, options)).map(variable).collect();
    // `CLUSTER_IP` is a common name in Kubernetes, and not a typo of `CLUSTER_ID`.
    let slips = unknown(variables).filter(|name| !name.ends_with("_IP"));
    let slips = slips
        .filter_map(|name| Some((name, critical.iter().find(|known| levenshtein(name, known) <= SLIP)?)));
    let slips: Vec<_> = slips.map(|(name, known)| format!("{name} (did you mean `{known}`?)")).collect();
    if slips.is_empty() { Ok(()) } else { Err(ConfigError::UnknownVariables(slips.join(", "))) }
}

/// Returns true if omitting this flag could make the agent run without encryption or authentication, bootstrap a second
/// cluster, or start without its state.
fn is_unsafe_to_miss(flag: &str, options: &Options) -> bool {
    const RESTRICTIONS: [&str; 3] = ["join-only", "cluster-id", "founders"];
    match flag {
        "encrypt-key-file" | "require-encryption" => !options.is_given("encrypt-key-file"),
        "config" | "http-token-file" | "state-dir" => !options.is_given(flag),
        "cluster" => options.is_given("bootstrap-expect") && !options.is_given(flag),
        _ if RESTRICTIONS.contains(&flag) => {
            options.is_given("bootstrap-expect") && !RESTRICTIONS.iter().any(|flag| options.is_given(flag))
        }
        _ => false,
    }
}

/// Returns the known variable that `name` may be a typo of.
pub(super) fn similar(name: &str) -> Option<String> {
    let name = name.to_uppercase().replace('-', "_");
    let distances = known().into_iter().map(|known| (levenshtein(&name, &known), known));
    distances.min().filter(|(distance, _)| *distance <= SLIP).map(|(_, known)| known)
}

/// Returns the variables that have the agent's prefix but match no flag, except those set by Kubernetes or Docker.
pub(super) fn unknown(variables: &[String]) -> impl Iterator<Item = &str> {
    let known = known();
    let is_unknown = move |name: &&str| {
        let upper = name.to_uppercase();
        let rest = upper.strip_prefix(PREFIX);
        rest.is_some_and(|rest| !known.iter().any(|known| known == name) && !is_service_link(rest))
    };
    variables.iter().map(String::as_str).filter(is_unknown)
}

fn known() -> Vec<String> {
    FLAGS.iter().map(Flag::variable).chain([variable("config")]).collect()
}

/// Returns true for the service link variables that Kubernetes and Docker set if a service is named `chronik-agent`:
/// `SERVICE_HOST`, `SERVICE_PORT…`, `PORT`, `PORT_7946_TCP…`. No flag starts with these names.
fn is_service_link(rest: &str) -> bool {
    let begins = |prefix: &str| rest == prefix || rest.starts_with(&format!("{prefix}_"));
    begins("SERVICE_HOST") || begins("SERVICE_PORT") || begins("PORT")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(names: &[&str]) -> Option<String> {
        let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        check(&names, &Options::default()).err().map(|error| error.to_string())
    }

    #[test]
    fn a_misspelt_variable_is_named_with_the_one_that_is_meant() {
        let wrong = ["REQUIRE_ENCRYPION", "ENCRYPT_KEYFILE", "CONFG"].map(|rest| format!("{PREFIX}{rest}"));
        let expected = "unknown environment variables CHRONIK_AGENT_REQUIRE_ENCRYPION (did you mean \
                        `CHRONIK_AGENT_REQUIRE_ENCRYPTION`?), CHRONIK_AGENT_ENCRYPT_KEYFILE (did you mean \
                        `CHRONIK_AGENT_ENCRYPT_KEY_FILE`?), CHRONIK_AGENT_CONFG (did you mean \
                        `CHRONIK_AGENT_CONFIG`?): correct or unset them";
        assert_eq!(refused(&["PATH", &wrong[0], &wrong[1], &wrong[2]]).as_deref(), Some(expected));
    }

    #[test]
    fn a_typo_stops_the_agent_only_if_running_without_the_setting_is_unsafe() {
        let bootstraps = ("bootstrap-expect", "3");
        for (name, flags, stops) in [
            ("BIN", &[][..], false),
            ("LOG_LEVL", &[], false),
            ("CLUSTER_IP", &[bootstraps], false),
            ("ENCRYPT_KEYFILE", &[("encrypt-key-file", "/k")], false),
            ("HTTP_TOKENFILE", &[], true),
            ("STATEDIR", &[], true),
            ("CLUSTR", &[], false),
            ("CLUSTR", &[bootstraps], true),
            ("JOINONLY", &[], false),
            ("JOINONLY", &[bootstraps], true),
            ("JOINONLY", &[bootstraps, ("join-only", "true")], false),
        ] {
            let options = Options::from_flags(flags.iter().copied());
            assert_eq!(check(&[format!("{PREFIX}{name}")], &options).is_err(), stops, "{name} {flags:?}");
        }
        assert_eq!(similar("CHRONIK_AGENT_BIN").as_deref(), Some("CHRONIK_AGENT_BIND"));
        assert_eq!(similar("chronik_agent_join").as_deref(), Some("CHRONIK_AGENT_JOIN"));
    }

    #[test]
    fn variables_of_others_are_left_alone() {
        let others =
            ["PORT", "PORT_7946_TCP", "PORT_7946_TCP_ADDR", "SERVICE_HOST", "SERVICE_PORT_GOSSIP", "VERSION"];
        let others = others.map(|rest| format!("{PREFIX}{rest}"));
        assert_eq!(refused(&others.each_ref().map(String::as_str)), None);
        assert_eq!(unknown(&others).collect::<Vec<_>>(), ["CHRONIK_AGENT_VERSION"]);
        assert_eq!(refused(&known().iter().map(String::as_str).collect::<Vec<_>>()), None);
    }
}
