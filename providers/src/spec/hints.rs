//! Works out what the author of a wrong or doubtful spec meant.

use super::pairs::Pair;
use crate::suggest::misspelling_of;

/// Names that other providers and the clouds' own tools use, in the form of [`letters`], each with the replacements in
/// order of preference. A replacement applies if the provider accepts all its keys and the spec has none of them yet.
const OTHER_NAMES: &[(&[&str], &[&str])] = &[
    (
        &["tagkey", "key", "labelkey", "labelname"],
        &["tag_key", MORE_TAGS, "tag_name", LABEL, SELECTOR],
    ),
    (
        &["tagname", "networktag"],
        &["tag_key", MORE_TAGS, "tag_value", LABEL, SELECTOR],
    ),
    (
        &["tagvalue", "value", "values", "labelvalue"],
        &["tag_value", AWS_TAG, MORE_TAGS, "tag_name", SELECTOR],
    ),
    (
        &["tag", "tags", "filter", "filters"],
        &[
            AWS_TAG,
            MORE_TAGS,
            AZURE_TAG,
            "tag_name",
            "tag_value",
            SELECTOR,
        ],
    ),
    (
        &["label", "labels", "selector", "labelselector"],
        &[SELECTOR, LABEL, AWS_TAG, AZURE_TAG, "tag_name"],
    ),
    (
        &["name"],
        &[AWS_TAG, MORE_TAGS, "service=NAME domain=DOMAIN"],
    ),
    (
        &["service", "domain", "proto", "srv", "record"],
        &["name=_SERVICE._PROTOCOL.DOMAIN"],
    ),
    (
        &["addrtype", "addresstype", "iptype"],
        &["addr_type", "address_type"],
    ),
    (
        &[
            "region",
            "awsregion",
            "location",
            "zone",
            "zones",
            "availabilityzone",
        ],
        &["region", "location", "zone_pattern"],
    ),
    (&["project", "projectid"], &["project_name"]),
    (
        &["token", "apikey", "apitoken", "accesstoken", "authtoken"],
        &["api_token", "bearer_token", "session_token"],
    ),
    (&["accesskey", "awsaccesskeyid"], &["access_key_id"]),
    (
        &["secret", "secretkey", "clientsecret", "awssecretaccesskey"],
        &["secret_access_key"],
    ),
    (&["awssessiontoken"], &["session_token"]),
    (&["awsprofile"], &["profile"]),
    (
        &["endpointurl", "url", "endpoint", "uri"],
        &["endpoint", "url"],
    ),
    (&["status", "instancestatename"], &["states"]),
    (&["family", "taskdefinition"], &["ecs_family"]),
    (&["vmss", "scaleset"], &["vm_scale_set"]),
    (
        &[
            "addr",
            "address",
            "addresses",
            "host",
            "hosts",
            "hostname",
            "peers",
            "seeds",
        ],
        &["addrs", "name"],
    ),
    (&["server", "nameserver", "dnsserver"], &["resolver"]),
    (
        &["file", "filename"],
        &["path", "credentials_file", "kubeconfig"],
    ),
    (&["cmd", "script"], &["command"]),
    (&["ns"], &["namespace"]),
];

const AWS_TAG: &str = "tag_key=KEY tag_value=VALUE";
const MORE_TAGS: &str = "tag.KEY=VALUE";
const AZURE_TAG: &str = "tag_name=KEY tag_value=VALUE";
const LABEL: &str = "label_key=KEY label_value=VALUE";
const SELECTOR: &str = "label_selector=\"KEY=VALUE\"";

/// The clouds' and products' own names for the providers.
const OTHER_PROVIDER_NAMES: &[(&[&str], &str)] = &[
    (&["ec2", "amazon", "awsec2"], "aws"),
    (&["ecs", "fargate", "awsecs"], "aws service=ecs"),
    (&["gcp", "google", "gcloud"], "gce"),
    (&["kubernetes", "kube", "eks", "gke", "aks"], "k8s"),
    (&["do"], "digitalocean"),
    (&["hetzner"], "hcloud"),
    (&["dnssrv"], "dns"),
    (&["https", "url"], "http"),
    (&["command", "script"], "exec"),
];

