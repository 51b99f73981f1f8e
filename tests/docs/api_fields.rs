//! Checks the API reference against the agent's OpenAPI document.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::support::process::AgentProcess;

/// The terms that the row of each field or parameter must contain, by its name.
type Rows = BTreeMap<String, BTreeSet<String>>;

/// Each parameter and field in the OpenAPI document has a table row, which names its values and says if it can be null.
#[test]
fn api_page_describes_every_field_and_parameter_of_members_quorum_and_peers() {
    let api = AgentProcess::start(&[]).get("/openapi.json").json();
    let page = include_str!("../../docs/reference/api.md");

    for route in ["/v1/members", "/v1/quorum", "/v1/peers"] {
        // Maps each name to the terms that its row needs: its enum values, and "Null" if it is nullable.
        let expected = values_and_nullability_by_field(&api, route);
        let section = page
            .split("\n### ")
            .find(|it| it.starts_with(&format!("`GET {route}`")))
            .unwrap();
        // A row has the form "| `NAME` | DESCRIPTION |".
        let rows: BTreeMap<_, _> = section
            .lines()
            .filter_map(|line| line.strip_prefix("| `")?.split_once("` |"))
            .collect();

        assert_eq!(
            Vec::from_iter(rows.keys().copied()),
            Vec::from_iter(expected.keys()),
            "{route}"
        );
        for (name, terms) in expected {
            let row = rows[name.as_str()];
            for term in &terms {
                assert!(row.contains(term), "the row of {name} must have {term}");
            }
            if !terms.contains("Null") {
                assert!(!row.contains("Null"), "{name} is never null");
            }
        }
    }
}

#[test]
fn api_page_names_every_route_that_blocks() {
    let api = AgentProcess::start(&[]).get("/openapi.json").json();
    let blocks = |route: &Value| items(&route["get"]["parameters"]).any(|it| it["name"] == "wait");
    let blocking_routes = api["paths"]
        .as_object()
        .unwrap()
        .iter()
        .filter(|(_, route)| blocks(route));

    let page = include_str!("../../docs/reference/api.md");
    let section = page
        .split("\n## ")
        .find(|it| it.starts_with("Blocking queries"))
        .unwrap();
    let named: BTreeSet<_> = section
        .split('`')
        .filter(|it| it.starts_with("/v1/"))
        .collect();

    assert_eq!(
        named,
        blocking_routes.map(|(path, _)| path.as_str()).collect()
    );
}

/// Returns the rows that the query parameters and the response of `GET route` need.
fn values_and_nullability_by_field(api: &Value, route: &str) -> Rows {
    let operation = &api["paths"][route]["get"];
    let mut rows = Rows::new();
    for parameter in items(&operation["parameters"]) {
        if parameter["in"] == "query" {
            let name = parameter["name"].as_str().unwrap();
            rows.insert(format!("?{name}"), BTreeSet::new());
        }
    }

    let response = &operation["responses"]["200"]["content"]["application/json"]["schema"];
    collect(api, response, "", &mut rows);
    rows.remove("");
    rows
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Adds the field at `path` and those below it, each with its enumerated values and whether it can lack a value.
fn collect(api: &Value, schema: &Value, path: &str, rows: &mut Rows) {
    let terms = rows.entry(path.to_owned()).or_default();
    let values = items(&schema["enum"])
        .chain([&schema["const"]])
        .filter_map(Value::as_str);
    terms.extend(values.map(|value| format!("`{value}`")));
    let is_nullable = items(&schema["type"])
        .chain([&schema["type"]])
        .any(|it| it == "null");
    // An optional field of a missing voter is left out instead.
    terms.extend(is_nullable.then(|| {
        if path.starts_with("missing") {
            "Absent"
        } else {
            "Null"
        }
        .to_owned()
    }));
    let referenced = schema["$ref"]
        .as_str()
        .map(|it| api.pointer(it.trim_start_matches('#')).unwrap());
    for part in ["allOf", "anyOf", "oneOf"]
        .iter()
        .flat_map(|key| items(&schema[key]))
        .chain(referenced)
    {
        collect(api, part, path, rows);
    }
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        collect(
            api,
            field,
            format!("{path}.{name}").trim_start_matches('.'),
            rows,
        );
    }
    if schema["items"].is_object() {
        let element = format!("{path}[]");
        collect(api, &schema["items"], &element, rows);
        rows.remove(&element);
    }
}
