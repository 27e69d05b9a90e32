//! Exports and imports keys as a JSON or YAML list of entries.
//!
//! ```yaml
//! - key: "/app/name"
//!   value: "shop"
//! - key: "/app/logo"
//!   valueBase64: "iVBORw=="
//! ```
//!
//! Keys and values that are not valid UTF-8 are base64-encoded. An import also accepts a plain map
//! from keys to values.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use saphyr::{LoadableYamlNode as _, Scalar, Yaml};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::keys::{Change, ChangeResponse, KeyVersion, apply_changes};
use super::octets::Octets;
use super::response::{ApiError, Body, BodySender, StreamClosed, stream};
use crate::range::{continue_after, key_request, prefix_request, read_batch};

/// Number of keys per range request during an export.
const EXPORT_PAGE_KEYS: i64 = 500;
/// The maximum number of operations, and of bytes, in one import transaction. Both values fit
/// within etcd's default limits. The byte limit also leaves headroom for the rest of the request.
const TXN_OPERATIONS_MAX: usize = 128;
const TXN_BYTES_MAX: usize = 1 << 20;

/// The format of an exported file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileFormat {
    Json,
    Yaml,
}

/// Exports all keys under `prefix` as a file download, and returns the streaming HTTP body. All
/// keys are read at the same revision.
pub(crate) fn export(
    client: Arc<Client>,
    prefix: Vec<u8>,
    revision: i64,
    format: FileFormat,
) -> Body {
    let (sender, body) = stream();
    tokio::spawn(async move {
        // An error means that the response was aborted or the browser disconnected, so there is
        // nobody left to report it to.
        let _ = write_export(&client, &prefix, revision, format, &sender).await;
    });
    body
}

async fn write_export(
    client: &Client,
    prefix: &[u8],
    revision: i64,
    format: FileFormat,
    sender: &BodySender,
) -> Result<(), StreamClosed> {
    let mut request = pb::RangeRequest {
        limit: EXPORT_PAGE_KEYS,
        revision,
        ..prefix_request(prefix)
    };
    let mut is_first = true;
    loop {
        let page = match client.range(request.clone()).await {
            Ok(page) => page,
            Err(error) => {
                sender.abort(error).await;
                return Err(StreamClosed);
            }
        };
        continue_after(&page, &mut request);
        let mut text = String::new();
        for kv in &page.kvs {
            text += &entry_text(&kv.key, &kv.value, format, is_first);
            is_first = false;
        }
        if !page.more {
            text += match (format, is_first) {
                (FileFormat::Json, false) => "\n]\n",
                (_, true) => "[]\n",
                (FileFormat::Yaml, false) => "",
            };
            return sender.send(text.into()).await;
        }
        sender.send(text.into()).await?;
    }
}

fn entry_text(key: &[u8], value: &[u8], format: FileFormat, is_first: bool) -> String {
    let field = |name: &str, bytes: &[u8]| match std::str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), text.to_owned()),
        Err(_) => (format!("{name}Base64"), STANDARD.encode(bytes)),
    };
    let (key_name, key) = field("key", key);
    let (value_name, value) = field("value", value);
    match format {
        FileFormat::Json => {
            let opening = if is_first { "[\n" } else { ",\n" };
            let (key, value) = (quoted(&key), quoted(&value));
            format!("{opening}  {{\"{key_name}\": {key}, \"{value_name}\": {value}}}")
        }
        FileFormat::Yaml => {
            let key = quoted(&key);
            let value = literal_block(&value).unwrap_or_else(|| quoted(&value));
            format!("- {key_name}: {key}\n  {value_name}: {value}\n")
        }
    }
}

/// Returns `text` as a double-quoted string that is valid in both JSON and YAML, with invisible
/// characters escaped.
fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' => quoted += "\\\"",
            '\\' => quoted += "\\\\",
            '\n' => quoted += "\\n",
            '\t' => quoted += "\\t",
            '\r' => quoted += "\\r",
            character if is_printable(character) => quoted.push(character),
            character => quoted += &format!("\\u{:04x}", u32::from(character)),
        }
    }
    quoted + "\""
}

/// Returns whether a character can be written unescaped. All characters for which this returns
/// `false` are below U+10000, so the caller can write each of them as a single `\uXXXX` escape.
fn is_printable(character: char) -> bool {
    !(character.is_control()
        || matches!(character, '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff0}'..='\u{ffff}'))
}

