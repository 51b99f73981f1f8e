//! Maps each provider fault to the test that covers it. For every fault, the poll fails with a one-line error and the
//! next valid response is accepted. Every fault must be listed, and every named test must exist.

use std::fs;

/// EC2 and credential faults, as pairs of scenario and test name. A scenario that cannot be tested starts with a dash
/// and has the reason in place of the test name.
const AWS: &[(&str, &str)] = &[
    ("no credentials anywhere", "reports_why_credentials_are_unavailable"),
    ("the instance has no role", "reports_instance_without_iam_role"),
    ("a profile that is named but missing", "reports_why_credentials_are_unavailable"),
    ("a broken configuration file", "reports_why_credentials_are_unavailable"),
    (
        "a web identity file that is missing, ECS credentials that are refused",
        "reports_why_credentials_are_unavailable",
    ),
    ("empty variables", "selects_same_credentials_and_region_as_boto3"),
    ("half of an access key", "error_names_the_credential_source"),
    ("an invalid region", "error_names_the_credential_source"),
    ("STS hangs, refuses, or is unreachable", "error_names_the_credential_source"),
    ("a credential_process that fails", "error_names_the_credential_source"),
    ("a credential_process that hangs", "hanging_credential_process_is_killed"),
    ("a proxy that refuses, or is unreachable", "error_names_the_credential_source"),
    ("a custom CA bundle", "custom_ca_bundle_applies_to_ec2_and_sts"),
    ("clock skew", "distinguishes_clock_skew_from_wrong_key"),
    ("no region", "no_region_anywhere"),
    ("no region and no role at first, and then both", "finds_region_and_role_that_appear_after_startup"),
    ("a wrong secret, an unknown key", "signatures_and_permissions"),
    ("no permission", "classifies_error_responses_and_recovers"),
    ("expired credentials, a wrong clock", "classifies_error_responses_and_recovers"),
    ("a region that is not enabled", "classifies_error_responses_and_recovers"),
    ("throttled", "classifies_error_responses_and_recovers"),
    ("5xx", "classifies_error_responses_and_recovers"),
    ("200 with HTML", "classifies_error_responses_and_recovers"),
    ("the connection is closed", "classifies_error_responses_and_recovers"),
    ("the body is cut short", "classifies_error_responses_and_recovers"),
    ("refused", "reports_unreachable_endpoint_and_recovers"),
    ("a black hole", "reports_connect_timeout_and_recovers"),
    ("an unknown host", "reports_unreachable_endpoint_and_recovers"),
    ("TLS to a plain port", "reports_unreachable_endpoint_and_recovers"),
    ("a silent server", "reports_response_timeout_and_recovers"),
    ("an invalid endpoint URL", "values"),
    ("the same page token twice", "pages_without_end"),
    ("endless page tokens", "pages_without_end"),
    ("a page token is refused half way", "failed_page_fails_the_whole_poll"),
    ("no CA bundle", "reports_untrusted_endpoint_certificate"),
];

/// Faults of name servers, in rows like those of [`AWS`].
const DNS: &[(&str, &str)] = &[
    ("the service's name is an alias", "services"),
    ("a CNAME loop", "services"),
    ("no addresses beside the SRV records", "resolves_through_caching_forwarder"),
    ("a target in a zone that the server refuses or cannot serve", "services"),
    ("a target that does not exist", "services"),
    ("a target of `.`: not offered, which is not an error", "services"),
    ("NXDOMAIN", "recovers_after_each_name_server_fault"),
    ("NODATA", "recovers_after_each_name_server_fault"),
    ("SERVFAIL", "recovers_after_each_name_server_fault"),
    ("REFUSED", "recovers_after_each_name_server_fault"),
    ("truncated, so retried over TCP", "handles_misbehaving_name_servers"),
    ("several name servers, of which some fail", "resolves_whenever_libc_does"),
    ("several name servers, all of which fail", "error_names_each_failing_name_server"),
    ("a search list", "search_list_is_used_only_if_enabled"),
    (
        "records of other names, port 0, an address that no host has",
        "drops_unrelated_records_and_invalid_seeds",
    ),
    ("a time to live of any length", "ttl_is_unchanged_unless_high_bit_is_set"),
    ("- more than 100 records behind BIND", "it returns SERVFAIL, which is tested"),
    ("a closed port", "reports_closed_name_server_port"),
    ("a silent server", "recovers_after_each_name_server_fault"),
    ("lost packets", "handles_misbehaving_name_servers"),
    ("a wrong id", "recovers_after_each_name_server_fault"),
    ("garbage", "recovers_after_each_name_server_fault"),
    ("A is answered, AAAA is not", "handles_misbehaving_name_servers"),
    ("A is answered, AAAA is refused", "failed_aaaa_query_keeps_a_records_and_warns"),
    ("an empty /etc/resolv.conf", "error_names_each_failing_name_server"),
    ("an invalid name", "dns"),
    ("a server restart", "recovers_after_name_server_restart"),
    ("a zone change between polls", "zone_change_appears_on_next_poll"),
];

#[test]
fn every_listed_fault_names_an_existing_test() {
    let folders =
        ["tests", "tests/aws", "tests/dns"].map(|folder| format!("{}/{folder}", env!("CARGO_MANIFEST_DIR")));
    let entries = folders.iter().flat_map(|folder| fs::read_dir(folder).unwrap());
    let paths = entries.map(|entry| entry.unwrap().path());
    let sources = paths.filter(|path| path.extension().is_some_and(|ending| ending == "rs"));
    let text: String = sources.map(|path| fs::read_to_string(path).unwrap()).collect();
    let text = text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let is_there = |test: &str| {
        ["#[test]\n", "#[tokio::test]\n"].iter().any(|attribute| {
            ["", "async "].iter().any(|kind| text.contains(&format!("{attribute}{kind}fn {test}() {{")))
        })
    };
    for (row, test) in AWS.iter().chain(DNS).filter(|(row, _)| !row.starts_with("- ")) {
        assert!(is_there(test), "{row}: no test is called {test}");
    }
    assert!(!is_there("every_fault_is_played_by_nobody"));
}
