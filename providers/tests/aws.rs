//! Tests `provider=aws`: filters, regions, credentials and permissions, against moto and doubles of EC2 and instance
//! metadata.

mod credential_renewal;
mod credential_sources;
mod test_environment;

use std::time::Duration;

use chronik_providers::{Cadence, FailureKind, Spec};
use serde_json::Value;

use crate::{
    aws_faults::error_document,
    aws_instances::{Fleet, FleetPollSummary},
    black_hole::BlackHole,
    example_process::{EXIT_NO_ADDRESSES, EXIT_POLL_FAILED, ONE_POLL, Output, discover},
    http_double::{HttpDouble, Reply},
    imds::{self, Role},
    moto::Moto,
};

/// Spec keys (region and credentials) that moto and the test doubles accept.
pub(crate) const REGION_AND_CREDENTIALS: &str =
    "region=us-east-1 access_key_id=any secret_access_key=any";
/// The start of the error that a poll returns when no region is configured.
const NO_REGION_ERROR_PREFIX: &str = "error: aws: no region in the spec, AWS_REGION, a profile, ECS or instance metadata: add region=REGION (";
/// An EC2 `DescribeInstances` response with no instances.
const NO_INSTANCES: &str =
    "<DescribeInstancesResponse><reservationSet/></DescribeInstancesResponse>";
/// An EC2 `DescribeInstances` response with one instance.
pub(crate) const ONE_INSTANCE: &str = "<DescribeInstancesResponse><reservationSet><item><instancesSet><item><privateIpAddress>10.0.0.1\
    </privateIpAddress></item></instancesSet></item></reservationSet></DescribeInstancesResponse>";

/// Writes a temporary file private to this test and returns its path.
fn write_temp_file(name: &str, text: &str) -> String {
    let path = format!(
        "{}/{name}-{}",
        env!("CARGO_TARGET_TMPDIR"),
        std::process::id()
    );
    std::fs::write(&path, text).unwrap();
    path
}

/// Asserts that a command exited with `code`, one line on stderr and no addresses, and returns that line.
fn single_error_line(output: &Output, code: i32) -> &str {
    let [line] = output.stderr_lines.as_slice() else {
        panic!("not one line: {output:?}")
    };
    assert_eq!(output.code, code, "{output:?}");
    assert_eq!(output.addrs.len(), 0, "{output:?}");
    line
}

