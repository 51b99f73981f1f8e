//! Redacts credentials from error messages. A service or proxy may echo request headers in an error, and errors appear
//! in the API and in logs. Known credential formats are redacted regardless of the surrounding text.

use crate::spec::REDACTED;

/// Names under which credentials appear as headers, query parameters or JSON fields. Matching ignores case.
const CREDENTIAL_NAMES: [&str; 8] = [
    "x-amz-security-token",
    "securitytoken",
    "sessiontoken",
    "session_token",
    "secretaccesskey",
    "secret_access_key",
    "credential",
    "signature",
];

/// Prefixes of AWS access key ids, for long-term and temporary keys.
const KEY_ID_PREFIXES: [&str; 2] = ["AKIA", "ASIA"];

/// Length of an AWS access key id.
const KEY_ID_LENGTH: usize = 20;

/// Replaces the credentials in `text` with [`REDACTED`].
pub(crate) fn mask(text: &str) -> String {
    let mut masked = String::with_capacity(text.len());
    let mut rest = text;
    let mut previous = ' ';
    while let Some(next) = rest.chars().next() {
        // Match names only at the start of a word: in `IncompleteSignature: …`, what follows is an explanation, not a
        // signature.
        let is_word_start = !previous.is_ascii_alphanumeric();
        previous = next;

        if starts_with_key_id(rest) {
            masked.push_str(REDACTED);
            rest = &rest[KEY_ID_LENGTH..];
        } else if is_word_start
            && let Some(NamedCredential { name, value }) = parse_named_credential(rest)
        {
            masked.push_str(name);
            masked.push_str(REDACTED);
            rest = &rest[name.len() + value.len()..];
        } else {
            masked.push(next);
            rest = &rest[next.len_utf8()..];
        }
    }
    masked
}

fn starts_with_key_id(text: &str) -> bool {
    let is_upper = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit();
    text.get(..KEY_ID_LENGTH).is_some_and(|id| {
        KEY_ID_PREFIXES.iter().any(|prefix| id.starts_with(prefix)) && id.bytes().all(is_upper)
    })
}

/// A named credential at the beginning of a text.
struct NamedCredential<'a> {
    /// The credential's name, and the separators up to its value.
    name: &'a str,
    /// The credential. Never empty.
    value: &'a str,
}

/// Parses a credential such as `Signature=abc` or `SessionToken": "abc`, if `text` begins with one.
fn parse_named_credential(text: &str) -> Option<NamedCredential<'_>> {
    let name = CREDENTIAL_NAMES.into_iter().find(|name| {
        let start = text.get(..name.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(name))
    })?;
    let after_name = &text[name.len()..];

    // Require a separator, because ordinary prose may also contain a word such as "signature".
    let from_value = after_name.trim_start_matches(['"', '\'', ' ', ':', '=', '>']);
    let value_start = text.len() - from_value.len();
    let separators = &text[name.len()..value_start];
    if !separators.contains(['=', ':', '>']) {
        return None;
    }

    let value_length = from_value.find(ends_value).unwrap_or(from_value.len());
    if value_length == 0 {
        return None;
    }
    Some(NamedCredential {
        name: &text[..value_start],
        value: &from_value[..value_length],
    })
}

fn ends_value(c: char) -> bool {
    c.is_whitespace() || matches!(c, '"' | '\'' | ',' | ';' | '&' | '<' | ')' | ']' | '}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redacts_credentials_in_echoed_signed_request() {
        let id = "ASIAIOSFODNN7EXAMPLE";
        let cases = [
            (
                format!(
                    "AWS4-HMAC-SHA256 Credential={id}/20261125/eu-central-1/ec2/aws4_request, \
                     SignedHeaders=host;x-amz-date;x-amz-security-token, Signature=fe5f80f77d5fa3be, HTTP 502"
                ),
                "AWS4-HMAC-SHA256 Credential=<redacted>, SignedHeaders=host;x-amz-date;x-amz-security-token, \
                 Signature=<redacted>, HTTP 502",
            ),
            (
                "{\"X-Amz-Security-Token\": \"IQoJb3JpZ2luX2VjE+/=\", \"host\": \"ec2\"}"
                    .to_owned(),
                "{\"X-Amz-Security-Token\": \"<redacted>\", \"host\": \"ec2\"}",
            ),
            (
                "?X-Amz-Credential=key%2F2026&a=b".to_owned(),
                "?X-Amz-Credential=<redacted>&a=b",
            ),
            (
                "<SessionToken>FwoGZX</SessionToken>".to_owned(),
                "<SessionToken><redacted></SessionToken>",
            ),
            (
                "aws_secret_access_key = wJalr/K7".to_owned(),
                "aws_secret_access_key = <redacted>",
            ),
            (
                format!("the key '{id}', of ü"),
                "the key '<redacted>', of ü",
            ),
            ("x-amz-security-token:".to_owned(), "x-amz-security-token:"),
        ];

        for (text, masked) in cases {
            assert_eq!(mask(&text), masked, "{text}");
        }
    }

    #[test]
    fn leaves_text_without_credentials_unchanged() {
        for text in [
            "the request signature we calculated does not match: check the key",
            "IncompleteSignature: the header has no date",
            "no credentials in the spec, the AWS_* environment: give the instance a role",
            "AKIAI is too short, akiaiosfodnn7example is no id (HTTP 403, request 3f2a)",
            "",
        ] {
            assert_eq!(mask(text), text);
        }
    }
}
