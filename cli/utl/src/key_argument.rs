//! The key or prefix that follows a backup target or data directory on the command line.

use quorate_etcd_cli::cobra::{Arguments, Flag};
use quorate_etcd_cli::go::quote::unquote_prefix;
use quorate_etcd_cli::keys::KeyFilter;

use crate::failure::Failure;

pub(crate) const PREFIX: Flag = Flag::switch("prefix", "Select all keys with this prefix");

pub(crate) const QUOTED: Flag = Flag::switch(
    "quoted",
    r#"Read the key as a Go string literal, such as "a\xff" with its quotes"#,
);

/// Returns the keys that the second of two arguments selects.
pub(crate) fn parse(arguments: &Arguments) -> Result<KeyFilter, Failure> {
    let [_, key] = &arguments.positional[..] else {
        return Err(Failure::arguments(
            "expected two arguments: the location of the data, and a key or prefix",
        ));
    };
    let key = if arguments.is_set("quoted") {
        match unquote_prefix(key.as_bytes()) {
            Some((key, [])) => key,
            _ => return Err(Failure::arguments("the key is not a Go string literal")),
        }
    } else {
        key.clone().into_bytes()
    };
    let filter = KeyFilter {
        key,
        is_prefix: arguments.is_set("prefix"),
        ..KeyFilter::default()
    };
    filter.validate().map_err(Failure::arguments)?;
    Ok(filter)
}