/// moto, the mock of EC2, has 270 running instances tagged `chronik=server`. Five of them have `env=prod`, and two of
/// those the owner `a=b`. Four more servers are stopped, and five instances are tagged `chronik=Server`. `assert_finds`
/// polls with the given keys, and expects the given type of address of exactly the instances that match the predicate.
#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn filters_and_paginates_270_instances() {
    let fleet = Fleet::start();
    let has_tag = |instance: &Value, key: &str, value: &str| instance["tags"][key] == value;
    let is_running_server =
        |instance: &Value| has_tag(instance, "chronik", "server") && instance["state"] == "running";

    // The first page has only 100 instances, so finding 270 proves that all pages are read.
    assert_eq!(fleet.first_page_len, 100);
    let all = FleetPollSummary {
        addrs: 270,
        warnings: vec![],
    };
    assert_eq!(
        fleet.assert_finds(
            "tag_key=chronik tag_value=server",
            "private_v4",
            &is_running_server
        ),
        all
    );
    fleet.assert_finds(
        "tag_key=chronik tag_value=server page_size=5",
        "private_v4",
        &is_running_server,
    );

    // A value may have wildcards.
    fleet.assert_finds("tag.chronik=serv*", "private_v4", &is_running_server);
    let any_case =
        |instance: &Value| is_running_server(instance) || has_tag(instance, "chronik", "Server");
    let found = fleet.assert_finds("tag.chronik=?erver", "private_v4", &any_case);
    assert_eq!(found.addrs, 270 + 5);

    // An instance must have all of the tags.
    let prod = |instance: &Value| is_running_server(instance) && has_tag(instance, "env", "prod");
    let found = fleet.assert_finds(
        "tag_key=chronik tag_value=server tag.env=prod",
        "private_v4",
        &prod,
    );
    assert_eq!(found.addrs, 5);

    let is_owned_by_a_b =
        |instance: &Value| prod(instance) && has_tag(instance, "Owner Name", "a=b");
    let found = fleet.assert_finds(
        "tag.chronik=server \"tag.Owner Name\"='a=b'",
        "private_v4",
        &is_owned_by_a_b,
    );
    assert_eq!(found.addrs, 2);

    let running_or_stopped = |instance: &Value| {
        has_tag(instance, "chronik", "server")
            && (instance["state"] == "stopped" || instance["state"] == "running")
    };
    let found = fleet.assert_finds(
        "tag.chronik=server states=running,stopped",
        "private_v4",
        &running_or_stopped,
    );
    assert_eq!(found.addrs, 270 + 4);

    // `addr_type` selects the kind of address. Only ten of the servers have a public IPv4 address.
    let warnings = vec!["warning: 260 of 270 instances have no public_v4 address".to_owned()];
    let public = fleet.assert_finds(
        "tag.chronik=server addr_type=public_v4",
        "public_v4",
        &is_running_server,
    );
    assert_eq!(
        public,
        FleetPollSummary {
            addrs: 10,
            warnings
        }
    );

    // Three other instances have two public IPv6 addresses each, and no private one.
    let v6 = |instance: &Value| instance["tags"]["chronik"] == "v6";
    let all = FleetPollSummary {
        addrs: 3 * 2,
        warnings: vec![],
    };
    assert_eq!(
        fleet.assert_finds("tag.chronik=v6 addr_type=public_v6", "v6", &v6),
        all
    );

    let private = fleet.poll("tag.chronik=v6 addr_type=private_v6");
    assert_eq!(
        single_error_line(&private, EXIT_NO_ADDRESSES),
        "warning: 3 of 3 instances have no private_v6 address; 3 of them have an IPv6 address: addr_type=public_v6 selects those"
    );

    let nobody = fleet.poll("tag.chronik=nobody");
    assert_eq!(nobody.code, EXIT_NO_ADDRESSES);
    assert!(nobody.addrs.is_empty(), "{nobody:?}");
    assert!(nobody.stderr_lines.is_empty(), "{nobody:?}");

    // `port` applies to every address.
    let port = fleet.poll("tag.env=prod port=1");
    assert_eq!(port.addrs.len(), 5, "{port:?}");
    for addr in &port.addrs {
        assert!(addr.ends_with(":1"), "{port:?}");
    }
}

/// The mock of EC2 has one instance, and checks signatures. The user `reader` may list instances, and `nobody` may not.
#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn distinguishes_wrong_credentials_from_missing_permission() {
    let moto = Moto::start();
    let users = moto.fill("users", &[]);
    let key = |user: &str, field: &str| users[user][field].as_str().unwrap().to_owned();
    let poll = |id: &str, secret: &str, extra_keys: &str| {
        let spec = format!(
            "provider=aws tag.chronik=server endpoint={} region=us-east-1 access_key_id={id} secret_access_key={secret:?} {extra_keys}",
            moto.url
        );
        discover(
            &spec,
            ONE_POLL,
            &[("CHRONIK_SECRET", key("reader", "secret").as_str())],
        )
    };

    let id = key("reader", "id");
    let secret = key("reader", "secret");
    for valid_secret in [secret.as_str(), "env:CHRONIK_SECRET"] {
        let output = poll(&id, valid_secret, "");
        assert_eq!(
            output.addrs.len(),
            1,
            "the reader finds the instance: {output:?}"
        );
    }

    let wrong = "error: aws: the credentials are wrong: check access key, secret and session token, and this \
        host's clock (AuthFailure: AWS was not able to validate the provided access credentials, HTTP 401";
    for (case, output) in [
        ("wrong secret", poll(&id, "wrong", "")),
        ("wrong key id", poll("AKIAWRONG", &secret, "")),
        ("wrong token", poll(&id, &secret, "session_token=x")),
    ] {
        let line = single_error_line(&output, EXIT_POLL_FAILED);
        assert!(line.starts_with(wrong), "{case}: {output:?}");
    }

    let nobody = poll(&key("nobody", "id"), &key("nobody", "secret"), "");
    let denied = "error: aws: not allowed: the role or user needs the permission ec2:DescribeInstances (AccessDenied: ";
    assert!(
        single_error_line(&nobody, EXIT_POLL_FAILED).starts_with(denied),
        "{nobody:?}"
    );
}

