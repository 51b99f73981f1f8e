//! Inspects legacy records from versions without node keys. Other nodes cannot verify the unsigned votes in them.

use serde_json::Value;

/// Returns true if a state file in a legacy format holds no bootstrap vote and no cluster, so that the node can safely
/// start with a new identity.
pub(super) fn is_empty_record(json: &[u8]) -> bool {
    let Ok(record) = serde_json::from_slice::<Value>(json) else {
        return false;
    };
    let Some(Value::Object(bootstrap)) = record.get("founding") else {
        return false;
    };

    // Even a node that has done nothing has these fields.
    let is_identity = |name: &str| ["node_id", "cluster_name"].contains(&name);
    bootstrap
        .iter()
        .all(|(name, value)| is_identity(name) || is_empty_value(value))
}

fn is_empty_value(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(entries) => entries.is_empty(),
        Value::Object(entries) => entries.values().all(is_empty_value),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "0191b3a0-0000-7000-8000-000000000001";

    fn is_record_empty_with(bootstrap: &str) -> bool {
        is_empty_record(
            format!(r#"{{"epoch":7,"founding":{{"node_id":"{ID}",{bootstrap}}}}}"#).as_bytes(),
        )
    }

    /// A `node.json` without a key has the bootstrap state in its `founding` object, in one of two formats. Each
    /// text holds the fields of that object. The record is empty if the node has neither voted nor learnt of a cluster.
    #[test]
    fn legacy_record_is_empty_without_vote_or_cluster() {
        let first_format =
            r#""promised":null,"accepted":null,"cluster":null,"rival":null,"claim":null"#;
        let second_format = r#""cluster_name":"chronik","promised":null,"accepted":null,"notes":null,"shelved":{},
            "knowledge":{"foundings":{},"reports":{},"retired":[],"words":{}}"#;
        assert!(is_record_empty_with(first_format));
        assert!(is_record_empty_with(second_format));

        // A vote, a report on a cluster, or a vote kept from another `--cluster` name makes the record non-empty.
        let voted = format!(r#""promised":{{"round":3,"node":"{ID}"}}"#);
        let reported = second_format.replace(r#""reports":{}"#, r#""reports":{"a":{"number":1}}"#);
        let voted_under_other_name = second_format.replace(
            r#""shelved":{}"#,
            r#""shelved":{"other":{"promised":{"round":1}}}"#,
        );
        for bootstrap in [&voted, &reported, &voted_under_other_name] {
            assert!(!is_record_empty_with(bootstrap), "{bootstrap}");
        }
    }

    #[test]
    fn unreadable_record_does_not_count_as_empty() {
        assert!(!is_empty_record(b"{}"));
        assert!(!is_empty_record(b"no JSON"));
    }
}
