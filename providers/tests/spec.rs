//! Tests spec parsing: the canonical form of valid specs and the error messages for invalid ones.

use chronik_providers::{Spec, SpecError};

/// Asserts that a spec prints in this canonical form, which parses to an equal spec.
fn assert_canonical_form(text: &str, canonical: &str) {
    let spec = Spec::parse(text).unwrap();
    assert_eq!(spec.to_string(), canonical);
    if !canonical.contains("<redacted>") {
        assert_eq!(Spec::parse(canonical).unwrap(), spec);
    }
}

/// Asserts that a spec is rejected with the given error message.
fn assert_rejected(text: &str, message: &str) {
    assert_eq!(
        Spec::parse(text).unwrap_err().to_string(),
        message,
        "{text}"
    );
}

#[test]
fn parses_plain_address_lists() {
    assert_canonical_form("a:7946,b", "provider=static addrs=a:7946,b");
    assert_canonical_form(
        " a:7946 b\n[::1]:1 ",
        "provider=static addrs=\"a:7946 b\\n[::1]:1\"",
    );
    assert_canonical_form(
        "addrs = 'a b' provider = static",
        "provider=static addrs=\"a b\"",
    );

    assert_eq!(Spec::parse("a").unwrap().provider(), "static");
}

#[test]
fn rejects_invalid_address_lists() {
    assert_rejected(
        "  ",
        "the spec is empty: give provider=NAME and its keys, or addresses such as 10.0.0.1:7946,10.0.0.2",
    );
    assert_rejected(
        "a:0",
        "provider=static: addrs: `a:0` has a bad port: a port is a number from 1 to 65535",
    );
    assert_rejected(
        "10.0.0.256",
        "provider=static: addrs: `10.0.0.256` is not a valid IPv4 address: write four numbers from 0 to 255 with dots between them",
    );
    assert_rejected(
        "provider=static",
        "provider=static needs `addrs`: add addrs=10.0.0.1:7946,node-2.example.com",
    );
    assert_rejected(
        "provider=static addrs=,",
        "provider=static: addrs: `,` lists no address: write addrs=HOST:PORT,HOST",
    );
    assert_rejected(
        "10.0.0.1,224.0.0.1",
        "provider=static: addrs: `224.0.0.1` is a multicast address: give the address of one host",
    );

    let many = vec!["a"; 257].join(",");
    assert_rejected(
        &many,
        "provider=static: addrs lists 257 addresses: 256 at most, and a few are enough",
    );
}

#[test]
fn rejects_bad_syntax_and_unknown_names() {
    assert_rejected(
        "provider=static addrs=a foo",
        "column 25: a word without `=`: write provider=NAME KEY=VALUE, with no flags among them, and quote a value that contains spaces: KEY=\"a b\"",
    );

    assert_rejected(
        "name=a",
        "the spec names no provider: add provider=NAME, where NAME is one of aws, azure, digitalocean, dns, exec, file, gce, hcloud, http, k8s, linode, mdns, srv, static",
    );
    assert_rejected(
        "provider=awss a=b",
        "unknown provider `awss`; did you mean `aws`?: the providers are aws, azure, digitalocean, dns, exec, file, gce, hcloud, http, k8s, linode, mdns, srv, static",
    );
    assert_rejected(
        "provider=zzz a=b",
        "unknown provider `zzz`: the providers are aws, azure, digitalocean, dns, exec, file, gce, hcloud, http, k8s, linode, mdns, srv, static",
    );

    assert_rejected(
        "provider=static adrs=a",
        "unknown key `adrs` for provider=static; did you mean `addrs`?",
    );
    assert_rejected(
        "provider=static zz=a",
        "unknown key `zz` for provider=static",
    );
}

