//! The JSON Schemas of bodies, in a form that generators of clients understand.

use std::borrow::Cow;

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use super::{add, reference};
use crate::routes::Shape;
use crate::{EncodedKey, JsonKey, Quorum};

/// A field with a default may be missing in a request, but is always in a response.
#[derive(Clone, Copy)]
pub(super) enum Direction {
    Request,
    Response,
}

/// Collects the schemas that have names.
pub(super) struct Schemas {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl Default for Schemas {
    fn default() -> Schemas {
        let settings = SchemaSettings::draft2020_12()
            .with(|settings| settings.definitions_path = "/components/schemas".into())
            .with_transform(RecursiveTransform(simplify));
        Schemas {
            requests: settings.clone().for_deserialize().into_generator(),
            responses: settings.for_serialize().into_generator(),
        }
    }
}

impl Schemas {
    pub(super) fn of(&mut self, shape: Shape, direction: Direction) -> Value {
        match (shape, direction) {
            (Shape::Document(schema), Direction::Request) => schema(&mut self.requests).into(),
            (Shape::Document(schema), Direction::Response) => schema(&mut self.responses).into(),
            (Shape::Described(name) | Shape::Lines(name), _) => reference("schemas", name),
            (Shape::Schema(text), _) => parsed(text),
        }
    }

    pub(super) fn finish(mut self) -> Map<String, Value> {
        let mut all = serde_json::from_str(include_str!("described.json")).expect("an object");
        let derived = self.requests.take_definitions(true).into_iter();
        for (name, schema) in derived.chain(self.responses.take_definitions(true)) {
            add(&mut all, &name, schema);
        }
        // This is the default. But unless it is written out, generated Go clients refuse the members that later versions add.
        let objects = all.values_mut().filter_map(Value::as_object_mut);
        for object in objects.filter(|schema| schema.contains_key("properties")) {
            object.entry("additionalProperties").or_insert(true.into());
        }
        all
    }
}

pub(super) fn parsed(schema: &str) -> Value {
    serde_json::from_str(schema).unwrap_or_else(|error| panic!("{schema} is not JSON: {error}"))
}

/// Takes out what is particular to Rust.
fn simplify(schema: &mut Schema) {
    // These are the defaults of the Rust client, not those of a node.
    schema.remove("default");
    match schema.get("format").and_then(Value::as_str) {
        // Generators make 32 signed bits of an integer whose format they do not know.
        Some("uint8" | "uint16") => _ = schema.insert("format".to_owned(), "int32".into()),
        Some("uint" | "uint32" | "uint64") => _ = schema.insert("format".to_owned(), "int64".into()),
        _ => {}
    }
    let mut text = schema
        .get("description")
        .and_then(Value::as_str)
        .unwrap_or_default()
        .replace('\n', " ");
    if text.contains("as RFC 3339") {
        schema.insert("format".to_owned(), "date-time".into());
    }
    // Generators make an enum from `enum`, but not from a `oneOf` of constants.
    if let Some(words) = words_of(schema) {
        for (word, about) in &words {
            text += &format!("\n- `{word}`: {about}");
        }
        schema.remove("oneOf");
        schema.insert("type".to_owned(), "string".into());
        schema.insert("enum".to_owned(), words.into_iter().map(|(word, _)| word).collect());
    }
    // Of an `anyOf`, some generators make a class that cannot hold a string. Of a condition, they make a value of any type.
    if let Some([string, object]) = string_or_object(schema) {
        schema.remove("anyOf");
        schema.insert("if".to_owned(), json!({ "type": "string" }));
        schema.insert("then".to_owned(), string);
        schema.insert("else".to_owned(), object);
    }
    if !text.is_empty() {
        schema.insert("description".to_owned(), text.replace("`None`", "`null`").into());
    }
}

/// If a schema allows only fixed strings: these, with their descriptions.
fn words_of(schema: &Schema) -> Option<Vec<(String, String)>> {
    let text = |choice: &Value, key| Some(choice.get(key)?.as_str()?.to_owned());
    let choices = schema.get("oneOf")?.as_array()?.iter();
    choices
        .map(|choice| text(choice, "const").zip(text(choice, "description")))
        .collect()
}

/// If a schema allows a string or an object: the schemas of both.
fn string_or_object(schema: &Schema) -> Option<[Value; 2]> {
    match schema.get("anyOf")?.as_array()?.as_slice() {
        [string, object] if string["type"] == "string" && object["type"] == "object" => {
            Some([string.clone(), object.clone()])
        }
        _ => None,
    }
}

impl JsonSchema for JsonKey {
    fn schema_name() -> Cow<'static, str> {
        EncodedKey::schema_name()
    }

    fn schema_id() -> Cow<'static, str> {
        EncodedKey::schema_id()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        EncodedKey::json_schema(generator)
    }
}

impl JsonSchema for Quorum {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Quorum".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        Schema::new_ref("#/components/schemas/Quorum".to_owned())
    }
}
