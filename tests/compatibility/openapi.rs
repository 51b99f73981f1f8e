//! The facts of an OpenAPI document. References are expanded, so a schema may be renamed or split.

use serde_json::{Value, json};

use super::interface_facts::{InterfaceFacts, breaking_changes, format_requirement};

/// Query parameters that early releases declared as strings, although they parsed them as these types.
const RETYPED_PARAMETERS: [(&str, &str); 7] = [
    ("index", "integer"),
    ("look", "boolean"),
    ("launcher", "boolean"),
    ("status", "array"),
    ("role", "array"),
    ("tag", "array"),
    ("datacenter", "array"),
];

/// Returns the document without its prose, with one path or schema per line.
pub(super) fn print(document: &Value) -> String {
    let lines = |object: &Value| {
        let lines =
            entries(object).map(|(key, value)| format!("{}:{}", json!(key), without_prose(value)));
        lines.collect::<Vec<_>>().join(",\n")
    };
    let paths = lines(&document["paths"]);
    let schemas = lines(&document["components"]["schemas"]);
    format!("{{\"paths\":{{\n{paths}\n}},\"components\":{{\"schemas\":{{\n{schemas}\n}}}}}}\n")
}

fn without_prose(value: &Value) -> Value {
    // A property with one of these names has an object as its value.
    let is_prose =
        |key: &str, value: &Value| ["description", "summary"].contains(&key) && value.is_string();
    if let Some(items) = value.as_array() {
        items.iter().map(without_prose).collect()
    } else if value.is_object() {
        let kept = entries(value).filter(|(key, value)| !is_prose(key, value));
        kept.map(|(key, value)| (key.clone(), without_prose(value)))
            .collect()
    } else {
        value.clone()
    }
}

pub(super) fn facts(document: &Value) -> InterfaceFacts {
    let mut walk = OpenApiWalker {
        document,
        is_request: true,
        open: Vec::new(),
        facts: InterfaceFacts::new(),
    };
    for (path, methods) in entries(&document["paths"]) {
        for (method, operation) in entries(methods) {
            walk.operation(&format!("{} {path}", method.to_uppercase()), operation);
        }
    }
    walk.facts
}

struct OpenApiWalker<'a> {
    document: &'a Value,
    is_request: bool,
    /// The references that are being expanded, to stop at a recursive schema.
    open: Vec<&'a str>,
    facts: InterfaceFacts,
}

impl<'a> OpenApiWalker<'a> {
    fn operation(&mut self, route: &str, operation: &'a Value) {
        self.facts.extend([
            route.to_owned(),
            format!("{route} has the id {}", operation["operationId"]),
        ]);
        self.is_request = true;
        for parameter in items(&operation["parameters"]) {
            let name = format!("{} {}", text(&parameter["in"]), text(&parameter["name"]));
            self.schema(&format!("{route} {name}"), &parameter["schema"]);
            let kind = parameter["schema"]["type"].as_str().unwrap_or_default();
            if RETYPED_PARAMETERS.contains(&(text(&parameter["name"]), kind)) {
                self.facts
                    .insert(format!("{route} {name} has the type string"));
            }
            self.facts.extend(
                (parameter["required"] == true)
                    .then(|| format_requirement(route, &format!("requires {name}"))),
            );
        }
        let body = &operation["requestBody"];
        self.facts.extend(
            (body["required"] == true).then(|| format_requirement(route, "requires a body")),
        );
        self.content(&format!("{route} body"), body);
        self.is_request = false;
        for (status, response) in entries(&operation["responses"]) {
            self.content(&format!("{route} {status}"), response);
            self.facts.insert(format!("{route} {status}"));
        }
    }

    fn content(&mut self, subject: &str, message: &'a Value) {
        for (media_type, content) in entries(&message["content"]) {
            self.schema(&format!("{subject} {media_type} $"), &content["schema"]);
        }
    }

    fn schema(&mut self, subject: &str, schema: &'a Value) {
        self.facts.insert(subject.to_owned());
        if let Some(reference) = schema["$ref"]
            .as_str()
            .filter(|reference| !self.open.contains(reference))
        {
            self.open.push(reference);
            self.schema(subject, self.document.pointer(&reference[1..]).unwrap());
            self.open.pop();
        }
        for alternative in ["oneOf", "anyOf", "allOf"]
            .iter()
            .flat_map(|key| items(&schema[key]))
        {
            self.schema(subject, alternative);
        }
        for kind in items(&schema["type"])
            .map(text)
            .chain(schema["type"].as_str())
        {
            self.facts.insert(match kind {
                "null" if !self.is_request => format_requirement(subject, "may be null"),
                _ => format!("{subject} has the type {kind}"),
            });
        }
        let values = items(&schema["enum"]).chain(schema.get("const"));
        self.facts
            .extend(values.map(|value| format!("{subject} can be {value}")));
        self.facts.extend(
            schema
                .get("default")
                .map(|value| format!("{subject} defaults to {value}")),
        );
        for name in items(&schema["required"]).map(text) {
            self.facts.insert(if self.is_request {
                format_requirement(subject, &format!("requires {name}"))
            } else {
                format!("{subject} always has {name}")
            });
        }
        for (name, property) in entries(&schema["properties"]) {
            self.schema(&format!("{subject}.{name}"), property);
        }
        for (key, suffix) in [("items", "[]"), ("additionalProperties", ".*")] {
            if schema[key].is_object() {
                self.schema(&format!("{subject}{suffix}"), &schema[key]);
            }
        }
    }
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// A breaking change names the route, then `body` for the request or `200` for the response, and then a JSON path, in
/// which `$` is the whole message. After ` ! ` comes a new demand on the clients.
#[test]
fn schema_compatibility_differs_for_requests_and_responses() {
    // The API has one route, whose request and response share a schema.
    let api_with_schema = |schema: Value| {
        let message = json!({"content": {"json": {"schema": {"$ref": "#/components/schemas/S"}}}});
        let operation = json!({"requestBody": message, "responses": {"200": message}});
        facts(
            &json!({"paths": {"/x": {"put": operation}}, "components": {"schemas": {"S": schema}}}),
        )
    };
    let api_with_field_a = |a: Value| api_with_schema(json!({"properties": {"a": a}}));
    let released = api_with_field_a(json!({"type": "string", "enum": ["on"]}));

    // A new value or optional field breaks nothing.
    let grown = json!({"properties": {"a": {"type": "string", "enum": ["on", "off"]}, "b": {}}});
    assert_eq!(
        breaking_changes(&released, &api_with_schema(grown)),
        Vec::<String>::new()
    );

    // A newly required field breaks only requests.
    let required =
        json!({"properties": {"a": {"type": "string", "const": "on"}}, "required": ["a"]});
    assert_eq!(
        breaking_changes(&released, &api_with_schema(required)),
        ["new: PUT /x body json $ ! requires a"]
    );

    // A newly nullable field breaks only responses.
    let nullable = api_with_field_a(json!({"type": ["string", "null"], "enum": ["on"]}));
    assert_eq!(
        breaking_changes(&released, &nullable),
        ["new: PUT /x 200 json $.a ! may be null"]
    );

    // A removed value breaks both.
    assert_eq!(
        breaking_changes(
            &released,
            &api_with_field_a(json!({"type": "string", "enum": ["off"]}))
        ),
        [
            r#"removed: PUT /x 200 json $.a can be "on""#,
            r#"removed: PUT /x body json $.a can be "on""#
        ]
    );
}
