//! Writes the steps of a request as the value of `Server-Timing`.
//!
//! `dur` and `desc` are standard. Browsers ignore the other parameters: `start` and `depth`, which are left out if they are 0.

use annulus_coordinator::{Micros, Step};

/// Steps beyond this length are only counted. Some proxies refuse a response whose headers have more than 4 KiB together.
const MAX_BYTES: usize = 900;

/// Names and details are cut to this length. Other nodes send some of them.
const MAX_TEXT_BYTES: usize = 128;

static IN_NAME: [u8; 256] = letters_digits_and(b".-");
/// Commas and semicolons would be valid, but many programs split the header at them.
static IN_DETAIL: [u8; 256] = letters_digits_and(b" .-:'()");

/// What is written for each byte. The others become `_`.
const fn letters_digits_and(mut more: &[u8]) -> [u8; 256] {
    let (mut written, mut byte) = ([b'_'; 256], 0u8);
    while byte.is_ascii() {
        if byte.is_ascii_alphanumeric() {
            written[byte as usize] = byte;
        }
        byte += 1;
    }
    while let [byte, rest @ ..] = more {
        (written[*byte as usize], more) = (*byte, rest);
    }
    written
}

/// Only visible ASCII and spaces.
pub(crate) fn text(node: &str, took: Micros, steps: &[Step]) -> String {
    let mut out = Vec::with_capacity(256);
    put_step(&mut out, "total", took, node);
    for (index, step) in steps.iter().enumerate() {
        let before = out.len();
        out.extend_from_slice(b", ");
        put_step(&mut out, &step.name, step.took, &step.detail);
        if step.start > Micros(0) {
            out.extend_from_slice(b";start=");
            put_millis(&mut out, step.start);
        }
        if step.depth > 0 {
            out.extend_from_slice(b";depth=");
            put_number(&mut out, step.depth.into());
        }
        if out.len() > MAX_BYTES {
            out.truncate(before);
            out.extend_from_slice(format!(", omitted;dur=0;desc=\"{} more\"", steps.len() - index).as_bytes());
            break;
        }
    }
    String::from_utf8(out).expect("only ASCII was written")
}

fn put_step(out: &mut Vec<u8>, name: &str, took: Micros, detail: &str) {
    let name = if name.is_empty() { "_" } else { name };
    put_text(out, name, &IN_NAME);
    out.extend_from_slice(b";dur=");
    put_millis(out, took);
    if !detail.is_empty() {
        out.extend_from_slice(b";desc=\"");
        put_text(out, detail, &IN_DETAIL);
        out.push(b'"');
    }
}

fn put_text(out: &mut Vec<u8>, text: &str, written: &[u8; 256]) {
    let bytes = &text.as_bytes()[..text.len().min(MAX_TEXT_BYTES)];
    out.extend(bytes.iter().map(|&byte| written[usize::from(byte)]));
}

/// Formatting a float would cost as much as all the rest of an explanation.
fn put_millis(out: &mut Vec<u8>, Micros(micros): Micros) {
    put_number(out, micros / 1000);
    let digit = |unit: u32| b'0' + (micros / unit % 10) as u8;
    out.extend_from_slice(&[b'.', digit(100), digit(10), digit(1)]);
}

fn put_number(out: &mut Vec<u8>, number: u32) {
    if number >= 10 {
        put_number(out, number / 10);
    }
    out.push(b'0' + (number % 10) as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(name: &'static str, detail: &'static str, start: u32, depth: u8) -> Step {
        Step {
            name: name.into(),
            detail: detail.into(),
            start: Micros(start),
            took: Micros(1100),
            depth,
        }
    }

    #[test]
    fn times_are_milliseconds() {
        assert_eq!(
            text(
                "n1",
                Micros(120_034),
                &[step("forward", "n2", 0, 0), step("n3", "", 50, 2)]
            ),
            r#"total;dur=120.034;desc="n1", forward;dur=1.100;desc="n2", n3;dur=1.100;start=0.050;depth=2"#
        );
    }

    #[test]
    fn the_text_of_another_node_cannot_end_its_step() {
        assert_eq!(
            text("", Micros(0), &[step("a;b\r\n", "\", x;ü\\", 0, 0)]),
            r#"total;dur=0.000, a_b__;dur=1.100;desc="__ x____""#
        );
    }

    #[test]
    fn many_steps_are_counted() {
        let text = text("n1", Micros(0), &vec![step("n2", "stored", 0, 0); 1000]);
        assert!(
            text.len() < 1000 && text.ends_with(r#", omitted;dur=0;desc="969 more""#),
            "{text}"
        );
    }
}
