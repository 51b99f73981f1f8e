//! Tests each source of AWS credentials and region. The provider and boto3 (AWS's Python SDK) run in the same
//! environment, against doubles of EC2, STS, instance metadata and the container credentials service.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use super::{
    single_error_line,
    test_environment::{AwsTestEnvironment, signer, sts},
};
use crate::{
    aws::ONE_INSTANCE,
    aws_faults::error_document,
    black_hole::BlackHole,
    daemon::free_port,
    example_process::{EXIT_POLL_FAILED, ONE_POLL, Output, discover},
    http_double::{HttpDouble, Identity, Reply},
};

/// Adds nothing to the spec, which has only a tag filter and the endpoint of the EC2 double.
const NO_SPEC_KEYS: &str = "";
const NO_VARIABLES: &[(&str, &str)] = &[];

/// An access key in the environment.
const ACCESS_KEY_VARIABLES: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", "AKIAENV"),
    ("AWS_SECRET_ACCESS_KEY", "secret"),
];

// The EC2 double returns an address that identifies the credentials and the region of the request.
const IP_FOR_ENV_KEYS: &str = "10.0.0.1";
const IP_FOR_DEFAULT_PROFILE: &str = "10.0.0.2";
const IP_FOR_PROFILE_TWO: &str = "10.0.0.3";
const IP_FOR_ASSUMED_ROLE: &str = "10.0.0.4";
const IP_FOR_CONTAINER: &str = "10.0.0.5";
const IP_FOR_INSTANCE_ROLE: &str = "10.0.0.6";
const IP_FOR_COMMAND: &str = "10.0.0.7";
const IP_FOR_ENV_KEYS_IN_PROFILE_REGION: &str = "10.0.0.8";

/// Whether a test case also runs boto3.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Boto3 {
    Agrees,
    NotCompared,
}

/// A test case: its name, its environment, the expected address, and whether boto3 finds that address too.
type CredentialTestCase<'a> = (&'a str, &'a [(&'a str, &'a str)], &'a str, Boto3);

/// Creates a test environment whose home directory contains AWS configuration and credentials files.
fn environment_with_profiles(name: &str) -> AwsTestEnvironment {
    let setup = AwsTestEnvironment::new(name);
    let process =
        r#"sh -c 'echo "{\"Version\":1,\"AccessKeyId\":\"AKIAPROC\",\"SecretAccessKey\":\"s\"}"'"#;
    setup.write_aws_file(
        "config",
        &format!(
            "[default]\nregion = eu-north-1\n[profile two]\nregion = eu-north-1\n\
             [profile role]\nrole_arn = arn:aws:iam::1:role/r\nsource_profile = two\nregion = us-east-1\n\
             [profile process]\ncredential_process = {process}\nregion = us-east-1\n\
             [profile both]\nrole_arn = arn:aws:iam::1:role/r\nsource_profile = process\nregion = us-east-1\n"
        ),
    );
    let key = |id| format!("aws_access_key_id = {id}\naws_secret_access_key = s\n");
    setup.write_aws_file(
        "credentials",
        &format!("[default]\n{}[two]\n{}", key("AKIAFILE"), key("AKIATWO")),
    );
    setup
}

