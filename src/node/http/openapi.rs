//! Generates the OpenAPI document from the route table. The schemas are derived from the types in `api`, so they always
//! match the actual requests and responses.

use axum::{http::Method, routing::MethodRouter};
use schemars::{
    JsonSchema, Schema, SchemaGenerator,
    generate::SchemaSettings,
    transform::{RecursiveTransform, ReplaceBoolSchemas},
};
use serde_json::{Map, Value, json};

use super::state::Api;
use crate::api;

/// The JSON pointer to the schema definitions in the OpenAPI document.
const SCHEMAS_POINTER: &str = "/components/schemas";

/// A function that registers one type's schema and returns a reference to it.
type SchemaRefFn = fn(&mut SchemaGenerator) -> Schema;

/// An API endpoint: its method, path, handler, and request and response schemas.
pub(super) struct Route {
    pub(super) method: Method,
    pub(super) path: &'static str,
    pub(super) summary: &'static str,
    pub(super) handler: MethodRouter<Api>,
    parameters: Vec<RouteParameter>,
    request_body: Option<SchemaRefFn>,
    takes_upload: bool,
    response_body: RouteResponseBody,
}

/// A parameter in the path or the query string.
struct RouteParameter {
    name: &'static str,
    description: &'static str,
    schema: SchemaRefFn,
}

/// The body type of a successful response.
enum RouteResponseBody {
    Json(SchemaRefFn),
    /// A text body with this media type.
    Text(&'static str),
}

impl Route {
    /// Creates an endpoint with no request body and a plain-text response. The builder methods change these defaults.
    pub(super) fn new(
        method: Method,
        path: &'static str,
        summary: &'static str,
        handler: MethodRouter<Api>,
    ) -> Self {
        let response_body = RouteResponseBody::Text("text/plain");
        Self {
            method,
            path,
            summary,
            handler,
            parameters: vec![],
            request_body: None,
            takes_upload: false,
            response_body,
        }
    }

    pub(super) fn response_body<T: JsonSchema>(mut self) -> Self {
        self.response_body = RouteResponseBody::Json(SchemaGenerator::subschema_for::<T>);
        self
    }

    pub(super) fn text_response(mut self, media_type: &'static str) -> Self {
        self.response_body = RouteResponseBody::Text(media_type);
        self
    }

    pub(super) fn request_body<T: JsonSchema>(mut self) -> Self {
        self.request_body = Some(SchemaGenerator::subschema_for::<T>);
        self
    }

    pub(super) fn upload(mut self) -> Self {
        self.takes_upload = true;
        self
    }

    /// Declares a parameter of type `T`: a path parameter if the path has `{name}`, or else an optional query parameter.
    pub(super) fn parameter<T: JsonSchema>(
        mut self,
        name: &'static str,
        description: &'static str,
    ) -> Self {
        self.parameters.push(RouteParameter {
            name,
            description,
            schema: SchemaGenerator::subschema_for::<T>,
        });
        self
    }

    /// Declares the long-polling query parameters `index` and `wait` for this endpoint.
    pub(super) fn long_poll(self) -> Self {
        self.parameter::<u64>(
            "index",
            "The `X-Chronik-Index` of the last response. Blocks until there is a newer one.",
        )
        .parameter::<String>(
            "wait",
            "How long to block, such as `500ms`: 30s by default, at most 10m. Needs `index`.",
        )
    }

