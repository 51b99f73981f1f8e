//! Checks the CA files of HTTPS checks, which are otherwise opened only by the first probe.

use chronik_servers::check_ca;

use crate::services::check_definition::EndpointCheck;

/// Returns one message for each unusable `ca_file` of an HTTPS check.
pub fn check_endpoint_cas(checks: &[EndpointCheck]) -> Vec<String> {
    let mut problems = Vec::new();
    for check in checks {
        if let Some(http) = &check.http
            && let Some(ca) = &http.ca_file
            && let Err(problem) = check_ca(ca)
        {
            problems.push(format!(
                "--endpoint-check {}: ca_file {problem}",
                check.endpoint
            ));
        }
    }
    problems
}