/// Checks that the provider and boto3 pick the same credentials and region. botocore treats some empty variables as
/// set, unlike the provider and the Go SDKs, so those cases are not compared with boto3.
#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn selects_same_credentials_and_region_as_boto3() {
    // The profiles `default` and `two` have static keys, and `process` has a command. The profile `role` assumes a role
    // with the keys of `two`, and `both` with those of `process`.
    let setup = environment_with_profiles("boto3");
    let [id, secret] = ACCESS_KEY_VARIABLES;
    let region = ("AWS_REGION", "us-east-1");
    let default_region = ("AWS_DEFAULT_REGION", "us-east-1");
    let token = ("AWS_WEB_IDENTITY_TOKEN_FILE", "$HOME/token");
    let arn = ("AWS_ROLE_ARN", "arn:aws:iam::1:role/r");
    let no_config = ("AWS_CONFIG_FILE", "/no/such");
    let no_credentials = ("AWS_SHARED_CREDENTIALS_FILE", "/no/such");

    // `$CONTAINER` and `$IMDS` expand to the URLs of doubles of those credential services.
    let uri = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "$CONTAINER/v1");
    let metadata = ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "$IMDS");
    let empty = |name: &'static str| (name, "");

    // Each row has a name, the environment, the expected address, and whether boto3 must find it too. The EC2 double
    // chooses the address by the key and region that signed the request, so it shows which were used.
    let rows: [CredentialTestCase<'_>; 16] = [
        (
            "keys and region",
            &[id, secret, ("AWS_DEFAULT_REGION", "eu-west-3")],
            IP_FOR_ENV_KEYS,
            Boto3::Agrees,
        ),
        (
            "keys, region of the profile",
            &[id, secret],
            IP_FOR_ENV_KEYS_IN_PROFILE_REGION,
            Boto3::Agrees,
        ),
        (
            "an empty AWS_REGION, AWS_DEFAULT_REGION",
            &[
                id,
                secret,
                empty("AWS_REGION"),
                ("AWS_DEFAULT_REGION", "eu-west-3"),
            ],
            IP_FOR_ENV_KEYS,
            Boto3::NotCompared,
        ),
        (
            "an empty AWS_REGION, region of the profile",
            &[id, secret, empty("AWS_REGION")],
            IP_FOR_ENV_KEYS_IN_PROFILE_REGION,
            Boto3::NotCompared,
        ),
        (
            "empty keys, credentials file",
            &[empty("AWS_ACCESS_KEY_ID"), empty("AWS_SECRET_ACCESS_KEY")],
            IP_FOR_DEFAULT_PROFILE,
            Boto3::Agrees,
        ),
        (
            "the default profile",
            &[],
            IP_FOR_DEFAULT_PROFILE,
            Boto3::Agrees,
        ),
        (
            "an empty AWS_PROFILE",
            &[empty("AWS_PROFILE")],
            IP_FOR_DEFAULT_PROFILE,
            Boto3::NotCompared,
        ),
        (
            "empty file names",
            &[
                empty("AWS_CONFIG_FILE"),
                empty("AWS_SHARED_CREDENTIALS_FILE"),
            ],
            IP_FOR_DEFAULT_PROFILE,
            Boto3::NotCompared,
        ),
        (
            "another profile",
            &[("AWS_PROFILE", "two")],
            IP_FOR_PROFILE_TWO,
            Boto3::Agrees,
        ),
        (
            "the role of a profile",
            &[("AWS_PROFILE", "role")],
            IP_FOR_ASSUMED_ROLE,
            Boto3::Agrees,
        ),
        (
            "a web identity",
            &[no_config, no_credentials, default_region, token, arn],
            IP_FOR_ASSUMED_ROLE,
            Boto3::Agrees,
        ),
        (
            "a container's credentials",
            &[
                no_config,
                no_credentials,
                default_region,
                uri,
                ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "token"),
            ],
            IP_FOR_CONTAINER,
            Boto3::Agrees,
        ),
        (
            "instance metadata",
            &[no_config, no_credentials, default_region, metadata],
            IP_FOR_INSTANCE_ROLE,
            Boto3::Agrees,
        ),
        (
            "instance metadata, the region too",
            &[no_config, no_credentials, metadata, empty("AWS_REGION")],
            IP_FOR_INSTANCE_ROLE,
            Boto3::NotCompared,
        ),
        (
            "a command",
            &[("AWS_PROFILE", "process")],
            IP_FOR_COMMAND,
            Boto3::Agrees,
        ),
        (
            "the role of a command",
            &[("AWS_PROFILE", "both"), region],
            IP_FOR_ASSUMED_ROLE,
            Boto3::Agrees,
        ),
    ];

    for (row, environment, expected_ip, comparison) in rows {
        let ours = setup.poll(NO_SPEC_KEYS, environment);

        assert_eq!(
            ours.addrs,
            [format!("{expected_ip}:7946")],
            "{row}: {ours:?}"
        );
        if comparison == Boto3::Agrees {
            let printed_by_boto3 = setup.run_boto3(environment);
            assert_eq!(printed_by_boto3, format!("['{expected_ip}']"), "{row}");
        }
    }
}