/// moto, the mock of ECS, runs three tasks. Each is named `FAMILY TAG`, after its family and the value of its tag
/// `chronik`. Only `other a` is in the cluster `two`.
#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn filters_ecs_tasks_by_family_cluster_and_tag() {
    let moto = Moto::start();
    let ips_by_task = moto.fill("tasks", &[]);
    let addr = |task: &str| ips_by_task[task][0].as_str().unwrap().to_owned() + ":7946";
    let poll = |keys: &str| {
        let output = discover(
            &format!(
                "provider=aws service=ecs {keys} endpoint={} {REGION_AND_CREDENTIALS}",
                moto.url
            ),
            ONE_POLL,
            &[],
        );
        assert!(output.stderr_lines.is_empty(), "{output:?}");
        output
            .addrs
            .into_iter()
            .collect::<std::collections::BTreeSet<_>>()
    };

    let [chronik_tagged_a, chronik_tagged_b, other_tagged_a] =
        ["chronik a", "chronik b", "other a"].map(addr);
    assert_eq!(
        poll("ecs_family=chronik"),
        [chronik_tagged_a.clone(), chronik_tagged_b].into()
    );
    assert_eq!(
        poll("tag.chronik=a"),
        [chronik_tagged_a.clone(), other_tagged_a.clone()].into()
    );
    assert_eq!(
        poll("tag.chronik=a ecs_cluster=two"),
        [other_tagged_a].into()
    );
    assert_eq!(
        poll("tag.chronik=a ecs_family=chronik"),
        [chronik_tagged_a].into()
    );
    assert_eq!(poll("ecs_family=nobody"), [].into());

    let unknown_cluster = discover(
        &format!(
            "provider=aws service=ecs ecs_family=a ecs_cluster=none endpoint={} {REGION_AND_CREDENTIALS}",
            moto.url
        ),
        ONE_POLL,
        &[],
    );
    assert!(
        single_error_line(&unknown_cluster, EXIT_POLL_FAILED)
            .starts_with("error: aws: ECS refused the request (ClusterNotFoundException")
    );
}

/// The spec has neither a region nor credentials. Both are fetched once, and sign the requests of all three polls.
#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn reads_region_and_role_from_instance_metadata() {
    let ec2 = HttpDouble::start(|request, _| {
        let authorization = request.header("authorization").unwrap_or_default();
        let token = request.header("x-amz-security-token").unwrap_or_default();
        assert!(
            authorization.contains("Credential=ASIAROLE/"),
            "{authorization}"
        );
        assert!(authorization.contains("/us-east-1/ec2/"), "{authorization}");
        assert_eq!(token, "session");
        let default_page_size = "MaxResults=1000";
        assert!(request.body.contains(default_page_size), "{}", request.body);
        Reply::Response(200, "", ONE_INSTANCE.to_owned())
    });

    // The metadata service gives the region us-east-1, and a role with the key ASIAROLE and the token `session`.
    let imds = imds::start(Role::Attached);
    let spec = format!("provider=aws tag.a=b endpoint={}", ec2.url());
    let imds_url = imds.url();
    let polls = 3;

    let output = discover(
        &spec,
        polls,
        &[("AWS_EC2_METADATA_SERVICE_ENDPOINT", &imds_url)],
    );

    assert_eq!(output.code, 0);
    assert_eq!(output.addrs, ["10.0.0.1:7946"; 3]);
    assert_eq!(ec2.requests(), 3);
    assert_eq!(ec2.connections(), 1, "one client for all polls");

    let fetched_once = ["metadata token", "region", "role name", "credentials"];
    assert_eq!(imds.requests(), fetched_once.len());
}

#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn reports_instance_without_iam_role() {
    let imds = imds::start(Role::Missing);
    let url = imds.url();

    let output = discover(
        "provider=aws tag.a=b",
        ONE_POLL,
        &[("AWS_EC2_METADATA_SERVICE_ENDPOINT", &url)],
    );

    assert_eq!(
        single_error_line(&output, EXIT_POLL_FAILED),
        "error: aws: no credentials in the spec, the AWS_* environment, a profile, a web identity, ECS or instance \
         metadata: give the instance a role that allows ec2:DescribeInstances (received 404 from IMDS)"
    );
}

