//! Strict TOML reader. The caller requests each TOML key that it knows, and any other key in the
//! file is an error. Every value keeps its position in the file for error messages.

use std::ops::Range;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::sampler::Choice;
use super::source::{Parsed, ScenarioError, Source};
use crate::runtime::units::{Number, Unit};

/// A TOML table that tracks which keys have been requested, in order to reject unknown keys.
pub(super) struct Table<'s> {
    source: &'s Source<'s>,
    /// The table's name in error messages, such as `[network]` or `[[fault]]`.
    title: String,
    span: Range<usize>,
    /// The table's (key, key span, value) entries, in source order.
    entries: Vec<(&'s str, Range<usize>, &'s Spanned<DeValue<'s>>)>,
    /// The TOML keys that the caller has requested so far. `finish` rejects any other key.
    known_keys: Vec<&'static str>,
}

/// A TOML value with its source location.
#[derive(Clone, Copy)]
pub(super) struct Value<'s> {
    source: &'s Source<'s>,
    value: &'s Spanned<DeValue<'s>>,
}

impl<'s> Table<'s> {
    pub(super) fn new(
        source: &'s Source<'s>,
        title: impl Into<String>,
        span: Range<usize>,
        table: &'s DeTable<'s>,
    ) -> Self {
        let entries = table.iter();
        let entries = entries.map(|(key, value)| (key.get_ref().as_ref(), key.span(), value));
        let mut entries: Vec<_> = entries.collect();
        entries.sort_by_key(|(_, span, _)| span.start);
        Self {
            source,
            title: title.into(),
            span,
            entries,
            known_keys: Vec::new(),
        }
    }

    /// Returns the value of the TOML key `key`, if the table has it. Also marks the key as known,
    /// so that `finish` does not reject it.
    pub(super) fn take(&mut self, key: &'static str) -> Option<Value<'s>> {
        if !self.known_keys.contains(&key) {
            self.known_keys.push(key);
        }
        self.peek(key)
    }

    /// Returns the value of the TOML key `key`, without marking the key as known.
    pub(super) fn peek(&self, key: &str) -> Option<Value<'s>> {
        let entry = self.entries.iter().find(|(name, ..)| *name == key);
        let source = self.source;
        entry.map(|(_, _, value)| Value { source, value })
    }