/// The default profile assumes a role through STS, with the credentials of its `source_profile`.
#[test]
fn profile_with_several_sources_assumes_its_role() {
    let setup = AwsTestEnvironment::new("mixed");
    let role = "[default]\nregion = us-east-1\nrole_arn = arn:aws:iam::1:role/r";
    let source_with_static_keys =
        "source_profile = base\n[profile base]\naws_access_key_id = A\naws_secret_access_key = s";
    let print_keys = r#"echo '{"Version":1,"AccessKeyId":"AKIAPROC","SecretAccessKey":"s"}'"#;

    for source in [
        // The source's static keys take precedence over a failing command, and over SSO.
        format!("{source_with_static_keys}\ncredential_process = false"),
        format!("{source_with_static_keys}\nsso_start_url = https://sso.invalid"),
        // The profile is its own source, and a command of one or two lines prints the keys.
        format!("source_profile = default\ncredential_process = {print_keys}"),
        format!("source_profile = default\ncredential_process = true\n  {print_keys}"),
    ] {
        setup.write_aws_file("config", &format!("{role}\n{source}\n"));

        let output = setup.poll(NO_SPEC_KEYS, NO_VARIABLES);

        // The EC2 double returns this address for a request that is signed with the key from STS.
        assert_eq!(
            output.addrs,
            [format!("{IP_FOR_ASSUMED_ROLE}:7946")],
            "{source}: {output:?}"
        );
    }
}

#[test]
fn invalid_output_of_a_command_stays_out_of_the_error() {
    let setup = AwsTestEnvironment::new("output");
    let secret = "wJalrXUtnFEMI";

    for printed in [
        secret.to_owned(),
        format!(r#"{{"Version":1,"SecretAccessKey":"{secret}"}}"#),
    ] {
        let config = format!("[default]\ncredential_process = echo '{printed}'\n");
        setup.write_aws_file("config", &config);

        let output = setup.poll("region=us-east-1", NO_VARIABLES);

        let line = single_error_line(&output, EXIT_POLL_FAILED);
        assert!(line.contains("could not parse response"), "{line}");
        assert!(!line.contains(secret), "{line}");
    }
}

/// Polls `spec` once in the test environment, with these further variables.
fn discover_in(setup: &AwsTestEnvironment, spec: &str, variables: &[(&str, &str)]) -> Output {
    let environment = setup.environment(variables);
    let environment: Vec<_> = environment
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .collect();
    discover(spec, ONE_POLL, &environment)
}

/// Returns the one-line error of a poll that must have failed.
fn error_of(output: &Output) -> String {
    // The provider's own timeouts must end the poll, not the 30 s timeout that applies to every provider.
    assert!(output.elapsed < Duration::from_secs(30), "{output:?}");
    single_error_line(output, EXIT_POLL_FAILED).to_owned()
}

#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn error_names_the_missing_part_of_an_access_key() {
    let setup = AwsTestEnvironment::new("incomplete-key");
    let [id, secret] = ACCESS_KEY_VARIABLES;
    let region = "region=us-east-1";

    // The environment has only one part of an access key.
    let incomplete = |half| format!("{half} is set, but the credentials are incomplete");
    let error = error_of(&setup.poll(region, &[id]));
    assert!(error.contains(&incomplete("AWS_ACCESS_KEY_ID")), "{error}");
    assert!(error.contains("set AWS_SECRET_ACCESS_KEY too"), "{error}");

    let error = error_of(&setup.poll(region, &[secret]));
    assert!(
        error.contains(&incomplete("AWS_SECRET_ACCESS_KEY")),
        "{error}"
    );
    assert!(error.contains("set AWS_ACCESS_KEY_ID too"), "{error}");

    let session = [("AWS_SESSION_TOKEN", "t")];
    let error = error_of(&setup.poll(region, &session));
    assert!(error.contains(&incomplete("AWS_SESSION_TOKEN")), "{error}");
    assert!(error.contains("AWS_ACCESS_KEY_ID and"), "{error}");
}