/// Wrong specs, each with the end of its error message and the spec that results from following it.
const MISTAKES: &[(&str, &str, &str)] = &[
    (
        "aws tag_name=a tag_value=b",
        "did you mean `tag_key`?",
        "aws tag_key=a tag_value=b",
    ),
    (
        "aws tag_key=a tag_value=b tag_name=c",
        "did you mean `tag.KEY=VALUE`?",
        "aws tag_key=a tag_value=b tag.c=d",
    ),
    (
        "aws Key=a Value=b",
        "did you mean `tag_key`?",
        "aws tag_key=a tag_value=b",
    ),
    (
        "aws tag_key=a Values=b",
        "did you mean `tag_value`?",
        "aws tag_key=a tag_value=b",
    ),
    (
        "aws Name=tag:a,Values=b",
        "did you mean `tag_key=KEY tag_value=VALUE`?",
        "aws tag_key=a tag_value=b",
    ),
    (
        "aws tag=a=b",
        "did you mean `tag_key=KEY tag_value=VALUE`?",
        "aws tag_key=a tag_value=b",
    ),
    ("aws tag:a=b", "did you mean `tag.KEY`?", "aws tag.a=b"),
    (
        "aws role=b",
        "did you mean `tag.KEY=VALUE`?",
        "aws tag.role=b",
    ),
    (
        "aws TagKey=a tag_value=b",
        "did you mean `tag_key`?",
        "aws tag_key=a tag_value=b",
    ),
    (
        "aws tag_key=a tag_value=b tag_key2=c",
        "did you mean `tag.KEY=VALUE`?",
        "aws tag_key=a tag_value=b tag.c=d",
    ),
    (
        "aws tag_key=a tag_value=b tag_key=c tag_value=d",
        "write each further tag as tag.KEY=VALUE; a host must have all of them",
        "aws tag_key=a tag_value=b tag.c=d",
    ),
    (
        "aws tag.a=b states=running states=pending",
        "join the values with commas",
        "aws tag.a=b states=running,pending",
    ),
    (
        "aws tag.a=b region=a regoin=b",
        "unknown key `regoin` for provider=aws",
        "aws tag.a=b region=a",
    ),
    (
        "aws tag.a=b aws_access_key_id=a",
        "did you mean `access_key_id`?",
        "aws tag.a=b access_key_id=a secret_access_key=b",
    ),
    (
        "aws tag.a=b address_type=public_v4",
        "did you mean `addr_type`?",
        "aws tag.a=b addr_type=public_v4",
    ),
    (
        "aws tag.a=b cluster=c",
        "unknown key `cluster` for provider=aws",
        "aws tag.a=b",
    ),
    (
        "aws service=ecs cluster=c",
        "did you mean `ecs_cluster`?",
        "aws service=ecs ecs_cluster=c ecs_family=d",
    ),
    (
        "aws tag_key=a tag_value= region=c",
        "or tag_value=\"\" for an empty one",
        "aws tag_key=a tag_value=\"\" region=c",
    ),
    (
        "aws,tag_key=a,tag_value=b",
        "separate pairs with spaces: provider=NAME KEY=VALUE",
        "aws tag_key=a tag_value=b",
    ),
    (
        "aws tag_key=a,tag_value=b",
        "or put a space before the next key",
        "aws tag_key=a tag_value=b",
    ),
    (
        "gce tag_key=a tag_value=b",
        "did you mean `label_key=KEY label_value=VALUE`?",
        "gce label_key=a label_value=b",
    ),
    (
        "gce tag_name=a",
        "did you mean `tag_value`?",
        "gce tag_value=a",
    ),
    (
        "gce tag_value=a zone=b",
        "did you mean `zone_pattern`?",
        "gce tag_value=a zone_pattern=b",
    ),
    (
        "azure tag_key=a tag_value=b",
        "did you mean `tag_name`?",
        "azure subscription_id=1 tag_name=a tag_value=b",
    ),
    (
        "digitalocean tag_name=a tag_value=b",
        "unknown key `tag_value` for provider=digitalocean",
        "digitalocean tag_name=a api_token=b",
    ),
    (
        "hcloud tag_key=a",
        "did you mean `label_selector=\"KEY=VALUE\"`?",
        "hcloud label_selector=\"a=b\" api_token=c",
    ),
    (
        "hcloud region=a",
        "did you mean `location`?",
        "hcloud location=a api_token=b",
    ),
    (
        "k8s selector=a=b",
        "did you mean `label_selector=\"KEY=VALUE\"`?",
        "k8s label_selector=\"a=b\"",
    ),
    (
        "dns service=a domain=b",
        "did you mean `name=_SERVICE._PROTOCOL.DOMAIN`?",
        "dns name=_a._udp.b",
    ),
    ("dns name=a:1", "write name=a port=1", "dns name=a port=1"),
    (
        "srv name=_a._udp.b",
        "did you mean `service=NAME domain=DOMAIN`?",
        "srv service=a domain=b",
    ),
    ("file file=/a", "did you mean `path`?", "file path=/a"),
    ("static hosts=a", "did you mean `addrs`?", "static addrs=a"),
    (
        "static addrs=a provider=static",
        "give each provider a spec of its own",
        "static addrs=a",
    ),
    (
        "static addrs=/a",
        "write provider=file path=FILE",
        "static addrs=a",
    ),
    (
        "static addrs=10.0.0.0/24",
        "list the addresses of a few of its hosts",
        "static addrs=10.0.0.1",
    ),
    (
        "static addrs=$SEEDS",
        "not expanded here: write its value",
        "static addrs=a",
    ),
    (
        "static addrs=provider:aws",
        "as in provider=NAME KEY=VALUE",
        "static addrs=a",
    ),
];

