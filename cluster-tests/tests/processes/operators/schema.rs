//! Checks JSON against the parts of JSON Schema that the OpenAPI description uses. It is stricter than the standard: a field that
//! the schema does not name is an error.

use serde_json::{Map, Value, json};

/// Follows `$ref`, and joins the objects of `allOf`.
fn resolved(description: &Value, schema: &Value) -> Value {
    if let Some(reference) = schema["$ref"].as_str() {
        return resolved(
            description,
            description.pointer(&reference[1..]).unwrap_or_else(|| panic!("{reference} is missing")),
        );
    }
    let Some(parts) = schema["allOf"].as_array() else { return schema.clone() };
    let (mut properties, mut required) = (Map::new(), Vec::new());
    for part in parts.iter().map(|part| resolved(description, part)) {
        properties.extend(part["properties"].as_object().unwrap().clone());
        required.extend(part["required"].as_array().cloned().unwrap_or_default());
    }
    json!({ "type": "object", "properties": properties, "required": required })
}

pub(super) fn check(description: &Value, schema: &Value, value: &Value) -> Result<(), String> {
    let schema = resolved(description, schema);
    if let Some(choices) = schema["oneOf"].as_array() {
        let fitting = choices.iter().filter(|choice| check(description, choice, value).is_ok());
        return (fitting.count() == 1).then_some(()).ok_or(format!("{value} is not one of {schema}"));
    }
    let has_type = |name: &Value| match (name.as_str().unwrap(), value) {
        ("integer", Value::Number(number)) => !number.is_f64(),
        ("null", Value::Null)
        | ("boolean", Value::Bool(_))
        | ("number", Value::Number(_))
        | ("string", Value::String(_)) => true,
        ("array", Value::Array(_)) | ("object", Value::Object(_)) => true,
        _ => false,
    };
    let types = schema["type"].as_array().cloned().unwrap_or(vec![schema["type"].clone()]);
    if !types.iter().any(has_type)
        || schema["enum"].as_array().is_some_and(|allowed| !allowed.contains(value))
    {
        return Err(format!("{value} does not fit {schema}"));
    }
    value.as_array().into_iter().flatten().try_for_each(|item| check(description, &schema["items"], item))?;
    let Some(fields) = value.as_object() else { return Ok(()) };
    if let Some(missing) = schema["required"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|name| !fields.contains_key(name.as_str().unwrap()))
    {
        return Err(format!("{missing} is missing"));
    }
    fields.iter().try_for_each(|(name, field)| {
        let own = schema["properties"]
            .get(name)
            .or(Some(&schema["additionalProperties"]).filter(|any| any.is_object()));
        check(description, own.ok_or(format!("{name} is not described"))?, field)
            .map_err(|error| format!("{name}: {error}"))
    })
}