#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn reports_that_no_source_has_a_region() {
    // Neither the spec nor the environment has a region, and the last source, instance metadata, is disabled.
    let output = discover(
        "provider=aws tag.a=b",
        ONE_POLL,
        &[("AWS_EC2_METADATA_DISABLED", "true")],
    );

    assert_eq!(
        single_error_line(&output, EXIT_POLL_FAILED),
        "error: aws: no region in the spec, AWS_REGION, a profile, ECS or instance metadata: add region=REGION \
         (AWS_EC2_METADATA_DISABLED disables instance metadata)"
    );
}

/// Simulates an instance whose region and IAM role become available after the agent has started.
#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn finds_region_and_role_that_appear_after_startup() {
    let ec2 = HttpDouble::start(|_, _| Reply::Response(200, "", ONE_INSTANCE.to_owned()));

    // This metadata service answers the first request for the region with 404, and likewise that for the role.
    let imds = imds::start_late().url();
    let spec = format!("provider=aws tag.a=b endpoint={}", ec2.url());
    let polls = 3;

    let output = discover(
        &spec,
        polls,
        &[("AWS_EC2_METADATA_SERVICE_ENDPOINT", &imds)],
    );

    // The first poll lacks the region, the second lacks the role, and the third succeeds.
    assert_eq!(output.code, 0);
    assert_eq!(output.addrs, ["10.0.0.1:7946"]);
    let [first_error, second_error] = output.stderr_lines.as_slice() else {
        panic!("{:?}", output.stderr_lines)
    };
    assert!(
        first_error.starts_with(NO_REGION_ERROR_PREFIX),
        "{first_error}"
    );
    assert!(
        second_error.starts_with("error: aws: no credentials in the spec,"),
        "{second_error}"
    );
}

#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn reports_why_credentials_are_unavailable() {
    let valid_config = write_temp_file("good", "[profile a]\n");
    let broken_config = write_temp_file("broken", "garbage\n[profile x\n");
    let closed_url = format!("http://127.0.0.1:{}/x", crate::daemon::free_port());
    let undefined = "profile `nope` was not defined: could not find source profile nope";

    for (spec_keys, mut env, error_start) in [
        (
            "",
            vec![
                ("AWS_PROFILE", "nope"),
                ("AWS_CONFIG_FILE", valid_config.as_str()),
            ],
            format!(
                "no credentials in the spec, the AWS_* environment, a profile, a web identity, ECS or instance \
                 metadata: give the instance a role that allows ec2:DescribeInstances ({undefined}"
            ),
        ),
        (
            "profile=nope",
            vec![("AWS_CONFIG_FILE", valid_config.as_str())],
            format!(
                "the profile `nope` provides no credentials: check the AWS configuration files ({undefined}"
            ),
        ),
        (
            "",
            vec![("AWS_CONFIG_FILE", broken_config.as_str())],
            format!(
                "the AWS configuration files cannot be parsed: error parsing {broken_config} on line 1"
            ),
        ),
        (
            "",
            vec![
                ("AWS_WEB_IDENTITY_TOKEN_FILE", "/no/such"),
                ("AWS_ROLE_ARN", "arn:aws:iam::1:role/x"),
            ],
            "AWS_WEB_IDENTITY_TOKEN_FILE=/no/such cannot be read: No such file".to_owned(),
        ),
        (
            "",
            vec![("AWS_CONTAINER_CREDENTIALS_FULL_URI", closed_url.as_str())],
            format!("the container's credential service at {closed_url} returned no credentials ("),
        ),
    ] {
        env.push(("AWS_EC2_METADATA_DISABLED", "true"));
        let spec = format!("provider=aws tag.a=b region=us-east-1 {spec_keys}");

        let output = discover(&spec, ONE_POLL, &env);

        let line = single_error_line(&output, EXIT_POLL_FAILED);
        assert!(
            line.starts_with(&format!("error: aws: {error_start}")),
            "{env:?}: {line}"
        );
    }
}

