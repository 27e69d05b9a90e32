//! Parses the JSON or YAML file of an import.

use std::collections::HashSet;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use saphyr::{LoadableYamlNode as _, Scalar, Yaml};
use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::keys::parse_lease_id;
use super::restore::Entry;

/// Parses a JSON or YAML file into entries sorted by key, or returns an error message for the user.
pub(super) fn parse(text: &str) -> Result<Vec<Entry>, String> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let value = match serde_json::from_str(text) {
        Ok(value) => {
            serde_json::from_str::<UniqueKeys>(text).map_err(|error| error.to_string())?;
            value
        }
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
                    lease: None,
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
    let lease = match &entry["lease"] {
        Value::Null => None,
        id => {
            let parsed = id.as_str().and_then(|id| parse_lease_id(id).ok());
            Some(
                parsed
                    .ok_or_else(|| format!("the lease {id} is not a hexadecimal ID in quotes"))?,
            )
        }
    };
    Ok(Entry {
        key: bytes("key")?,
        value: bytes("value")?,
        lease,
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

/// Deserializes any JSON value in which no object has the same key twice. A [`Value`] would
/// silently keep the last one.
struct UniqueKeys;

impl<'de> Deserialize<'de> for UniqueKeys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

impl<'de> Visitor<'de> for UniqueKeys {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self, A::Error> {
        let mut keys = HashSet::new();
        while let Some((key, Self)) = map.next_entry::<String, Self>()? {
            if let Some(key) = keys.replace(key) {
                return Err(de::Error::custom(format!("duplicate key {key:?}")));
            }
        }
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while let Some(Self) = items.next_element()? {}
        Ok(self)
    }

    fn visit_str<E>(self, _: &str) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            (r#"{"a": "1", "\u0061": "2"}"#, "duplicate key \"a\""),
            (
                r#"[{"key": "a", "value": "1", "value": "2"}]"#,
                "duplicate key \"value\"",
            ),
            ("a: x\na: y", "duplicated key"),
            (
                "- {key: a, value: b, lease: 10}",
                "hexadecimal ID in quotes",
            ),
            ("text", "must contain a list"),
            ("\"\": a", "empty"),
            ("a: [", ""),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
