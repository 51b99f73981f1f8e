//! Detects environment variables that have the agent's prefix but match no flag. They cause a warning, or an error if
//! they look like a typo that would leave the agent unprotected.

use strsim::levenshtein;

use super::{
    error::ConfigError,
    flag_definition::{Flag, variable},
    flags::FLAGS,
    other_names,
    raw_values::Options,
};

const PREFIX: &str = "CHRONIK_AGENT_";
/// Settings that are reported even with Chronik's own prefix, because it has no variables of these names.
const DISTINCTIVE: [&str; 2] = ["RETRY_JOIN", "BOOTSTRAP_EXPECT"];
/// Maximum edit distance that still counts as a typo.
const MAX_TYPO_DISTANCE: usize = 2;

/// Rejects an unknown variable that looks like a typo of a safety-critical setting. A setting counts as such only if it
/// is unset in `options`, and the agent could then run unprotected, lose its state or bootstrap a second cluster.
pub(super) fn check(variables: &[String], options: &Options) -> Result<(), ConfigError> {
    let flags = FLAGS.iter().map(|flag| flag.name).chain(["config"]);
    let critical: Vec<_> = flags
        .filter(|flag| is_safety_critical(flag, options))
        .map(variable)
        .collect();

    let mut typos = Vec::new();
    for name in unknown_variables(variables) {
        // `CLUSTER_IP` is a common name in Kubernetes, and not a typo of `CLUSTER_ID`.
        if name.ends_with("_IP") {
            continue;
        }
        let similar = critical
            .iter()
            .find(|known| levenshtein(name, known) <= MAX_TYPO_DISTANCE);
        if let Some(known) = similar {
            typos.push(format!("{name} (did you mean `{known}`?)"));
        }
    }

    if typos.is_empty() {
        Ok(())
    } else {
        Err(ConfigError::UnknownVariables(typos.join(", ")))
    }
}

/// Returns true if omitting this flag could make the agent run without encryption or authentication, bootstrap a second
/// cluster, or start without its state.
fn is_safety_critical(flag: &str, options: &Options) -> bool {
    const RESTRICTIONS: [&str; 3] = ["join-only", "cluster-id", "founders"];

    let may_bootstrap = options.is_set("bootstrap-expect");
    if RESTRICTIONS.contains(&flag) {
        let is_restricted = RESTRICTIONS.iter().any(|flag| options.is_set(flag));
        return may_bootstrap && !is_restricted;
    }

    match flag {
        "encrypt-key-file" | "require-encryption" => !options.is_set("encrypt-key-file"),
        "backup-key-file" | "config" | "http-token-file" | "state-dir" => !options.is_set(flag),
        "cluster" => may_bootstrap && !options.is_set(flag),
        _ => false,
    }
}

/// Returns the known variable that `name` may be a typo or another name of.
pub(super) fn find_similar_variable(name: &str) -> Option<String> {
    let name = name.to_uppercase().replace('-', "_");

    let without_prefix = name
        .strip_prefix(PREFIX)
        .or(name.strip_prefix("CHRONIK_"))
        .unwrap_or(&name);
    if let Some(setting) = other_names::setting(without_prefix) {
        return Some(variable(setting));
    }

    // Among equally close variables, the first in the alphabet wins.
    let (distance, closest) = known_variables()
        .into_iter()
        .map(|known| (levenshtein(&name, &known), known))
        .min()?;
    (distance <= MAX_TYPO_DISTANCE).then_some(closest)
}

/// Returns the variables that have the agent's prefix but match no flag, except those set by Kubernetes or Docker.
pub(super) fn unknown_variables(variables: &[String]) -> impl Iterator<Item = &str> {
    let known = known_variables();
    variables
        .iter()
        .map(String::as_str)
        .filter(move |name| is_unknown(name, &known))
}

/// Returns true if the variable `name` seems to be meant for the agent, but is none of the `known` ones.
fn is_unknown(name: &str, known: &[String]) -> bool {
    let upper = name.to_uppercase();

    if let Some(rest) = upper.strip_prefix(PREFIX) {
        let is_known = known.iter().any(|known| known == name);
        return !is_known && !is_service_link(rest);
    }
    upper
        .strip_prefix("CHRONIK_")
        .is_some_and(|rest| DISTINCTIVE.contains(&rest))
}

fn known_variables() -> Vec<String> {
    FLAGS
        .iter()
        .map(Flag::variable)
        .chain([variable("config")])
        .collect()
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

    fn check_error(names: &[&str]) -> Option<String> {
        let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        check(&names, &Options::default())
            .err()
            .map(|error| error.to_string())
    }

    #[test]
    fn suggests_correction_for_misspelt_variable() {
        let wrong =
            ["REQUIRE_ENCRYPION", "ENCRYPT_KEYFILE", "CONFG"].map(|rest| format!("{PREFIX}{rest}"));

        let expected = "unknown environment variables CHRONIK_AGENT_REQUIRE_ENCRYPION (did you mean \
                        `CHRONIK_AGENT_REQUIRE_ENCRYPTION`?), CHRONIK_AGENT_ENCRYPT_KEYFILE (did you mean \
                        `CHRONIK_AGENT_ENCRYPT_KEY_FILE`?), CHRONIK_AGENT_CONFG (did you mean \
                        `CHRONIK_AGENT_CONFIG`?): correct or unset them";
        assert_eq!(
            check_error(&["PATH", &wrong[0], &wrong[1], &wrong[2]]).as_deref(),
            Some(expected)
        );
    }

    /// A misspelt variable stops the agent if the intended setting protects it and is not given in another way. The
    /// cluster's name and `--join-only` protect only an agent that may bootstrap.
    #[test]
    fn typo_is_fatal_only_for_safety_critical_settings() {
        let bootstraps = ("bootstrap-expect", "3");
        for (name, flags, is_fatal) in [
            ("BIN", &[][..], false),
            ("LOG_LEVL", &[], false),
            // A common name in Kubernetes, so it is not taken for a typo of `CLUSTER_ID`.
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

            assert_eq!(
                check(&[format!("{PREFIX}{name}")], &options).is_err(),
                is_fatal,
                "{name} {flags:?}"
            );
        }
    }

    #[test]
    fn finds_variable_despite_missing_letter_or_lower_case() {
        assert_eq!(
            find_similar_variable("CHRONIK_AGENT_BIN").as_deref(),
            Some("CHRONIK_AGENT_BIND")
        );
        assert_eq!(
            find_similar_variable("chronik_agent_join").as_deref(),
            Some("CHRONIK_AGENT_JOIN")
        );
    }

    /// Kubernetes sets the `PORT` and `SERVICE` variables for a Service named chronik-agent. `VERSION` is unknown, but
    /// resembles no setting.
    #[test]
    fn ignores_service_link_and_unrelated_variables() {
        let others = [
            "PORT",
            "PORT_7946_TCP",
            "PORT_7946_TCP_ADDR",
            "SERVICE_HOST",
            "SERVICE_PORT_GOSSIP",
            "VERSION",
        ];
        let others = others.map(|rest| format!("{PREFIX}{rest}"));

        assert_eq!(check_error(&others.each_ref().map(String::as_str)), None);
        assert_eq!(
            unknown_variables(&others).collect::<Vec<_>>(),
            ["CHRONIK_AGENT_VERSION"]
        );
    }

    #[test]
    fn accepts_every_known_variable() {
        assert_eq!(
            check_error(
                &known_variables()
                    .iter()
                    .map(String::as_str)
                    .collect::<Vec<_>>()
            ),
            None
        );
    }
}
