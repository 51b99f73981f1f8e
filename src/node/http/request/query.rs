//! Parses and validates query strings, rejecting unknown parameters.

use std::time::Duration;

use axum::http::Uri;
use chronik_core::string_enum::StringEnum;
use chronik_providers::nearest;

use crate::http::{
    limits::{DEFAULT_LONG_POLL_WAIT, MAX_LONG_POLL_WAIT},
    response::problem::Problem,
};

/// The long-polling parameters, which every `GET` endpoint with an index accepts.
const POLL_KEYS: [&str; 2] = ["index", "wait"];

/// The key/value pairs of a query string, in request order.
#[derive(Debug)]
pub(crate) struct Query(Vec<(String, String)>);

/// A long poll: the response is sent once the resource's index differs from `index`, or after `wait` at the latest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LongPollParams {
    pub(crate) index: u64,
    pub(crate) wait: Duration,
}

impl Query {
    /// Parses the query string. Rejects keys other than those in `known` and the long-polling parameters.
    pub(crate) fn parse(uri: &Uri, known: &[&str]) -> Result<Self, Problem> {
        let pairs: Vec<_> = form_urlencoded::parse(uri.query().unwrap_or("").as_bytes())
            .into_owned()
            .collect();
        for (key, _) in &pairs {
            if !known.contains(&key.as_str()) && !POLL_KEYS.contains(&key.as_str()) {
                return Err(unknown_key_error(key, known));
            }
        }
        Ok(Self(pairs))
    }

    /// Returns all values of `key`.
    pub(crate) fn all(&self, key: &str) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .filter(move |(name, _)| name == key)
            .map(|(_, value)| value.as_str())
    }

    /// Encodes the parameters that select the response, which are all but those for long polling.
    pub(crate) fn selection(&self) -> String {
        let pairs = self.0.iter();
        let selecting = pairs.filter(|(key, _)| !POLL_KEYS.contains(&key.as_str()));
        form_urlencoded::Serializer::new(String::new())
            .extend_pairs(selecting)
            .finish()
    }

    /// Returns the value of `key`, if any. Fails if the key appears more than once.
    pub(crate) fn one(&self, key: &str) -> Result<Option<&str>, Problem> {
        let mut values = self.all(key);
        let first = values.next();
        let second = values.next();
        if second.is_some() {
            return Err(Problem::bad_request(format!(
                "`{key}` is given twice: give it once"
            )));
        }
        Ok(first)
    }

    /// Parses the repeated or comma-separated values of `key` as enum variants. Returns an empty list if the key is
    /// absent.
    pub(crate) fn choices<T: StringEnum>(&self, key: &str) -> Result<Vec<T>, Problem> {
        self.all(key)
            .flat_map(|value| value.split(','))
            .map(|value| T::named(value).ok_or_else(|| unknown_choice_error::<T>(key, value)))
            .collect()
    }

    /// Returns the long-polling parameters, or `None` if the request has no `index`.
    pub(crate) fn poll(&self) -> Result<Option<LongPollParams>, Problem> {
        let index = self.one("index")?;
        let wait = self.one("wait")?.map(parse_wait).transpose()?;

        match (index, wait) {
            (Some(index), wait) => Ok(Some(LongPollParams {
                index: parse_index(index)?,
                wait: wait.unwrap_or(DEFAULT_LONG_POLL_WAIT),
            })),
            (None, Some(_)) => Err(Problem::bad_request(
                "`wait` needs `index`: send the X-Chronik-Index of the last response with it",
            )),
            (None, None) => Ok(None),
        }
    }
}

/// Returns true if a request may wait for a change.
pub(crate) fn is_long_poll(uri: &Uri) -> bool {
    let query = uri.query().unwrap_or_default();
    form_urlencoded::parse(query.as_bytes()).any(|(key, _)| key == "index")
}

fn unknown_key_error(key: &str, known: &[&str]) -> Problem {
    let all: Vec<&str> = known.iter().copied().chain(POLL_KEYS).collect();
    let remedy = match nearest(key, all.iter().copied()) {
        Some(near) => format!("did you mean `{near}`?"),
        None => format!("valid keys: {}", all.join(", ")),
    };
    Problem::bad_request(format!("unknown query key `{key}`: {remedy}"))
}

