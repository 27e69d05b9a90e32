//! Keys as a file, and back: a list of entries, in JSON or YAML.
//!
//! ```yaml
//! - key: "/app/name"
//!   value: "shop"
//! - key: "/app/logo"
//!   valueBase64: "iVBORw=="
//! ```
//!
//! What is no UTF-8 is in base64. An import may also be a plain map from keys to values.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use saphyr::{LoadableYamlNode as _, Scalar, Yaml};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::folder::{end_of, first_of};
use super::keys::{Change, Changed, Version, change};
use super::octets::Octets;
use super::reply::{Body, Gone, Parts, Refusal, stream};

/// Keys that an export reads at once.
const EXPORTED_AT_ONCE: i64 = 500;
/// What one transaction takes by etcd's default settings: operations, and bytes with some room for the rest.
const OPERATIONS_MAX: usize = 128;
const BYTES_MAX: usize = 1 << 20;

/// How a file is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Json,
    Yaml,
}

/// The keys below a prefix as a file, all of one revision.
pub(crate) fn export(client: Arc<Client>, prefix: Vec<u8>, revision: i64, form: Form) -> Body {
    let (parts, body) = stream();
    tokio::spawn(async move {
        // A page that was closed needs no more.
        let _ = write(&client, &prefix, revision, form, &parts).await;
    });
    body
}

async fn write(
    client: &Client,
    prefix: &[u8],
    revision: i64,
    form: Form,
    parts: &Parts,
) -> Result<(), Gone> {
    let mut request = pb::RangeRequest {
        key: first_of(prefix).into(),
        range_end: end_of(prefix).into(),
        limit: EXPORTED_AT_ONCE,
        revision,
        ..pb::RangeRequest::default()
    };
    let mut is_first = true;
    loop {
        let page = match client.range(request.clone()).await {
            Ok(page) => page,
            Err(error) => {
                parts.fail(error).await;
                return Err(Gone);
            }
        };
        request.revision =
            page.header
                .map_or(0, |header| header.revision)
                .min(if request.revision == 0 {
                    i64::MAX
                } else {
                    request.revision
                });
        let mut text = String::new();
        for kv in &page.kvs {
            text += &entry_text(&kv.key, &kv.value, form, is_first);
            is_first = false;
        }
        if !page.more {
            text += match (form, is_first) {
                (Form::Json, false) => "\n]\n",
                (_, true) => "[]\n",
                (Form::Yaml, false) => "",
            };
            return parts.send(text.into()).await;
        }
        let last = page.kvs.last().expect("a full page has keys");
        request.key = [&last.key[..], &[0]].concat().into();
        parts.send(text.into()).await?;
    }
}

fn entry_text(key: &[u8], value: &[u8], form: Form, is_first: bool) -> String {
    let field = |name: &str, bytes: &[u8]| match std::str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), text.to_owned()),
        Err(_) => (format!("{name}Base64"), STANDARD.encode(bytes)),
    };
    let (key_name, key) = field("key", key);
    let (value_name, value) = field("value", value);
    match form {
        Form::Json => {
            let begin = if is_first { "[\n" } else { ",\n" };
            let (key, value) = (quoted(&key), quoted(&value));
            format!("{begin}  {{\"{key_name}\": {key}, \"{value_name}\": {value}}}")
        }
        Form::Yaml => {
            let key = quoted(&key);
            let value = block(&value).unwrap_or_else(|| quoted(&value));
            format!("- {key_name}: {key}\n  {value_name}: {value}\n")
        }
    }
}

/// A text in quotes that both JSON and YAML read: what cannot be seen is escaped.
fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for letter in text.chars() {
        match letter {
            '"' => quoted += "\\\"",
            '\\' => quoted += "\\\\",
            '\n' => quoted += "\\n",
            '\t' => quoted += "\\t",
            '\r' => quoted += "\\r",
            letter if is_plain(letter) => quoted.push(letter),
            letter => quoted += &format!("\\u{:04x}", u32::from(letter)),
        }
    }
    quoted + "\""
}

/// Whether a character shows itself. All others are below U+10000, where one escape is enough.
fn is_plain(letter: char) -> bool {
    !(letter.is_control()
        || matches!(letter, '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff0}'..='\u{ffff}'))
}

/// Several lines as YAML's literal block, if nothing is lost by it.
fn block(text: &str) -> Option<String> {
    let (lines, mark) = match text.strip_suffix('\n') {
        Some(lines) => (lines, "|"),
        None => (text, "|-"),
    };
    let is_simple = lines.contains('\n')
        && !lines.starts_with([' ', '\n'])
        && !lines.ends_with('\n')
        && lines
            .chars()
            .all(|letter| letter == '\n' || is_plain(letter));
    let line = |line| match line {
        "" => "\n".to_owned(),
        line => format!("\n    {line}"),
    };
    is_simple.then(|| {
        lines
            .split('\n')
            .map(line)
            .fold(mark.to_owned(), |text, line| text + &line)
    })
}

/// A file to look at.
#[derive(Debug, Deserialize)]
pub(crate) struct File {
    text: String,
}

/// What an import would write.
#[derive(Debug, Serialize)]
pub(crate) struct Preview {
    changes: Vec<Previewed>,
    /// In how many transactions.
    transactions: usize,
}

#[derive(Debug, Serialize)]
struct Previewed {
    key: Octets,
    value: Octets,
    before: Option<Version>,
}

