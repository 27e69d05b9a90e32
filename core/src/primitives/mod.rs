//! Identifiers, errors, locks, the disk traits, and the vocabulary of damage and repair.

pub mod disk;
pub mod error;
pub mod repair;
pub(crate) mod request_ids;
pub mod sizes;
pub mod splitmix;
pub mod sync;
pub mod types;
