//! Reads the durations, sizes and prefix quotas of Quorate's own keys.

use quorate_etcd_cli::config_file::yaml::{Data, Node};

use super::parse_integer;
use crate::config::extensions::prefix_quotas;
use crate::config::flags::{Flag, Kind};
use crate::config::settings::Value;

/// Parses a duration or a size. As in etcd's keys, a duration can be a number of nanoseconds, but
/// only if the number is too large to be a plausible count of days, seconds or milliseconds.
pub(super) fn quantity(flag: &Flag, text: &str) -> Result<Value, String> {
    let nanos_min = match flag.name {
        "backup-image-interval" | "backup-retention" => 60_000_000_000,
        "leave-slow-disk-after" => 1_000_000,
        "promote-learners-after" => 100_000_000,
        _ => 1_000_000_000,
    };
    match parse_integer(text.trim()) {
        Some(number) if number == 0 || flag.kind == Kind::Size => {
            Value::parse(flag, &number.to_string())
        }
        Some(nanos) if nanos >= nanos_min => Value::parse(flag, &format!("{nanos}ns")),
        _ => Value::parse(flag, text),
    }
}

/// Returns the `PREFIX=SIZE` items of a string, a mapping, or a list of either.
pub(super) fn quotas(node: &Node) -> Result<Vec<String>, String> {
    match &node.data {
        Data::Scalar(text) => Ok(prefix_quotas::split(text)),
        Data::Sequence(items) => {
            let items: Result<Vec<_>, _> = items.iter().map(quotas_in_item).collect();
            Ok(items?.concat())
        }
        _ => quotas_in_item(node),
    }
}

fn quotas_in_item(node: &Node) -> Result<Vec<String>, String> {
    match &node.data {
        Data::Null => Ok(Vec::new()),
        Data::Scalar(text) => Ok(prefix_quotas::split_after_sizes(text)),
        Data::Mapping(pairs) => match node.repeated_key() {
            Some(prefix) => Err(format!("{prefix:?} repeats a prefix")),
            None => pairs.iter().map(quota_in_pair).collect(),
        },
        _ => Err("expected PREFIX=SIZE or PREFIX: SIZE, found a nested list".to_owned()),
    }
}

fn quota_in_pair((prefix, size): &(Node, Node)) -> Result<String, String> {
    let [prefix, size] = [prefix, size].map(|it| it.text().unwrap_or_default());
    let bytes = prefix_quotas::size(size).or_else(|| parse_integer(size)?.try_into().ok());
    let error = || format!("expected a size such as 500MB for {prefix:?}, found {size:?}");
    Ok(format!("{prefix}={}", bytes.ok_or_else(error)?))
}