#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn error_names_an_invalid_region_variable() {
    let setup = AwsTestEnvironment::new("invalid-region");
    let [id, secret] = ACCESS_KEY_VARIABLES;

    for bad in [
        "garbage value",
        "us-east-1 ",
        "us-east-1\n",
        "http://x/y",
        "us_east_1",
    ] {
        let message =
            format!("AWS_REGION is {bad:?}, which is not a valid region: write one like us-east-1");
        let error = error_of(&setup.poll(NO_SPEC_KEYS, &[id, secret, ("AWS_REGION", bad)]));
        assert!(error.contains(&message), "{error}");
    }
}

#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn error_says_why_a_web_identity_gives_no_credentials() {
    let setup = AwsTestEnvironment::new("web-identity");
    let region = "region=us-east-1";

    // STS exchanges the token for the credentials of a role, but no role is given.
    let token = ("AWS_WEB_IDENTITY_TOKEN_FILE", "$HOME/token");
    let arn = ("AWS_ROLE_ARN", "arn:aws:iam::1:role/r");
    let error = error_of(&setup.poll(region, &[token]));
    assert!(
        error.contains("also needs a role: set AWS_ROLE_ARN"),
        "{error}"
    );

    // STS is unreachable.
    let closed = format!("http://127.0.0.1:{}", free_port());
    let gone = [token, arn, ("AWS_ENDPOINT_URL_STS", closed.as_str())];
    let error = error_of(&setup.poll(region, &gone));
    assert!(
        error.contains(&format!("aws: STS at {closed}, called with the token from")),
        "{error}"
    );
    assert!(error.contains("Connection refused"), "{error}");

    // STS refuses the web identity.
    let refusing = HttpDouble::start(|_, _| {
        let text = "<ErrorResponse><Error><Code>AccessDenied</Code><Message>Not authorized to perform \
            sts:AssumeRoleWithWebIdentity</Message></Error></ErrorResponse>";
        Reply::Response(403, "", text.to_owned())
    });
    let url = refusing.url();
    let refused = [token, arn, ("AWS_ENDPOINT_URL_STS", url.as_str())];
    let error = error_of(&setup.poll(region, &refused));
    assert!(error.contains("refused the request"), "{error}");
    assert!(
        error.contains("Not authorized to perform sts:AssumeRoleWithWebIdentity"),
        "{error}"
    );

    // STS never answers.
    let silent = HttpDouble::start(|_, _| Reply::Hang).url();
    let silence = [token, arn, ("AWS_ENDPOINT_URL_STS", silent.as_str())];
    let message = format!(
        "STS at {silent}, called with the token from AWS_WEB_IDENTITY_TOKEN_FILE, returned no credentials within 8s"
    );
    let error = error_of(&setup.poll(region, &silence));
    assert!(error.contains(&message), "{error}");
}

#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn error_names_the_container_service_or_its_missing_token_file() {
    let setup = AwsTestEnvironment::new("container");
    let region = "region=us-east-1";

    // `$CONTAINER` expands to the URL of a double of the credential service, which rejects this token.
    let container = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "$CONTAINER/v1"),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "bad"),
    ];
    let message = format!(
        "the container's credential service at {}/v1 returned no credentials",
        setup.container.url()
    );
    let error = error_of(&setup.poll(region, &container));
    assert!(error.contains(&message), "{error}");

    let missing = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "$CONTAINER/v1"),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "/no/such"),
    ];
    let error = error_of(&setup.poll(region, &missing));
    assert!(
        error.contains("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=/no/such cannot be read"),
        "{error}"
    );
}

#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn error_names_the_aws_file_that_has_a_syntax_error() {
    let setup = AwsTestEnvironment::new("files");
    let broken = "the AWS configuration files cannot be parsed: error parsing ";

    // A syntax error in the credentials file is reported with or without a region in the spec.
    setup.write_aws_file("credentials", "[default\naws_access_key_id=A\n");
    let error = error_of(&setup.poll(NO_SPEC_KEYS, NO_VARIABLES));
    assert!(error.contains("add region=REGION"), "{error}");
    assert!(error.contains(broken), "{error}");
    assert!(error.contains(".aws/credentials on line 1"), "{error}");

    let error = error_of(&setup.poll("region=us-east-1", NO_VARIABLES));
    assert!(error.contains(broken), "{error}");
    assert!(error.contains(".aws/credentials on line 1"), "{error}");

    // So is one in the configuration file.
    setup.write_aws_file("credentials", "");
    setup.write_aws_file("config", "[profile x\nregion=us-east-1\n");
    let error = error_of(&setup.poll(NO_SPEC_KEYS, &ACCESS_KEY_VARIABLES));
    assert!(error.contains(broken), "{error}");
    assert!(error.contains(".aws/config on line 1"), "{error}");
}

