//! Parses flag values into the types given by the flag table, and stores them by flag name.
//!
//! This module does not interpret or cross-check the values; the modules `checks` and `member` do
//! that.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_etcd_cli::go::number::{parse_bool, parse_int, parse_uint};
use quorate_etcd_cli::go::{GoParseError, duration};
use quorate_etcd_cli::units;

use super::extensions::{Ignored, prefix_quotas};
use super::flags::{FLAGS, Flag, Kind, find_setting};
use super::gates::FeatureGates;
use super::legacy::LegacyFlag;
use super::notice::Notice;
use super::url::Url;

/// The parsed value of one flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    Text(String),
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    /// A duration in nanoseconds, which may be negative.
    Duration(i64),
    Urls(Vec<Url>),
    List(Vec<String>),
    Gates(FeatureGates),
    Nothing,
}

impl Value {
    /// Parses `text` as a value of `flag`.
    pub(super) fn parse(flag: &Flag, text: &str) -> Result<Self, String> {
        let list = || text.split(',').map(str::to_owned).collect::<Vec<_>>();
        let brief = |error: GoParseError| error.short_reason();
        Ok(match flag.kind {
            _ if flag.is_extension() && text.contains(char::REPLACEMENT_CHARACTER) => {
                return Err("expected UTF-8 text".to_owned());
            }
            Kind::Text => Self::Text(text.to_owned()),
            Kind::Bool if flag.is_extension() => {
                Self::Bool(parse_bool(text.trim()).map_err(|_| "expected true or false")?)
            }
            Kind::Bool => Self::Bool(parse_bool(text).map_err(brief)?),
            Kind::Unsigned(max) => match parse_uint(text, 0).map_err(brief)? {
                number if number > max => return Err("value out of range".to_owned()),
                number => Self::Unsigned(number),
            },
            Kind::Signed => Self::Signed(parse_int(text, 0).map_err(brief)?),
            Kind::Duration => Self::Duration(duration::parse(text).map_err(brief)?),
            Kind::ExtendedDuration => Self::Duration(units::parse_duration(text.trim())?),
            Kind::Size => Self::Unsigned(units::parse_size(text.trim())?),
            Kind::Quotas => Self::List(prefix_quotas::split(text)),
            Kind::Urls if text.is_empty() => Self::Urls(Vec::new()),
            // CORS origins are stored as strings, because the wildcard `*` is not a URL.
            Kind::Urls if flag.name == "cors" && text == "*" => Self::List(list()),
            Kind::Urls if flag.name == "cors" => {
                Self::List(super::url::texts(&Url::parse_list(text)?))
            }
            Kind::Urls => Self::Urls(Url::parse_list(text)?),
            Kind::Set if text.is_empty() => Self::List(Vec::new()),
            Kind::Set => {
                let mut texts = list();
                texts.sort();
                texts.dedup();
                Self::List(texts)
            }
            Kind::List if text.is_empty() => Self::List(Vec::new()),
            Kind::List => Self::List(list()),
            // Always accept the default, even if it is not one of the choices. Such a default (an
            // empty string) means that the flag is unset.
            Kind::Choice(_) if text == flag.default => Self::Text(text.to_owned()),
            Kind::Choice(choices) if choices.contains(&text) => Self::Text(text.to_owned()),
            Kind::Choice(_) => return Err("invalid value".to_owned()),
            Kind::Gates => {
                let mut gates = FeatureGates::default();
                gates.merge(text)?;
                Self::Gates(gates)
            }
            Kind::Obsolete => Self::Nothing,
        })
    }

    fn default_of(flag: &Flag) -> Self {
        Self::parse(flag, flag.default).expect("every default in the flag table is valid")
    }
}