/// Compares a file with what is there.
pub(crate) async fn preview(client: &Client, file: &File) -> Result<Preview, Refusal> {
    let entries = parse(&file.text).map_err(Refusal::request)?;
    let mut changes = Vec::with_capacity(entries.len());
    for some in entries.chunks(OPERATIONS_MAX) {
        let read = |entry: &Entry| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestRange(pb::RangeRequest {
                key: entry.key.clone().into(),
                ..pb::RangeRequest::default()
            })),
        };
        let request = pb::TxnRequest {
            success: some.iter().map(read).collect(),
            ..pb::TxnRequest::default()
        };
        let answer = client.txn(request).await?;
        for (entry, response) in some.iter().zip(answer.responses) {
            let before = match response.response {
                Some(pb::response_op::Response::ResponseRange(range)) => {
                    range.kvs.into_iter().next()
                }
                _ => None,
            };
            changes.push(Previewed {
                key: Octets(entry.key.clone()),
                value: Octets(entry.value.clone()),
                before: before.map(Version::from),
            });
        }
    }
    let is_new = |change: &&Previewed| {
        change
            .before
            .as_ref()
            .is_none_or(|before| before.value != change.value)
    };
    let sizes = changes
        .iter()
        .filter(is_new)
        .map(|change| change.key.0.len() + change.value.0.len());
    Ok(Preview {
        transactions: groups(sizes).len(),
        changes,
    })
}

/// Writes what was previewed; each transaction only if nobody has changed its keys since.
pub(crate) async fn import(client: &Client, changes: &[Change]) -> Result<Changed, Refusal> {
    let size = |change: &Change| {
        change.key.0.len() + change.value.as_ref().map_or(0, |value| value.0.len())
    };
    let mut begin = 0;
    let mut done = Changed { revision: 0 };
    for length in groups(changes.iter().map(size)) {
        let written = change(client, &changes[begin..begin + length]).await;
        done = written.map_err(|refusal| Refusal {
            words: match begin {
                0 => refusal.words,
                _ => format!(
                    "the import failed after writing the first {begin} keys: {}",
                    refusal.words
                ),
            },
            ..refusal
        })?;
        begin += length;
    }
    Ok(done)
}

/// How many changes go into each transaction.
fn groups(sizes: impl Iterator<Item = usize>) -> Vec<usize> {
    let mut groups: Vec<usize> = Vec::new();
    let mut bytes = 0;
    for size in sizes {
        match groups.last_mut() {
            Some(count) if *count < OPERATIONS_MAX && bytes + size <= BYTES_MAX => *count += 1,
            _ => {
                groups.push(1);
                bytes = 0;
            }
        }
        bytes += size;
    }
    groups
}

/// A key and its value in a file; ordered by key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    key: Vec<u8>,
    value: Vec<u8>,
}

/// The entries of a file in order, or what is wrong with it.
fn parse(text: &str) -> Result<Vec<Entry>, String> {
    let value = match serde_json::from_str(text) {
        Ok(value) => value,
        Err(_) => {
            let documents = Yaml::load_from_str(text).map_err(|error| error.to_string())?;
            let [document] = &documents[..] else {
                return Err("the file must contain exactly one YAML document".to_owned());
            };
            plain(document)?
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

/// YAML as JSON, as far as texts, lists and maps go.
fn plain(node: &Yaml<'_>) -> Result<Value, String> {
    Ok(match node {
        Yaml::Value(Scalar::String(text)) => Value::String(text.to_string()),
        Yaml::Value(Scalar::Integer(number)) => (*number).into(),
        Yaml::Value(Scalar::Boolean(value)) => (*value).into(),
        Yaml::Value(Scalar::FloatingPoint(number)) => number.into_inner().into(),
        Yaml::Value(Scalar::Null) => Value::Null,
        Yaml::Sequence(items) => Value::Array(items.iter().map(plain).collect::<Result<_, _>>()?),
        Yaml::Mapping(pairs) => {
            let mut map = Map::new();
            for (key, value) in pairs {
                let Yaml::Value(Scalar::String(key)) = key else {
                    return Err(
                        "a map key in the file is not a string; put it in quotes".to_owned()
                    );
                };
                map.insert(key.to_string(), plain(value)?);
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
    fn what_is_exported_can_be_imported() {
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
        for form in [Form::Json, Form::Yaml] {
            let mut file = String::new();
            let mut expected = Vec::new();
            for (number, text) in texts.iter().enumerate() {
                let key = [&[b'a' + number as u8], *text].concat();
                file += &entry_text(&key, text, form, number == 0);
                let value = text.to_vec();
                expected.push(Entry { key, value });
            }
            if form == Form::Json {
                file += "\n]\n";
            }
            assert_eq!(parse(&file).as_ref(), Ok(&expected), "{file}");
        }
    }

    #[test]
    fn a_map_is_a_file_too_and_mistakes_are_named() {
        let entries = parse("/b: two\n/a: \"1\"\n").expect("a map");
        let texts = entries
            .iter()
            .map(|entry| (&entry.key[..], &entry.value[..]));
        assert!(texts.eq([(&b"/a"[..], &b"1"[..]), (b"/b", b"two")]));
        for (text, words) in [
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
            assert!(error.contains(words), "{text}: {error}");
        }
    }

    #[test]
    fn a_transaction_takes_what_fits() {
        assert_eq!(groups([10; 128].into_iter()), [128]);
        assert_eq!(groups([10; 129].into_iter()), [128, 1]);
        assert_eq!(groups([BYTES_MAX, 1, 2].into_iter()), [1, 2]);
        assert!(groups(std::iter::empty()).is_empty());
    }
}
