//! Compatibility with the API of the first release, which rejects unknown query keys and request fields and omits some
//! response fields. A server's image carries its own copy of this program, so client and agent are often upgraded
//! separately.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

/// The query keys of `GET /v1/bootstrap` that the client may omit if an agent of the first release rejects them. They
/// only control what the agent records about the request, and that release records nothing on a read.
const OPTIONAL_KEYS: [&str; 2] = ["look", "server_id"];
/// The JSON fields of `PUT /v1/server` that the client may omit if an agent of the first release rejects them. That
/// release lacks the checks that use these fields, and records the server's id on every such request.
const OPTIONAL_FIELDS: [&str; 4] = ["begun", "group", "starts", "unwritten"];

/// Rewrites a request for an older agent, whose error message `detail` names an unknown query key or JSON field.
/// Returns the path without any of the optional keys, or the body without that field. Returns `None` if the named one
/// is absent, or if omitting it would change the request's meaning.
pub(super) fn strip_unsupported(path: &str, body: &Bytes, detail: &str) -> Option<(String, Bytes)> {
    let (route, query) = path.split_once('?').unwrap_or((path, ""));

    if let Some(key) = quoted_name(detail, "unknown query key `")
        && route == "/v1/bootstrap"
        && OPTIONAL_KEYS.contains(&key)
    {
        let reduced = without_optional_keys(route, query);
        if reduced == path {
            return None;
        }
        return Some((reduced, body.clone()));
    }

    let field = quoted_name(detail, "unknown field `")?;
    let mut fields: Map<String, Value> = serde_json::from_slice(body).ok()?;
    let value = fields.remove(field)?;

    // A switch that is off means the same as one that is absent.
    let is_unset = value == Value::Bool(false);
    let is_optional = route == "/v1/server" && OPTIONAL_FIELDS.contains(&field);
    if !is_unset && !is_optional {
        return None;
    }
    Some((path.to_owned(), Value::Object(fields).to_string().into()))
}

/// Returns the text between `prefix` and the next backtick in an error message.
fn quoted_name<'a>(detail: &'a str, prefix: &str) -> Option<&'a str> {
    let (_, rest) = detail.split_once(prefix)?;
    let (name, _) = rest.split_once('`')?;
    Some(name)
}

/// Joins `route` with the pairs of `query` whose keys are not optional.
fn without_optional_keys(route: &str, query: &str) -> String {
    let is_kept = |pair: &&str| {
        let key = pair.split('=').next().unwrap_or_default();
        !OPTIONAL_KEYS.contains(&key)
    };
    let kept: Vec<_> = query.split('&').filter(is_kept).collect();

    let path = format!("{route}?{}", kept.join("&"));
    path.trim_end_matches('?').to_owned()
}

/// Reads a response after adding the required fields that the agent's first release did not have.
pub(super) fn parse_with_defaults<T: DeserializeOwned>(path: &str, body: &[u8]) -> Option<T> {
    let defaults = match path {
        "/v1/info" => json!({
            "config": {"replace_failed": "never", "reap_failed": "", "reap_left": "", "on": []},
            "counters": {"withheld": 0},
        }),
        // In the first release, an override took effect without the founders' consent.
        "/v1/bootstrap/override" => json!({"complete": true, "missing": []}),
        _ => return None,
    };

    let mut response = serde_json::from_slice(body).ok()?;
    insert_defaults(&mut response, defaults);
    serde_json::from_value(response).ok()
}

/// Adds the fields of `defaults` that `value` lacks, at any depth.
fn insert_defaults(value: &mut Value, defaults: Value) {
    let Value::Object(fields) = value else {
        return;
    };
    let Value::Object(defaults) = defaults else {
        return;
    };

    for (name, default) in defaults {
        if let Some(inner) = fields.get_mut(&name) {
            insert_defaults(inner, default);
        } else {
            fields.insert(name, default);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A switch that is off means the same as an absent one, so the client can retry without it.
    #[test]
    fn switch_that_an_older_agent_rejects_is_dropped_only_if_it_is_false() {
        let path = "/v1/bootstrap/established";
        let rejection =
            "cannot read the body: unknown field `adopt`, expected one of `cluster_id`, `voters`";
        let retry_for = |body: &'static str| strip_unsupported(path, &body.into(), rejection);

        assert_eq!(
            retry_for(r#"{"adopt":false}"#),
            Some((path.to_owned(), "{}".into()))
        );
        assert_eq!(retry_for(r#"{"adopt":true}"#), None);
        assert_eq!(retry_for("{}"), None, "nothing is left to remove");
    }

    /// Without the id, the reset could apply to another cluster.
    #[test]
    fn reset_is_not_retried_if_an_older_agent_rejects_its_cluster_id() {
        let body = Bytes::from(r#"{"cluster_id":"c"}"#);
        let rejection = "unknown field `cluster_id`";

        let retry = strip_unsupported("/v1/bootstrap/reset", &body, rejection);

        assert_eq!(retry, None);
    }

    /// `look` and `server_id` are optional: they only control what the agent records about the request.
    #[test]
    fn all_optional_query_keys_are_dropped_if_an_older_agent_rejects_one() {
        let full_path = "/v1/bootstrap?look=true&server_id=a&index=3";
        let reduced_path = "/v1/bootstrap?index=3";
        let no_body = Bytes::new();
        let rejection = "unknown query key `look`: known here: index, wait";

        let (retry_path, retry_body) = strip_unsupported(full_path, &no_body, rejection).unwrap();
        assert_eq!(retry_path, reduced_path);
        assert_eq!(retry_body, no_body);

        let second_retry = strip_unsupported(reduced_path, &no_body, rejection);
        assert_eq!(second_retry, None, "nothing is left to remove");
    }

    /// Without the filter, the answer would list other members too.
    #[test]
    fn query_is_not_retried_if_an_older_agent_rejects_its_filter() {
        let no_body = Bytes::new();
        let rejection = "unknown query key `tag`";

        let retry = strip_unsupported("/v1/members?tag=a", &no_body, rejection);

        assert_eq!(retry, None);
    }
}
