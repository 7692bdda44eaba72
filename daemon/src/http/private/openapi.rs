//! The served description of the API, OpenAPI 3.1, made of `routes.json`. Pure.
//!
//! Schemas stand there in short. A text is a type or the name of a shared schema, perhaps with `|null`, or with `[]`
//! for a list of such; after `: ` comes what it is for. `any` is any JSON, `time` a text by RFC 3339. `[…]` is a list,
//! too. An object lists fields, those that may be absent with a `?`; a `$` marks what is to stand in the schema itself.

use serde_json::{Map, Value, json};

use super::routes::{ROUTES, Route};

/// What any route that needs a key may answer, and any that takes a whole body.
const REFUSALS: [&[(&str, &str)]; 2] = [
    &[
        ("400", "Invalid"),
        ("401", "Unauthorized"),
        ("403", "Forbidden"),
        ("429", "Limited"),
        ("503", "Unavailable"),
    ],
    &[("408", "Timeout"), ("413", "TooLarge")],
];

/// The whole description.
pub(super) fn document() -> Value {
    let mut paths = json!({});
    for route in &ROUTES.routes {
        paths[&route.path][route.method.to_lowercase()] = operation(route);
    }
    let parameters = ROUTES.parameters.iter();
    let parameters = parameters.map(|(key, (place, name, why, short))| {
        let parameter = json!({
            "in": place, "name": name, "required": place == "path", "description": why, "schema": schema(short),
        });
        (key.clone(), parameter)
    });
    let mut document = ROUTES.document.clone();
    document["paths"] = paths;
    let components = &mut document["components"];
    components["parameters"] = Value::Object(parameters.collect());
    components["responses"] = each(&ROUTES.answers, |it| answer(it, "application/json"));
    components["schemas"] = each(&ROUTES.schemas, schema);
    document
}

fn operation(route: &Route) -> Value {
    let media = route.r#type.as_deref().unwrap_or("application/json");
    let mut answers = route.answers.clone();
    // What comes line by line is refused line by line.
    let has_body = route.body.is_some() && route.r#type.is_none();
    let applies = [route.scope.is_some(), has_body];
    for (refusals, _) in REFUSALS.iter().zip(applies).filter(|(_, applies)| *applies) {
        for (status, name) in *refusals {
            answers.entry(*status).or_insert_with(|| json!(name));
        }
    }
    let parameters = route.parameters.iter();
    let parameters: Vec<Value> = parameters.map(|it| shared("parameters", it)).collect();
    let body = route.body.as_ref().map(|body| {
        json!({ "required": !route.optional, "content": { media: { "schema": schema(body) } } })
    });
    let security = match (route.scope, route.page) {
        (None, _) => json!([]),
        (_, true) => json!([{ "key": [] }, { "adminCookie": [], "adminProof": [] }]),
        _ => json!([{ "key": [] }]),
    };
    let mut operation = json!({
        "operationId": route.call,
        "tags": [route.tag],
        "summary": route.summary,
        "description": route.description,
        "x-scope": route.scope.map(|scope| scope.as_str()),
        "security": security,
        "parameters": parameters,
        "requestBody": body,
        "responses": each(&answers, |it| answer(it, media)),
    });
    if let Some(parts) = operation.as_object_mut() {
        parts.retain(|_, part| !part.is_null());
    }
    operation
}

/// An answer of this type: a shared one by its name, or what it means, its schema and its headers.
fn answer(short: &Value, media: &str) -> Value {
    if let Some(name) = short.as_str() {
        return shared("responses", name);
    }
    let mut answer = json!({ "description": short[0] });
    if let Some(short) = short.get(1) {
        answer["content"] = json!({ media: { "schema": schema(short) } });
    }
    if let Some(headers) = short.get(2).and_then(Value::as_object) {
        answer["headers"] = each(headers, |it| json!({ "schema": schema(it) }));
    }
    answer
}