fn unknown_choice_error<T: StringEnum>(key: &str, value: &str) -> Problem {
    let known: Vec<_> = T::ALL.iter().map(|choice| choice.word()).collect();
    let hint = match nearest(value, known.iter().copied()) {
        Some(near) => format!(": did you mean `{near}`?"),
        None => String::new(),
    };

    let known = known.join(", ");
    Problem::bad_request(format!("`{key}={value}` is not one of {known}{hint}"))
}

fn parse_index(text: &str) -> Result<u64, Problem> {
    text.parse().map_err(|_| {
        Problem::bad_request(format!(
            "`index={text}` is not a valid index: \
             send the X-Chronik-Index of the last response, or leave it out"
        ))
    })
}

fn parse_wait(text: &str) -> Result<Duration, Problem> {
    let wait = humantime::parse_duration(text).map_err(|_| {
        Problem::bad_request(format!(
            "`wait={text}` is not a valid duration: write it as 30s, 500ms or 2m, at most 10m"
        ))
    })?;
    if wait > MAX_LONG_POLL_WAIT {
        return Err(Problem::bad_request(format!(
            "`wait={text}` is too long: wait at most 10m, then repeat the request"
        )));
    }
    Ok(wait)
}

#[cfg(test)]
mod tests {
    use super::*;
    use chronik_core::membership::MemberStatus;

    fn query(text: &str) -> Result<Query, Problem> {
        let uri = Uri::try_from(format!("/v1/members?{text}"));
        Query::parse(&uri.unwrap_or_default(), &["status", "role", "tag"])
    }

    #[test]
    fn long_poll_requires_index_and_limits_wait() {
        let poll = |text| query(text).and_then(|query| query.poll());

        let wait = Duration::from_secs(2);
        assert_eq!(
            poll("index=7&wait=2s"),
            Ok(Some(LongPollParams { index: 7, wait }))
        );

        let wait = DEFAULT_LONG_POLL_WAIT;
        assert_eq!(poll("index=7"), Ok(Some(LongPollParams { index: 7, wait })));

        assert_eq!(poll(""), Ok(None));

        for (text, detail) in [
            (
                "wait=2s",
                "`wait` needs `index`: send the X-Chronik-Index of the last response with it",
            ),
            (
                "index=1&wait=11m",
                "`wait=11m` is too long: wait at most 10m, then repeat the request",
            ),
            (
                "index=1&wait=30",
                "`wait=30` is not a valid duration: write it as 30s, 500ms or 2m, at most 10m",
            ),
            (
                "index=-1",
                "`index=-1` is not a valid index: send the X-Chronik-Index of the last response, or leave it out",
            ),
            ("index=1&index=2", "`index` is given twice: give it once"),
        ] {
            assert_eq!(poll(text), Err(Problem::bad_request(detail)), "{text}");
        }
    }

    #[test]
    fn suggests_nearest_match_for_unknown_key() {
        let detail = "unknown query key `state`: did you mean `status`?";
        assert_eq!(
            query("state=alive").unwrap_err(),
            Problem::bad_request(detail)
        );

        let detail = "unknown query key `q`: valid keys: status, role, tag, index, wait";
        assert_eq!(query("q=1").unwrap_err(), Problem::bad_request(detail));
    }

    #[test]
    fn parses_choices_and_suggests_nearest_match_for_unknown_value() {
        let statuses = |text| query(text).and_then(|query| query.choices::<MemberStatus>("status"));

        let expected = vec![MemberStatus::Alive, MemberStatus::Left];
        assert_eq!(statuses("status=alive&status=left"), Ok(expected.clone()));
        assert_eq!(statuses("status=alive,left"), Ok(expected));

        let detail =
            "`status=fail` is not one of alive, suspect, failed, left: did you mean `failed`?";
        assert_eq!(statuses("status=fail"), Err(Problem::bad_request(detail)));
    }
}