/// Formats multi-line text as a YAML literal block, or returns `None` if that form would not
/// preserve it exactly.
fn literal_block(text: &str) -> Option<String> {
    let (lines, indicator) = match text.strip_suffix('\n') {
        Some(lines) => (lines, "|"),
        None => (text, "|-"),
    };
    let is_simple = lines.contains('\n')
        && !lines.starts_with([' ', '\n'])
        && !lines.ends_with('\n')
        && lines
            .chars()
            .all(|character| character == '\n' || is_printable(character));
    let line = |line| match line {
        "" => "\n".to_owned(),
        line => format!("\n    {line}"),
    };
    is_simple.then(|| {
        lines
            .split('\n')
            .map(line)
            .fold(indicator.to_owned(), |text, line| text + &line)
    })
}

/// A request to preview an import. `text` is the contents of the JSON or YAML file.
#[derive(Debug, Deserialize)]
pub(crate) struct PreviewRequest {
    text: String,
}

/// The changes that an import would make.
#[derive(Debug, Serialize)]
pub(crate) struct Preview {
    changes: Vec<PreviewedChange>,
    /// Number of transactions that the import needs.
    transactions: usize,
}

#[derive(Debug, Serialize)]
struct PreviewedChange {
    key: Octets,
    value: Octets,
    before: Option<KeyVersion>,
}

/// Parses the file to import, and looks up the cluster's current value of each key in the file.
/// Writes nothing.
pub(crate) async fn preview(client: &Client, file: &PreviewRequest) -> Result<Preview, ApiError> {
    let entries = parse(&file.text).map_err(ApiError::bad_request)?;
    let mut changes = Vec::with_capacity(entries.len());
    for batch in entries.chunks(TXN_OPERATIONS_MAX) {
        let reads = batch.iter().map(|entry| key_request(entry.key.clone()));
        for (entry, response) in batch.iter().zip(read_batch(client, reads).await?) {
            let before = response.kvs.into_iter().next();
            changes.push(PreviewedChange {
                key: Octets(entry.key.clone()),
                value: Octets(entry.value.clone()),
                before: before.map(KeyVersion::from),
            });
        }
    }
    let is_changed = |change: &&PreviewedChange| {
        change
            .before
            .as_ref()
            .is_none_or(|before| before.value != change.value)
    };
    let sizes = changes
        .iter()
        .filter(is_changed)
        .map(|change| change.key.0.len() + change.value.0.len());
    Ok(Preview {
        transactions: batch_lengths(sizes).len(),
        changes,
    })
}

/// Writes the changes that [`preview`] returned, in batches. Each batch is a transaction that fails
/// if one of its keys has changed since the preview.
pub(crate) async fn import(
    client: &Client,
    changes: &[Change],
) -> Result<ChangeResponse, ApiError> {
    let size = |change: &Change| {
        change.key.0.len() + change.value.as_ref().map_or(0, |value| value.0.len())
    };
    let mut written_count = 0;
    let mut response = ChangeResponse { revision: 0 };
    for length in batch_lengths(changes.iter().map(size)) {
        let written = apply_changes(client, &changes[written_count..written_count + length]).await;
        response = written.map_err(|error| ApiError {
            message: match written_count {
                0 => error.message,
                _ => format!(
                    "the import failed after writing the first {written_count} keys: {}",
                    error.message
                ),
            },
            ..error
        })?;
        written_count += length;
    }
    Ok(response)
}

/// Groups a sequence of changes into transactions. `sizes` yields the size of each change in bytes.
/// Returns the number of changes in each transaction.
fn batch_lengths(sizes: impl Iterator<Item = usize>) -> Vec<usize> {
    let mut lengths: Vec<usize> = Vec::new();
    let mut bytes = 0;
    for size in sizes {
        match lengths.last_mut() {
            Some(count) if *count < TXN_OPERATIONS_MAX && bytes + size <= TXN_BYTES_MAX => {
                *count += 1
            }
            _ => {
                lengths.push(1);
                bytes = 0;
            }
        }
        bytes += size;
    }
    lengths
}

/// A key-value pair from an imported file. Entries sort by key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    key: Vec<u8>,
    value: Vec<u8>,
}

/// Parses a JSON or YAML file into entries sorted by key, or returns an error message for the user.
fn parse(text: &str) -> Result<Vec<Entry>, String> {
    let value = match serde_json::from_str(text) {
        Ok(value) => value,
        Err(_) => {
            let documents = Yaml::load_from_str(text).map_err(|error| error.to_string())?;
            let [document] = &documents[..] else {
                return Err("the file must contain exactly one YAML document".to_owned());
            };
            yaml_to_json(document)?
        }
    };
    let mut entries = match value {
        Value::Object(map) => {
            let entry = |(key, value): (String, Value)| match value {
                Value::String(value) => Ok(Entry {
                    key: key.into_bytes(),
                    value: value.into_bytes(),
                }),
                _ => Err(format!(
                    "the value of {key:?} is not a string; put it in quotes"
                )),
            };
            map.into_iter().map(entry).collect::<Result<Vec<_>, _>>()?
        }
        Value::Array(list) => list.iter().map(entry).collect::<Result<_, _>>()?,
        _ => {
            return Err(
                "the file must contain a list of entries or a map of keys to values".to_owned(),
            );
        }
    };
    entries.sort();
    if let Some(pair) = entries.windows(2).find(|pair| pair[0].key == pair[1].key) {
        let key = String::from_utf8_lossy(&pair[0].key);
        return Err(format!("duplicate key {key:?}"));
    }
    if entries.first().is_some_and(|entry| entry.key.is_empty()) {
        return Err("the file contains an empty key".to_owned());
    }
    Ok(entries)
}

