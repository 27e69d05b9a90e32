//! A JSON writer that matches Go's `encoding/json`: fields keep their order, optional fields omit
//! zero values, 64-bit integers are numbers, bytes are base64, and `<`, `>` and `&` are escaped.

use std::fmt::Write;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// An encoded JSON value. `is_empty` tells whether Go's `omitempty` option would omit the value.
#[derive(Clone, Debug)]
pub(crate) struct Json {
    text: String,
    is_empty: bool,
}

impl Json {
    /// Encodes a string.
    pub(crate) fn text(text: impl AsRef<str>) -> Self {
        let text = text.as_ref();
        let mut json = String::from('"');
        for character in text.chars() {
            match character {
                '"' => json.push_str("\\\""),
                '\\' => json.push_str("\\\\"),
                '\n' => json.push_str("\\n"),
                '\r' => json.push_str("\\r"),
                '\t' => json.push_str("\\t"),
                '\x08' => json.push_str("\\b"),
                '\x0c' => json.push_str("\\f"),
                '\0'..' ' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                    write!(json, "\\u{:04x}", u32::from(character))
                        .expect("writing to a String cannot fail");
                }
                character => json.push(character),
            }
        }
        json.push('"');
        Self {
            text: json,
            is_empty: text.is_empty(),
        }
    }

    /// Encodes bytes as a base64 string.
    pub(crate) fn bytes(bytes: &[u8]) -> Self {
        Self {
            text: format!("\"{}\"", STANDARD.encode(bytes)),
            is_empty: bytes.is_empty(),
        }
    }

    pub(crate) fn null() -> Self {
        Self {
            text: "null".to_string(),
            is_empty: true,
        }
    }

    /// Encodes an array.
    pub(crate) fn list(items: impl IntoIterator<Item = Self>) -> Self {
        let items: Vec<String> = items.into_iter().map(|item| item.text).collect();
        Self {
            is_empty: items.is_empty(),
            text: format!("[{}]", items.join(",")),
        }
    }

    /// Encodes an array, or `null` if there are no items, as Go does for a nil slice.
    pub(crate) fn list_or_null(items: impl IntoIterator<Item = Self>) -> Self {
        let list = Self::list(items);
        if list.is_empty { Self::null() } else { list }
    }

    /// Returns a builder for an object.
    pub(crate) fn object() -> Object {
        Object::default()
    }
}

/// Implements `From` for integers and booleans, whose JSON form is their `Display` form.
macro_rules! from_scalars {
    ($($scalar:ty),*) => {$(
        impl From<$scalar> for Json {
            fn from(value: $scalar) -> Self {
                let is_empty = value == <$scalar>::default();
                Self { text: value.to_string(), is_empty }
            }
        }
    )*};
}

from_scalars!(bool, i32, i64, u32, u64);

/// Encodes a nested protobuf message, or `null` if it is absent.
impl From<Option<Self>> for Json {
    fn from(message: Option<Self>) -> Self {
        message.unwrap_or_else(Self::null)
    }
}

impl std::fmt::Display for Json {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.text)
    }
}

/// A builder for a JSON object.
#[derive(Debug, Default)]
pub(crate) struct Object {
    members: Vec<String>,
}

impl Object {
    /// Adds a field.
    pub(crate) fn field(mut self, name: &str, value: impl Into<Json>) -> Self {
        self.members.push(format!("\"{name}\":{}", value.into()));
        self
    }

    /// Adds a field unless it has a zero value, like Go's `omitempty`.
    pub(crate) fn optional(self, name: &str, value: impl Into<Json>) -> Self {
        let value = value.into();
        if value.is_empty {
            self
        } else {
            self.field(name, value)
        }
    }

    /// Finishes the object and returns it as a [`Json`] value.
    pub(crate) fn end(self) -> Json {
        Json {
            text: self.finish(),
            is_empty: false,
        }
    }

    /// Finishes the object and returns its JSON text.
    pub(crate) fn finish(self) -> String {
        format!("{{{}}}", self.members.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_html_escaped() {
        let json = Json::text("<a href=\"x\">&\u{2028}\x01");
        assert_eq!(
            json.to_string(),
            r#""\u003ca href=\"x\"\u003e\u0026\u2028\u0001""#
        );
    }

    #[test]
    fn only_optional_fields_omit_zero_values() {
        let object = Json::object()
            .field("count", 0)
            .optional("more", false)
            .optional("key", Json::bytes(b"a\xff"))
            .field("events", Json::list_or_null([]));
        assert_eq!(object.finish(), r#"{"count":0,"key":"Yf8=","events":null}"#);
    }
}
