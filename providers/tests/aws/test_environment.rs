//! Provides doubles of all AWS credential sources, a temporary home directory, and a way to run boto3 in the same
//! environment.

use std::{fs, process::Command};

use crate::{
    aws::ONE_INSTANCE,
    aws_faults::error_document,
    example_process::{Output, discover},
    http_double::{HttpDouble, Reply, Request},
    imds::{self, Role},
    moto::program,
};

/// A boto3 script that queries EC2 as the AWS CLI does. It prints the addresses returned, which identify the signing
/// key and region.
const BOTO: &str = "import boto3\nc = boto3.client('ec2')\nprint([i['PrivateIpAddress'] for r in \
    c.describe_instances()['Reservations'] for i in r['Instances']])";

/// Doubles of all credential sources, and a home directory for configuration files.
pub(super) struct AwsTestEnvironment {
    pub(super) home: String,
    ec2: HttpDouble,
    sts: HttpDouble,
    imds: HttpDouble,
    pub(super) container: HttpDouble,
}

/// Returns the access key ID and the region in a request's signature.
pub(super) fn signer(request: &Request) -> String {
    let signed = request.header("authorization").unwrap_or_default();
    let scope: Vec<_> = signed
        .split("Credential=")
        .nth(1)
        .unwrap_or_default()
        .split('/')
        .collect();
    format!(
        "{} {}",
        scope.first().unwrap_or(&""),
        scope.get(2).unwrap_or(&"")
    )
}

/// Returns a successful STS response to any request.
pub(super) fn sts(request: &Request) -> Reply {
    let kind = if request.body.contains("WebIdentity") {
        "AssumeRoleWithWebIdentity"
    } else {
        "AssumeRole"
    };
    let credentials = "<Credentials><AccessKeyId>ASIASTS</AccessKeyId><SecretAccessKey>s</SecretAccessKey>\
        <SessionToken>t</SessionToken><Expiration>2099-01-01T00:00:00Z</Expiration></Credentials>";
    let body =
        format!("<{kind}Response><{kind}Result>{credentials}</{kind}Result></{kind}Response>");
    Reply::Response(200, "", body)
}

impl AwsTestEnvironment {
    /// Starts the doubles, and makes an empty home.
    pub(super) fn new(name: &str) -> Self {
        let home = format!(
            "{}/home-{name}-{}",
            env!("CARGO_TARGET_TMPDIR"),
            std::process::id()
        );
        fs::create_dir_all(format!("{home}/.aws")).unwrap();
        fs::write(format!("{home}/token"), "a.web.token").unwrap();
        // The returned address identifies the signing key, so it shows in both the provider's and boto3's output.
        let ec2 = HttpDouble::start(|request, _| {
            let last = match signer(request).as_str() {
                "AKIAENV eu-west-3" => "1",
                "AKIAFILE eu-north-1" => "2",
                "AKIATWO eu-north-1" => "3",
                "ASIASTS us-east-1" => "4",
                "ASIACONT us-east-1" => "5",
                "ASIAROLE us-east-1" => "6",
                "AKIAPROC us-east-1" => "7",
                "AKIAENV eu-north-1" => "8",
                other => return Reply::Response(400, "", error_document(&other.replace(' ', "-"))),
            };
            Reply::Response(
                200,
                "",
                ONE_INSTANCE.replace("10.0.0.1", &format!("10.0.0.{last}")),
            )
        });
        let container = HttpDouble::start(|request, _| {
            match request.header("authorization") {
            Some("token") => Reply::Response(
                200,
                "",
                r#"{"AccessKeyId":"ASIACONT","SecretAccessKey":"s","Token":"t","Expiration":"2099-01-01T00:00:00Z"}"#.to_owned(),
            ),
            _ => Reply::Response(401, "", "{}".to_owned()),
        }
        });
        Self {
            home,
            ec2,
            sts: HttpDouble::start(|request, _| sts(request)),
            imds: imds::start(Role::Attached),
            container,
        }
    }

    /// Writes a shared AWS configuration file into the home directory.
    pub(super) fn write_aws_file(&self, name: &str, text: &str) {
        fs::write(format!("{}/.aws/{name}", self.home), text).unwrap();
    }

    /// Returns the environment of a test case, with `$STS`, `$IMDS`, `$CONTAINER` and `$HOME` expanded.
    pub(super) fn environment(&self, row: &[(&str, &str)]) -> Vec<(String, String)> {
        let fill = |value: &str| {
            value
                .replace("$STS", &self.sts.url())
                .replace("$IMDS", &self.imds.url())
                .replace("$CONTAINER", &self.container.url())
                .replace("$HOME", &self.home)
        };
        let always = [
            ("HOME", "$HOME"),
            ("PATH", "/usr/bin:/bin"),
            ("AWS_ENDPOINT_URL_STS", "$STS"),
            ("AWS_MAX_ATTEMPTS", "1"),
        ];
        let quiet = [("AWS_EC2_METADATA_DISABLED", "true")];
        let has_metadata = row
            .iter()
            .any(|(name, _)| name.starts_with("AWS_EC2_METADATA"));
        let quiet = if has_metadata { &[][..] } else { &quiet[..] };
        [&always[..], quiet, row]
            .concat()
            .into_iter()
            .map(|(name, value)| (name.to_owned(), fill(value)))
            .collect()
    }

    /// Queries EC2 with boto3, and returns its output or the last line of its error.
    pub(super) fn run_boto3(&self, row: &[(&str, &str)]) -> String {
        let output = Command::new(program("python"))
            .args(["-c", BOTO])
            .env_clear()
            .envs(self.environment(row))
            .env("AWS_ENDPOINT_URL_EC2", self.ec2.url())
            .output()
            .unwrap();
        let lines = |bytes: &[u8]| {
            String::from_utf8_lossy(bytes)
                .trim()
                .lines()
                .last()
                .unwrap_or_default()
                .to_owned()
        };
        let printed = lines(&output.stdout);
        if printed.is_empty() {
            lines(&output.stderr)
        } else {
            printed
        }
    }

    /// Polls with these keys in the spec.
    pub(super) fn poll(&self, keys: &str, row: &[(&str, &str)]) -> Output {
        let environment = self.environment(row);
        let environment: Vec<_> = environment
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect();
        discover(
            &format!("provider=aws tag.a=b endpoint={} {keys}", self.ec2.url()),
            1,
            &environment,
        )
    }
}
