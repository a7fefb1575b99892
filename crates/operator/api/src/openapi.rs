//! Builds the OpenAPI description from the table of operations and the schemas of their types.

use raftmq_access::{Action, Actions};
use serde_json::{Map, Value, json};
use utoipa::{PartialSchema, ToSchema};

use crate::operations::{API_PREFIX, NamedSchemas, OPERATIONS, Permission, Spec};
use crate::problem::ProblemDetails;
use crate::text::name_of;

/// Returns the description of the HTTP API in OpenAPI 3.1.
pub fn openapi() -> Value {
    let mut named = vec![("ProblemDetails".to_owned(), ProblemDetails::schema())];
    ProblemDetails::schemas(&mut named);
    let mut paths = json!({});
    for spec in OPERATIONS {
        paths[spec.path][spec.method.to_lowercase()] = describe(spec, &mut named);
    }
    let mut schemas: Map<_, _> = named.into_iter().map(|(name, schema)| (name, json!(schema))).collect();
    let warnings = json!({
        "description": "Names the broker groups whose part of the result is missing. Absent if the result is complete.",
        "type": "array",
        "items": { "type": "string" },
    });
    schemas
        .insert("Warnings".to_owned(), json!({ "type": "object", "properties": { "warnings": warnings } }));
    json!({
        "openapi": "3.1.0",
        "info": { "title": "RaftMQ", "version": "1", "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" } },
        "servers": [{ "url": API_PREFIX }],
        "security": [{}, { "token": [] }, { "password": [] }],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {
                "token": { "type": "http", "scheme": "bearer", "description": "NAME:SECRET of a user" },
                "password": { "type": "http", "scheme": "basic" },
            },
        },
    })
}

fn describe(spec: &Spec, named: &mut NamedSchemas) -> Value {
    let [mut input, output] = (spec.schemas)(named).map(|schema| json!(schema));
    let required = input["required"].as_array().cloned().unwrap_or_default();
    let is_in_path = |name: &str| spec.path.contains(&format!("{{{name}}}"));
    let properties = input["properties"].as_object().cloned().unwrap_or_default();
    let (in_url, in_body): (Map<_, _>, Map<_, _>) =
        properties.into_iter().partition(|(name, _)| is_in_path(name) || !spec.has_body());
    let parameter = |(name, schema): (String, Value)| {
        let place = if is_in_path(&name) { "path" } else { "query" };
        json!({ "name": name, "in": place, "required": is_in_path(&name) || required.contains(&json!(name)), "schema": schema })
    };
    let reference = |name| json!({ "$ref": format!("#/components/schemas/{name}") });
    let mut operation = json!({
        "operationId": spec.name,
        "summary": input["description"].as_str().map(|text| text.replace('\n', " ")),
        "description": format!("With access control, the caller needs {}.", spec.permission.describe()),
        "parameters": in_url.into_iter().map(parameter).collect::<Vec<_>>(),
        "responses": {
            "200": {
                "description": "The result",
                "content": { "application/json": { "schema": { "allOf": [output, reference("Warnings")] } } },
            },
            "default": {
                "description": "An error",
                "content": { "application/problem+json": { "schema": reference("ProblemDetails") } },
            },
        },
    });
    if spec.has_body() {
        input["required"] = required
            .iter()
            .filter(|name| name.as_str().is_some_and(|name| !is_in_path(name)))
            .cloned()
            .collect();
        input["properties"] = Value::Object(in_body);
        operation["requestBody"] =
            json!({ "required": true, "content": { "application/json": { "schema": input } } });
    }
    operation
}

impl Permission {
    pub fn describe(self) -> String {
        let names = |actions: &[Action]| Actions::of(actions).names().join(" or ");
        match self {
            Self::Role(role) => format!("the role {}", name_of(&role)),
            Self::Topic(actions) => format!("{} on the topic", names(actions)),
            Self::Group(actions) => {
                format!("{} on the named consumer groups and topic", names(actions))
            }
            Self::DeadLetters => format!("{} on the dead-letter topic", names(Self::READ)),
            Self::ReadableTopics => format!("{} on the topics of the results", names(Self::READ)),
        }
    }
}
