//! Turns the items of DynamoDB's export to S3 into plain JSON. Numbers keep all their digits, and attributes their order.

use serde_json::value::RawValue;

use super::{members::Members, push_string};

/// DynamoDB allows 32 levels. A limit protects the stack.
const MAX_DEPTH: usize = 64;

const TYPES: [&str; 10] = ["S", "N", "B", "BOOL", "NULL", "M", "L", "SS", "NS", "BS"];

/// Whether a line looks like an item, and not like a plain record that has a field `Item`.
pub(super) fn is_item(line: &str) -> bool {
    let is_typed = |value: &RawValue| typed(value).is_ok_and(|(kind, _)| TYPES.contains(&&*kind));
    let attributes = item(line).and_then(|item| Members::parse(item.get()));
    attributes.is_ok_and(|attributes| attributes.0.iter().any(|(_, value)| is_typed(value)))
}

pub(super) fn plain(line: &str) -> Result<String, String> {
    let mut document = Vec::with_capacity(line.len());
    push_map(&mut document, item(line)?, 0)?;
    Ok(String::from_utf8(document).expect("it is made of strings"))
}

fn item(line: &str) -> Result<&RawValue, String> {
    match &Members::parse(line)?.0[..] {
        [(name, item)] if name == "Item" => Ok(item),
        members if members.iter().any(|(name, _)| name == "Keys") => {
            Err("this is an incremental export of DynamoDB, and only a full export can be imported".to_owned())
        }
        _ => Err(r#"this is no item of DynamoDB's export, such as {"Item":{"id":{"S":"a"}}}"#.to_owned()),
    }
}

/// The type and the content of a value such as `{"S":"a"}`.
fn typed(value: &RawValue) -> Result<(String, &RawValue), String> {
    match Members::parse(value.get()).as_ref().map(|members| &members.0[..]) {
        Ok([(kind, content)]) => Ok((kind.to_string(), content)),
        _ => Err(r#"a value must name its type, as in {"S":"a"}"#.to_owned()),
    }
}

fn push_map(document: &mut Vec<u8>, map: &RawValue, depth: usize) -> Result<(), String> {
    let members = Members::parse(map.get()).map_err(|_| "an item or a map must be an object")?;
    document.push(b'{');
    for (index, (name, value)) in members.0.into_iter().enumerate() {
        document.extend((index > 0).then_some(b','));
        push_string(document, &name);
        document.push(b':');
        let pushed = typed(value).and_then(|(kind, content)| push_value(document, &kind, content, depth + 1));
        pushed.map_err(|why| {
            if depth == 0 {
                format!("attribute {name:?}: {why}")
            } else {
                why
            }
        })?;
    }
    document.push(b'}');
    Ok(())
}

fn push_value(document: &mut Vec<u8>, kind: &str, content: &RawValue, depth: usize) -> Result<(), String> {
    let text = content.get();
    match (kind, text.as_bytes()) {
        _ if depth > MAX_DEPTH => return Err(format!("it has more than {MAX_DEPTH} levels")),
        ("S" | "B", [b'"', ..]) | ("BOOL", b"true" | b"false") => document.extend(text.as_bytes()),
        ("N", _) if is_number(text.trim_matches('"')) => document.extend(text.trim_matches('"').as_bytes()),
        ("NULL", b"true") => document.extend(b"null"),
        ("M", _) => push_map(document, content, depth)?,
        ("L" | "SS" | "NS" | "BS", [b'[', ..]) => {
            let elements: Vec<&RawValue> = serde_json::from_str(text).map_err(|error| error.to_string())?;
            document.push(b'[');
            for (index, element) in elements.into_iter().enumerate() {
                document.extend((index > 0).then_some(b','));
                let (kind, content) = match kind {
                    "L" => typed(element)?,
                    set => (set[..1].to_owned(), element),
                };
                push_value(document, &kind, content, depth + 1)?;
            }
            document.push(b']');
        }
        _ => return Err(format!("{text:.40} is no value of the type {kind:.10}")),
    }
    Ok(())
}

fn is_number(text: &str) -> bool {
    text.starts_with(|first: char| first == '-' || first.is_ascii_digit())
        && serde_json::from_str::<&RawValue>(text).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_type_becomes_plain_json() {
        let line = r#"{"Item":{"s":{"S":"a\"\u00e9"},"n":{"N":"12345678901234567890123456789012345678"},"b":{"B":"/w=="},
            "t":{"BOOL":false},"z":{"NULL":true},"m":{"M":{"S":{"L":[{"N":"-1.50E+2"},{"M":{}}]}}},
            "ss":{"SS":["a","b"]},"ns":{"NS":["1","0.5"]},"bs":{"BS":["AA=="]}}}"#;
        let expected = concat!(
            r#"{"s":"a\"\u00e9","n":12345678901234567890123456789012345678,"b":"/w==","t":false,"z":null,"#,
            r#""m":{"S":[-1.50E+2,{}]},"ss":["a","b"],"ns":[1,0.5],"bs":["AA=="]}"#
        );
        assert!(is_item(line));
        assert_eq!(plain(line).as_deref(), Ok(expected));
    }

    #[test]
    fn an_invalid_value_names_its_attribute() {
        let deep = format!(r#"{}{{"S":""}}{}"#, r#"{"L":["#.repeat(500), "]}".repeat(500));
        for value in [
            r#"{"N":"1,2"}"#,
            r#"{"N":""}"#,
            r#"{"S":1}"#,
            r#"{"X":"a"}"#,
            r#"{"NS":["a"]}"#,
            "1",
            &deep,
        ] {
            let why = plain(&format!(r#"{{"Item":{{"a":{value}}}}}"#)).expect_err(value);
            assert!(why.starts_with("attribute \"a\": "), "{why}");
        }
    }

    #[test]
    fn a_plain_record_with_a_field_item_is_no_item() {
        for line in [
            r#"{"Item":"bread"}"#,
            r#"{"Item":{"id":1}}"#,
            r#"{"Item":{"a":{"S":"a"}},"id":1}"#,
        ] {
            assert!(!is_item(line), "{line}");
        }
    }
}
