//! Internal: items for the other crates of this workspace. They can change in any release.

pub use crate::config::member::Config;
pub use crate::config::sources::{NotRunnable, load as load_config};
