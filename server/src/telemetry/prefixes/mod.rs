//! Attributes load and space to key prefixes, in bounded memory.
//!
//! Prefixes reveal key names, so they must never reach the metrics, which need no authentication.

mod grouping;
mod load;
mod space;
mod tally;

pub(crate) use self::load::{PrefixLoad, ReadSize};
pub(crate) use self::space::SpaceScan;
pub(crate) use self::tally::RowFilter;
