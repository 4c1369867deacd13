//! Makes the OpenAPI description from the table of routes.

mod schemas;

use serde_json::{Map, Value, json};

use crate::routes::parameters::{self, Parameter};
use crate::routes::responses::{self, Header, Refusal};
use crate::routes::{Body, Input, Kind, Operation, Resource, SENT_VALUE, Shape, Verb};
use schemas::{Direction, Schemas, parsed};

/// The description of the whole API, in OpenAPI 3.1.
pub fn description() -> Value {
    let mut components = Components::default();
    let paths = Resource::ALL
        .iter()
        .map(|resource| (resource.path().to_owned(), components.path(*resource)));
    let paths: Map<String, Value> = paths.collect();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "annulus",
            "version": "1",
            "description": "A sharded, replicated key-value store. Any node answers for any key. Errors are problem documents (RFC 9457).",
        },
        "paths": paths,
        "components": {
            "parameters": components.parameters,
            "headers": components.headers,
            "responses": components.responses,
            "schemas": components.schemas.finish(),
            "securitySchemes": {
                "token": {
                    "type": "http",
                    "scheme": "bearer",
                    "description": "The token of an account. Only nodes with a certificate need credentials",
                },
                "certificate": { "type": "mutualTLS", "description": "The certificate of an administrator" },
            },
        },
        "security": [{}, { "token": [] }, { "certificate": [] }],
    })
}

/// Collects what several operations refer to.
#[derive(Default)]
struct Components {
    parameters: Map<String, Value>,
    headers: Map<String, Value>,
    responses: Map<String, Value>,
    schemas: Schemas,
}

impl Components {
    fn path(&mut self, resource: Resource) -> Value {
        let mut entry = json!({});
        let placeholders = resource
            .path()
            .split('/')
            .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
        let described = |name| parameters::IN_PATHS.iter().find(|parameter| parameter.name == name);
        let parameters =
            placeholders.map(|name| self.parameter(described(name).expect("each placeholder is described")));
        let parameters: Vec<Value> = parameters.collect();
        if !parameters.is_empty() {
            entry["parameters"] = parameters.into();
        }
        for operation in resource.operations() {
            entry[operation.verb.as_str().to_ascii_lowercase()] = self.operation(resource.kind(), operation);
        }
        entry
    }

    fn operation(&mut self, kind: Kind, operation: &Operation) -> Value {
        let parameters = operation.parameters.iter().chain(parameters::EVERYWHERE);
        let mut entry = json!({
            "operationId": operation.id,
            "summary": operation.summary,
            "parameters": parameters.map(|parameter| self.parameter(parameter)).collect::<Value>(),
            "responses": self.responses_of(kind, operation),
        });
        if let Some(details) = operation.details {
            entry["description"] = details.into();
        }
        if let Some(input) = operation.input {
            entry["requestBody"] = match input {
                Input::Required(body) => {
                    json!({ "required": true, "content": self.content(&[body], Direction::Request) })
                }
                Input::Value(about) => json!({
                    "required": false,
                    "description": about,
                    "content": self.content(SENT_VALUE, Direction::Request),
                }),
            };
        }
        if kind == Kind::Public {
            entry["security"] = json!([]);
        }
        entry
    }

    fn responses_of(&mut self, kind: Kind, operation: &Operation) -> Map<String, Value> {
        let mut all = Map::new();
        for answer in operation.answers {
            all.insert(
                answer.status.to_string(),
                self.response(answer.about, answer.headers, answer.bodies),
            );
        }
        let usual = if kind == Kind::Public {
            responses::PUBLIC
        } else {
            responses::USUAL
        };
        let of_body = responses::OF_BODIES.iter().filter(|_| operation.input.is_some());
        let of_post = responses::OF_POSTS.iter().filter(|_| operation.verb == Verb::Post);
        for refusal in usual.iter().chain(of_body).chain(of_post).chain(operation.refusals) {
            all.insert(refusal.status.to_string(), self.refusal(refusal));
        }
        all
    }

    fn response(&mut self, about: &str, headers: &[Header], bodies: &[Body]) -> Value {
        let headers = headers.iter().chain(responses::EVERYWHERE);
        let headers: Map<String, Value> = headers
            .map(|header| (header.name.to_owned(), self.header(header)))
            .collect();
        let mut response = json!({ "description": about, "headers": headers });
        if !bodies.is_empty() {
            response["content"] = self.content(bodies, Direction::Response).into();
        }
        response
    }

    fn content(&mut self, bodies: &[Body], direction: Direction) -> Map<String, Value> {
        let entry = |body: &Body| {
            let schema = self.schemas.of(body.shape, direction);
            let entry = match body.shape {
                // `schema` is about the whole body. Only OpenAPI 3.2 has `itemSchema` for a line.
                Shape::Lines(_) => json!({ "schema": { "type": "string" }, "x-itemSchema": schema }),
                _ => json!({ "schema": schema }),
            };
            (body.media_type.to_owned(), entry)
        };
        bodies.iter().map(entry).collect()
    }

    fn parameter(&mut self, parameter: &Parameter) -> Value {
        let mut entry = json!({
            "name": parameter.name,
            "in": parameter.place,
            "required": parameter.is_required,
            "description": parameter.about,
            "schema": parsed(parameter.schema),
        });
        if let Some(object) = parameter.within {
            entry["name"] = object.into();
            entry["style"] = "form".into();
            entry["explode"] = true.into();
            entry["schema"] = json!({
                "type": "object",
                "propertyNames": { "const": parameter.name },
                "additionalProperties": entry["schema"],
            });
        }
        add(&mut self.parameters, parameter.id, entry);
        reference("parameters", parameter.id)
    }

    fn header(&mut self, header: &Header) -> Value {
        add(
            &mut self.headers,
            header.name,
            json!({ "description": header.about, "schema": parsed(header.schema) }),
        );
        reference("headers", header.name)
    }

    fn refusal(&mut self, refusal: &Refusal) -> Value {
        let problem = Body {
            media_type: "application/problem+json",
            shape: Shape::Described("Problem"),
        };
        let entry = self.response(refusal.about, refusal.headers, &[problem]);
        add(&mut self.responses, refusal.id, entry);
        reference("responses", refusal.id)
    }
}

fn add(components: &mut Map<String, Value>, name: &str, entry: Value) {
    let earlier = components.insert(name.to_owned(), entry.clone());
    assert!(
        earlier.is_none_or(|earlier| earlier == entry),
        "two different things have the name {name}"
    );
}

fn reference(section: &str, name: &str) -> Value {
    json!({ "$ref": format!("#/components/{section}/{name}") })
}