    /// Returns the OpenAPI operation object for this endpoint.
    fn describe(&self, requests: &mut SchemaGenerator, responses: &mut SchemaGenerator) -> Value {
        let content = match self.response_body {
            RouteResponseBody::Json(schema) => {
                json!({"application/json": {"schema": inline_schema(schema, responses)}})
            }
            RouteResponseBody::Text(media_type) => {
                json!({media_type: {"schema": {"type": "string"}}})
            }
        };
        let problem = responses.subschema_for::<api::Problem>();

        let parameters = self.parameters.iter().map(|parameter| {
            let is_in_path = self.path.contains(&format!("{{{}}}", parameter.name));
            json!({
                "name": parameter.name,
                "in": if is_in_path { "path" } else { "query" },
                "required": is_in_path,
                "description": parameter.description,
                "schema": inline_schema(parameter.schema, requests),
            })
        });

        let method = self.method.as_str().to_lowercase();
        let path = self.path.replace(['/', '{', '}', '.'], "_");
        let mut operation = json!({
            "operationId": format!("{method}{path}"),
            "summary": self.summary,
            "parameters": parameters.collect::<Vec<_>>(),
            "responses": {
                "200": {"description": "Done.", "content": content},
                "default": {
                    "description": "An error, with a suggested fix.",
                    "content": {"application/problem+json": {"schema": problem}},
                },
            },
        });

        if let Some(schema) = self.request_body {
            let content = json!({"application/json": {"schema": inline_schema(schema, requests)}});
            operation["requestBody"] = json!({"required": true, "content": content});
        } else if self.takes_upload {
            let schema = json!({"type": "string", "format": "binary"});
            let content = json!({"application/octet-stream": {"schema": schema}});
            operation["requestBody"] = json!({"required": true, "content": content});
        }
        operation
    }
}

/// Builds the OpenAPI document for `routes`.
pub(super) fn document(routes: &[Route]) -> Value {
    // A type can have different schemas for reading and writing: a field with a default is optional only in a request.
    // The document has one set of names for both, so a type that is used both ways must have the same schema.
    let settings = schema_settings();
    let mut requests = settings.clone().for_deserialize().into_generator();
    let mut responses = settings.for_serialize().into_generator();

    let mut paths = Map::new();
    for route in routes {
        let described = route.describe(&mut requests, &mut responses);
        let path = paths.entry(route.path).or_insert_with(|| json!({}));
        path[route.method.as_str().to_lowercase()] = described;
    }

    let mut schemas = responses.take_definitions(true);
    for (name, schema) in requests.take_definitions(true) {
        let is_unambiguous = schemas
            .get(&name)
            .is_none_or(|response| *response == schema);
        debug_assert!(
            is_unambiguous,
            "a request and a response have different schemas named {name}"
        );
        schemas.insert(name, schema);
    }

    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "chronik-agent",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "The local API of an agent. Fields may be added to responses \
                            at any time; ignore unknown fields.",
        },
        "paths": paths,
        // The empty alternative makes the token optional.
        "security": [{}, {"bearer": []}],
        "components": {
            "schemas": schemas,
            "securitySchemes": {"bearer": {
                "type": "http",
                "scheme": "bearer",
                "description": "The token in --http-token-file, if the agent has one. \
                    Writes require it. If --http is not a loopback address, \
                    so do reads, except health probes.",
            }},
        },
    })
}

/// Returns settings that keep schemas within the subset of JSON Schema that client generators handle.
fn schema_settings() -> SchemaSettings {
    let mut replace_booleans = ReplaceBoolSchemas::default();
    replace_booleans.skip_additional_properties = true;
    SchemaSettings::draft2020_12()
        .with(|settings| {
            settings.definitions_path = SCHEMAS_POINTER.into();
            settings.meta_schema = None;
        })
        .with_transform(replace_booleans)
        .with_transform(RecursiveTransform(merge_string_alternatives))
        .with_transform(RecursiveTransform(remove_uuid_format))
}

/// Returns a schema for use in an operation. The generator itself transforms only the named definitions.
fn inline_schema(schema: SchemaRefFn, generator: &mut SchemaGenerator) -> Schema {
    let mut schema = schema(generator);
    generator
        .transforms_mut()
        .for_each(|transform| transform.transform(&mut schema));
    schema
}

/// Rewrites a `oneOf` of fixed strings as an `enum`, and lists their descriptions in the schema's own. If there are
/// other alternatives, the `enum` becomes one of them, because a generated client may try only the first fixed string.
fn merge_string_alternatives(schema: &mut Schema) {
    let Some(alternatives) = schema.get("oneOf").and_then(Value::as_array) else {
        return;
    };

    let own_description = schema.get("description").and_then(Value::as_str);
    let mut description = format!("{}\n", own_description.unwrap_or_default());
    let mut values = Vec::new();
    let mut others = Vec::new();
    for alternative in alternatives {
        if let Some(value) = alternative["const"].as_str() {
            values.push(json!(value));
            if let Some(meaning) = alternative["description"].as_str() {
                description.push_str(&format!("\n- `{value}`: {meaning}"));
            }
        } else if let Some(undocumented) = alternative["enum"].as_array()
            && alternative["type"] == "string"
        {
            values.extend_from_slice(undocumented);
        } else {
            others.push(alternative.clone());
        }
    }
    if values.is_empty() {
        return;
    }

    if others.is_empty() {
        schema.remove("oneOf");
        schema.insert("type".into(), "string".into());
        schema.insert("enum".into(), values.into());
    } else {
        others.insert(0, json!({"type": "string", "enum": values}));
        schema.insert("oneOf".into(), others.into());
    }
    schema.insert("description".into(), description.trim().into());
}

/// Makes ids plain strings. Requests take them as strings, often in a field that also accepts a name, so a generated
/// client that parsed them into a UUID type could not send them back.
fn remove_uuid_format(schema: &mut Schema) {
    if schema.get("format").is_some_and(|format| format == "uuid") {
        schema.remove("format");
    }
}