#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn error_names_a_failed_credential_process_without_its_output() {
    let setup = AwsTestEnvironment::new("failed-process");
    let secret = "wJalrXUtnFEMI";
    let config =
        format!("[profile p]\nregion=us-east-1\ncredential_process=echo {secret} >&2; exit 3\n");
    setup.write_aws_file("config", &config);

    let output = setup.poll("profile=p", NO_VARIABLES);
    let line = single_error_line(&output, EXIT_POLL_FAILED);
    assert!(
        line.contains("the credential_process of the profile `p` failed (exit status: 3)"),
        "{line}"
    );
    assert!(!line.contains(secret), "{line}");
}

#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn error_says_that_sso_is_not_supported() {
    let setup = AwsTestEnvironment::new("sso");
    let config = "[profile s]\nregion=us-east-1\nsso_start_url=https://x.awsapps.com/start\nsso_region=us-east-1\n\
        sso_account_id=1\nsso_role_name=r\n";
    setup.write_aws_file("config", config);

    let error = error_of(&setup.poll("profile=s", NO_VARIABLES));

    assert!(
        error.contains("the profile `s` needs an interactive login (SSO), which is not supported"),
        "{error}"
    );
}

/// Returns the number of processes with the given command line.
fn count_processes(arguments: &[&str]) -> usize {
    let line = arguments.join("\0");
    let entries = fs::read_dir("/proc").unwrap().map_while(Result::ok);
    let lines = entries.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    lines
        .filter(|found| String::from_utf8_lossy(found).starts_with(&line))
        .count()
}

#[tokio::test]
#[ignore = "needs moto and openssl: tests/run --all"]
async fn hanging_credential_process_is_killed() {
    let setup = AwsTestEnvironment::new("hanging");

    // The unique duration identifies this test's processes.
    let mark = format!("88{}", std::process::id());
    let command = format!("sleep {mark} & sleep {mark}; true");
    setup.write_aws_file(
        "config",
        &format!("[profile p]\nregion=us-east-1\ncredential_process={command}\n"),
    );

    let message =
        "the credential_process of the profile `p` printed no credentials within 7s and was killed";
    let error = error_of(&setup.poll("profile=p", NO_VARIABLES));
    assert!(error.contains(message), "{error}");

    // A killed process exits only when it is next scheduled.
    let gone = async {
        while count_processes(&["sleep", &mark]) > 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), gone)
        .await
        .expect("all processes exit");
}

#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn error_names_the_proxy() {
    let setup = AwsTestEnvironment::new("proxied");
    let refusing = HttpDouble::start(|_, _| Reply::Response(403, "", String::new())).url();
    let closed = format!("http://user:secret@127.0.0.1:{}", free_port());
    let [id, secret] = ACCESS_KEY_VARIABLES;

    // One proxy refuses every request, and the other is not listening. The error shows only their host and port.
    for (proxy, host) in [
        (&refusing, refusing.strip_prefix("http://").unwrap()),
        (&closed, closed.rsplit('@').next().unwrap()),
    ] {
        let variables = [
            id,
            secret,
            ("HTTPS_PROXY", proxy.as_str()),
            ("NO_PROXY", ""),
        ];
        let message = format!(
            "EC2 cannot be reached through the proxy {host} of HTTPS_PROXY: check the proxy and NO_PROXY"
        );

        let output = discover_in(
            &setup,
            "provider=aws tag.a=b region=us-east-1 endpoint=https://ec2.test",
            &variables,
        );

        let line = single_error_line(&output, EXIT_POLL_FAILED);
        assert!(line.contains(&message), "{line}");
        assert!(!line.contains("user:secret"), "{line}");
    }
}

