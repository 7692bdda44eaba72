//! Generates the API's OpenAPI 3.1 document from `routes.json`. Pure.
//!
//! `routes.json` writes schemas in a shorthand:
//!
//! - A string is a type or the name of a shared schema. It may be followed by `[]` for a list, by
//!   `|null`, and by `: ` and a description. `any` is any JSON, `object` is an object with any
//!   fields, and `time` is an RFC 3339 string.
//! - An array `[…]` is a list of its first element.
//! - An object lists fields. A trailing `?` marks an optional field, and a leading `$` marks a
//!   keyword of the schema itself.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Map, Value, json};

use super::routes::{Operation, ROUTES, Route};
use crate::json::to_json;

/// Error responses common to all routes that need a key, and to all routes that read a whole body.
const COMMON_ERROR_RESPONSES: [&[(&str, &str)]; 2] = [
    &[
        ("400", "Invalid"),
        ("401", "Unauthorized"),
        ("403", "Forbidden"),
        ("429", "Limited"),
        ("503", "Unavailable"),
    ],
    &[("408", "Timeout"), ("413", "TooLarge")],
];

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct OperationObject<'a> {
    operation_id: Operation,
    tags: [&'a str; 1],
    summary: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    description: Option<&'a str>,
    #[serde(rename = "x-scope", skip_serializing_if = "Option::is_none")]
    scope: Option<&'a str>,
    security: Vec<SecurityRequirement>,
    parameters: Vec<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_body: Option<RequestBodyObject<'a>>,
    responses: Value,
}

#[derive(Serialize)]
struct ParameterObject<'a> {
    #[serde(rename = "in")]
    location: &'a str,
    name: &'a str,
    required: bool,
    description: &'a str,
    schema: Value,
}

#[derive(Serialize)]
struct RequestBodyObject<'a> {
    required: bool,
    content: Content<'a>,
}

#[derive(Serialize)]
struct ResponseObject<'a> {
    description: &'a Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    content: Option<Content<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    headers: Option<Value>,
}

/// A media type or a header.
#[derive(Serialize)]
struct WithSchema {
    schema: Value,
}

/// The schema of a body, by media type.
type Content<'a> = BTreeMap<&'a str, WithSchema>;

/// Security schemes that are needed together. None of them has OAuth scopes.
type SecurityRequirement = BTreeMap<&'static str, [(); 0]>;

/// Builds the OpenAPI document.
pub(super) fn build_document() -> Value {
    let mut paths = json!({});
    for route in &ROUTES.routes {
        paths[&route.path][route.method.to_lowercase()] = build_operation_object(route);
    }
    let parameters = ROUTES.shared_parameters.iter();
    let parameters = parameters.map(|(key, (location, name, description, shorthand))| {
        let parameter = ParameterObject {
            location,
            name,
            required: location == "path",
            description,
            schema: expand_schema_shorthand(shorthand),
        };
        (key.clone(), to_json(parameter))
    });
    let mut document = ROUTES.base_openapi_document.clone();
    document["paths"] = paths;
    let components = &mut document["components"];
    components["parameters"] = Value::Object(parameters.collect());
    components["responses"] = map_values(&ROUTES.shared_responses, |it| {
        expand_response_shorthand(it, "application/json")
    });
    components["schemas"] = map_values(&ROUTES.shared_schemas, expand_schema_shorthand);
    document
}

fn build_operation_object(route: &Route) -> Value {
    let media = route.r#type.as_deref().unwrap_or("application/json");
    let mut responses = route.responses.clone();
    // A streamed body gets its errors line by line instead.
    let has_body = route.body_schema.is_some() && route.r#type.is_none();
    let applies = [route.required_scope.is_some(), has_body];
    for (errors, _) in COMMON_ERROR_RESPONSES
        .iter()
        .zip(applies)
        .filter(|(_, applies)| *applies)
    {
        for (status, name) in *errors {
            responses.entry(*status).or_insert_with(|| (*name).into());
        }
    }
    let parameters = route.parameter_names.iter();
    let parameters: Vec<Value> = parameters
        .map(|it| component_ref("parameters", it))
        .collect();
    let request_body = route.body_schema.as_ref().map(|body| RequestBodyObject {
        required: !route.is_body_optional,
        content: [(media, with_schema(body))].into(),
    });
    let key = route.required_scope.map(|_| [("key", [])].into());
    let admin_session = route
        .allows_admin_session
        .then(|| [("adminCookie", []), ("adminProof", [])].into());
    to_json(OperationObject {
        operation_id: route.operation,
        tags: [&route.openapi_tag],
        summary: &route.summary,
        description: route.description.as_deref(),
        scope: route.required_scope.map(|scope| scope.as_str()),
        security: key.into_iter().chain(admin_session).collect(),
        parameters,
        request_body,
        responses: map_values(&responses, |it| expand_response_shorthand(it, media)),
    })
}