/// The schema that is written in short.
fn schema(short: &Value) -> Value {
    let parts = match short {
        Value::String(text) => return of_text(text),
        Value::Array(items) => return json!({ "type": "array", "items": schema(&items[0]) }),
        Value::Object(parts) => parts,
        other => return other.clone(),
    };
    let (mut full, mut fields, mut required) = (Map::new(), Map::new(), Vec::new());
    for (name, part) in parts {
        match (name.strip_prefix('$'), part) {
            (Some("oneOf"), Value::Array(all)) => {
                full.insert("oneOf".into(), all.iter().map(schema).collect());
            }
            (Some("items"), _) => {
                full.insert("items".into(), schema(part));
            }
            (Some(word), _) => {
                full.insert(word.into(), part.clone());
            }
            (None, _) => {
                let field = name.trim_end_matches('?');
                required.extend((field == name).then_some(field));
                fields.insert(field.into(), schema(part));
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

fn of_text(text: &str) -> Value {
    let (what, why) = text.split_once(": ").unwrap_or((text, ""));
    let (name, or_null) = match what.strip_suffix("|null") {
        Some(name) => (name, true),
        None => (what, false),
    };
    let mut schema = match name {
        "any" => json!({}),
        "time" => json!({ "type": "string", "format": "date-time" }),
        "string" | "integer" | "number" | "boolean" | "object" | "array" => json!({ "type": name }),
        _ => match name.strip_suffix("[]") {
            Some(item) => json!({ "type": "array", "items": of_text(item) }),
            None => shared("schemas", name),
        },
    };
    if or_null {
        schema["type"] = json!([schema["type"], "null"]);
    }
    if !why.is_empty() {
        schema["description"] = json!(why);
    }
    schema
}

fn shared(kind: &str, name: &str) -> Value {
    json!({ "$ref": format!("#/components/{kind}/{name}") })
}

fn each(all: &Map<String, Value>, full: impl Fn(&Value) -> Value) -> Value {
    let all = all.iter().map(|(name, short)| (name.clone(), full(short)));
    Value::Object(all.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Everything that a part of the document refers to.
    fn references<'a>(part: &'a Value, found: &mut Vec<&'a str>) {
        match part {
            Value::Object(parts) => {
                found.extend(parts.get("$ref").and_then(Value::as_str));
                parts.values().for_each(|part| references(part, found));
            }
            Value::Array(parts) => parts.iter().for_each(|part| references(part, found)),
            _ => {}
        }
    }

    #[test]
    fn what_is_referred_to_is_there() {
        let document = document();
        let mut found = Vec::new();
        references(&document, &mut found);
        assert!(found.len() > 100);
        for name in found {
            let there = document.pointer(name.trim_start_matches('#'));
            assert!(there.is_some(), "{name} is missing");
        }
    }

    #[test]
    fn each_route_tells_what_its_path_names() {
        for route in &ROUTES.routes {
            let parameters = route.parameters.iter().map(|it| &ROUTES.parameters[it]);
            let named: Vec<String> = parameters
                .filter(|(place, ..)| place == "path")
                .map(|(_, name, ..)| format!("{{{name}}}"))
                .collect();
            let steps = route.path.split('/').filter(|step| step.starts_with('{'));
            assert_eq!(named, steps.collect::<Vec<_>>(), "{}", route.path);
            assert!(!route.summary.is_empty(), "{}", route.path);
        }
    }

    #[test]
    fn schemas_are_written_in_short() {
        for (short, full) in [
            (
                json!("any: What you like."),
                json!({ "description": "What you like." }),
            ),
            (
                json!("time|null"),
                json!({ "type": ["string", "null"], "format": "date-time" }),
            ),
            (json!(["Socket"]), schema(&json!("Socket[]"))),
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
            assert_eq!(schema(&short), full, "{short}");
        }
    }
}

#[cfg(test)]
mod golden {
    use serde_json::Value;
    use tidings_bounds::golden::assert_snapshot;

    /// Removes explanatory texts, which may change.
    fn strip_prose(value: &mut Value) {
        match value {
            Value::Object(members) => {
                members.retain(|name, value| {
                    !(value.is_string() && ["description", "summary"].contains(&name.as_str()))
                });
                members.values_mut().for_each(strip_prose);
            }
            Value::Array(items) => items.iter_mut().for_each(strip_prose),
            _ => {}
        }
    }

    #[test]
    fn routes_and_schemas_are_unchanged() {
        let mut document = super::document();
        strip_prose(&mut document);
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
        assert_snapshot("openapi", &lines);
    }
}
