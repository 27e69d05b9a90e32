//! Internal: the items that only this workspace uses. They can change in any release.

/// The registry of injected bugs, and the switch that enables them.
#[cfg(feature = "museum")]
pub mod bugs {
    pub use crate::museum::registry::Bug;
    pub use crate::museum::switch::{
        injected, planted, set_injected, share_with_new_threads, strikes,
    };
}
