//! Test support: an in-memory disk with fault injection, the fuzz targets, and shared fixtures.
//!
//! The disk and the fuzz targets are always compiled, because the integration tests and the fuzzer
//! link against the normal build of this crate. They are not part of the stable API.

mod disk;
#[cfg(test)]
mod fixtures;
pub mod fuzz;
mod pager;
mod power_loss;
#[cfg(test)]
pub(crate) mod requests;

pub use disk::{TestDisk, TestFile};
#[cfg(test)]
pub(crate) use fixtures::{config, contents, hex};
pub use pager::{TestPager, evict_all};
pub use power_loss::{Loss, Random};