#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn no_proxy_exempts_the_endpoint() {
    let setup = AwsTestEnvironment::new("no-proxy");
    let refusing = HttpDouble::start(|_, _| Reply::Response(403, "", String::new())).url();
    let closed = format!("http://user:secret@127.0.0.1:{}", free_port());
    let [id, secret] = ACCESS_KEY_VARIABLES;

    // Neither proxy forwards anything, so only a direct request reaches the EC2 double on 127.0.0.1.
    for proxy in [refusing.as_str(), closed.as_str()] {
        let variables = [
            id,
            secret,
            ("HTTP_PROXY", proxy),
            ("HTTPS_PROXY", proxy),
            ("NO_PROXY", "127.0.0.1"),
        ];

        let output = setup.poll("region=eu-west-3", &variables);

        let listed_by_ec2 = format!("{IP_FOR_ENV_KEYS}:7946");
        assert_eq!(output.addrs, [listed_by_ec2], "{proxy}: {output:?}");
    }
}

/// Checks that only EC2 and STS requests use the proxy, which could otherwise read the role's credentials or substitute its
/// own.
#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn metadata_requests_bypass_the_proxy() {
    let setup = environment_with_profiles("proxy-bypass");
    let proxied_metadata_requests = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&proxied_metadata_requests);
    let signed_requests = Arc::new(AtomicUsize::new(0));
    let signed = Arc::clone(&signed_requests);

    // The proxy refuses everything. Requests to EC2 are signed with the role's key, which starts with ASIA. Metadata
    // requests are unsigned, so they would be counted.
    let proxy = HttpDouble::start(move |request, _| {
        if signer(request).starts_with("ASIA") {
            signed.fetch_add(1, Ordering::SeqCst);
        } else {
            counted.fetch_add(1, Ordering::SeqCst);
        }
        Reply::Response(403, "", String::new())
    });
    let proxy_url = proxy.url();

    let proxy = ("HTTP_PROXY", proxy_url.as_str());
    let no_exemptions = ("NO_PROXY", "");
    let no_config = ("AWS_CONFIG_FILE", "/no/such");
    let no_credentials = ("AWS_SHARED_CREDENTIALS_FILE", "/no/such");
    let region = ("AWS_DEFAULT_REGION", "us-east-1");
    let metadata = ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "$IMDS");
    let container = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "$CONTAINER/v1");
    let token = ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "token");

    // The credentials come from the double of instance metadata, and then from that of the container's service. Each
    // poll gets as far as the request to EC2, and reports the proxy's refusal of it.
    for source in [&[metadata][..], &[region, container, token]] {
        let variables = [&[proxy, no_exemptions, no_config, no_credentials], source].concat();
        let error = error_of(&setup.poll(NO_SPEC_KEYS, &variables));
        assert!(error.contains("the answer is not from EC2"), "{error}");
        assert!(error.contains("a proxy in between"), "{error}");
    }

    // A profile takes the same credentials, and gets as far as STS, where the proxy refuses it.
    for source in ["Ec2InstanceMetadata", "EcsContainer"] {
        let profile =
            format!("[default]\nrole_arn = arn:aws:iam::1:role/r\ncredential_source = {source}\n");
        setup.write_aws_file("config", &profile);
        let variables = [
            proxy,
            no_exemptions,
            no_credentials,
            region,
            metadata,
            container,
            token,
        ];
        let signed_before = signed_requests.load(Ordering::SeqCst);

        let error = error_of(&setup.poll(NO_SPEC_KEYS, &variables));

        assert!(
            signed_requests.load(Ordering::SeqCst) > signed_before,
            "{source}: {error}"
        );
    }

    assert_eq!(
        proxied_metadata_requests.load(Ordering::SeqCst),
        0,
        "only role-signed requests use the proxy"
    );
}