/// Expands a response, given either as the name of a shared one or as
/// `[description, schema, headers]`.
fn expand_response_shorthand(shorthand: &Value, media: &str) -> Value {
    if let Some(name) = shorthand.as_str() {
        return component_ref("responses", name);
    }
    let headers = shorthand.get(2).and_then(Value::as_object);
    to_json(ResponseObject {
        description: &shorthand[0],
        content: shorthand.get(1).map(|it| [(media, with_schema(it))].into()),
        headers: headers.map(|all| map_values(all, |it| to_json(with_schema(it)))),
    })
}

fn with_schema(shorthand: &Value) -> WithSchema {
    WithSchema {
        schema: expand_schema_shorthand(shorthand),
    }
}

/// Expands a shorthand schema to JSON Schema.
fn expand_schema_shorthand(shorthand: &Value) -> Value {
    let parts = match shorthand {
        Value::String(text) => return type_name_to_json_schema(text),
        Value::Array(items) => {
            return json!({ "type": "array", "items": expand_schema_shorthand(&items[0]) });
        }
        Value::Object(parts) => parts,
        other => return other.clone(),
    };
    let (mut full, mut fields, mut required) = (Map::new(), Map::new(), Vec::new());
    for (name, part) in parts {
        match (name.strip_prefix('$'), part) {
            (Some("oneOf"), Value::Array(all)) => {
                full.insert(
                    "oneOf".into(),
                    all.iter().map(expand_schema_shorthand).collect(),
                );
            }
            (Some("items"), _) => {
                full.insert("items".into(), expand_schema_shorthand(part));
            }
            (Some(keyword), _) => {
                full.insert(keyword.into(), part.clone());
            }
            (None, _) => {
                let field = name.trim_end_matches('?');
                required.extend((field == name).then_some(field));
                fields.insert(field.into(), expand_schema_shorthand(part));
            }
        }
    }
    if !fields.is_empty() {
        full.entry("type").or_insert_with(|| json!("object"));
        full.insert("properties".into(), fields.into());
        full.insert("required".into(), json!(required));
    }
    full.into()
}

fn type_name_to_json_schema(text: &str) -> Value {
    let (type_name, description) = text.split_once(": ").unwrap_or((text, ""));
    let (name, or_null) = match type_name.strip_suffix("|null") {
        Some(name) => (name, true),
        None => (type_name, false),
    };
    let mut schema = match name {
        "any" => json!({}),
        "time" => json!({ "type": "string", "format": "date-time" }),
        "object" => json!({ "type": "object", "additionalProperties": true }),
        "string" | "integer" | "number" | "boolean" => json!({ "type": name }),
        _ => match name.strip_suffix("[]") {
            Some(item) => json!({ "type": "array", "items": type_name_to_json_schema(item) }),
            None => component_ref("schemas", name),
        },
    };
    if or_null && schema.get("$ref").is_some() {
        schema = json!({ "oneOf": [schema, { "type": "null" }] });
    } else if or_null {
        schema["type"] = json!([schema["type"], "null"]);
    }
    if !description.is_empty() {
        schema["description"] = json!(description);
    }
    schema
}

fn component_ref(kind: &str, name: &str) -> Value {
    json!({ "$ref": format!("#/components/{kind}/{name}") })
}