/// Parses `provider=` followed by `rest`, unless that provider is not in this build.
fn parse_if_provider_is_built(rest: &str) -> Option<Result<Spec, SpecError>> {
    Some(Spec::parse(&format!("provider={rest}")))
        .filter(|it| !matches!(it, Err(SpecError::NotBuilt { .. })))
}

/// The error for each wrong spec ends with a hint, and the spec that follows the hint parses without warnings.
/// Providers that are not in this build are skipped.
#[test]
fn hints_lead_to_a_valid_spec() {
    // For example, `aws tag_name=a tag_value=b` gets the hint "did you mean `tag_key`?", and its correction is
    // `aws tag_key=a tag_value=b`.
    for (wrong, hint, corrected) in MISTAKES {
        let Some(corrected) = parse_if_provider_is_built(corrected) else {
            continue;
        };

        let error = Spec::parse(&format!("provider={wrong}"))
            .unwrap_err()
            .to_string();
        assert!(error.ends_with(hint), "{wrong}: {error}");

        let warnings = corrected.expect("the correction is valid").doubts();
        assert!(warnings.is_empty(), "{wrong}: {warnings:?}");
    }
}

#[test]
fn other_name_for_a_provider_suggests_the_real_one() {
    for (name, meant) in [
        ("ec2", "aws"),
        ("ecs", "aws service=ecs"),
        ("GCP", "gce"),
        ("kubernetes", "k8s"),
    ] {
        let error = Spec::parse(&format!("provider={name}"))
            .unwrap_err()
            .to_string();

        assert!(
            error.contains(&format!("did you mean `{meant}`?")),
            "{name}: {error}"
        );
    }
}