/// Tests EC2 and STS over TLS with a certificate that the system does not trust.
#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn custom_ca_bundle_applies_to_ec2_and_sts() {
    let setup = AwsTestEnvironment::new("bundle");
    let identity = Identity::new("bundle");
    let signed_with_sts_key = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&signed_with_sts_key);
    let ec2 = HttpDouble::start_tls(&identity, move |request, _| {
        if signer(request).starts_with("ASIASTS") {
            counted.fetch_add(1, Ordering::SeqCst);
        }
        Reply::Response(200, "", ONE_INSTANCE.to_owned())
    });
    let sts_server = HttpDouble::start_tls(&identity, |request, _| sts(request));

    // A poll exchanges the web identity at STS for the key ASIASTS, and then calls EC2 with that key.
    let poll = |environment: &[(&str, &str)]| {
        let url = sts_server.url();
        let variables = [
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "$HOME/token"),
            ("AWS_ROLE_ARN", "arn:aws:iam::1:role/r"),
            ("AWS_ENDPOINT_URL_STS", url.as_str()),
        ];
        let spec = format!(
            "provider=aws tag.a=b region=us-east-1 endpoint={}",
            ec2.url()
        );
        discover_in(&setup, &spec, &[&variables[..], environment].concat())
    };

    // Without a bundle, the certificate is rejected.
    let untrusted = poll(NO_VARIABLES);
    let error = single_error_line(&untrusted, EXIT_POLL_FAILED);
    assert!(error.contains("invalid peer certificate"), "{error}");

    // With a bundle from the environment, both services are reached.
    let bundle = [("AWS_CA_BUNDLE", identity.certificate.as_str())];
    assert_eq!(poll(&bundle).addrs, ["10.0.0.1:7946"]);

    // An empty variable counts as unset, so the bundle of the profile applies.
    setup.write_aws_file(
        "config",
        &format!("[default]\nca_bundle = {}\n", identity.certificate),
    );
    assert_eq!(
        poll(&[("AWS_CA_BUNDLE", "")]).addrs,
        ["10.0.0.1:7946"],
        "ca_bundle in the profile"
    );

    // Both successful polls used the key from STS, so they trusted its certificate too.
    assert_eq!(signed_with_sts_key.load(Ordering::SeqCst), 2);

    // A bundle that is missing or empty is an error, with no fallback to that of the profile.
    let missing = poll(&[("AWS_CA_BUNDLE", "/no/such")]);
    assert!(
        single_error_line(&missing, EXIT_POLL_FAILED)
            .contains("AWS_CA_BUNDLE: /no/such cannot be read"),
        "{missing:?}"
    );

    let empty = poll(&[("AWS_CA_BUNDLE", "/dev/null")]);
    assert!(
        single_error_line(&empty, EXIT_POLL_FAILED)
            .contains("AWS_CA_BUNDLE: /dev/null has no certificate in it"),
        "{empty:?}"
    );
}

/// The profile `role` must assume its role through STS before EC2 is called, but connections to STS time out. The
/// poll's error must name STS instead of EC2.
#[tokio::test]
#[ignore = "needs moto and openssl: tests/run --all"]
async fn sts_timeout_is_attributed_to_sts() {
    let setup = environment_with_profiles("sts-timeout");
    let unreachable_sts = BlackHole::open().await;
    let variables = [
        ("AWS_PROFILE", "role"),
        ("AWS_ENDPOINT_URL_STS", unreachable_sts.url.as_str()),
    ];

    let message = format!(
        "aws: STS at {}, called to assume the role of the profile `role`,",
        unreachable_sts.url
    );
    let error = error_of(&setup.poll(NO_SPEC_KEYS, &variables));
    assert!(error.contains(&message), "{error}");
}

/// Checks that clock skew is distinguished from a wrong key, using the `Date` header of EC2's response.
#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn distinguishes_clock_skew_from_wrong_key() {
    for (headers, message) in [
        (
            "Date: Thu, 01 Jan 2099 00:00:00 GMT\r\n",
            "min behind EC2's: set it with NTP (AuthFailure",
        ),
        (
            "Date: Sat, 01 Jan 2000 00:00:00 GMT\r\n",
            "min ahead of EC2's: set it with NTP (AuthFailure",
        ),
        (
            "",
            "check access key, secret and session token, and this host's clock (AuthFailure",
        ),
    ] {
        let ec2 = HttpDouble::start(move |_, _| {
            Reply::Response(401, headers, error_document("AuthFailure"))
        });
        let spec = format!(
            "provider=aws tag.a=b endpoint={} {}",
            ec2.url(),
            crate::aws::REGION_AND_CREDENTIALS
        );

        let output = discover(&spec, ONE_POLL, &[]);

        assert!(
            single_error_line(&output, EXIT_POLL_FAILED).contains(message),
            "{output:?}"
        );
    }
}