fn map_values(all: &Map<String, Value>, full: impl Fn(&Value) -> Value) -> Value {
    let all = all
        .iter()
        .map(|(name, shorthand)| (name.clone(), full(shorthand)));
    Value::Object(all.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `part` and every value nested in it.
    fn descendants(part: &Value) -> Vec<&Value> {
        let mut found = vec![part];
        match part {
            Value::Object(parts) => found.extend(parts.values().flat_map(descendants)),
            Value::Array(parts) => found.extend(parts.iter().flat_map(descendants)),
            _ => {}
        }
        found
    }

    /// Rejects valid schemas that `openapi-typescript` 7 or `openapi-python-client` 0.29 misreads.
    /// `tests/system/openapi` runs the generators themselves.
    #[test]
    fn schemas_suit_client_generators() {
        let document = build_document();
        for schema in descendants(&document) {
            let has = |keyword: &str| schema.get(keyword).is_some();
            let is = |name: &str| descendants(&schema["type"]).contains(&&json!(name));
            assert!(!is("array") || has("items"), "no items: {schema}");
            let has_fields = has("properties") || has("additionalProperties");
            assert!(!is("object") || has_fields, "read as empty: {schema}");
            assert!(!(has_fields && has("oneOf")), "read as untyped: {schema}");
            for field in descendants(&schema["properties"]) {
                assert!(field.get("default").is_none(), "read as required: {field}");
            }
        }
        for (name, schema) in document["components"]["schemas"].as_object().unwrap() {
            assert_ne!(schema["type"], json!(["object", "null"]), "use {name}|null");
        }
    }

    #[test]
    fn all_references_resolve() {
        let document = build_document();
        let parts = descendants(&document).into_iter();
        let found: Vec<_> = parts.filter_map(|it| it["$ref"].as_str()).collect();
        assert!(found.len() > 100);
        for name in found {
            let target = document.pointer(name.trim_start_matches('#'));
            assert!(target.is_some(), "{name} is missing");
        }
    }

    #[test]
    fn routes_declare_their_path_parameters() {
        for route in &ROUTES.routes {
            let parameters = route
                .parameter_names
                .iter()
                .map(|it| &ROUTES.shared_parameters[it]);
            let named: Vec<String> = parameters
                .filter(|(location, ..)| location == "path")
                .map(|(_, name, ..)| format!("{{{name}}}"))
                .collect();
            let segments = route
                .path
                .split('/')
                .filter(|segment| segment.starts_with('{'));
            assert_eq!(named, segments.collect::<Vec<_>>(), "{}", route.path);
            assert!(!route.summary.is_empty(), "{}", route.path);
        }
    }

    #[test]
    fn expands_shorthand_schemas() {
        for (shorthand, full) in [
            (
                json!("any: What you like."),
                json!({ "description": "What you like." }),
            ),
            (
                json!("time|null"),
                json!({ "type": ["string", "null"], "format": "date-time" }),
            ),
            (
                json!("Peer|null"),
                json!({ "oneOf": [component_ref("schemas", "Peer"), { "type": "null" }] }),
            ),
            (
                json!(["Socket"]),
                expand_schema_shorthand(&json!("Socket[]")),
            ),
            (
                json!({ "$additionalProperties": false, "a": "integer", "b?": { "$enum": ["c"] } }),
                json!({
                    "type": "object",
                    "additionalProperties": false,
                    "properties": { "a": { "type": "integer" }, "b": { "enum": ["c"] } },
                    "required": ["a"],
                }),
            ),
        ] {
            assert_eq!(expand_schema_shorthand(&shorthand), full, "{shorthand}");
        }
    }
}

#[cfg(test)]
mod golden {
    use serde_json::Value;
    use tidings_test_support::golden::assert_matches_golden_file;

    /// Removes explanatory texts, which may change.
    fn strip_documentation_text(value: &mut Value) {
        match value {
            Value::Object(members) => {
                members.retain(|name, value| {
                    !(value.is_string() && ["description", "summary"].contains(&name.as_str()))
                });
                members.values_mut().for_each(strip_documentation_text);
            }
            Value::Array(items) => items.iter_mut().for_each(strip_documentation_text),
            _ => {}
        }
    }

    #[test]
    fn routes_and_schemas_are_unchanged() {
        let mut document = super::build_document();
        strip_documentation_text(&mut document);
        let mut lines = String::new();
        for section in [
            "/paths",
            "/components/parameters",
            "/components/responses",
            "/components/schemas",
        ] {
            for (name, value) in document.pointer(section).unwrap().as_object().unwrap() {
                lines += &format!("{section} {name} {value}\n");
            }
        }
        assert_matches_golden_file("openapi", &lines);
    }
}