    /// Returns the value of a required key, or an error that describes the `expected` value.
    pub(super) fn require(&mut self, key: &'static str, expected: &str) -> Parsed<Value<'s>> {
        let (found, title) = (self.take(key), &self.title);
        let message = || format!("missing key `{key}` in {title}: expected {expected}");
        found.ok_or_else(|| self.error(message()))
    }

    /// Creates an error that points at the whole table.
    pub(super) fn error(&self, message: impl Into<String>) -> ScenarioError {
        self.source.error(self.span.clone(), message)
    }

    /// Returns an error if the TOML table contains an unknown key, that is, a key that the parser
    /// never looked up.
    pub(super) fn finish(self) -> Parsed<()> {
        let mut entries = self.entries.iter();
        let unknown = entries.find(|(name, ..)| !self.known_keys.contains(name));
        let Some((name, span, _)) = unknown else {
            return Ok(());
        };
        let known = self.known_keys.iter().map(|key| format!("`{key}`"));
        let known = known.collect::<Vec<_>>().join(", ");
        let title = &self.title;
        let message = format!("unknown key `{name}` in {title}: expected one of {known}");
        Err(self.source.error(span.clone(), message))
    }

    /// Parses the optional numeric setting named `key`. Its value is a fixed number, a range or a
    /// `one_of` list.
    pub(super) fn number(&mut self, key: &'static str, unit: Unit) -> Parsed<Option<Number>> {
        self.take(key).map(|value| value.number(unit)).transpose()
    }

    /// Parses the optional numeric setting named `key`, which the seed cannot choose.
    pub(super) fn fixed(&mut self, key: &'static str, unit: Unit) -> Parsed<Option<i64>> {
        self.take(key)
            .map(|value| value.one_number(unit))
            .transpose()
    }

    /// Parses the optional boolean setting `key` of a scenario file. The setting holds either a
    /// single value or a `{ one_of = [..] }` list, from which the seed chooses.
    pub(super) fn flag(&mut self, key: &'static str) -> Parsed<Option<Choice<bool>>> {
        self.named(key, |value| value.boolean())
    }

    /// Parses an optional TOML key. Its value must be a name from `names`, or a `{ one_of = [..] }`
    /// list of such names.
    pub(super) fn one_of<T: Clone>(
        &mut self,
        key: &'static str,
        names: &[(&str, T)],
    ) -> Parsed<Option<Choice<T>>> {
        self.named(key, |value| value.one_of(names))
    }

    /// Parses the value of the optional TOML key `key`. The value is either a single item or a list
    /// of alternatives, written as `{ one_of = [..] }`. `read` converts each item.
    pub(super) fn named<T>(
        &mut self,
        key: &'static str,
        read: impl Fn(Value<'s>) -> Parsed<T>,
    ) -> Parsed<Option<Choice<T>>> {
        self.take(key).map(|value| value.choice(read)).transpose()
    }

    /// Returns the subtable under `key`, if present.
    pub(super) fn table(&mut self, key: &'static str) -> Parsed<Option<Table<'s>>> {
        let table = |value: Value<'s>| value.table(format!("[{key}]"));
        self.take(key).map(table).transpose()
    }

    /// Returns the elements of the array of tables under `key`, or none if the key is absent.
    pub(super) fn tables(&mut self, key: &'static str) -> Parsed<Vec<Table<'s>>> {
        let Some(value) = self.take(key) else {
            return Ok(Vec::new());
        };
        let expected = format!("tables under [[{key}]]");
        let items = value.array(&expected)?;
        let table = |item: Value<'s>| item.table(format!("[[{key}]]"));
        items.into_iter().map(table).collect()
    }
}

impl<'s> Value<'s> {
    /// Creates a "found X, expected Y" error for this value.
    pub(super) fn unexpected(&self, expected: &str) -> ScenarioError {
        self.error(format!("found {}, expected {expected}", self.found()))
    }

    pub(super) fn error(&self, message: impl Into<String>) -> ScenarioError {
        self.source.error(self.value.span(), message)
    }

    /// Creates an error that points at the byte range `part` of a string value. If the string has
    /// escapes or triple quotes, the error points at the whole value.
    pub(super) fn error_within(
        &self,
        part: Range<usize>,
        message: impl Into<String>,
    ) -> ScenarioError {
        let span = self.value.span();
        let is_plain = matches!(self.value.get_ref(), DeValue::String(text)
            if text.len() + 2 == span.len());
        let start = span.start + 1 + part.start;
        let part = start..start + part.len();
        let span = if is_plain { part } else { span };
        self.source.error(span, message)
    }

    /// Describes this value for an error message.
    fn found(&self) -> String {
        match self.value.get_ref() {
            DeValue::String(text) => format!("\"{text}\""),
            DeValue::Integer(number) => number.as_str().to_owned(),
            DeValue::Float(number) => number.as_str().to_owned(),
            DeValue::Boolean(is) => is.to_string(),
            DeValue::Datetime(_) => "a date or time".to_owned(),
            DeValue::Array(_) => "an array".to_owned(),
            DeValue::Table(_) => "a table".to_owned(),
        }
    }

    pub(super) fn text(&self, expected: &str) -> Parsed<&'s str> {
        match self.value.get_ref() {
            DeValue::String(text) => Ok(text.as_ref()),
            _ => Err(self.unexpected(expected)),
        }
    }

    pub(super) fn boolean(&self) -> Parsed<bool> {
        let boolean = self.value.get_ref().as_bool();
        boolean.ok_or_else(|| self.unexpected("true or false"))
    }

    pub(super) fn array(&self, expected: &str) -> Parsed<Vec<Value<'s>>> {
        let source = self.source;
        match self.value.get_ref() {
            DeValue::Array(items) => {
                Ok(items.iter().map(|value| Value { source, value }).collect())
            }
            _ => Err(self.unexpected(expected)),
        }
    }

    pub(super) fn is_array(&self) -> bool {
        self.value.get_ref().is_array()
    }

    pub(super) fn is_table(&self) -> bool {
        self.value.get_ref().is_table()
    }

    pub(super) fn table(&self, title: String) -> Parsed<Table<'s>> {
        match self.value.get_ref() {
            DeValue::Table(table) => Ok(Table::new(self.source, title, self.value.span(), table)),
            _ => Err(self.unexpected(&format!("the table {title}"))),
        }
    }

    /// Looks up this string value in `names`. The error lists all valid names.
    pub(super) fn one_of<T: Clone>(&self, names: &[(&str, T)]) -> Parsed<T> {
        let text = self.value.get_ref().as_str();
        if let Some((_, value)) = names.iter().find(|(name, _)| Some(*name) == text) {
            return Ok(value.clone());
        }
        let known: Vec<_> = names.iter().map(|it| format!("\"{}\"", it.0)).collect();
        Err(self.unexpected(&format!("one of {}", known.join(", "))))
    }

    /// Parses a numeric setting: a constant `n`, a range `[first, last]`, or a list of choices
    /// `{ one_of = [..] }`.
    pub(super) fn number(&self, unit: Unit) -> Parsed<Number> {
        match self.value.get_ref() {
            DeValue::Array(_) => {
                let expected = format!("{} or [first, last]", unit.expected());
                let ends = self.array(&expected)?;
                let [first, last] = ends[..] else {
                    let count = ends.len();
                    return Err(self.error(format!(
                        "found an array of length {count}, expected a range [min, max]; for a list of \
                         choices, use {{ one_of = [..] }}"
                    )));
                };
                let range = (first.one_number(unit)?, last.one_number(unit)?);
                if range.0 > range.1 {
                    return Err(self.error(format!(
                        "the range is reversed: {} is greater than {}; write it as [min, max]",
                        first.found(),
                        last.found()
                    )));
                }
                Ok(Number::Between(range.0, range.1))
            }
            DeValue::Table(_) => {
                let items = self.items_of_choice()?;
                let numbers = items.iter().map(|item| item.one_number(unit));
                Ok(Number::OneOf(numbers.collect::<Result<_, _>>()?))
            }
            _ => Ok(Number::Fixed(self.one_number(unit)?)),
        }
    }

    /// Parses a non-numeric value, or a `{ one_of = [..] }` list of such values, with `read`.
    pub(super) fn choice<T>(&self, read: impl Fn(Value<'s>) -> Parsed<T>) -> Parsed<Choice<T>> {
        if !self.is_table() {
            return Ok(Choice(vec![read(*self)?]));
        }
        let items = self.items_of_choice()?.into_iter();
        items.map(read).collect::<Parsed<_>>().map(Choice)
    }

    fn items_of_choice(&self) -> Parsed<Vec<Value<'s>>> {
        let mut table = self.table("the inline table".to_owned())?;
        let value = table.require("one_of", "an array of values")?;
        let items = value.array("an array of values")?;
        table.finish()?;
        if items.is_empty() {
            return Err(value.error("`one_of` is empty: list at least one value"));
        }
        Ok(items)
    }

    pub(super) fn one_number(&self, unit: Unit) -> Parsed<i64> {
        let number = match self.value.get_ref() {
            DeValue::Integer(number) => unit.parse_integer(number.as_str(), number.radix()),
            DeValue::Float(number) => unit.parse_float(number.as_str()),
            DeValue::String(text) => unit.parse_text(text),
            _ => None,
        };
        number.ok_or_else(|| self.unexpected(&unit.expected()))
    }
}