#[test]
fn quotes_around_a_whole_spec_are_ignored() {
    for text in [
        r#""provider=static addrs='a b'""#,
        r#" 'provider=static addrs="a b"' "#,
        r#""provider=static addrs=\"a b\"""#,
        r#""provider=static addrs="a b"""#,
        r#"“provider=static addrs="a b"”"#,
        r#""provider"=static addrs="a b""#,
    ] {
        assert_canonical_form(text, r#"provider=static addrs="a b""#);
    }

    // The column of an error still counts the opening quote.
    assert_rejected(
        r#""provider=static addrs=""#,
        r#"column 18: `addrs` has no value: write addrs=VALUE, or addrs="" for an empty one"#,
    );
}

#[test]
fn doubtful_values_are_accepted_with_a_warning() {
    for (rest, warning) in [
        (
            "aws tag_key=a, tag_value=b",
            "the value of `tag_key` ends with punctuation",
        ),
        (
            "aws tag_key=a tag_value=b\"",
            "the value of `tag_value` ends with a quote",
        ),
        (
            "aws tag_key=a tag_value=“b”",
            "the value of `tag_value` has typographic quotes",
        ),
        (
            "aws tag_key=a tag_value=${ROLE}",
            "the value of `tag_value` starts with `$`",
        ),
        (
            r#"aws tag_key=a tag_value=\"b\""#,
            "the value of `tag_value` has escaped quotes",
        ),
        (
            "aws tag_key=a tag_value=b\u{200b}",
            "the value of `tag_value` has an invisible character",
        ),
        (
            "aws tag_key=a tag_value={{b}}",
            "the value of `tag_value` has a placeholder",
        ),
        (
            "aws tag.a=b,c states=running,pending copy_tags=d,e",
            "the value of `tag.a` has a comma",
        ),
        (
            "aws tag_key=tag:a tag_value=b",
            "the value of `tag_key` starts with `tag:`",
        ),
        (
            "aws tag.a=b region=us-east-1a",
            "the value of `region` is an availability zone",
        ),
        (
            "srv service=_a domain=b",
            "the value of `service` starts with `_`",
        ),
        (
            "static addrs=aws",
            "`aws` is read as a host name: for a provider",
        ),
        (
            "static addrs=_a._udp.b",
            "`_a._udp.b` is read as a host name: for its SRV records, write provider=dns",
        ),
    ] {
        // A provider that is not in this build is skipped.
        let Some(spec) = parse_if_provider_is_built(rest) else {
            continue;
        };
        let doubts = spec.unwrap().doubts();

        assert_eq!(doubts.len(), 1, "{rest}: {doubts:?}");
        assert!(doubts[0].starts_with(warning), "{rest}: {doubts:?}");
    }
}

#[cfg(not(feature = "aws"))]
#[test]
fn aws_is_not_in_this_build() {
    assert_rejected(
        "provider=aws tag_key=a",
        "provider=aws is not in this build: build with --features aws",
    );
}

#[cfg(not(feature = "dns"))]
#[test]
fn dns_is_not_in_this_build() {
    assert_rejected(
        "provider=dns name=a",
        "provider=dns is not in this build: build with --features dns",
    );
}

#[cfg(feature = "exec")]
#[test]
fn validates_exec_specs() {
    assert_canonical_form(
        "provider=exec command='a | b' port=1",
        "provider=exec command=\"a | b\" port=1",
    );

    assert_rejected(
        "provider=exec",
        "provider=exec needs `command`: add command=\"cat /etc/seeds\"",
    );
    assert_rejected(
        "provider=exec command=a port=x",
        "provider=exec: port: `x` has a bad port: a port is a number from 1 to 65535",
    );
}

#[cfg(feature = "file")]
#[test]
fn validates_file_specs() {
    assert_canonical_form(
        "provider=file path=/a port=\"\"",
        "provider=file path=/a port=\"\"",
    );

    assert_rejected(
        "provider=file",
        "provider=file needs `path`: add path=/etc/chronik-agent/seeds",
    );
    assert_rejected(
        "provider=file pth=/a",
        "unknown key `pth` for provider=file; did you mean `path`?",
    );
}

#[cfg(feature = "dns")]
#[test]
fn validates_dns_specs() {
    assert_canonical_form(
        "provider=dns name=_chronik._udp.example.com",
        "provider=dns name=_chronik._udp.example.com",
    );
    assert_canonical_form(
        "provider=dns port=1 resolver=[::1]:53 name=a.b.",
        "provider=dns name=a.b. port=1 resolver=[::1]:53",
    );

    assert_rejected(
        "provider=dns",
        "provider=dns needs `name`: add name=_gossip._udp.example.com, or name=HOST port=PORT",
    );
    assert_rejected(
        "provider=dns name=10.0.0.1",
        "provider=dns: name: `10.0.0.1` is an address, not a name: use provider=static addrs=10.0.0.1",
    );
    assert_rejected(
        "provider=dns name=a..b",
        "provider=dns: name: `a..b` is not a valid host name: use labels of 1 to 63 letters, digits, `-` and `_` with dots between \
         them, 253 characters at most (international names in their xn-- form)",
    );
    assert_rejected(
        "provider=dns name=a port=70000",
        "provider=dns: port: `70000` has a bad port: a port is a number from 1 to 65535",
    );
    assert_rejected(
        "provider=dns name=a resolver=1.2.3.4:x",
        "provider=dns: resolver: `1.2.3.4:x` has a bad port: a port is a number from 1 to 65535",
    );

    assert_canonical_form(
        "provider=dns name=a search=yes",
        "provider=dns name=a search=yes",
    );
    assert_rejected(
        "provider=dns name=a search=1",
        "provider=dns: search: `1` is neither yes nor no",
    );
    assert_rejected(
        "provider=dns name=a. search=yes",
        "provider=dns: name=a. ends with a dot, so no search list is tried: leave out either the dot or search=yes",
    );

    assert_rejected(
        "provider=dns nam=a",
        "unknown key `nam` for provider=dns; did you mean `name`?",
    );
    assert_rejected(
        "provider=dns name=\"\"",
        "provider=dns needs `name`: add name=_gossip._udp.example.com, or name=HOST port=PORT",
    );
}

#[cfg(feature = "aws")]
mod aws {
    use proptest::prelude::*;

    use super::{Spec, assert_canonical_form, assert_rejected};

    const DEFAULT_PORT: u16 = 1;

    proptest! {
        /// Checks that a secret is never printed, whether the spec is quoted or unquoted, complete or truncated.
        #[test]
        fn no_secret_is_ever_printed(
            secret in "[A-Za-z0-9+/=]{12,40}",
            quote in "[\"']?",
            end in "(\"|'| foo| =| access_key_id=a tag.a=b| tag.a=b)?",
        ) {
            for key in ["access_key_id", "secret_access_key", "session_token"] {
                let text = format!("provider=aws {key}={quote}{secret}{quote}{end}");
                let seen = match Spec::parse(&text) {
                    Ok(spec) => format!("{spec} {spec:?}"),
                    Err(error) => format!("{error} {error:?}"),
                };

                prop_assert!(!seen.contains(secret.trim_matches('=')), "{seen}");
            }
        }
    }

    #[test]
    fn accepts_go_discover_specs() {
        assert_canonical_form(
            "provider=aws tag_key=chronik tag_value=server",
            "provider=aws tag_key=chronik tag_value=server",
        );
        assert_canonical_form(
            "tag_value=\"\" tag_key=\"a b\" provider=aws region=eu-west-1 addr_type=public_v4",
            "provider=aws addr_type=public_v4 region=eu-west-1 tag_key=\"a b\" tag_value=\"\"",
        );
    }

    /// Checks that an empty value counts as unset, as in go-discover, because templates emit every key.
    #[test]
    fn empty_values_count_as_unset() {
        let empty = "provider=aws tag_key=a tag_value=b service=ec2 region=\"\" addr_type=\"\" access_key_id=\"\" \
            secret_access_key=\"\" session_token=\"\" endpoint=\"\" profile=\"\" port=\"\"";

        // If they counted as set, values such as the empty port and address type would be rejected.
        assert!(Spec::parse(empty).unwrap().connect(DEFAULT_PORT).is_ok());
    }

    #[test]
    fn ecs_and_ec2_keys_are_not_interchangeable() {
        assert!(
            Spec::parse("provider=aws service=ecs ecs_family=chronik")
                .unwrap()
                .connect(DEFAULT_PORT)
                .is_ok()
        );

        assert_rejected(
            "provider=aws service=ecs",
            "provider=aws: no task to look for: add ecs_family=NAME, or tag_key=KEY tag_value=VALUE",
        );

        for (keys, problem) in [
            (
                "service=ecs ecs_family=a page_size=5",
                "page_size belongs to service=ec2: leave it out, or change service",
            ),
            (
                "ecs_cluster=x",
                "ecs_cluster belongs to service=ecs: leave it out, or change service",
            ),
            (
                "service=ecs ecs_family=a addr_type=public_v4",
                "ECS does not list the public IPv4 addresses of tasks: leave addr_type out",
            ),
        ] {
            assert_rejected(
                &format!("provider=aws tag.a=b {keys}"),
                &format!("provider=aws: {problem}"),
            );
        }
    }

    #[test]
    fn accepts_keys_that_go_discover_lacks() {
        assert_canonical_form(
            "provider=aws \"tag.Owner Name\"='a=b' tag.env=prod states=running,pending port=1 page_size=5 \
             profile=p endpoint=http://127.0.0.1:1/x",
            "provider=aws endpoint=http://127.0.0.1:1/x page_size=5 port=1 profile=p states=running,pending \
             \"tag.Owner Name\"=\"a=b\" tag.env=prod",
        );
    }

    #[test]
    fn secrets_are_redacted() {
        let text = "provider=aws tag.a=b access_key_id=AKIAHUNTER secret_access_key='hunter2=' session_token=env:T";

        assert_canonical_form(
            text,
            "provider=aws access_key_id=<redacted> secret_access_key=<redacted> session_token=env:T tag.a=b",
        );

        let debug = format!("{:?}", Spec::parse(text).unwrap());
        assert!(!debug.to_lowercase().contains("hunter"), "{debug}");
    }

    #[test]
    fn redacted_placeholder_is_rejected_as_a_secret() {
        assert_rejected(
            "provider=aws tag.a=b access_key_id=<redacted> secret_access_key=x",
            "access_key_id: this is the placeholder for a redacted secret: give the secret, env:NAME or file:PATH",
        );
    }

    #[test]
    fn syntax_error_does_not_show_the_secret() {
        assert_rejected(
            "provider=aws tag.a=b secret_access_key=hunter2=",
            "column 47: the value of `secret_access_key` has a `=` in it: quote it, as in secret_access_key=\"VALUE\", or put a space before the next key",
        );
    }

    #[test]
    fn unreadable_secret_fails_at_startup() {
        let spec = "provider=aws tag.a=b access_key_id=a secret_access_key=file:/no/such";

        let error = Spec::parse(spec)
            .unwrap()
            .connect(DEFAULT_PORT)
            .err()
            .unwrap();

        assert_eq!(
            error.to_string(),
            "secret_access_key: /no/such cannot be read: No such file or directory (os error 2)"
        );
    }

    #[test]
    fn rejects_invalid_tag_filters() {
        assert_rejected(
            "provider=aws region=a",
            "provider=aws: no tag to look for: add tag_key=KEY tag_value=VALUE, or tag.KEY=VALUE",
        );
        assert_rejected(
            "provider=aws tag_key=a",
            "provider=aws: tag_key=a needs a value: add tag_value=VALUE",
        );
        assert_rejected(
            "provider=aws tag_value=a",
            "provider=aws: tag_value needs the tag's name: add tag_key=KEY",
        );

        assert_rejected(
            "provider=aws tag.a=b tag_key=a tag_value=c",
            "provider=aws: tag_key=a and tag.a name the same tag: keep one",
        );
        assert_rejected(
            "provider=aws tag_kye=a",
            "unknown key `tag_kye` for provider=aws; did you mean `tag_key`?",
        );
        assert_rejected(
            "provider=aws tag.=a",
            "unknown key `tag.` for provider=aws; did you mean `tag.KEY`?",
        );
        assert_rejected(
            "provider=aws tag.a=b tag.a=c",
            "column 22: `tag.a` is given twice: keep one, or give a spec for each value to find the hosts of both",
        );
    }

    #[test]
    fn rejects_invalid_credential_combinations() {
        assert_rejected(
            "provider=aws tag.a=b access_key_id=a",
            "provider=aws: access_key_id cannot be used alone: add secret_access_key",
        );
        assert_rejected(
            "provider=aws tag.a=b secret_access_key=a",
            "provider=aws: secret_access_key cannot be used alone: add access_key_id",
        );
        assert_rejected(
            "provider=aws tag.a=b session_token=a",
            "provider=aws: session_token needs access keys: add access_key_id and secret_access_key",
        );
        assert_rejected(
            "provider=aws tag.a=b profile=p session_token=a",
            "provider=aws: profile and access keys are mutually exclusive: keep profile, or access_key_id and secret_access_key",
        );
    }

    #[test]
    fn rejects_invalid_values() {
        assert_rejected(
            "provider=aws tag.a=b addr_type=private",
            "provider=aws: addr_type: `private` is not an address type: the types are private_v4, public_v4, private_v6, \
             public_v6",
        );
        assert_rejected(
            "provider=aws tag.a=b states=up",
            "provider=aws: states: `up` is not an instance state: the states are pending, running, shutting-down, \
             stopped, stopping, terminated",
        );
        assert_rejected(
            "provider=aws tag.a=b region=US",
            "provider=aws: region: `US` is not a valid region: write one like us-east-1",
        );

        for size in ["4", "1001", "x"] {
            assert_rejected(
                &format!("provider=aws tag.a=b page_size={size}"),
                &format!(
                    "provider=aws: page_size: `{size}` is not a valid EC2 page size: use a number from 5 to 1000"
                ),
            );
        }

        for url in [
            "localhost:1",
            "ftp://a",
            "http://",
            "http://a b",
            "http://u:p@h",
            "http://h?q",
        ] {
            assert_rejected(
                &format!("provider=aws tag.a=b endpoint={url:?}"),
                &format!(
                    "provider=aws: endpoint: `{url}` is not a valid endpoint: write https://HOST[:PORT][/PATH] or http://…"
                ),
            );
        }
    }
}
