//! Identifiers, errors, locks, the disk traits, and the vocabulary of damage and repair.

pub mod disk;
pub mod error;
pub mod repair;
pub(crate) mod request_ids;
#[doc(hidden)]
pub mod sizes;
pub(crate) mod splitmix;
#[doc(hidden)]
pub mod sync;
pub mod types;