fn entry(entry: &Value) -> Result<Entry, String> {
    let bytes = |name: &str| match (&entry[name], &entry[format!("{name}Base64")]) {
        (Value::String(text), Value::Null) => Ok(text.clone().into_bytes()),
        (Value::Null, Value::String(text)) => STANDARD
            .decode(text)
            .map_err(|error| format!("{name}Base64: {error}")),
        _ => Err(format!(
            "each entry needs exactly one of the string fields {name} and {name}Base64: {entry}"
        )),
    };
    Ok(Entry {
        key: bytes("key")?,
        value: bytes("value")?,
    })
}

/// Converts a YAML node to JSON. Only scalars, lists and maps with string keys are supported.
fn yaml_to_json(node: &Yaml<'_>) -> Result<Value, String> {
    Ok(match node {
        Yaml::Value(Scalar::String(text)) => Value::String(text.to_string()),
        Yaml::Value(Scalar::Integer(number)) => (*number).into(),
        Yaml::Value(Scalar::Boolean(value)) => (*value).into(),
        Yaml::Value(Scalar::FloatingPoint(number)) => number.into_inner().into(),
        Yaml::Value(Scalar::Null) => Value::Null,
        Yaml::Sequence(items) => {
            Value::Array(items.iter().map(yaml_to_json).collect::<Result<_, _>>()?)
        }
        Yaml::Mapping(pairs) => {
            let mut map = Map::new();
            for (key, value) in pairs {
                let Yaml::Value(Scalar::String(key)) = key else {
                    return Err(
                        "a map key in the file is not a string; put it in quotes".to_owned()
                    );
                };
                map.insert(key.to_string(), yaml_to_json(value)?);
            }
            Value::Object(map)
        }
        _ => {
            return Err(
                "the file uses an unsupported YAML feature; use only strings, lists and maps"
                    .to_owned(),
            );
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_and_import_round_trip() {
        let texts: [&[u8]; 12] = [
            b"",
            b"plain",
            b"a: b\nc: d\n",
            b"a\n\n  b",
            b"  a\nb",
            b"a\nb\n\n",
            b"a\r\nb\ttab",
            b"\0\x01\x7f",
            b"\xff\xfe",
            "\u{202e}abc\u{feff}\u{85}".as_bytes(),
            "\u{1f980} # - \"x\" \\".as_bytes(),
            b"<script>alert(1)</script>\n# no comment\n---\n",
        ];
        for format in [FileFormat::Json, FileFormat::Yaml] {
            let mut file = String::new();
            let mut expected = Vec::new();
            for (number, text) in texts.iter().enumerate() {
                let key = [&[b'a' + number as u8], *text].concat();
                file += &entry_text(&key, text, format, number == 0);
                let value = text.to_vec();
                expected.push(Entry { key, value });
            }
            if format == FileFormat::Json {
                file += "\n]\n";
            }
            assert_eq!(parse(&file).as_ref(), Ok(&expected), "{file}");
        }
    }

    #[test]
    fn maps_are_accepted_and_invalid_files_are_explained() {
        let entries = parse("/b: two\n/a: \"1\"\n").unwrap();
        let texts = entries
            .iter()
            .map(|entry| (&entry.key[..], &entry.value[..]));
        assert!(texts.eq([(&b"/a"[..], &b"1"[..]), (b"/b", b"two")]));
        for (text, expected) in [
            ("/a: 1", "put it in quotes"),
            ("- key: a", "string fields value and valueBase64"),
            (
                "[{\"key\":\"a\",\"value\":\"\"},{\"key\":\"a\",\"value\":\"\"}]",
                "duplicate key \"a\"",
            ),
            ("text", "must contain a list"),
            ("\"\": a", "empty"),
            ("a: [", ""),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn batches_respect_operation_and_size_limits() {
        assert_eq!(batch_lengths([10; 128].into_iter()), [128]);
        assert_eq!(batch_lengths([10; 129].into_iter()), [128, 1]);
        assert_eq!(batch_lengths([TXN_BYTES_MAX, 1, 2].into_iter()), [1, 2]);
        assert!(batch_lengths(std::iter::empty()).is_empty());
    }
}
