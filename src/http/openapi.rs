//! Generates the OpenAPI document from the route table. The schemas are derived from the types in `api`, so they always
//! match the actual requests and responses.

use axum::{http::Method, routing::MethodRouter};
use schemars::{JsonSchema, Schema, SchemaGenerator, generate::SchemaSettings};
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
    /// The query parameters that the endpoint accepts.
    query: Vec<&'static str>,
    request_body: Option<SchemaRefFn>,
    response_body: RouteResponseBody,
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
        Self { method, path, summary, handler, query: vec![], request_body: None, response_body }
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

    pub(super) fn query_params(mut self, keys: &[&'static str]) -> Self {
        self.query.extend(keys);
        self
    }

    /// Declares the long-polling query parameters `index` and `wait` for this endpoint.
    pub(super) fn long_poll(self) -> Self {
        self.query_params(&["index", "wait"])
    }

    fn describe(&self, requests: &mut SchemaGenerator, responses: &mut SchemaGenerator) -> Value {
        let content = match self.response_body {
            RouteResponseBody::Json(schema) => json!({"application/json": {"schema": schema(responses)}}),
            RouteResponseBody::Text(media_type) => json!({media_type: {"schema": {"type": "string"}}}),
        };
        let problem = responses.subschema_for::<api::Problem>();
        let text = |name: &str, place: &str| json!({"name": name, "in": place, "required": place == "path", "schema": {"type": "string"}});
        let in_path = self.path.split(['{', '}']).skip(1).step_by(2).map(|name| text(name, "path"));
        let mut operation = json!({
            "operationId": format!("{}{}", self.method.as_str().to_lowercase(), self.path.replace(['/', '{', '}', '.'], "_")),
            "summary": self.summary,
            "parameters": in_path.chain(self.query.iter().map(|name| text(name, "query"))).collect::<Vec<_>>(),
            "responses": {
                "200": {"description": "Done.", "content": content},
                "default": {
                    "description": "An error, with a suggested fix.",
                    "content": {"application/problem+json": {"schema": problem}},
                },
            },
        });
        if let Some(schema) = self.request_body {
            operation["requestBody"] =
                json!({"required": true, "content": {"application/json": {"schema": schema(requests)}}});
        }
        operation
    }
}

/// Builds the OpenAPI document for `routes`.
pub(super) fn document(routes: &[Route]) -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = SCHEMAS_POINTER.into();
        settings.meta_schema = None;
    });
    let mut requests = settings.clone().for_deserialize().into_generator();
    let mut responses = settings.for_serialize().into_generator();
    let mut paths = Map::new();
    for route in routes {
        let described = route.describe(&mut requests, &mut responses);
        let path = paths.entry(route.path).or_insert_with(|| json!({}));
        path[route.method.as_str().to_lowercase()] = described;
    }
    let mut schemas = responses.take_definitions(true);
    schemas.extend(requests.take_definitions(true));
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "chronik-agent",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "The local API of an agent. Fields may be added to responses at any time; \
                            ignore unknown fields.",
        },
        "paths": paths,
        "components": {"schemas": schemas},
    })
}
