//! The documents still have every member that nodes have sent. `golden/` has one real response for each operation that returns a document.
#![allow(clippy::unwrap_used)]

use std::path::Path;

use annulus_api::routes::{Resource, Shape};
use annulus_api::*;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

fn again<T: Serialize + DeserializeOwned>(sent: &Value) -> Value {
    serde_json::to_value(T::deserialize(sent).unwrap()).unwrap()
}

/// Reads a response as its document, and writes it again.
fn round_trip(operation: &str, sent: &Value) -> Value {
    match operation {
        "bucket" | "declareBucket" | "setBucket" => again::<Declaration>(sent),
        "buckets" => again::<Declarations>(sent),
        "consumer" | "putConsumer" => again::<StoredConsumer>(sent),
        "consumers" => again::<StoredConsumers>(sent),
        "link" | "putLink" | "promoteLink" => again::<Link>(sent),
        "links" => again::<Links>(sent),
        "account" | "putAccount" | "replaceToken" => again::<AccountChange>(sent),
        "accounts" => again::<Accounts>(sent),
        "revocations" => again::<Revocations>(sent),
        "security" => again::<SecurityReport>(sent),
        "backupSurvey" => again::<BackupSurvey>(sent),
        "cluster" | "init" => again::<Cluster>(sent),
        "ring" => again::<Ring>(sent),
        "locate" => again::<Location>(sent),
        "planRing" | "changeRing" => again::<RingPlan>(sent),
        "ringChange" | "cancelRingChange" => again::<RingChangeStatus>(sent),
        "ringChanges" => again::<RingChanges>(sent),
        "regions" => again::<Regions>(sent),
        "traffic" => again::<Traffic>(sent),
        "replication" | "repair" => again::<Replication>(sent),
        "explain" => again::<Explanation>(sent),
        "overview" => again::<Overview>(sent),
        "history" => again::<History>(sent),
        "events" => again::<ClusterEvents>(sent),
        "sizes" => again::<BucketSizes>(sent),
        "health" | "ready" => again::<Status>(sent),
        _ => panic!("which document does {operation} return?"),
    }
}

/// Objects may have gained members.
fn assert_has(now: &Value, before: &Value, place: &str) {
    match (now, before) {
        (Value::Object(now), Value::Object(before)) => {
            for (name, before) in before {
                let now = now.get(name).unwrap_or_else(|| panic!("{place} has lost {name}"));
                assert_has(now, before, &format!("{place}.{name}"));
            }
        }
        (Value::Array(now), Value::Array(before)) if now.len() == before.len() => {
            now.iter()
                .zip(before)
                .for_each(|(now, before)| assert_has(now, before, place));
        }
        _ => assert_eq!(now, before, "{place}"),
    }
}

#[test]
fn documents_keep_all_members_of_the_saved_responses() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let mut seen = 0;
    for operation in Resource::ALL.iter().flat_map(|resource| resource.operations()) {
        let mut bodies = operation.answers.iter().flat_map(|answer| answer.bodies);
        if bodies.any(|body| matches!(body.shape, Shape::Document(..))) {
            let text = std::fs::read_to_string(folder.join(operation.id).with_extension("json"));
            let sent = serde_json::from_str(&text.expect(operation.id)).unwrap();
            assert_has(&round_trip(operation.id, &sent), &sent, operation.id);
            seen += 1;
        }
    }
    assert_eq!(seen, folder.read_dir().unwrap().count(), "an operation is gone");
}

fn visit(value: &Value, look: &mut impl FnMut(&Value)) {
    look(value);
    match value {
        Value::Object(members) => members.values().for_each(|member| visit(member, look)),
        Value::Array(elements) => elements.iter().for_each(|element| visit(element, look)),
        _ => {}
    }
}

#[test]
fn the_description_has_valid_references_and_a_format_for_each_integer() {
    let description: Value = serde_json::from_str(OPENAPI).unwrap();
    visit(&description, &mut |value| {
        if let Some(reference) = value["$ref"].as_str() {
            assert!(
                description.pointer(&reference[1..]).is_some(),
                "{reference} does not exist"
            );
        }
        if value["type"] == "integer" || value["type"][0] == "integer" {
            assert!(value["format"] == "int32" || value["format"] == "int64", "{value}");
        }
    });
}
