//! Derives A's HTTP requests from the OpenAPI description, which a node makes from the table of operations.

use serde_json::{Map, Value, json};

use super::children::B_LIGHT_QUEUE;
use super::choices::{Chooser, Kind, Row};
use super::client::Attempt;
use super::scene::{B_POP_GROUP, B_TOPIC, BROKER, percent_encoded};

pub(super) fn rows(chooser: &mut Chooser, description: &Value) -> Vec<Row> {
    let mut rows = Vec::new();
    for (path, methods) in description["paths"].as_object().unwrap() {
        for (method, spec) in methods.as_object().unwrap() {
            let name = format!("HTTP {}", spec["operationId"].as_str().unwrap());
            let operation = Operation { description, method, path, spec };
            rows.push(chooser.row(name, |chooser| operation.attempt(chooser)));
        }
    }
    rows
}

struct Operation<'a> {
    description: &'a Value,
    method: &'a str,
    path: &'a str,
    spec: &'a Value,
}

impl Operation<'_> {
    fn attempt(&self, chooser: &mut Chooser) -> Attempt {
        let mut choose = |name: &str, schema: &Value, is_required: bool| {
            let absent = (!is_required).then_some(None);
            let present = self.alternatives(name, schema, chooser).into_iter().map(Some);
            chooser.one_of(&absent.into_iter().chain(present).collect::<Vec<_>>())
        };
        let mut target = format!("/api/v1{}", self.path);
        for parameter in self.spec["parameters"].as_array().unwrap() {
            let name = parameter["name"].as_str().unwrap();
            let Some(value) = choose(name, &parameter["schema"], parameter["required"] == true) else {
                continue;
            };
            let text = percent_encoded(&value.as_str().map_or(value.to_string(), str::to_owned));
            target = match parameter["in"].as_str() {
                Some("path") => target.replace(&format!("{{{name}}}"), &text),
                _ => format!("{target}{}{name}={text}", if target.contains('?') { '&' } else { '?' }),
            };
        }
        let schema = &self.spec["requestBody"]["content"]["application/json"]["schema"];
        let mut fields = Map::new();
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            // A resend without positions would be refused before it looks at its group.
            let is_required =
                schema["required"].as_array().unwrap().contains(&json!(name)) || name == "positions";
            fields.extend(choose(name, field, is_required).map(|value| (name.clone(), value)));
        }
        let body = if schema.is_null() { String::new() } else { Value::Object(fields).to_string() };
        Attempt::Http { method: self.method.to_uppercase(), target, body }
    }

    fn alternatives(&self, name: &str, schema: &Value, chooser: &Chooser) -> Vec<Value> {
        if let Some(reference) = schema["$ref"].as_str().or(schema["oneOf"][1]["$ref"].as_str()) {
            return self.alternatives(name, self.description.pointer(&reference[1..]).unwrap(), chooser);
        } else if let Some(variants) = schema["enum"].as_array() {
            return variants.clone();
        }
        let of_kind = |kind| chooser.values_of(kind).into_iter().map(Value::from).collect();
        let is_destructive = matches!(self.method, "delete" | "patch");
        match (name, schema["type"].as_str().or(schema["type"][0].as_str())) {
            ("topic", _) => of_kind(if is_destructive { Kind::ScratchTopic } else { Kind::Topic }),
            ("group" | "source", _) => of_kind(if is_destructive { Kind::ScratchGroup } else { Kind::Group }),
            ("id", _) => of_kind(Kind::MessageId),
            ("after", _) => of_kind(Kind::Cursor),
            ("broker", _) => vec![json!(BROKER)],
            ("sort", _) => vec![json!("-topic")],
            ("from" | "to", _) => vec![json!("first")],
            ("positions", _) => vec![json!([format!("{BROKER}/0/0")])],
            ("properties", _) => {
                vec![
                    json!([
                        "DELAY=18",
                        format!("REAL_TOPIC={B_TOPIC}"),
                        format!("ORIGIN_GROUP={B_POP_GROUP}")
                    ]),
                    json!([format!("INNER_MULTI_DISPATCH={B_LIGHT_QUEUE}")]),
                ]
            }
            (_, Some("integer")) => vec![json!(0), json!(1)],
            (_, Some("boolean")) => vec![json!(false), json!(true)],
            (_, Some("array")) => vec![json!(chooser.values_of(Kind::Unknown))],
            _ => of_kind(Kind::Unknown),
        }
    }
}
