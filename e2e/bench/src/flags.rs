//! Parsers for flag values.

use clap::builder::RangedU64ValueParser;

/// Accepts an integer of at least 1.
pub(crate) fn positive<T: TryFrom<u64>>() -> RangedU64ValueParser<T> {
    RangedU64ValueParser::from(1..)
}
