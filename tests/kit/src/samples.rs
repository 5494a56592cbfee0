//! For tests: compares what this build reads and writes with the samples of a released version.
//!
//! Serde and clap take their names from Rust identifiers, and postcard numbers variants by their order, so a refactoring can change a format and
//! still compile. The samples are in `samples/<version>/` beside the module that owns the format. They are never edited: a release that extends a
//! format adds a folder. In a JSON sample no field has its default value, or a renamed field with `#[serde(default)]` would pass.

use std::fmt::Debug;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

/// Decodes each JSON document of `sample` as `T` and encodes it again. Fields may have been added; none may be lost or changed.
#[track_caller]
pub fn assert_round_trip<T: Serialize + DeserializeOwned>(sample: &str) {
    for document in documents(sample) {
        assert_serializes(document, &decode::<T>(document));
    }
}

/// Like [`assert_round_trip`], byte for byte: for messages that older peers hash, or refuse if they have an unknown field.
#[track_caller]
pub fn assert_exact_round_trip<T: Serialize + DeserializeOwned>(sample: &str) {
    for document in documents(sample) {
        assert_eq!(encode(&decode::<T>(document)), document);
    }
}

/// The JSON of `value` has everything that `sample` has. Added fields are printed.
#[track_caller]
pub fn assert_serializes(sample: &str, value: &impl Serialize) {
    let written = encode(value);
    let (expected, actual) = (decode::<Value>(sample), decode::<Value>(&written));
    assert!(
        is_subset(&expected, &actual),
        "a released format has changed: keep the old name with #[serde(rename)]\n  sample: {expected}\n written: {actual}"
    );
    if expected != actual {
        eprintln!("has more fields than its sample: {written}");
    }
}

/// Each of `values` is encoded as its line of `sample` (see [`hex_lines`]). A round trip would not notice two variants that swapped their numbers.
#[track_caller]
pub fn assert_encodes<T: Debug>(sample: &str, values: &[T], encode: impl FnMut(&T) -> Vec<u8>) {
    let (expected, actual) = (
        hex_lines(sample),
        values.iter().map(encode).collect::<Vec<_>>(),
    );
    let first = (0..values.len()).find(|at| expected.get(*at) != actual.get(*at));
    assert!(
        expected == actual,
        "a released format has changed, first at {:?}\n{}\n{}\n",
        first.map(|at| &values[at]),
        sample.lines().next().unwrap_or_default(),
        actual
            .iter()
            .map(|bytes| HEXLOWER.encode(bytes))
            .collect::<Vec<_>>()
            .join("\n"),
    );
}

/// The messages of a binary sample: one a line, in hexadecimal. Lines that begin with `#` are comments.
pub fn hex_lines(sample: &str) -> Vec<Vec<u8>> {
    let parse = |line: &str| {
        let bytes = HEXLOWER_PERMISSIVE.decode(line.as_bytes());
        bytes.expect("a binary sample is hexadecimal")
    };
    lines(sample).map(parse).collect()
}

/// Every line of `sample` is among `actual`, which may have more.
#[track_caller]
pub fn assert_has_lines(sample: &str, actual: &[String]) {
    assert!(lines(sample).next().is_some(), "the sample is empty");
    let is_missing = |line: &&str| !actual.iter().any(|found| found == line);
    let missing: Vec<_> = lines(sample).filter(is_missing).collect();
    assert!(
        missing.is_empty(),
        "released names are gone: {missing:#?}\nthis build has:\n{}",
        actual.join("\n")
    );
}

/// The series of an OpenMetrics text without their values, each with its type in front: `counter name_total{label="value"}`.
pub fn metric_series(text: &str) -> Vec<String> {
    let (mut kind, mut series) = ("", Vec::new());
    for (name, last) in text.lines().filter_map(|line| line.rsplit_once(' ')) {
        if name.starts_with("# TYPE ") {
            kind = last;
        } else if !name.starts_with('#') {
            series.push(format!("{kind} {name}"));
        }
    }
    series
}

fn lines(sample: &str) -> impl Iterator<Item = &str> {
    sample.lines().filter(|line| !line.starts_with('#'))
}

fn documents(sample: &str) -> Vec<&str> {
    let mut stream = serde_json::Deserializer::from_str(sample).into_iter::<IgnoredAny>();
    let (mut start, mut found) = (0, Vec::new());
    while let Some(document) = stream.next() {
        document.expect("a sample is JSON");
        found.push(sample[start..stream.byte_offset()].trim());
        start = stream.byte_offset();
    }
    assert!(!found.is_empty(), "the sample is empty");
    found
}

#[track_caller]
fn decode<T: DeserializeOwned>(json: &str) -> T {
    match serde_json::from_str(json) {
        Ok(value) => value,
        Err(error) => panic!("a released format is no longer read: {error}\n{json}"),
    }
}

fn encode(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("what has a JSON sample is JSON")
}

fn is_subset(sample: &Value, actual: &Value) -> bool {
    match (sample, actual) {
        (Value::Object(sample), Value::Object(actual)) => sample.iter().all(|(name, value)| {
            actual
                .get(name)
                .is_some_and(|found| is_subset(value, found))
        }),
        (Value::Array(sample), Value::Array(actual)) => {
            sample.len() == actual.len() && sample.iter().zip(actual).all(|(a, b)| is_subset(a, b))
        }
        _ => sample == actual,
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Message {
        kept: u8,
        added: bool,
    }

    #[test]
    fn an_added_field_passes() {
        assert_round_trip::<Vec<Message>>(r#"[{"kept":1}]"#);
    }

    #[test]
    #[should_panic(expected = "a released format has changed")]
    fn a_renamed_field_with_a_default_fails() {
        assert_round_trip::<Vec<Message>>("[]\n[{\"kept\":1,\"former\":true}]");
    }

    #[test]
    #[should_panic(expected = "a released format has changed")]
    fn swapped_numbers_fail() {
        assert_encodes("00\n01", &[1, 0], |number| vec![*number]);
    }
}