#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn region_sources_are_tried_in_order() {
    // EC2 rejects every request, with the region of its signature as the message.
    let ec2 = HttpDouble::start(|request, _| {
        let signed = request.header("authorization").unwrap_or_default();
        let region = signed.split('/').nth(2).unwrap_or_default();
        let code = format!(
            "<Response><Errors><Error><Code>Seen</Code><Message>{region}</Message></Error></Errors></Response>"
        );
        Reply::Response(400, "", code)
    });

    let ecs = HttpDouble::start(|request, _| match request.path.as_str() {
        "/v4/x/task" => Reply::Response(
            200,
            "",
            r#"{"TaskARN":"arn:aws:ecs:eu-north-1:1:task/c/t"}"#.to_owned(),
        ),
        _ => Reply::Response(404, "", String::new()),
    });
    let imds_in_us_east_1 = imds::start(Role::Attached).url();
    let ecs = ecs.url() + "/v4/x";
    let profile = "region = ap-south-1\naws_access_key_id = AKIAPROFILE\naws_secret_access_key = x";
    let config = write_temp_file("region", &format!("[profile there]\n{profile}\n"));
    let always = [
        (
            "AWS_EC2_METADATA_SERVICE_ENDPOINT",
            imds_in_us_east_1.as_str(),
        ),
        ("AWS_CONFIG_FILE", config.as_str()),
    ];

    let region_used = |keys: &str, env: &[(&str, &str)]| {
        let spec = format!("provider=aws tag.a=b endpoint={} {keys}", ec2.url());
        let output = discover(&spec, ONE_POLL, &[&always, env].concat());
        // The error quotes EC2's reply as `Seen: REGION, HTTP 400`.
        let line = single_error_line(&output, EXIT_POLL_FAILED);
        let (_, reply) = line.split_once("Seen: ").expect(line);
        let (region, _) = reply.split_once(',').expect(line);
        region.to_owned()
    };
    let task = ("ECS_CONTAINER_METADATA_URI_V4", ecs.as_str());
    let aws_region = ("AWS_REGION", "us-west-2");
    let default_region = ("AWS_DEFAULT_REGION", "us-west-1");
    let profile = ("AWS_PROFILE", "there");

    // Each added source overrides the earlier ones.
    assert_eq!(region_used("", &[]), "us-east-1", "instance metadata");
    assert_eq!(region_used("", &[task]), "eu-north-1", "the ECS task");
    assert_eq!(
        region_used("", &[task, profile]),
        "ap-south-1",
        "the profile"
    );
    assert_eq!(
        region_used("profile=there", &[task]),
        "ap-south-1",
        "the profile in the spec"
    );
    assert_eq!(
        region_used("", &[task, profile, default_region]),
        "us-west-1",
        "AWS_DEFAULT_REGION"
    );
    assert_eq!(
        region_used("", &[task, profile, default_region, aws_region]),
        "us-west-2",
        "AWS_REGION"
    );
    assert_eq!(
        region_used(
            "region=eu-west-1",
            &[task, profile, default_region, aws_region]
        ),
        "eu-west-1",
        "the spec"
    );
}

#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn spec_profile_overrides_environment_keys() {
    // Only the profile's key finds an instance.
    let ec2 = HttpDouble::start(|request, _| {
        let signed = request.header("authorization").unwrap_or_default();
        let known = if signed.contains("Credential=AKIAPROFILE/") {
            ONE_INSTANCE
        } else {
            NO_INSTANCES
        };
        Reply::Response(200, "", known.to_owned())
    });
    let process = r#"echo '{"Version":1,"AccessKeyId":"AKIAPROFILE","SecretAccessKey":"x"}'"#;
    let config = write_temp_file(
        "process",
        &format!("[profile there]\ncredential_process = {process}\n"),
    );
    let env = [
        ("AWS_CONFIG_FILE", config.as_str()),
        ("AWS_ACCESS_KEY_ID", "AKIAENV"),
        ("AWS_SECRET_ACCESS_KEY", "x"),
        ("PATH", "/usr/bin:/bin"),
    ];
    let poll = |keys: &str| {
        discover(
            &format!(
                "provider=aws tag.a=b region=a endpoint={} {keys}",
                ec2.url()
            ),
            ONE_POLL,
            &env,
        )
    };

    let named = poll("profile=there");
    assert_eq!(named.addrs, ["10.0.0.1:7946"], "{named:?}");
    assert_eq!(named.code, 0, "{named:?}");
    assert_eq!(named.stderr_lines.len(), 0, "{named:?}");

    assert_eq!(
        poll("").code,
        EXIT_NO_ADDRESSES,
        "without profile=, the environment wins"
    );

    // An unknown profile is an error, with no fallback to the environment's keys.
    let missing = poll("profile=nope");
    assert!(
        single_error_line(&missing, EXIT_POLL_FAILED).contains("`nope`"),
        "{missing:?}"
    );
}