/// The flags that were set, each with its most recent value.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    values: BTreeMap<&'static str, Value>,
    /// The values of flags from older etcd versions, in the order given. [`Settings::apply_legacy`]
    /// later moves them to the flags that replace them.
    legacy_values: Vec<(&'static LegacyFlag, Value)>,
    /// The attempts to set a flag that had no effect, which [`super::extensions`] reports.
    ignored: Vec<(&'static Flag, Ignored)>,
}

impl Settings {
    /// Parses `text` and stores it as the value of `flag`.
    pub(super) fn set(&mut self, flag: &'static Flag, text: &str) -> Result<(), String> {
        // Repeated `--feature-gates` values are merged. For all other flags, the last value wins.
        if let Some(Value::Gates(gates)) = self.values.get_mut(flag.name) {
            return gates.merge(text);
        }
        let value = Value::parse(flag, text)?;
        if flag.is_extension() && self.values.get(flag.name).is_some_and(|it| *it != value) {
            self.ignore(flag, Ignored::Repeated);
        }
        self.set_value(flag, value);
        Ok(())
    }

    pub(super) fn set_value(&mut self, flag: &'static Flag, value: Value) {
        self.values.insert(flag.name, value);
    }

    pub(super) fn ignore(&mut self, flag: &'static Flag, cause: Ignored) {
        self.ignored.push((flag, cause));
    }

    pub(super) fn ignored(&self) -> &[(&'static Flag, Ignored)] {
        &self.ignored
    }

    /// Adds Quorate's own flags from `command_line`, unless they are already set.
    pub(super) fn add_extensions(&mut self, command_line: &Self) {
        self.ignored.extend_from_slice(&command_line.ignored);
        for flag in command_line.set_flags().filter(|it| it.is_extension()) {
            let value = command_line.value(flag.name);
            if !self.set_if_unset(flag, value.clone()) && self.value(flag.name) != value {
                self.ignore(flag, Ignored::Overridden(format!("--{}", flag.name)));
            }
        }
    }

    /// Sets a flag unless it is already set, and returns whether it did so.
    pub(super) fn set_if_unset(&mut self, flag: &'static Flag, value: Value) -> bool {
        let was_unset = !self.values.contains_key(flag.name);
        if was_unset {
            self.set_value(flag, value);
        }
        was_unset
    }

    /// Adds the feature gate settings in `text`. If a gate is already set, its existing value takes
    /// precedence.
    pub(super) fn prepend_gates(&mut self, text: &str) {
        let mut gates = FeatureGates::default();
        for text in [text, &self.gates().to_string()] {
            gates
                .merge(text)
                .expect("the gate settings were already validated");
        }
        self.values.insert("feature-gates", Value::Gates(gates));
    }

    /// Records the value of a legacy flag, replacing any earlier value.
    pub(super) fn set_legacy(&mut self, legacy: &'static LegacyFlag, value: Value) {
        self.legacy_values.retain(|(other, _)| *other != legacy);
        self.legacy_values.push((legacy, value));
    }

    /// Whether the legacy flag was given.
    pub(super) fn is_legacy_set(&self, legacy: &LegacyFlag) -> bool {
        self.legacy_values.iter().any(|(other, _)| *other == legacy)
    }

    /// Moves the value of each legacy flag (a flag from an older etcd version) to the current flag
    /// that replaces it. Call this after all current flags are set, because a current flag takes
    /// precedence over a legacy flag.
    pub(super) fn apply_legacy(&mut self, notices: &mut Vec<Notice>) {
        for (legacy, value) in std::mem::take(&mut self.legacy_values) {
            legacy.apply(value, self, notices);
        }
    }

    /// Whether the flag was set explicitly, even to its default value.
    pub(super) fn is_set(&self, name: &str) -> bool {
        assert!(find_setting(name).is_some(), "unknown flag {name}");
        self.values.contains_key(name)
    }

    /// Returns the flags that were set explicitly.
    pub(super) fn set_flags(&self) -> impl Iterator<Item = &'static Flag> {
        FLAGS
            .iter()
            .filter(|flag| self.values.contains_key(flag.name))
    }

    /// Whether the flag differs from its default.
    pub(super) fn is_changed(&self, flag: &Flag) -> bool {
        self.values
            .get(flag.name)
            .is_some_and(|value| *value != Value::default_of(flag))
    }

    /// Returns a flag's value, or its default if the flag is not set.
    pub(super) fn value(&self, name: &str) -> Value {
        let flag = find_setting(name).expect("the flag is in the flag table");
        self.values
            .get(name)
            .cloned()
            .unwrap_or_else(|| Value::default_of(flag))
    }

    pub(super) fn text(&self, name: &str) -> String {
        match self.value(name) {
            Value::Text(text) => text,
            other => panic!("{name} is not a string: {other:?}"),
        }
    }

    pub(super) fn bool(&self, name: &str) -> bool {
        match self.value(name) {
            Value::Bool(value) => value,
            other => panic!("{name} is not a boolean: {other:?}"),
        }
    }

    pub(super) fn unsigned(&self, name: &str) -> u64 {
        match self.value(name) {
            Value::Unsigned(number) => number,
            other => panic!("{name} is not an unsigned integer: {other:?}"),
        }
    }

    pub(super) fn signed(&self, name: &str) -> i64 {
        match self.value(name) {
            Value::Signed(number) => number,
            other => panic!("{name} is not a signed integer: {other:?}"),
        }
    }

    /// Returns the value of a duration flag, in nanoseconds.
    pub(super) fn duration(&self, name: &str) -> i64 {
        match self.value(name) {
            Value::Duration(nanoseconds) => nanoseconds,
            other => panic!("{name} is not a duration: {other:?}"),
        }
    }

    /// Returns the value of a duration flag, with a negative value raised to zero.
    pub(super) fn duration_or_zero(&self, name: &str) -> Duration {
        Duration::from_nanos(self.duration(name).try_into().unwrap_or(0))
    }

    pub(super) fn urls(&self, name: &str) -> Vec<Url> {
        match self.value(name) {
            Value::Urls(urls) => urls,
            other => panic!("{name} is not a list of URLs: {other:?}"),
        }
    }

    pub(super) fn list(&self, name: &str) -> Vec<String> {
        match self.value(name) {
            Value::List(texts) => texts,
            Value::Urls(urls) => super::url::texts(&urls),
            other => panic!("{name} is not a list: {other:?}"),
        }
    }

    pub(super) fn gates(&self) -> FeatureGates {
        match self.value("feature-gates") {
            Value::Gates(gates) => gates,
            other => panic!("feature-gates holds {other:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_defaults_parse_and_names_are_unique() {
        for flag in FLAGS {
            Value::default_of(flag);
            let namesakes = FLAGS.iter().filter(|other| other.name == flag.name);
            assert_eq!(namesakes.count(), 1, "{}", flag.name);
        }
    }
}