/// Returns what to write instead of the unknown `key`. It never suggests a key that is among the `given` pairs.
pub(crate) fn for_key(
    key: &str,
    accepted: &'static [&'static str],
    given: &[Pair],
) -> Option<&'static str> {
    let is_given = |key: &str| given.iter().any(|pair| pair.key == key);
    let applies = |hint: &&str| {
        let mut keys = hint.split(' ').filter_map(|pair| pair.split('=').next());
        keys.all(|key| accepted.contains(&key) && !is_given(key))
    };
    let word = letters(key);
    let respelt = accepted
        .iter()
        .copied()
        .find(|known| letters(known) == word);
    // The AWS CLI's filters are written `tag:KEY`.
    let names_a_tag = key
        .split_once([':', '.'])
        .is_some_and(|(it, _)| matches!(&*letters(it), "tag" | "tags"));
    let replacements: Vec<&str> = if names_a_tag {
        vec!["tag.KEY", AZURE_TAG, LABEL, SELECTOR]
    } else if let Some((_, replacements)) = OTHER_NAMES
        .iter()
        .find(|(names, _)| names.contains(&&*word))
    {
        respelt
            .into_iter()
            .chain(replacements.iter().copied())
            .collect()
    } else if word == "cluster" {
        // Without ECS, this is more likely the agent's own flag.
        Vec::from_iter((is_given("service") || is_given("ecs_family")).then_some("ecs_cluster"))
    } else {
        let meant = respelt.or_else(|| misspelling_of(key, accepted.iter().copied()));
        let has_tag = given.iter().any(|pair| pair.key.starts_with("tag"));
        // Either a second tag, as in `tag_key2`, or the only one, written as `role=server`.
        let is_tag = meant.map_or(!has_tag && !key.starts_with('-'), |meant| {
            meant.starts_with("tag_")
        });
        meant
            .into_iter()
            .chain(is_tag.then_some(MORE_TAGS))
            .collect()
    };
    replacements.into_iter().find(applies)
}

/// Returns the provider that is also known as `name`.
pub(crate) fn for_provider(name: &str) -> Option<&'static str> {
    let word = letters(name);
    OTHER_PROVIDER_NAMES
        .iter()
        .find(|(names, _)| names.contains(&&*word))
        .map(|(_, provider)| *provider)
}

/// Returns a warning if a valid pair probably does not mean what was intended. The warning never includes the value.
pub(crate) fn doubt(provider: &str, Pair { key, value }: &Pair) -> Option<String> {
    let problem = match (provider, key.as_str(), value.as_bytes()) {
        (_, "command" | "zone_pattern" | "addrs", _) => return None,
        (_, _, [.., b',' | b';']) => {
            "ends with punctuation, which is part of it: separate pairs with spaces alone"
        }
        (_, _, [b'$', ..]) if !value.contains('/') => {
            "starts with `$`, but variables are not expanded here: write the value itself"
        }
        _ if value.contains(['“', '”', '‘']) => {
            "has typographic quotes, which are part of it: write \" instead"
        }
        (_, _, [.., b'"']) if value.matches('"').count() == 1 => {
            "ends with a quote that was never opened, which is part of it: leave it out"
        }
        ("aws", "tag_key", [b't', b'a', b'g', b':', ..]) => {
            "starts with `tag:`: write the tag's key alone"
        }
        ("aws", "region", [.., b'0'..=b'9', b'a'..=b'z']) => {
            "is an availability zone: leave out its last letter"
        }
        ("srv", "service" | "proto", [b'_', ..]) => {
            "starts with `_`, which is added anyway: leave it out"
        }
        _ => return None,
    };
    Some(format!("the value of `{key}` {problem}"))
}

/// Returns the letters and digits of `word` in lower case, so that `TagKey`, `tag-key` and `tag_key` are equal.
fn letters(word: &str) -> String {
    word.chars()
        .filter(|it| it.is_alphanumeric())
        .flat_map(char::to_lowercase)
        .collect()
}