#[tokio::test]
#[ignore = "needs moto and openssl: tests/run --all"]
async fn instance_metadata_timeout_suggests_hop_limit() {
    // Connections to this metadata endpoint time out. In a container, a low hop limit also causes a timeout.
    let hole = BlackHole::open().await;
    let env = [("AWS_EC2_METADATA_SERVICE_ENDPOINT", hole.url.as_str())];

    // The spec has a region, so the request for credentials times out.
    let output = discover("provider=aws tag.a=b region=us-east-1", ONE_POLL, &env);
    let hint =
        "; in a container, the instance's metadata hop limit (HttpPutResponseHopLimit) must be 2)";
    assert!(
        single_error_line(&output, EXIT_POLL_FAILED).ends_with(hint),
        "{output:?}"
    );

    // Without a region in the spec, the request for the region times out.
    let output = discover("provider=aws tag.a=b", ONE_POLL, &env);
    let line = single_error_line(&output, EXIT_POLL_FAILED);
    assert!(line.starts_with(NO_REGION_ERROR_PREFIX), "{line}");
    assert!(line.ends_with(hint), "{line}");
}

/// Simulates the rotation of a secret file: after a rejected request, the next poll rereads the file.
#[tokio::test]
#[ignore = "needs moto and openssl: tests/run --all"]
async fn rereads_secret_file_after_rejection() {
    let ec2 = HttpDouble::start(|request, _| {
        if request.header("x-amz-security-token") == Some("new") {
            return Reply::Response(200, "", ONE_INSTANCE.to_owned());
        }
        Reply::Response(401, "", error_document("AuthFailure"))
    });
    let path = write_temp_file("token", "old\n");
    let spec = format!(
        "provider=aws tag.a=b endpoint={} {REGION_AND_CREDENTIALS} session_token='file:{}'",
        ec2.url(),
        path
    );
    let provider = Spec::parse(&spec).unwrap().connect(7946).unwrap();

    assert_eq!(
        provider.discover().await.unwrap_err().kind,
        FailureKind::Rejected
    );

    std::fs::write(&path, "new\n").unwrap();
    assert_eq!(
        provider.discover().await.unwrap().addrs,
        ["10.0.0.1:7946".parse().unwrap()]
    );
}

#[test]
#[ignore = "needs moto and openssl: tests/run --all"]
fn aws_declares_its_poll_intervals_and_a_shared_quota() {
    let default_port = 1;
    let spec = Spec::parse("provider=aws tag.a=b").unwrap();

    let cadence = spec.connect(default_port).unwrap().cadence();

    let minimum_interval = Duration::from_secs(15);
    let interval_after_joining = Duration::from_secs(300);
    let agents_share_one_quota = true;
    assert_eq!(
        cadence,
        Cadence {
            floor: minimum_interval,
            settled: interval_after_joining,
            rationed: agents_share_one_quota
        }
    );
}

#[tokio::test]
async fn copies_only_the_selected_tags_of_a_listed_instance() {
    let id_and_tags = "<instanceId>i-1</instanceId><tagSet><item><key>Stage</key><value>prod</value></item>\
        <item><key>owner</key><value>ops</value></item></tagSet><privateIpAddress>";
    let body = ONE_INSTANCE.replace("<privateIpAddress>", id_and_tags);
    let ec2 = HttpDouble::start(move |_, _| Reply::Response(200, "", body.clone()));
    let spec = format!(
        "provider=aws tag.a=b copy_tags=\"env=Stage,team\" endpoint={} {REGION_AND_CREDENTIALS}",
        ec2.url()
    );
    let provider = Spec::parse(&spec).unwrap().connect(7946).unwrap();

    provider.discover().await.unwrap();

    let copied = [("env".to_owned(), "prod".to_owned())];
    assert_eq!(provider.copied_tag_keys(), ["env", "team"]);
    assert_eq!(provider.copied_tags("i-1"), Some(copied.into()));
    assert_eq!(provider.copied_tags("i-2"), None);
}
